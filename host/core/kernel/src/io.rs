//! The kernel's interface: its configuration, inputs and effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_ledger::{Ledger, Outcome};
use quorate_policy::Snapshot;
use quorate_signing::council::Signer;
use quorate_signing::secret_cipher::SecretCipher;
use quorate_types::agent_log::{LogLine, LogQuery};
use quorate_types::health::ClusterEventKind;
use quorate_types::member::{Labels, NodeRole};
use quorate_types::plugin::{PluginOrigin, SignatureStatus, Trust};
use quorate_types::progress::AgentUpdate;
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{
    AgentId, CallId, CapabilitySet, Digest, EventKind, Faults, GroupId, Incarnation, Index, Lane,
    NetworkEvent, NodeId, Payload, Reply, Request, RequestError, ShardLayout, TaskId, Term, Time,
    TraceId,
};
use serde::{Deserialize, Serialize};

use crate::hosting::{DeploymentLoad, Hosting};

/// Both clocks, read once per step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time since the node started. All timers use it.
    pub mono: Time,
    /// This machine's time since the Unix epoch, which may be wrong. Never used for timers.
    pub wall: Time,
}

/// The state of the disk that holds a server's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskHealth {
    /// The log accepts no entries for lack of space.
    pub full: bool,
    /// Syncs have recently taken longer than an election, time and again.
    pub slow: bool,
    /// A sync has been in progress for seconds.
    pub hung: bool,
}

impl DiskHealth {
    /// Whether the log makes no progress.
    pub(crate) const fn is_blocked(self) -> bool {
        self.full || self.hung
    }
}

/// Identifies a request received by this node's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiRequestId(pub u64);

/// Pairs an effect with the input that reports its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// Identifies a task or call given to a hosted agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkId(pub u64);

/// A cluster member's name, identity and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The node's name.
    pub name: String,
    /// The libp2p peer id.
    pub peer: String,
    /// The address for peer connections.
    pub address: String,
}

/// The weight of an agent that has none configured.
pub const WEIGHT_DEFAULT: u32 = 1;

/// The configuration of an agent that this node hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAgent {
    /// The agent's name, unique in its namespace across the cluster.
    pub name: String,
    /// The namespace that the agent serves.
    pub namespace: String,
    /// The capabilities of the configured component.
    pub capabilities: CapabilitySet,
    /// The number of tasks and calls that the agent runs concurrently.
    pub slots: u32,
    /// The agent's relative share of work under weighted policies.
    pub weight: u32,
    /// The name that the component declares. The agent's slot is named after it.
    pub plugin: String,
    /// The signature status of the component.
    pub signature: SignatureStatus,
    /// Whether `capabilities` also applies to later versions, whatever they declare.
    pub fixed_capabilities: bool,
    /// The name of the agent that this one is a standby for.
    pub standby_for: Option<String>,
    /// The swarms that the agent joins.
    pub swarms: BTreeSet<String>,
    /// The version of `plugin` in the plugin registry, if the config names that instead of a file.
    pub release: Option<quorate_types::plugin::Version>,
    /// The deployment of which the agent is a replica.
    pub deployment: Option<String>,
}

/// The agents that restart when one agent of a supervision group keeps crashing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartRule {
    /// Only the agent that crashed (OTP's `one_for_one`).
    #[default]
    One,
    /// The whole group (`one_for_all`).
    All,
    /// The agent that crashed and those started after it (`rest_for_one`).
    Rest,
}

/// A group of agents that are supervised together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Supervisor {
    /// Indexes into `KernelConfig::agents`, in start order.
    pub agents: Vec<usize>,
    /// The restart strategy.
    pub rule: RestartRule,
    /// Consecutive crashes that restart an agent. Those on one task or for one caller count once.
    pub crashes_max: u32,
    /// The period over which crashes are counted.
    pub window: Duration,
}

/// The default of `Supervisor::crashes_max`.
pub const CRASHES_MAX: u32 = 5;
/// The default of `Supervisor::window`.
pub const CRASH_WINDOW: Duration = Duration::from_secs(10);

/// The changes to the membership that a node makes without an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Autopilot {
    /// The number of voters to which this node grows the groups that it leads.
    pub voters: Option<u8>,
    /// The address that this node writes into the member list if the list has another one.
    pub advertise: Option<String>,
}

/// The configuration of a kernel.
#[derive(Clone, Debug)]
pub struct KernelConfig {
    /// This node's id.
    pub node: NodeId,
    /// The sharding layout, which is the same on every node and never changes.
    pub layout: ShardLayout,
    /// All members, including this node. The member list in the log replaces it once applied.
    pub members: BTreeMap<NodeId, MemberInfo>,
    /// The API address that this node advertises.
    pub api: Option<String>,
    /// A random id, new at each start, that identifies this run until it has an incarnation.
    pub boot: u64,
    /// The seed of every random choice.
    pub seed: u64,
    /// The hosted agents.
    pub agents: Vec<LocalAgent>,
    /// Supervision groups. An agent in no group is supervised alone.
    pub supervisors: Vec<Supervisor>,
    /// A task lease expires this long after its last heartbeat, unless the task sets its own TTL.
    pub lease_ttl: Duration,
    /// Whether members are in different sites, with round trips of up to 300 ms.
    pub spans_sites: bool,
    /// Whether a new cluster's first leader raises the feature level to what all members support.
    pub raise_level_on_bootstrap: bool,
    /// Whether a node that leads at least two groups more than another voter transfers one.
    pub balance_leaders: bool,
    /// The membership changes that this node makes by itself.
    pub autopilot: Autopilot,
    /// This node's role and labels.
    pub member: MemberConfig,
    /// The limits that this node logs in the shards that it leads. `None` leaves them as they are.
    pub task_limits: Option<quorate_ledger::TaskLimits>,
    /// Whether recent balancer decisions are recorded for inspection and replay.
    pub records_decisions: bool,
    /// Signs attested results with the key behind this node's peer id.
    pub signer: Signer,
    /// Encrypts agents' secrets. `None` on a node that lacks the cluster secret.
    pub secret_cipher: Option<SecretCipher>,
    /// The last `Effect::SavePolicyState` of the previous run, or empty.
    pub policy_state: Vec<u8>,
    /// The ledgers' injected bugs: a node reports its feature level before it applies any entry.
    pub faults: Faults,
}

/// A node's role and labels, and how it treats workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberConfig {
    /// The role under which this node was admitted.
    pub role: NodeRole,
    /// The labels that this node writes into the member list.
    pub labels: Labels,
    /// While this node leads the system group, it removes workers that have been down this long.
    pub remove_workers_after: Option<Duration>,
}

/// The default lease TTL: survives three missed 3 s heartbeats, and is still a tolerable wait.
pub const LEASE_TTL_DEFAULT: Duration = Duration::from_secs(10);

/// One attempt of a task or call, for a hosted agent to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkOrder {
    /// The agent's index in `KernelConfig::agents`, or a replica's number from [`Hosting::Add`].
    pub agent: usize,
    /// The component to run. All zeros means the component in the config file.
    pub version: Digest,
    /// The agent's incarnation. An instance's state from an earlier one must be discarded.
    pub incarnation: Incarnation,
    /// The task, or `None` for a call.
    pub task: Option<TaskId>,
    /// The fencing token of the task's lease.
    pub token: Option<quorate_types::Token>,
    /// An id that is the same for every delivery of one attempt.
    pub id: String,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The capability that selected the agent.
    pub capability: String,
    /// The media type of the input.
    pub content_type: String,
    /// The input.
    pub input: Payload,
    /// The trace id.
    pub trace: TraceId,
    /// The span under which the work is recorded. For a task, the event loop sets it.
    pub parent: Option<quorate_types::span::SpanId>,
    /// Set if the agent has a primary or a standby: its id, and the owner of the role's keys.
    pub role: Option<(AgentId, String)>,
    /// The longest wait for a slot. After it, the work fails as overloaded, and never starts.
    pub start_within: Option<Duration>,
}

/// The failure of a task or call on a hosted agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkFailure {
    /// A human-readable description.
    pub message: String,
    /// Whether another attempt may succeed.
    pub retry: bool,
    /// Whether the agent crashed.
    pub crashed: bool,
    /// Set if nothing was done: the same attempt may be delivered again after this delay.
    pub retry_after: Option<Duration>,
    /// Whether this node lacked the capacity, which another node may have.
    pub overloaded: bool,
}

impl WorkFailure {
    /// Creates a retryable failure that does not count against the agent.
    pub const fn retryable(message: String) -> Self {
        Self { message, retry: true, crashed: false, retry_after: None, overloaded: false }
    }
}

/// The failure of a proposal or read barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFailure {
    /// This node is not the leader. Nothing was proposed.
    NotLeader,
    /// Too many proposals are in flight. Nothing was proposed.
    Busy,
    /// The leader's disk is full. Nothing was proposed.
    DiskFull,
    /// The command exceeds the size limit. Nothing was proposed, and a retry cannot succeed.
    TooLarge,
    /// The entry may or may not commit.
    Unknown,
}

/// A change to a Raft group's membership or leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupChange {
    /// Add a learner.
    AddLearner(NodeId),
    /// Remove a learner.
    RemoveLearner(NodeId),
    /// Replace the set of voters.
    Voters(BTreeSet<NodeId>),
    /// Transfer leadership to this voter, but only if it is caught up.
    Rebalance(NodeId),
    /// Transfer leadership to this voter, or else to the voter with the longest log.
    TransferLeadership(Option<NodeId>),
    /// Make sure that other nodes store all of this node's blobs, before it is removed.
    Leave,
}

/// The failure of a [`GroupChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupChangeError {
    /// This node is not the group's leader.
    NotLeader,
    /// The change may be possible shortly.
    NotYet(RequestError),
    /// The change is not possible.
    Refused(RequestError),
}

/// A request to fetch, check and compile a component for a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preparation {
    /// The slot's name.
    pub slot: String,
    /// The component's blob.
    pub digest: Digest,
    /// Whether to accept a slow component, such as one that embeds a language runtime.
    pub allow_slow: bool,
    /// The trusted publishers, or `None` below the feature level that introduces them.
    pub trust: Option<Trust>,
    /// The test that the component must pass. `None` if the log already has the component in a
    /// slot, because other nodes tested it while this one was away.
    pub dry_run: Option<DryRun>,
    /// Components that must stay cached: those in the slot, those it may roll back to, and those
    /// that hosted agents still run. Of the rest, the newest `PREPARED_CACHE_SIZE` are enough.
    pub in_use: BTreeSet<Digest>,
    /// Set if the component is for a deployment instead of a slot.
    pub deployment: Option<Box<DeploymentLoad>>,
    /// The deployments that would get a new version in an agent's slot, and that it must suit.
    pub upgrades: Vec<DeploymentLoad>,
}

impl Preparation {
    /// Whether the log already has the component in a slot.
    pub const fn is_committed(&self) -> bool {
        self.dry_run.is_none()
    }
}

/// The inputs for testing a policy component before it is activated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DryRun {
    /// The configuration to open the component with.
    pub config: Bytes,
    /// The active policy's state on this node, which the component may resume from.
    pub policy_state: Option<Snapshot>,
}

/// Prepared components to cache besides those in use, since their activation may be in flight.
pub const PREPARED_CACHE_SIZE: usize = 4;

/// The properties of a component that passed its checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreparedComponent {
    /// The publisher, name and version, if the component is signed.
    pub origin: Option<PluginOrigin>,
    /// The name that the component declares, if it is for a deployment.
    pub name: String,
    /// The capabilities, if the component is an agent.
    pub capabilities: CapabilitySet,
}

/// The failure of a [`Preparation`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PreparationError {
    /// The cluster does not trust the component.
    #[error("{0}")]
    Denied(String),
    /// The component could not be fetched, so it was not checked.
    #[error("{0}")]
    Absent(String),
    /// The component rejects its configuration, and would on any node.
    #[error("the component rejected its configuration: {0}")]
    Misconfigured(String),
    /// The component cannot be compiled or run on this node.
    #[error("{0}")]
    NotReady(String),
}

pub(crate) type WorkResult = Result<Payload, WorkFailure>;
pub(crate) type ProposalResult = Result<(Index, Outcome), LogFailure>;
pub(crate) type ChangeResult = Result<(), GroupChangeError>;

/// An event for the kernel to process.
#[derive(Clone, Debug)]
pub enum Input {
    /// A request from this node's API.
    Request {
        /// The id that the response will carry.
        id: ApiRequestId,
        /// The request.
        request: Request,
        /// The time allowed for a response.
        timeout: Duration,
    },
    /// The client stopped waiting for a request.
    CancelRequest(ApiRequestId),
    /// A call from this node's API.
    Call {
        /// The id that the call's events will carry.
        id: CallId,
        /// The call.
        spec: Box<CallSpec>,
    },
    /// The client stopped waiting for a call.
    CancelCall(CallId),
    /// A peer connected, disconnected, or sent a frame on the `Gossip`, `Call` or `Control` lane.
    Network(NetworkEvent),
    /// The peer's next connection passes through a relay, or no longer does.
    Relayed(NodeId, bool),
    /// A group applied entries or installed a snapshot.
    Applied {
        /// The group.
        group: GroupId,
        /// The last applied index.
        index: Index,
        /// The events that the entries produced.
        events: Vec<EventKind>,
        /// The state at `index`.
        view: Arc<Ledger>,
    },
    /// A group's leader or term changed.
    Leadership {
        /// The group.
        group: GroupId,
        /// The leader, if this node knows one.
        leader: Option<NodeId>,
        /// The current term.
        term: Term,
    },
    /// The result of `Effect::Propose`.
    Proposed(Ticket, Result<(Index, Outcome), LogFailure>),
    /// The result of `Effect::Barrier`. The view delivered before it is recent enough to read.
    Barrier(Ticket, Result<Index, LogFailure>),
    /// The result of `Effect::ChangeGroup`.
    GroupChanged(Ticket, Result<(), GroupChangeError>),
    /// A group's Raft membership changed.
    GroupMembers {
        /// The group.
        group: GroupId,
        /// The voting members.
        voters: Vec<NodeId>,
        /// The non-voting members.
        learners: Vec<NodeId>,
    },
    /// The state of this node's disk changed.
    Disk(DiskHealth),
    /// Running work started, made progress, or produced part of its reply.
    WorkUpdate(WorkId, AgentUpdate),
    /// The result of `Effect::StartWork`.
    WorkEnded(WorkId, Result<Payload, WorkFailure>),
    /// The result of `Effect::Prepare`.
    Prepared(Ticket, Digest, Result<PreparedComponent, PreparationError>),
    /// Local blobs that have looked unreferenced for their whole grace period.
    UnusedBlobs(Vec<Digest>),
    /// The result of `Effect::ReadLogs`.
    Logs(Ticket, Vec<LogLine>),
    /// A new sample of the machine, which the kernel only reports.
    Resources(quorate_types::doctor::Resources),
}

/// An action for the event loop to execute, in order. No effect waits for a disk: state that must
/// be durable first goes through `Propose`.
#[derive(Clone, Debug)]
#[must_use]
pub enum Effect {
    /// Respond to an API request.
    Respond(ApiRequestId, Result<Reply, RequestError>),
    /// Send an event to a call's client. `Done` or an error is the last event.
    CallEvent(CallId, Result<CallEvent, RequestError>),
    /// Send a frame, with no guarantee of delivery.
    Send(NodeId, Lane, Bytes),
    /// Send this peer's frames through a server, because the link to it is cut, or stop doing so.
    Relay(NodeId, Option<NodeId>),
    /// Propose a command, and report `Input::Proposed`.
    Propose(Ticket, GroupId, Bytes),
    /// Run a read barrier, and report `Input::Barrier`.
    Barrier(Ticket, GroupId),
    /// Change a group, and report `Input::GroupChanged`.
    ChangeGroup(Ticket, GroupId, GroupChange),
    /// Give work to a hosted agent, and report `Input::WorkEnded`.
    StartWork(WorkId, Box<WorkOrder>),
    /// Cancel work, and report nothing.
    CancelWork(WorkId),
    /// Add or remove a replica of a deployment.
    Host(Hosting),
    /// Read the log lines of hosted agents, and report `Input::Logs`.
    ReadLogs(Ticket, LogQuery),
    /// Fetch, check and compile a component, and report `Input::Prepared`.
    Prepare(Ticket, Preparation),
    /// Stop the node for this reason.
    Stop(String),
    /// Delete these unreferenced blobs, unless they were stored again since `Input::UnusedBlobs`.
    DropBlobs(Vec<Digest>),
    /// Replace the saved `KernelConfig::policy_state`. Losing it only makes policies start cold.
    SavePolicyState(Bytes),
    /// Add an event to this node's stream of cluster events.
    ClusterEvent(ClusterEventKind),
}
