//! Messages between subsystems, grouped by recipient. They never leave the node.
//!
//! A message with a [`PendingId`] hands over a request, which the recipient must finish. A message
//! with a [`OpResult`] returns the result of an internal request to its sender.

use std::time::Duration;

use quorate_ledger::Command;
use quorate_types::member::MemberRequest;
use quorate_types::plugin::RegistryChange;
use quorate_types::rollout::Plan;
use quorate_types::service::{AgentFilter, RolloutAction};
use quorate_types::{AgentId, Digest, GroupId, LoadSample, NodeId, PolicyEpoch, RequestError};

pub(crate) use crate::agents::ToAgents;
pub(crate) use crate::cluster::ToWorkers;
use crate::frame::{CallFrame, ControlFrame, OpResult, Operation};
use crate::io::{Effect, Ticket, WorkId};
pub(crate) use crate::leader::ToLeader;

/// The key of a request in this node's table of pending requests.
pub(crate) type PendingId = u64;

/// A slot that holds a policy, rather than an agent's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PolicySlot {
    Balancer,
    Failure,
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
    CheckLeave(PendingId, NodeId),
    Status(PendingId),
    ReserveVoters(PendingId),
    TrimReservation(PendingId),
    RaiseInitialLevel,
    /// Raise the feature level, so that a clock that is ahead can be set back.
    RaiseForClock,
    /// Learn whether a voter's binary answers probes of its clock.
    VitalsSupport(NodeId),
    /// Grow a group's voters, or correct this node's address.
    Autopilot,
    Prepare(PendingId, NodeId),
    CanaryStats(PolicySlot, NodeId),
    /// A read barrier for a worker node, in this session.
    WorkerBarrier(NodeId, u64),
    SwarmBarrier,
    SwarmStepDown,
}

impl Purpose {
    /// Builds the message that returns `result` to the subsystem that started the request.
    pub(crate) fn completed(self, operation: Operation, result: OpResult) -> Message {
        match self {
            Self::RegisterNode => ToAgents::NodeRegistered(result).into(),
            Self::RegisterAgent(index) => ToAgents::Registered(index, operation, result).into(),
            Self::Report => ToAgents::Reported(operation, result).into(),
            Self::RecordResult(work) => ToAgents::ResultRecorded(work, result).into(),
            Self::CheckLeave(id, node) => ToCluster::LeaveChecked(id, node, result).into(),
            Self::WorkerBarrier(node, session) => {
                ToWorkers::BarrierFinished(node, session, result.is_ok()).into()
            }
            Self::Status(id) => ToCluster::StatusReceived(id, result).into(),
            Self::ReserveVoters(id) => ToCluster::VotersReserved(id, result).into(),
            Self::TrimReservation(id) => ToCluster::ReservationTrimmed(id, result).into(),
            Self::RaiseInitialLevel => ToCluster::InitialLevelRaised(result).into(),
            Self::RaiseForClock => ToCluster::RaisedForClock(result).into(),
            Self::VitalsSupport(node) => ToCluster::VitalsSupport(node, result).into(),
            Self::Autopilot => ToCluster::AutopilotFinished(result).into(),
            Self::Prepare(id, node) => ToPlugins::PeerPrepared(id, node, result).into(),
            Self::CanaryStats(slot, node) => ToPlugins::StatsReceived(slot, node, result).into(),
            Self::SwarmBarrier => Message::SwarmBarrier(result),
            Self::SwarmStepDown => Message::SwarmSteppedDown(result),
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
    /// A node that is still connected has stopped responding.
    NodeSuspected(NodeId),
    /// The active or the candidate version of a policy changed.
    PolicyChanged(PolicySlot),
    /// The active policy's component is now available, and replaces the native fallback.
    PolicyLoaded(PolicySlot),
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
pub(crate) enum ToCluster {
    Change(PendingId, GroupId, MemberRequest),
    ListMembers(PendingId),
    Workers(ToWorkers),
    ListAgents(PendingId, AgentFilter),
    PublishLoad(AgentId, LoadSample),
    PublishWeight(AgentId, u32),
    LeaveChecked(PendingId, NodeId, OpResult),
    StatusReceived(PendingId, OpResult),
    VotersReserved(PendingId, OpResult),
    ReservationTrimmed(PendingId, OpResult),
    InitialLevelRaised(OpResult),
    RaisedForClock(OpResult),
    VitalsSupport(NodeId, OpResult),
    GrowVoters(PendingId, GroupId),
    AutopilotFinished(OpResult),
    Drain(PendingId, NodeId, bool),
    /// The node is marked as drained: answer the request once nothing is left on it.
    AwaitDrain(PendingId, NodeId),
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
into_message!(Cluster(ToCluster), Plugins(ToPlugins));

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
}
