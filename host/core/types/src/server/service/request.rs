//! The requests that a node serves, and their replies.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::{AccessChange, AccessList, AuditDetail, InvitationInfo, Joiner, TokenInfo};
use crate::agent::{
    AgentDetail, AgentSpec, CapabilitySet, LivenessChange, LoadSample, Promote, Promoted,
    Registration,
};
use crate::agent_log::LogLine;
use crate::attestation::AttemptResult;
use crate::deployment::{CheckedComponent, DeploymentRequest, DeploymentView, KeptVersion};
use crate::doctor::NodeFacts;
use crate::error::RequestError;
use crate::id::{AgentId, Digest, GroupId, Incarnation, NodeId, PolicyEpoch, TaskId, Token};
use crate::idempotency::Idempotency;
use crate::kv::{KvRead, KvReadResult, KvRequest, KvResponse, LeaseId};
use crate::member::{MemberDetail, NewVoters, NodeRequest};
use crate::plugin::{AuditEntry, PluginRegistry, RegistryChange};
use crate::policy_rules::PolicyRules;
use crate::progress::Progress;
use crate::query::{AgentFilter, Consistency, TaskFilter};
use crate::recovery::{TaskExplanation, TaskSelector, TasksChanged};
use crate::replay::{FailureDecision, RecordedDecision};
use crate::rollout::{Plan, RolloutAction, VersionStats};
use crate::secret::{EncryptedSecret, SecretRequest, SecretValues, Secrets};
use crate::swarm::{SwarmChange, SwarmReply, SwarmRequest};
use crate::task::{Payload, Submission};
use crate::view::{
    AgentView, LeaseGrant, MemberView, NodeView, PolicyView, RoutingHistory, Submitted, TaskPage,
    TaskView,
};
use crate::worker::{Work, WorkerRequest};
use crate::workflow::{GraphSubmitted, JournalPage, JournalWritten, TaskTree, WorkflowFields};

/// A request to the cluster. Nodes exchange these in CBOR; the HTTP API has its own JSON bodies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Submits up to `SUBMIT_BATCH_MAX` independent tasks.
    Submit(Vec<Submission>),
    /// Reads a task.
    Task(TaskId, Consistency),
    /// Lists tasks. Worker nodes of release 0.1.0 forward a plain listing in this form.
    Tasks(TaskFilter, Consistency),
    /// Replaced by `Explain`, and refused. No release sends it to another node.
    #[serde(rename = "Why")]
    RoutingHistory(TaskId, Consistency),
    /// Cancels a task.
    Cancel(TaskId),
    /// Registers an agent, or a new incarnation of it.
    Register(AgentSpec),
    /// Reports that an external worker is alive, and renews all its leases.
    #[serde(rename = "Beat")]
    Heartbeat(AgentId, Incarnation, Option<LoadSample>),
    /// Removes an agent and requeues its leased tasks.
    Deregister(AgentId, Incarnation),
    /// Reports that a hosted agent has stopped. The agent's node sends this.
    Retire {
        /// The agent.
        agent: AgentId,
        /// The incarnation that stopped.
        incarnation: Incarnation,
        /// The cause.
        reason: String,
    },
    /// Replaces a hosted agent's capabilities. The incarnation and its work in flight continue.
    SetCapabilities {
        /// The agent.
        agent: AgentId,
        /// The agent's incarnation.
        incarnation: Incarnation,
        /// The new capabilities.
        capabilities: CapabilitySet,
        /// The version of the plugin that has them, if that has changed. Requires feature level 28.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<String>,
    },
    /// Records in the audit log that a node did not start an agent from its config file, because no
    /// trusted publisher signed it.
    #[serde(rename = "NoteDenied")]
    AuditDenial {
        /// The agent and its node.
        subject: String,
        /// The reason for the denial.
        #[serde(rename = "why")]
        reason: String,
    },
    /// Reads the progress that a task's agent last reported.
    Progress(TaskId),
    /// Replaced by `FindAgents`, and refused. No release sends it to another node.
    Agents(AgentFilter, Consistency),
    /// Long-polls for task leases on behalf of an external worker.
    Take {
        /// The worker.
        agent: AgentId,
        /// The worker's incarnation.
        incarnation: Incarnation,
        /// Leases wanted, at least 1.
        max: u32,
        /// Time to wait for the first lease, milliseconds.
        wait_ms: u64,
        /// Tokens of the leases that the worker knows about. If set, its other leases are resent.
        holding: Option<Vec<Token>>,
    },
    /// Polls, reports several results or replies to calls, on behalf of an external worker.
    Worker(WorkerRequest),
    /// Renews one lease.
    Renew(TaskId, Token),
    /// Completes a task.
    Complete(TaskId, Token, Payload),
    /// Ends an attempt of a task whose results are compared, with the signature of the agent's
    /// node.
    #[serde(rename = "Vouch")]
    Attest(TaskId, Token, AttemptResult, [Digest; 2]),
    /// Reports a failed attempt. `true` requests a retry.
    Fail(TaskId, Token, String, bool),
    /// Returns an unfinished task with a reason. The attempt counts as lost, not as failed.
    #[serde(rename = "GiveBack")]
    ReleaseTask(TaskId, Token, String),
    /// Changes the members, voters, leader or feature level.
    Membership(crate::member::MemberRequest),
    /// Lists the members as this node sees them.
    Members,
    /// Reads the groups, indices and digests of every reachable node.
    Cluster,
    /// Reads this node's groups. `Cluster` sends this to each peer.
    NodeStatus,
    /// Reads the health of a member, or with `None` of the receiving node.
    Examine(Option<NodeId>),
    /// Lists the slots and their policies.
    Policies(Consistency),
    /// Runs operations on the keys, leases and locks of one group, deduplicated by request id.
    Kv(Vec<KvRequest>),
    /// Reads keys, leases and locks of one group.
    KvRead(Vec<KvRead>, Consistency),
    /// Renews a key-value lease.
    #[serde(rename = "KvKeep")]
    KeepAlive(LeaseId),
    /// Waits until this node has applied every write acknowledged so far in these groups.
    #[serde(rename = "Fresh")]
    ReadBarrier(Vec<GroupId>),
    /// Changes a group's state for a compaction.
    Erase(GroupId, super::Erasure),
    /// Changes the rights to blobs that a shard records.
    ChangeBlobRights(GroupId, super::BlobRightsChange),
    /// Installs a component in a slot. The cluster must already store the component as a blob.
    ApplyPolicy {
        /// The slot, e.g. `balancer`.
        slot: String,
        /// The policy's display name.
        name: String,
        /// The component.
        digest: Digest,
        /// Apply even if a live member is not ready. That member runs the native fallback.
        force: bool,
        /// Apply even if the component embeds a language runtime and is slow.
        #[serde(default)]
        allow_slow: bool,
        /// The rollout plan.
        #[serde(default)]
        plan: Plan,
        /// The policy's configuration: JSON, or empty for none.
        #[serde(default)]
        config: String,
        /// A balancer's rules.
        #[serde(default, skip_serializing_if = "PolicyRules::is_default")]
        rules: PolicyRules,
    },
    /// Promotes, keeps or rolls back a policy version.
    #[serde(rename = "SteerPolicy")]
    ControlRollout {
        /// The slot.
        slot: String,
        /// The target version, so that a repeated or late request cannot affect another one.
        epoch: PolicyEpoch,
        /// The action to take.
        #[serde(rename = "steer")]
        action: RolloutAction,
    },
    /// Reads this node's call statistics per policy version. The leader sends this to each member.
    #[serde(rename = "PolicyArms")]
    PolicyStats,
    /// Reads those statistics as the leader has aggregated them over all nodes.
    #[serde(rename = "PolicyTrial")]
    CanaryStats,
    /// Lists up to this many of the latest decisions of this node's policy, oldest first.
    Decisions(u32),
    /// Changes the trusted publishers or the stored plugins.
    #[serde(rename = "ChangeLibrary")]
    ChangeRegistry(RegistryChange),
    /// Reads the plugin registry.
    #[serde(rename = "Library")]
    Registry(Consistency),
    /// Replaced by `AuditLog`, and refused. No release sends it to another node.
    Audit(u32, Consistency),
    /// Compiles a component and reports whether it can run. The leader sends this to each member.
    PreparePolicy {
        /// The slot.
        slot: String,
        /// The component.
        digest: Digest,
        /// Accept a component that embeds a language runtime and is slow.
        #[serde(default)]
        allow_slow: bool,
        /// The policy's configuration.
        #[serde(default)]
        config: String,
    },
    /// Runs the inner request at most once. A repetition gets the recorded reply.
    Keyed(Idempotency, Box<Request>),
    /// Binds a key to a request that takes several steps, and returns its answer if one is recorded.
    ClaimKey(Idempotency),
    /// Records the answer to such a request, unless one is already recorded.
    RecordKey(Idempotency, Bytes),
    /// Reads a task's routing history with the failure policy's decisions.
    Explain(TaskId, Consistency),
    /// Queues dead-lettered, cancelled or retrying tasks again, with all their attempts.
    RetryTasks(TaskSelector),
    /// Removes finished tasks before their retention ends.
    RemoveTasks(TaskSelector),
    /// Registers an agent, possibly as a standby.
    RegisterAgent(Registration),
    /// Changes a swarm's members or leader.
    ChangeSwarm(SwarmChange),
    /// Reads a swarm, or sends a message to it. The receiving node serves this itself.
    Swarm(SwarmRequest, Consistency),
    /// Marks agents as down, or revives them.
    SetLiveness(Vec<LivenessChange>),
    /// Promotes a standby, with a reason.
    Promote(Promote, String),
    /// Replaced by `FindAgents`, and refused. No release sends it to another node.
    AgentDetails(AgentFilter, Consistency),
    /// Lists one page of the agents that match a query, with their status.
    FindAgents(crate::agent::AgentQuery, Consistency),
    /// Reads one agent, even if its registration has ended.
    Agent(AgentId, Consistency),
    /// Changes the durable keys of a role, unless this incarnation is not its primary.
    AgentKv(AgentId, Incarnation, KvRequest),
    /// Lists the latest decisions of this node's failure policy, oldest first.
    FailureDecisions {
        /// Maximum decisions to return.
        limit: usize,
    },
    /// Reads this node's statistics per failure policy version. The leader sends this to each member.
    FailureStats,
    /// Reads those statistics as the leader has aggregated them over all nodes.
    FailureTrial,
    /// Runs the inner request on behalf of the named token, which the audit log records.
    As(String, Box<Request>),
    /// Lists up to this many of the latest audit entries, with their actors.
    AuditLog(u32, Consistency),
    /// Creates or revokes a token or an invitation.
    ChangeAccess(AccessChange),
    /// Records that a complete backup of the state at this time has been stored.
    RecordBackup(crate::time::Time),
    /// Lists the tokens and invitations.
    Access(Consistency),
    /// Admits a node under the next free id, by the hash of its invitation's secret. Without one,
    /// the sender has checked that the node holds the cluster's secret.
    Join(Option<Digest>, Joiner),
    /// Admits a node under a chosen id. Its address may be a host name.
    AdmitMember(NodeId, Joiner),
    /// Corrects a member's address. The member sends this.
    SetAddress(NodeId, String),
    /// Moves leadership and work away from a node and waits for that, or with `false` undoes it.
    Drain(NodeId, bool),
    /// Adds voters to a group, up to its leader's configured count. The leader sends this.
    GrowVoters(GroupId),
    /// Reserves voters that an operator has chosen. The group's leader sends this.
    ReserveChosen(NewVoters),
    /// Admits a worker node, sets labels, or lists the members with their roles.
    Nodes(NodeRequest),
    /// Changes or reads the deployments, or reads the logs of hosted agents.
    Deployment(DeploymentRequest),
    /// Searches for tasks, or reads or pauses queues.
    Queue(crate::queue::QueueRequest),
    /// Changes or reads schedules.
    Schedule(crate::schedule::ScheduleRequest),
    /// Changes, lists or fetches secrets.
    Secret(SecretRequest),
    /// Changes or reads journals, and the tasks that they connect.
    Workflow(super::WorkflowRequest),
    /// Changes or lists quotas.
    Quota(crate::quota::QuotaRequest),
    /// Lists namespaces.
    Namespaces(crate::namespace::NamespaceQuery, Consistency),
    /// Reads the policies in a slot, with their configurations.
    SlotPolicies(String, Consistency),
    /// Reads the statistics or decisions of one policy slot, or removes a scoped one.
    Slot(crate::policy_slot::SlotRequest),
    /// Reads the labels and metrics of agents, as this node knows them.
    AgentRouting(Vec<AgentId>),
    /// Changes or reads sessions, or publishes or reads events.
    Session(super::SessionRequest),
    /// Makes a shard's leader push a topic to the sender's subscription with this number. Only the
    /// kernel sends this. Answered by `Reply::Done`.
    Subscribe(u64, Box<super::Topic>),
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// To `Submit`: one result per submission, in order.
    Submitted(Vec<Result<Submitted, RequestError>>),
    /// To `Task`; the flag marks a stale read.
    Task(Box<TaskView>, bool),
    /// To `Tasks`.
    Tasks(TaskPage),
    /// To `RoutingHistory`.
    #[serde(rename = "Why")]
    RoutingHistory(RoutingHistory),
    /// To `Register`.
    Registered(AgentId, Incarnation),
    /// To `Progress`; `None` if the agent has reported nothing.
    Progress(Option<Progress>),
    /// To `Agents`.
    Agents(Vec<AgentView>),
    /// To `Take`; empty if the wait timed out.
    Leases(Vec<LeaseGrant>),
    /// To `Take`, instead of `Leases`, if the worker takes calls.
    Work(Work),
    /// To a worker's results or replies: one answer for each, in order.
    Reported(Vec<Result<(), RequestError>>),
    /// To `Renew` and `KeepAlive`: the lease's TTL from now, milliseconds.
    Renewed(u64),
    /// To `Kv`: one response per request, in order.
    Kv(Vec<KvResponse>),
    /// To `KvRead`: one result per read, in order; the flag marks a stale read.
    #[serde(rename = "KvFound")]
    KvRead(Vec<Result<KvReadResult, RequestError>>, bool),
    /// To `Members`.
    Members(Vec<MemberView>),
    /// To `Cluster`.
    Cluster(Vec<NodeView>),
    /// To `NodeStatus`.
    Node(NodeView),
    /// To `Examine`.
    NodeFacts(Box<NodeFacts>),
    /// To `Policies`.
    Policies(Vec<PolicyView>),
    /// To `ApplyPolicy`: the policy is committed and adopted, or its canary has started.
    Applied(Box<PolicyView>),
    /// To `PolicyStats` and `CanaryStats`, by epoch.
    #[serde(rename = "Arms")]
    PolicyStats(BTreeMap<PolicyEpoch, VersionStats>),
    /// To `Decisions`.
    Decisions(Vec<RecordedDecision>),
    /// To `Registry`.
    #[serde(rename = "Library")]
    Registry(PluginRegistry),
    /// To `Audit`, the newest first.
    Audit(Vec<AuditEntry>),
    /// To `ClaimKey` and `RecordKey`: the first answer recorded under the key, if any.
    Recorded(Option<Bytes>),
    /// To `Explain`.
    Explanation(#[serde(with = "crate::recovery::unflattened")] Box<TaskExplanation>),
    /// To `RetryTasks` and `RemoveTasks`.
    TasksChanged(TasksChanged),
    /// To `Swarm`.
    Swarm(SwarmReply),
    /// To `Promote`.
    Promoted(Promoted),
    /// To `FindAgents`.
    AgentPage(crate::agent::AgentPage),
    /// To `AgentDetails`.
    AgentDetails(Vec<AgentDetail>),
    /// To `Agent`.
    Agent(Box<AgentDetail>),
    /// To `FailureDecisions`.
    FailureDecisions(Vec<FailureDecision>),
    /// To `AuditLog`, the newest first.
    AuditLog(Vec<AuditDetail>),
    /// To the creation of a token.
    Token(TokenInfo),
    /// To the creation of an invitation.
    Invitation(InvitationInfo),
    /// To `Access`.
    Access(AccessList),
    /// To `Join`: the node's id.
    Joined(NodeId),
    /// To `NodeRequest::List`.
    MemberDetails(Vec<MemberDetail>),
    /// To a read of deployments.
    Deployments(Vec<DeploymentView>),
    /// To `DeploymentRequest::Check`.
    CheckedComponent(CheckedComponent),
    /// To `DeploymentRequest::KeptVersions`.
    KeptVersions(Vec<KeptVersion>),
    /// To a read of agents' logs, oldest first.
    AgentLogs(Vec<LogLine>),
    /// To a read of queues.
    Queues(crate::queue::QueueInfoPage),
    /// To a read of schedules.
    Schedules(crate::schedule::SchedulePage),
    /// To `SecretRequest::Encrypt`.
    EncryptedSecret(EncryptedSecret),
    /// To `SecretRequest::List`.
    Secrets(Secrets),
    /// To `SecretRequest::Fetch`.
    SecretValues(SecretValues),
    /// To `WorkflowRequest::Write`.
    JournalWritten(JournalWritten),
    /// To `WorkflowRequest::SubmitGraph`.
    GraphSubmitted(GraphSubmitted),
    /// To `WorkflowRequest::Journal`.
    Journal(JournalPage),
    /// To `WorkflowRequest::Tree`.
    Tree(TaskTree),
    /// To `WorkflowRequest::Fields`: one item per task, in order.
    WorkflowFields(Vec<WorkflowFields>),
    /// To `QuotaRequest::List`.
    Quotas(crate::quota::QuotaList),
    /// To `Namespaces`.
    Namespaces(crate::namespace::NamespacePage),
    /// To `SlotPolicies`.
    SlotPolicies(Box<crate::policy_slot::SlotPolicies>),
    /// Instead of `Tasks`, if the page skipped any.
    PartialTasks(TaskPage, crate::view::SkippedTasks),
    /// Instead of `Tree`, if the tree skipped any tasks.
    PartialTree(TaskTree, crate::view::SkippedTasks),
    /// To `WorkflowRequest::Links`.
    Links(super::LinkPage),
    /// The time that was skipped, milliseconds.
    TimeSkipped(u64),
    /// To `SlotRequest::Decisions` for a balancer.
    DetailedDecisions(Vec<crate::replay::DetailedDecision>),
    /// To `AgentRouting`, without the agents that have nothing to show.
    AgentRouting(BTreeMap<AgentId, crate::routing::AgentRouting>),
    /// To `WorkerRequest::ReadBody`.
    Body(Bytes),
    /// To `SessionRequest::List`.
    Sessions(crate::session::SessionPage),
    /// To `SessionRequest::Get`.
    Session(Box<crate::session::SessionView>),
    /// To a read of a session's state.
    SessionState(crate::session::StatePage),
    /// To `SessionRequest::SignTicket`.
    SessionTicket(crate::ticket::SessionTicket),
    /// To `SessionRequest::Publish`.
    EventsPublished(crate::task_event::EventsPublished),
    /// To every other request: success.
    Done,
}
