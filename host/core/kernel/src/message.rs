//! Messages between subsystems, grouped by recipient. They never leave the node.
//!
//! A message with a [`PendingId`] hands over a request, which the recipient must finish. A message
//! with a [`OpResult`] returns the result of an internal request to its sender.

use std::time::Duration;

use quorate_dispatch::ScopeId;
use quorate_ledger::Command;
use quorate_types::agent::AgentQuery;
use quorate_types::attestation::AttemptResult;
use quorate_types::deployment::DeploymentRequest;
use quorate_types::idempotency::Idempotency;
use quorate_types::kv::LeaseId;
use quorate_types::member::MemberRequest;
use quorate_types::passthrough::ResponseHead;
use quorate_types::plugin::RegistryChange;
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::{PolicyKind, PolicySlotName};
use quorate_types::progress::Progress;
use quorate_types::rollout::Plan;
use quorate_types::routing::Metrics;
use quorate_types::service::{Publication, RolloutAction, Topic};
use quorate_types::worker::{AttemptEnd, OutputPart, WorkerCallId};
use quorate_types::{
    AgentId, AgentSpec, CallId, CapabilitySet, Digest, GroupId, Incarnation, LoadSample, NodeId,
    PolicyEpoch, RequestError, TaskId, Time, Token,
};

pub(crate) use crate::frame::PendingId;
use crate::frame::{Abort, CallFrame, ControlFrame, OpResult, Operation};
use crate::io::{Effect, PreparationError, PreparedComponent, Ticket, WorkId};

/// A slot that holds a policy, rather than an agent's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PolicySlot {
    pub(crate) kind: PolicyKind,
    pub(crate) scope: ScopeId,
}

impl PolicySlot {
    /// The slot that serves the whole cluster.
    pub(crate) const fn cluster(kind: PolicyKind) -> Self {
        Self { kind, scope: ScopeId::CLUSTER }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        let PolicySlotName { kind, scope } = PolicySlotName::parse(name)?;
        Some(Self { kind, scope: ScopeId::of(&scope) })
    }
}

/// The node that must execute a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Leader(GroupId),
    Node(NodeId),
}

impl Target {
    pub(crate) const SYSTEM: Self = Self::Leader(GroupId::SYSTEM);

    pub(crate) const fn group(self) -> Option<GroupId> {
        if let Self::Leader(group) = self { Some(group) } else { None }
    }
}

/// The reason for an internal request. A [`PendingId`] names the request that it is a step of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    RegisterNode,
    RegisterAgent(usize),
    /// Log an agent's retirement, its new capabilities, or a denial.
    Report,
    RecordResult(WorkId),
    /// Read a part of the streamed body of a hosted agent's call.
    ReadBody(WorkId),
    Status(PendingId),
    ReserveVoters(PendingId),
    TrimReservation(PendingId),
    InitialRaise,
    /// Grow a group's voters, or correct this node's address.
    Autopilot,
    Prepare(PendingId, NodeId),
    CanaryStats(PolicySlot, NodeId),
    /// A read barrier for a worker node, in this session.
    WorkerBarrier(NodeId, u64),
    /// A read barrier before the unused versions of deployments are freed.
    VersionsBarrier,
    SwarmBarrier,
    SwarmStepDown,
    Deliver(Shipment),
    /// Open the subscription with this number.
    Subscribe(u64, GroupId),
    /// Fetch what answers this request from another node.
    Relay(PendingId),
}

/// The messages of one shard for another, up to a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shipment {
    pub(crate) from: GroupId,
    pub(crate) to: GroupId,
    pub(crate) through: u64,
}

impl Purpose {
    /// Builds the message that returns `result` to the subsystem that started the request.
    pub(crate) fn completed(self, operation: Operation, result: OpResult) -> Message {
        match self {
            Self::RegisterNode => ToAgents::NodeRegistered(result).into(),
            Self::RegisterAgent(index) => ToAgents::Registered(index, operation, result).into(),
            Self::Report => ToAgents::Reported(operation, result).into(),
            Self::RecordResult(work) => ToAgents::ResultRecorded(work, result).into(),
            Self::ReadBody(work) => ToAgents::BodyPart(work, result).into(),
            Self::WorkerBarrier(node, session) => {
                ToWorkers::BarrierFinished(node, session, result.is_ok()).into()
            }
            Self::Status(id) => ToCluster::StatusReceived(id, result).into(),
            Self::ReserveVoters(id) => ToCluster::VotersReserved(id, result).into(),
            Self::TrimReservation(id) => ToCluster::ReservationTrimmed(id, result).into(),
            Self::InitialRaise => ToCluster::InitialRaiseFinished(result).into(),
            Self::Autopilot => ToCluster::AutopilotFinished(result).into(),
            Self::Prepare(id, node) => ToPlugins::PeerPrepared(id, node, result).into(),
            Self::CanaryStats(slot, node) => ToPlugins::StatsReceived(slot, node, result).into(),
            Self::VersionsBarrier => ToAgents::VersionsBarrier(result.is_ok()).into(),
            Self::SwarmBarrier => Message::SwarmBarrier(result),
            Self::SwarmStepDown => Message::SwarmSteppedDown(result),
            Self::Deliver(shipment) => ToLeader::Delivered(shipment, result.is_ok()).into(),
            Self::Subscribe(number, group) => ToStreams::Subscribed(number, group, result).into(),
            Self::Relay(id) => ToRequests::Finish(id, result).into(),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Message {
    Requests(ToRequests),
    Agents(ToAgents),
    Leader(ToLeader),
    Cluster(ToCluster),
    Plugins(ToPlugins),
    Streams(ToStreams),
    /// An effect that waits for the messages posted before it.
    Effect(Effect),
    Control(ControlFrame),
    Call(CallFrame),
    /// A request finished or was cancelled, so any state held for it can go.
    RequestClosed(PendingId),
    /// The set of nodes that can take work changed, or an agent's weight did.
    ReachabilityChanged,
    WeightChanged(AgentId),
    LoadChanged(AgentId),
    /// An agent has reported its metrics to this node. An external worker awaits an answer.
    MetricsReported(Option<PendingId>, (AgentId, Incarnation), Metrics),
    /// This peer's gossip record of an agent's metrics has changed.
    MetricsChanged(NodeId, AgentId),
    /// Reply to a node with a part of the body of the attempt that it has, from this offset.
    ReadCallBody(PendingId, NodeId, (CallId, u32), u64),
    /// Reply with the labels and metrics of these agents.
    DescribeRouting(PendingId, Vec<AgentId>),
    /// An external worker now asks for no work, or with `false` asks for work again.
    WorkerPaused((AgentId, Incarnation), bool),
    /// A node that is still connected has stopped responding.
    NodeSuspected(NodeId),
    /// The active or the candidate version of a policy changed.
    PolicyChanged(PolicyKind),
    /// The active policy's component is now available, and replaces the native fallback.
    PolicyLoaded(PolicyKind, quorate_types::Digest),
    /// The result of the read barrier that requests on swarms wait for.
    SwarmBarrier(OpResult),
    SwarmSteppedDown(OpResult),
    NodeStatus(PendingId),
    ClusterStatus(PendingId),
    /// Reply with this node's facts for `quorate doctor`.
    Examine(PendingId),
    /// Reply with at most this many recent decisions of the balancer.
    ListDecisions(PendingId, usize),
    /// Reply with at most this many recent decisions of the failure policy.
    ListFailureDecisions(PendingId, usize),
    /// Reply with at most this many recent decisions of a slot, and their inputs.
    ListSlotDecisions(PendingId, PolicySlot, usize),
}

#[derive(Debug)]
pub(crate) enum ToRequests {
    Start(Purpose, Target, Operation, Duration),
    Finish(PendingId, OpResult),
    /// The result that carries this ticket belongs to this request.
    Bind(Ticket, PendingId),
    /// Propose this command to the system group, and answer the request with its outcome.
    Propose(PendingId, Box<Command>),
    /// Retry the request at the next leader.
    NotLeader(PendingId),
    /// Retry the request if its deadline allows, and otherwise fail it with this error.
    RetryOrReject(PendingId, RequestError),
    /// Report this error instead of a timeout if the deadline passes.
    RejectAtDeadline(PendingId, RequestError),
    /// Report this error instead of success once the request's audit entry commits.
    RejectOnCommit(PendingId, RequestError),
    /// This worker node now follows this server, or none.
    Upstream(Option<NodeId>),
    /// Answer the request once these nodes have every write acknowledged so far.
    CatchUp(PendingId, Vec<NodeId>),
    /// Run the read barrier that this open poll has put off.
    CatchUpPoll(PendingId),
}

#[derive(Debug)]
pub(crate) enum ToAgents {
    Poll(Poll),
    /// A result that this poll counted on was refused.
    EndWait(PendingId),
    /// The read barrier of this open poll has ended.
    PollCaughtUp(PendingId),
    /// An external worker's replies to calls that this node holds.
    Replies(PendingId, Vec<(WorkerCallId, AttemptResult)>),
    CallReport(PendingId, WorkerCallId, CallReport),
    PublishWorkerLoads,
    Progress(PendingId, TaskId),
    Find(PendingId, AgentQuery),
    Describe(PendingId, AgentId),
    /// The failure policy asks to replace this primary by its standby, for this reason.
    PromoteStandby(AgentId, String),
    /// A component was compiled for this slot and has these capabilities.
    ComponentReady(String, Digest, CapabilitySet),
    VersionPrepared(Digest, Result<(), PreparationError>),
    Deployment(PendingId, DeploymentRequest),
    DeploymentPrepared(Ticket, Result<PreparedComponent, PreparationError>),
    /// Whether the read barrier before freeing unused versions has passed.
    VersionsBarrier(bool),
    NodeRegistered(OpResult),
    Registered(usize, Operation, OpResult),
    Reported(Operation, OpResult),
    ResultRecorded(WorkId, OpResult),
    BodyPart(WorkId, OpResult),
}

/// An external worker's long poll for leases or calls.
#[derive(Debug)]
pub(crate) struct Poll {
    pub(crate) id: PendingId,
    pub(crate) agent: AgentId,
    pub(crate) incarnation: Incarnation,
    /// The end of the wait that the worker asked for.
    pub(crate) until: Time,
    /// The poll stays open beyond its wait until this time, while a task is ready for the worker.
    pub(crate) extended_until: Time,
    pub(crate) max_leases: u32,
    pub(crate) max_calls: u32,
    /// The leases that the worker knows it holds, if it lists them.
    pub(crate) holding: Option<Vec<Token>>,
    /// The calls whose cancellation ends the poll.
    pub(crate) running: Vec<WorkerCallId>,
    /// The leases whose results are on their way to the log.
    pub(crate) reported: Vec<(TaskId, Token)>,
    pub(crate) catch_up: CatchUp,
    /// Whether the worker's offer outlasts an answer with work.
    pub(crate) is_standing: bool,
    /// Whether the poll stands for a worker's credits, and so is repeated after work.
    pub(crate) feeds_stream: bool,
}

impl Poll {
    /// Whether the worker asks for no work, as it does while it drains.
    pub(crate) const fn is_paused(&self) -> bool {
        self.max_leases == 0 && self.max_calls == 0
    }
}

/// The read barrier without which a short poll could end before this node knows of a ready task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatchUp {
    /// The barrier starts at this time, unless the poll has its work by then.
    At(Time),
    Running,
    Done,
    /// The poll waits long enough to need no barrier.
    Skipped,
}

#[derive(Debug)]
pub(crate) enum CallReport {
    Output { part: OutputPart, is_last: bool },
    Response { head: Option<ResponseHead>, part: OutputPart, is_last: bool },
    Defer { delay: Duration, reason: String },
    ReadBody { offset: u64 },
}

#[derive(Debug)]
pub(crate) enum ToLeader {
    RenewTask(PendingId, GroupId, TaskId, Token),
    /// Renew a KV lease, and answer the request if one is given.
    RenewKvLease(Option<PendingId>, LeaseId),
    EndAttempt(AttemptReport),
    /// The receiving shard has committed these messages, or with `false` may not have.
    Delivered(Shipment, bool),
    /// End these attempts of a shard's tasks, if they are in the namespace.
    FinishAttempts((PendingId, GroupId), Option<String>, Vec<AttemptEnd>),
    /// Propose the command that registers this agent. The entry's outcome answers the request.
    Register(PendingId, Box<(AgentSpec, Command)>),
    /// This node has started to transfer the group's leadership.
    Transferring(GroupId),
}

/// An agent's report that its attempt has no result. The entry's outcome answers the request.
#[derive(Debug)]
pub(crate) struct AttemptReport {
    pub(crate) id: PendingId,
    pub(crate) key: Option<Idempotency>,
    pub(crate) lease: (GroupId, TaskId, Token),
    pub(crate) reason: String,
    /// Whether the failure is retryable, or `None` if the agent gives the task back.
    pub(crate) retry: Option<bool>,
    /// Set if the host, not the agent, ended the attempt.
    pub(crate) abort: Option<Abort>,
}

#[derive(Debug)]
pub(crate) enum ToStreams {
    /// Push a topic to the subscription that has this number at this node.
    Subscribe(PendingId, (NodeId, u64), GroupId, Box<Topic>),
    /// The leader's answer to one of this node's subscriptions.
    Subscribed(u64, GroupId, OpResult),
    Publish(PendingId, Box<Publication>),
    Output(PendingId, TaskId, OutputRequest),
}

#[derive(Debug)]
pub(crate) enum OutputRequest {
    SetProgress(Token, Progress),
    ReadProgress,
    Write(Token, OutputPart),
}

/// The work of placement, by which submissions are paced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PlacementLoad {
    /// The slots that wait for the commit of an assignment from a backlog.
    pub(crate) assigning: usize,
    /// The slots that hold a lease.
    pub(crate) leased: usize,
    /// The assignments that were committed since the last reading, and their commands.
    pub(crate) assigned: usize,
    pub(crate) batches: usize,
}

#[derive(Debug)]
pub(crate) enum ToCluster {
    Change(PendingId, GroupId, MemberRequest),
    ListMembers(PendingId),
    Workers(ToWorkers),
    PublishLoad(AgentId, LoadSample),
    PublishWeight(AgentId, u32),
    /// Delete what this node publishes about an agent.
    Retract(AgentId),
    StatusReceived(PendingId, OpResult),
    VotersReserved(PendingId, OpResult),
    ReservationTrimmed(PendingId, OpResult),
    InitialRaiseFinished(OpResult),
    GrowVoters(PendingId, GroupId),
    AutopilotFinished(OpResult),
    Drain(PendingId, NodeId, bool),
    /// The node is marked as drained: answer the request once nothing is left on it.
    AwaitDrain(PendingId, NodeId),
}

#[derive(Debug)]
pub(crate) enum ToWorkers {
    /// On a worker: finish this barrier once the copy has every write acknowledged so far.
    CatchUp(PendingId),
    /// An agent has begun a poll, and a barrier follows.
    Polling(AgentId),
    /// On a server: the barrier of this worker's session succeeded, or failed.
    BarrierFinished(NodeId, u64, bool),
    /// A worker registers. It must count as alive at once, or it would be declared down again
    /// until its next probe.
    Registering(NodeId),
    List(PendingId),
    Sync(PendingId),
}

impl From<ToWorkers> for Message {
    fn from(message: ToWorkers) -> Self {
        ToCluster::Workers(message).into()
    }
}

#[derive(Debug)]
pub(crate) enum ToPlugins {
    Apply(PendingId, Box<ApplySpec>),
    /// The log committed an `Apply`: as active under this epoch, or else as a canary.
    Committed(PendingId, Option<PolicyEpoch>),
    Prepare {
        id: PendingId,
        slot: String,
        digest: Digest,
        allow_slow: bool,
        config: String,
    },
    /// Fetch the version that the log has in this agent slot.
    FetchAgent(String, Digest),
    ControlRollout(PendingId, String, PolicyEpoch, RolloutAction),
    ChangeRegistry(PendingId, RegistryChange),
    AuditDenial {
        id: PendingId,
        subject: String,
        reason: String,
    },
    ListPolicies(PendingId),
    LocalStats(PendingId, PolicySlot),
    ClusterStats(PendingId, PolicySlot),
    PeerPrepared(PendingId, NodeId, OpResult),
    StatsReceived(PolicySlot, NodeId, OpResult),
}

macro_rules! into_message {
    ($($variant:ident($from:ty)),*) => {$(
        impl From<$from> for Message {
            fn from(message: $from) -> Self {
                Self::$variant(message)
            }
        }
    )*};
}

into_message!(Requests(ToRequests), Agents(ToAgents), Leader(ToLeader));
into_message!(Cluster(ToCluster), Plugins(ToPlugins), Streams(ToStreams));

#[derive(Debug)]
pub(crate) struct ApplySpec {
    pub(crate) slot: String,
    pub(crate) name: String,
    pub(crate) digest: Digest,
    /// Proceed even if a connected member is not ready.
    pub(crate) force: bool,
    pub(crate) allow_slow: bool,
    pub(crate) plan: Plan,
    pub(crate) config: String,
    pub(crate) rules: PolicyRules,
}
