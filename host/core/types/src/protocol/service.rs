//! [`NodeService`], the interface through which `api` and `sim` drive a node, with its requests,
//! replies and events. The kernel answers the requests.
//!
//! Any node accepts any request and forwards it if needed; writes go to their group's leader.
//! Writes are idempotent, so a node can retry them with a new leader.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::agent::{AgentSpec, CapabilitySet, LoadSample};
use crate::attestation::AttemptResult;
use crate::council::{CouncilReply, CouncilRequest};
pub use crate::error::RequestError;
use crate::id::{AgentId, Digest, GroupId, Incarnation, NodeId, PolicyEpoch, TaskId, Token};
use crate::kv::{Changes, KvRead, KvReadResult, KvRequest, KvResponse, KvWatch, LeaseId};
use crate::plugin::{AuditEntry, PluginRegistry, RegistryChange};
use crate::progress::Progress;
use crate::replay::RecordedDecision;
use crate::revision::EventRevision;
use crate::rollout::{Plan, VersionStats};
use crate::sharding::ShardLayout;
use crate::task::{Payload, Submission, TaskState};
use crate::view::{
    AgentView, CallEvent, CallSpec, LeaseGrant, MemberView, NodeView, PolicyView, RoutingHistory,
    Submitted, TaskPage, TaskView,
};

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// Sees every write acknowledged before the read began (ReadIndex, Raft thesis 6.4).
    #[default]
    Linearizable,
    /// Reads this node's applied state, which may lag. The reply is marked stale.
    Stale,
}

/// A filter for listing tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFilter {
    /// In this namespace.
    pub namespace: String,
    /// In this state.
    pub state: Option<TaskState>,
    /// In this queue.
    pub queue: Option<String>,
    /// After this cursor.
    pub cursor: Option<String>,
    /// Maximum tasks to return, 1–1,000.
    pub limit: u32,
}

/// A filter for listing agents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentFilter {
    /// In this namespace. `None` matches every namespace.
    pub namespace: Option<String>,
    /// With all of these capabilities.
    pub capabilities: Vec<String>,
}

/// A request to the cluster. Nodes exchange these in CBOR; the HTTP API has its own JSON bodies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Submits up to `SUBMIT_BATCH_MAX` independent tasks.
    Submit(Vec<Submission>),
    /// Reads a task.
    Task(TaskId, Consistency),
    /// Lists tasks.
    Tasks(TaskFilter, Consistency),
    /// Reads a task's routing history.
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
    /// Lists registered agents.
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
    /// Renews one lease.
    Renew(TaskId, Token),
    /// Completes a task.
    Complete(TaskId, Token, Payload),
    /// Ends an attempt of a task whose results are compared, with the signature of the agent's
    /// node. Requires feature level 9.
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
    /// Lists up to this many of the latest audit entries.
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
}

/// An operator's action on a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutAction {
    /// Activates the version and skips the remaining stages.
    Promote,
    /// Ends the soak period and keeps the version.
    Keep,
    /// Rolls the version back. If it is active, the previous version is restored.
    RollBack,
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
    /// To every other request: success.
    Done,
}

/// A cluster event, delivered in log order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The position of this event and all earlier ones. A watch resumes from here.
    pub revision: EventRevision,
    /// The event's content.
    pub kind: EventKind,
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
pub enum EventKind {
    /// A task entered a state.
    Task {
        /// The task.
        task: TaskId,
        /// The task's namespace.
        namespace: String,
        /// The state.
        state: TaskState,
        /// The lease holder, if the task is leased.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        agent: Option<AgentId>,
        /// The token of the lease that caused the change.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        token: Option<Token>,
        /// The attempt number, from 1; 0 before the first attempt.
        attempt: u32,
        /// Policy epoch of the assignment, when leased.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        policy_epoch: Option<PolicyEpoch>,
        /// The reason for the change, if any.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        reason: Option<String>,
        /// The result, on completion.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        result: Option<Payload>,
        /// The task's labels.
        #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
        labels: BTreeMap<String, String>,
    },
    /// An agent registered, started a new incarnation, or changed its capabilities.
    AgentUp {
        /// The agent.
        agent: AgentId,
        /// The agent's incarnation.
        incarnation: Incarnation,
        /// The agent's node.
        node: NodeId,
        /// The agent's name.
        name: String,
    },
    /// An agent retired.
    AgentDown {
        /// The agent.
        agent: AgentId,
        /// The incarnation that ended.
        incarnation: Incarnation,
        /// The cause.
        reason: String,
    },
    /// A slot was given a policy.
    Policy {
        /// The slot.
        slot: String,
        /// The policy.
        name: String,
        /// The policy's epoch.
        epoch: PolicyEpoch,
        /// `activated` by the system state machine, or `adopted` by a shard.
        step: String,
        /// The group that adopted.
        group: GroupId,
    },
}

/// A boxed future returned by a [`NodeService`].
pub type ReplyFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// An asynchronous stream that ends with `None`. Dropping the stream cancels it.
pub trait Source<T>: Send {
    /// The next item.
    fn next(&mut self) -> BorrowedFuture<'_, Option<T>>;
}

/// A boxed future that borrows from its source.
pub type BorrowedFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The operations that a node offers to its clients.
pub trait NodeService: Send + Sync + 'static {
    /// Sends a request and waits until its effect is committed, for at most `deadline_ms`.
    fn request(
        &self,
        request: Request,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<Reply, RequestError>>;

    /// Sends a request to the council that this node votes in or follows.
    fn council(
        &self,
        request: CouncilRequest,
        deadline_ms: u64,
    ) -> ReplyFuture<Result<CouncilReply, RequestError>> {
        let _unused = (request, deadline_ms);
        Box::pin(std::future::ready(Err(crate::council::no_council())))
    }

    /// Routes a call. The first error ends the stream, and dropping the stream cancels the call.
    fn call(&self, call: CallSpec) -> Box<dyn Source<Result<CallEvent, RequestError>>>;

    /// Stores a blob durably on at least two nodes (one, in a cluster of one).
    fn put_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>>;

    /// Stores a blob for an agent. On a nearly full disk, this fails earlier than `put_blob`.
    fn put_agents_blob(&self, content: Bytes) -> ReplyFuture<Result<Digest, RequestError>> {
        self.put_blob(content)
    }

    /// Checks that a value of this size fits the agent's key quota, and fails with `Full` if not.
    /// Writes in flight can exceed the quota slightly.
    fn check_agents_key(
        &self,
        _namespace: &str,
        _key: &str,
        _bytes: usize,
    ) -> Result<(), RequestError> {
        Ok(())
    }

    /// Returns a blob's length in bytes. For a remote blob, a peer's unverified answer is returned.
    fn blob_bytes(&self, digest: Digest) -> ReplyFuture<Result<u64, RequestError>>;

    /// Reads a blob, from a peer if it is not stored locally, and verifies its digest.
    fn get_blob(&self, digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>>;

    /// Streams events after a revision, or from now on. The stream ends with an error if the reader
    /// is too slow or the revision has been compacted.
    fn events(&self, after: Option<EventRevision>) -> Box<dyn Source<Result<Event, RequestError>>>;

    /// Returns the cluster's shard layout.
    fn layout(&self) -> ShardLayout;

    /// Streams changes to keys or a lock in log order, from this node's applied state. Periodic
    /// empty batches report progress. The stream ends with an error if the watch is invalid or its
    /// start revision has been compacted.
    fn kv_watch(&self, watch: KvWatch) -> Box<dyn Source<Result<Changes, RequestError>>>;

    /// Streams a backup file of the whole cluster, optionally with blobs. The backup holds the
    /// state as of the first chunk or later. An error ends the stream and invalidates the file.
    fn backup(&self, blobs: bool) -> Box<dyn Source<Result<Bytes, RequestError>>>;

    /// Checks that this node knows a leader and that its state machine has caught up.
    fn ready(&self) -> Result<(), String>;

    /// Counters and gauges in the Prometheus text format, version 0.0.4.
    fn metrics(&self) -> String;
}

#[doc(hidden)]
pub use self::{RequestError as Refusal, RolloutAction as Steer};
