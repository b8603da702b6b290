//! The kernel's interface: its configuration, inputs and effects.

mod config;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_dispatch::{BodyToParse, ParsedBody};
use quorate_ledger::{ArchiveRead, ColdRead, Ledger, Outcome, ShardCommand, Views};
use quorate_policy::Snapshot;
use quorate_signing::secret_cipher::SecretKeys;
use quorate_types::agent_log::{LogLine, LogQuery};
use quorate_types::deployment::SourceVersion;
use quorate_types::health::ClusterEventKind;
use quorate_types::passthrough::RequestHead;
use quorate_types::plugin::{PluginOrigin, Trust};
use quorate_types::progress::AgentUpdate;
use quorate_types::rotation::SecretReport;
use quorate_types::service::{Page, Topic};
use quorate_types::session::Effects;
use quorate_types::view::{CallEvent, CallSpec, LeaseGrant};
use quorate_types::{
    AgentId, CallId, CapabilitySet, Digest, EventKind, GroupId, Incarnation, Index, Lane,
    NetworkEvent, NodeId, Payload, Reply, Request, RequestError, TaskId, Term, Time, TraceId,
};
use serde::{Deserialize, Serialize};

pub use self::config::{
    ArchiveLimits, Autopilot, CRASH_WINDOW, CRASHES_MAX, KernelConfig, LEASE_TTL_DEFAULT,
    LocalAgent, MemberConfig, MemberInfo, RestartRule, Supervisor, WEIGHT_DEFAULT,
};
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

/// Identifies a subscription of this node's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriptionId(pub u64);

/// Pairs an effect with the input that reports its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// Identifies a task or call given to a hosted agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkId(pub u64);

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
    /// The head of the request, if the work is an HTTP request.
    pub http: Option<Box<RequestHead>>,
    /// The session's name, if the task is a turn.
    pub session: Option<String>,
    /// The session's whole state, if it is small and this node has it.
    pub state: Option<BTreeMap<String, Payload>>,
    /// The whole lease, if the agent is a worker from source, which reports the attempt's end itself.
    pub lease: Option<Box<LeaseGrant>>,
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
    /// Set if nothing was done: the work may be delivered again after this delay.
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
    /// Make sure that the voters store all blobs without this server, before it is removed.
    Leave(NodeId),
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
    /// The trusted publishers.
    pub trust: Trust,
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
    /// For a deployment from source, this version and then the kept ones that were loaded.
    pub sources: Vec<SourceVersion>,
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

/// The data that new packs are written from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackSource {
    /// Completed tasks.
    Tasks,
    /// The state of idle sessions, and the events of ended turns.
    Sessions,
    /// The packs of sessions of which less than half is in use.
    SparsePacks,
}

/// The packs that a majority of the voters have stored.
#[derive(Clone, Debug)]
pub struct StoredPacks {
    /// The command to propose for each pack.
    pub commands: Vec<ShardCommand>,
    /// The bytes of the source that have to stay as they are.
    pub remainder: u64,
}

pub(crate) type WorkResult = Result<Payload, WorkFailure>;
pub(crate) type ProposalResult = Result<(Index, Outcome), LogFailure>;
pub(crate) type ChangeResult = Result<(), GroupChangeError>;

/// An event for the kernel to process.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "requests are the most frequent inputs")]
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
    /// The restrictions in the newest member list. They precede the frames of the peers that this
    /// list admits.
    Restrictions(Arc<quorate_types::restriction::Restrictions>),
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
    /// The client has read this many bytes of an HTTP response's body.
    CallRead(CallId, u64),
    /// A subscription from this node's API.
    Subscribe {
        /// The id that its pages will carry.
        id: SubscriptionId,
        /// The topic, with the position to start from.
        topic: Box<Topic>,
        /// The time allowed to reach the leader.
        timeout: Duration,
    },
    /// The reader of a subscription has gone.
    Unsubscribe(SubscriptionId),
    /// The reader has taken pages of this total size.
    PagesRead(SubscriptionId, u64),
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
        events: Arc<[EventKind]>,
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
    /// The state and events that commit with a task's result, if the next `WorkEnded` has one.
    WorkEffects(WorkId, Box<Effects>),
    /// The result of `Effect::StartWork`.
    WorkEnded(WorkId, Result<Payload, WorkFailure>),
    /// The result of `Effect::Prepare`.
    Prepared(Ticket, Digest, Result<PreparedComponent, PreparationError>),
    /// Local blobs that have looked unreferenced for their whole grace period.
    UnusedBlobs(Vec<Digest>),
    /// Digests in the group's values for which this server has a blob.
    FoundBlobs(GroupId, Vec<(Digest, u64)>),
    /// A change to the group's records of attachments. It needs feature level 28.
    Attachments(GroupId, quorate_ledger::AttachmentChange),
    /// A compaction erases the recorded decisions, which have the labels and keys of deleted work.
    EraseDecisions,
    /// The state of this server's copies of blobs has changed.
    BlobFacts(Box<quorate_types::doctor::BlobFacts>),
    /// The result of `Effect::ReadLogs`.
    Logs(Ticket, Vec<LogLine>),
    /// The result of `Effect::StorePacks`.
    PacksStored(Ticket, Result<StoredPacks, RequestError>),
    /// The result of `Effect::ReadArchive`: the views with the archived records in memory.
    ArchiveRead(Ticket, Result<Views, RequestError>),
    /// The result of `Effect::ReadSession`: the read with its parts loaded.
    SessionRead(Ticket, Result<Box<ColdRead>, RequestError>),
    /// The result of `Effect::ParseBody`.
    BodyParsed(CallId, ParsedBody),
    /// The packs of which this server cannot get a valid copy have changed.
    UnreadablePacks(Vec<Digest>),
    /// The node is about to stop, so it must shed its work.
    Stopping,
    /// A new sample of the machine, which the kernel only reports.
    Resources(quorate_types::doctor::Resources),
    /// The node's cluster secrets have changed: the ciphers of all, and the account to report.
    Secrets(SecretKeys, Box<SecretReport>),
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
    /// Send a page to a subscription's reader. No page follows an error.
    Page(SubscriptionId, Result<Page, RequestError>),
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
    /// Tell a hosted agent that its caller has read this many bytes of the reply.
    ReplyRead(WorkId, u64),
    /// Add or remove a replica of a deployment.
    Host(Hosting),
    /// Read the log lines of hosted agents, and report `Input::Logs`.
    ReadLogs(Ticket, LogQuery),
    /// Fetch, check and compile a component, and report `Input::Prepared`.
    Prepare(Ticket, Preparation),
    /// Write packs from what a shard's source has beyond this many bytes, and report
    /// `Input::PacksStored`.
    StorePacks(Ticket, Arc<Ledger>, PackSource, u64),
    /// Load the archived records of a read, and report `Input::ArchiveRead`.
    ReadArchive(Ticket, ArchiveRead),
    /// Load the parts of a session that are on disk, and report `Input::SessionRead`.
    ReadSession(Ticket, Box<ColdRead>),
    /// Parse a call's body on another thread, and report `Input::BodyParsed`.
    ParseBody(CallId, BodyToParse),
    /// Stop the node for this reason.
    Stop(String),
    /// Delete these unreferenced blobs, unless they were stored again since `Input::UnusedBlobs`.
    DropBlobs(Vec<Digest>),
    /// Replace the saved `KernelConfig::policy_state`. Losing it only makes policies start cold.
    SavePolicyState(Bytes),
    /// Add an event to this node's stream of cluster events.
    ClusterEvent(ClusterEventKind),
}
