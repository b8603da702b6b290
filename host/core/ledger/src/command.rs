//! The commands that can be proposed to a group. Each kind has its own number and version in the
//! log (see [`crate::entry`]). A released encoding never changes without a new version.

mod shard;

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::access::AccessChange;
use quorate_types::agent::{LivenessChange, Promote, Registration};
use quorate_types::attestation::AttemptResult;
use quorate_types::idempotency::Idempotency;
use quorate_types::kv::{KvRequest, LeaseId};
use quorate_types::plugin::{PluginOrigin, RegistryChange};
use quorate_types::queue::ScopedName;
use quorate_types::recovery::{RecoveryPlan, TaskSelector};
use quorate_types::rollout::Plan;
use quorate_types::worker::AttemptEnd;
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Digest, GroupId, Incarnation, Index, NodeId, Payload,
    PolicyEpoch, Submission, TaskId, Time, Token,
};

pub use self::shard::{AdoptedStatus, AgentAdoption, Assignment, LostAttempt, PolicyAdoption};
use crate::shard::schedules::ScheduleCommand;

/// The slot whose epoch every assignment carries.
pub const SLOT_BALANCER: &str = "balancer";

/// The slot of the failure policy. Its epoch is recorded with each decision, but not fenced.
pub const SLOT_FAILURE: &str = "failure";

/// A command for one of the two state machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A command for the system state machine.
    System(SystemCommand),
    /// A command for a shard's state machine.
    Shard(ShardCommand),
    /// Applies a system or shard command and records its outcome under a key. A repetition returns
    /// that outcome and has no effect. Requires feature level 10, like the next two.
    Keyed(Idempotency, Box<Command>),
    /// Binds a key to its request, in any group. Returns `Outcome::Recorded`.
    ClaimKey(Idempotency),
    /// Records the answer to a request of several steps. Returns `Outcome::Recorded`.
    RecordKey(Idempotency, Bytes),
    /// Applies a system command on behalf of the named token. Requires feature level 12.
    As(String, Box<Command>),
    /// Applies shard commands, which may be keyed, in order and independently of each other.
    /// Returns `Outcome::Batch`. Requires feature level 16.
    Batch(Vec<Command>),
    /// States the civil time at this entry, in any group. Requires feature level 17.
    SetClock(Time),
}

impl Command {
    /// Wraps the command so that it is applied once per key, unless it already has a key.
    #[must_use]
    pub fn keyed(self, key: Option<Idempotency>) -> Self {
        match (key, &self) {
            (Some(key), Self::System(_) | Self::Shard(_) | Self::As(..)) => {
                Self::Keyed(key, Box::new(self))
            }
            (None, _)
            | (
                _,
                Self::Keyed(..)
                | Self::ClaimKey(_)
                | Self::RecordKey(..)
                | Self::Batch(_)
                | Self::SetClock(_),
            ) => self,
        }
    }

    /// Names the token on whose behalf a system command is applied. Other commands have no actor.
    #[must_use]
    pub fn by(self, actor: Option<String>) -> Self {
        match actor {
            Some(actor) if matches!(self, Self::System(_)) => Self::As(actor, Box::new(self)),
            Some(_) | None => self,
        }
    }

    /// The command without its key and its actor.
    pub fn inner(&self) -> &Self {
        if let Self::Keyed(_, inner) | Self::As(_, inner) = self { inner.inner() } else { self }
    }
}

impl From<SystemCommand> for Command {
    fn from(command: SystemCommand) -> Self {
        Self::System(command)
    }
}

impl From<ShardCommand> for Command {
    fn from(command: ShardCommand) -> Self {
        Self::Shard(command)
    }
}

/// A change to nodes, agents or slots. Tasks are unaffected until a shard adopts the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SystemCommand {
    /// Registers a node's start and retires its earlier agents. Returns `Outcome::NodeUp`.
    NodeUp(NodeUp),
    /// Declares a node down and retires its agents. From feature level 17, this command and `NodeUp`
    /// only detach the external workers that are not marked as down.
    NodeDown(NodeDown),
    /// Registers an agent, or its next incarnation. Returns `Outcome::Registered`.
    RegisterAgent(AgentSpec),
    /// Retires an agent that left or crashed.
    RetireAgent(RetireAgent),
    /// Activates a policy, unless it is already active. Returns `Outcome::Activated`.
    ActivatePolicy(Activate),
    /// Raises the feature level, once every member supports it.
    RaiseFeatureLevel(u32),
    /// Seeds the member list from the config file. Has no effect once the list exists.
    SeedMembers(Vec<ClusterMember>),
    /// Adds a member, or changes its name or address.
    AdmitMember(ClusterMember),
    /// Removes a member. Its id is never reused.
    RemoveMember(NodeId),
    /// Protects a group's current and future voters from removal, until the group's next
    /// reservation. Requires feature level 2.
    ReserveVoters(Reservation),
    /// Starts a rollout. Returns `Outcome::Offered` if the plan has stages, and
    /// `Outcome::Activated` if the version is activated immediately. Requires feature level 3.
    OfferPolicy(Offer),
    /// Moves a rollout to a later stage. Requires feature level 3.
    AdvancePolicy(Advance),
    /// Rolls a policy version back. Requires feature level 3.
    RevertPolicy(Revert),
    /// Changes the trusted publishers or the registered plugins. Requires feature level 4.
    ChangeRegistry(RegistryChange),
    /// Appends a denied operation to the audit log. Requires feature level 4.
    Audit(AuditNote),
    /// Changes a hosted agent's capabilities. Requires feature level 6.
    SetCapabilities(SetCapabilities),
    /// Like `RegisterAgent`, possibly as a standby. Requires feature level 11, like the next three.
    Register(Registration),
    /// Marks agents as down or revives them, skipping incarnations that have ended.
    SetLiveness(Vec<LivenessChange>),
    /// Removes a bounded number of agents that are down or retired.
    RemoveAgents {
        /// The time for which an agent must have been absent, milliseconds.
        absent_ms: u64,
    },
    /// Promotes a standby, with a reason. Returns `Outcome::Promoted`.
    Promote(Promote, String),
    /// Attaches detached external workers to nodes, skipping moves that no longer apply. Requires
    /// feature level 17.
    MoveAgents(Vec<AgentMove>),
    /// Changes a swarm's members or leader. Requires feature level 14.
    Swarm(quorate_types::swarm::SwarmChange),
    /// Changes access to the cluster, or a member's place in it. Requires feature level 12.
    Cluster(ClusterCommand),
    /// Changes the deployments or their replicas. Requires feature level 13.
    Deployment(crate::system::deployments::DeploymentCommand),
}

/// A change to the tokens, the invitations or the members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterCommand {
    /// Returns `Outcome::Token` or `Outcome::Invitation` for a creation.
    ChangeAccess(AccessChange),
    /// Uses an invitation, if one is given, and admits a member. Returns `Outcome::Joined`, or
    /// `Busy` if another node has taken the id.
    Join(Option<Digest>, ClusterMember),
    /// Changes a member's address.
    SetAddress(NodeId, String),
    /// Marks a node as drained, or removes the mark.
    Drain(NodeId, bool),
    /// Like `ReserveVoters`. From now on, only members that join later become voters by themselves.
    ReserveChosen(Reservation),
    /// Like `Join` without an invitation, for a worker. Requires feature level 13, like the next two.
    JoinWorker(ClusterMember),
    /// Like `AdmitMember`, for a worker.
    AdmitWorker(ClusterMember),
    /// Replaces a member's labels.
    SetLabels(NodeId, quorate_types::member::Labels),
}

/// A change to the tasks, leases or keys of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardCommand {
    /// Submits tasks independently. Returns `Outcome::Submitted`, in the same order.
    Submit(Vec<Submission>),
    /// Grants leases independently. Returns `Outcome::Assigned`, in the same order.
    Assign(Vec<Assignment>),
    /// Like `Assign`, but rejected as a whole unless `Ledger::task_digest` has this value. Requires
    /// feature level 16.
    AssignIf(Digest, Vec<Assignment>),
    /// Completes a task.
    Complete {
        /// The task.
        task: TaskId,
        /// The lease's fencing token.
        token: Token,
        /// The task's result.
        result: Payload,
    },
    /// Ends an attempt of a task whose results are compared. Requires feature level 9.
    Attest {
        /// The task.
        task: TaskId,
        /// The lease's fencing token.
        token: Token,
        /// The attempt's result or failure.
        found: AttemptResult,
        /// The signature of the agent's node over the attestation.
        signature: [Digest; 2],
    },
    /// Reports a failed attempt.
    Fail {
        /// The task.
        task: TaskId,
        /// The lease's fencing token.
        token: Token,
        /// The error message.
        error: String,
        /// Whether the failure is retryable.
        retry: bool,
    },
    /// Expires task leases that had no heartbeat for their term, skipping any that already ended.
    /// Returns `Outcome::Requeued`.
    Expire {
        /// The leases.
        leases: Vec<(TaskId, Token)>,
        /// The reason to record.
        reason: String,
    },
    /// Ends attempts independently. Returns `Outcome::Finished`. Requires feature level 13.
    Finish {
        /// The namespace that the tasks must be in, if any.
        namespace: Option<String>,
        /// The attempts. A retryable failure has the failure policy's plan.
        attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
    },
    /// Cancels a task.
    Cancel(TaskId),
    /// Copies agent incarnations from the system state machine. Returns `Outcome::Requeued`.
    AdoptAgents {
        /// The system group's index at which the agents were read. The shard ignores a read older
        /// than its last adoption, which could revive retired agents or evict live ones.
        from: Index,
        /// The incarnations to record.
        agents: Vec<AgentAdoption>,
    },
    /// Copies a slot's policy epoch from the system state machine.
    AdoptPolicy(PolicyAdoption),
    /// Dead-letters overdue tasks and purges those past retention. Returns `Outcome::Swept`.
    Sweep,
    /// Executes requests on keys, leases and locks. Returns `Outcome::Kv`, in the same order.
    Kv(Vec<KvRequest>),
    /// Expires key-value leases that had no keepalive for their TTL, unless they already ended.
    KvExpire(Vec<LeaseId>),
    /// Like `Fail`, with the failure policy's plan. Requires feature level 11, like those below.
    FailPlanned {
        /// The task.
        task: TaskId,
        /// The lease's fencing token.
        token: Token,
        /// The error message.
        error: String,
        /// Whether the failure is retryable.
        retry: bool,
        /// The failure policy's plan.
        plan: RecoveryPlan,
    },
    /// Like `Expire`, with the cause of each loss. Returns `Outcome::Requeued`.
    Lose(Vec<LostAttempt>),
    /// Queues tasks again with all their attempts. Returns `Outcome::TasksChanged`.
    RetryTasks(TaskSelector),
    /// Purges finished tasks. Returns `Outcome::TasksChanged`.
    RemoveTasks(TaskSelector),
    /// Like `Kv`, but only if the shard has adopted the agent's incarnation as a primary.
    AgentKv {
        /// The agent that writes.
        agent: AgentId,
        /// The agent's incarnation.
        incarnation: Incarnation,
        /// The write.
        request: KvRequest,
    },
    /// Pauses this shard's part of a queue, or with `false` resumes it. Requires feature level 15,
    /// like the next command.
    PauseQueue(ScopedName, bool),
    /// Changes or advances schedules.
    Schedule(ScheduleCommand),
    /// Replaces the limits on unfinished tasks. Requires feature level 16.
    SetLimits(crate::limits::TaskLimits),
    /// Ends an attempt that counts neither as failed nor as lost. Requires feature level 18.
    Defer(quorate_types::worker::Deferral),
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterMember {
    /// The node's id.
    pub id: NodeId,
    /// A display name.
    pub name: String,
    /// The libp2p peer id of the node's key. Proving possession of the key authenticates the node.
    pub peer: String,
    /// The listen address, in the transport's format.
    pub address: String,
}

/// The current and future voters of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// The group.
    pub group: GroupId,
    /// The voters. During a voter change, this is the union of the old and new sets.
    pub voters: BTreeSet<NodeId>,
}

/// The registration of a node that has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeUp {
    /// The node.
    pub node: NodeId,
    /// The node's name in the config file.
    pub name: String,
    /// The node's API address, if it is advertised.
    pub api: Option<String>,
    /// The shard count in the node's config. The first registration fixes the count. A node with
    /// another count gets `Conflict`, because it would look for tasks in the wrong shards.
    pub shards: u16,
    /// A random id, chosen at startup, that makes this command idempotent: while the node is up,
    /// the same boot id gets the same incarnation.
    pub boot: u64,
}

/// The declaration that a node is down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeDown {
    /// The node.
    pub node: NodeId,
    /// The incarnation that ended. The command fails with `Conflict` if this is not the latest.
    pub incarnation: Incarnation,
    /// The reason to record.
    pub reason: String,
}

/// The retirement of an agent that left or crashed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetireAgent {
    /// The agent.
    pub agent: AgentId,
    /// The incarnation that ended. The command fails with `Conflict` if this is not the latest.
    pub incarnation: Incarnation,
    /// The reason to record.
    pub reason: String,
}

/// The new node of an external worker, which keeps its incarnation and its leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentMove {
    /// The worker.
    pub agent: AgentId,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The node that has heard from the worker.
    pub node: NodeId,
}

/// New capabilities for an agent, which keeps its incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetCapabilities {
    /// The agent.
    pub agent: AgentId,
    /// The agent's incarnation. The command fails with `Conflict` if it has ended.
    pub incarnation: Incarnation,
    /// The complete new set.
    pub capabilities: CapabilitySet,
}

/// A policy to activate in a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Activate {
    /// The slot.
    pub slot: String,
    /// The policy's name.
    pub name: String,
    /// The digest of the component's blob.
    pub digest: Digest,
    /// The WIT world that the component targets, including its version.
    pub world: String,
    /// The configuration passed to the policy.
    pub config: Bytes,
}

/// A new policy version and its rollout plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Offer {
    /// The policy and its slot.
    pub activate: Activate,
    /// The rollout plan.
    pub plan: Plan,
    /// The publisher, name and version of a signed plugin. Never written below feature level 4,
    /// because older binaries reject the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<PluginOrigin>>,
}

/// An entry to append to the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditNote {
    /// The attempted operation.
    #[serde(rename = "act")]
    pub operation: String,
    /// The operation's target.
    pub subject: String,
    /// The reason for the denial, if the operation was denied.
    pub denied: Option<String>,
}

/// The move of a rollout to a later stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    /// The slot.
    pub slot: String,
    /// The version's epoch.
    pub epoch: PolicyEpoch,
    /// The target stage. A value equal to the plan's stage count activates the version, and a
    /// larger one ends its soak period. A stage that was already reached is ignored.
    pub stage: u32,
}

/// The rollback of a policy version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revert {
    /// The slot.
    pub slot: String,
    /// The version's epoch.
    pub epoch: PolicyEpoch,
    /// The reason to record.
    pub reason: String,
    /// Whether measurements triggered the rollback, rather than an operator.
    #[serde(rename = "measured")]
    pub automatic: bool,
}
