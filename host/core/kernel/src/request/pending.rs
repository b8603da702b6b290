//! The table of pending requests, indexed by id, by requester and by next timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::{GroupId, NodeId, Reply, RequestError, Time};

use super::{keyed, poll};
use crate::frame::Operation;
use crate::io::ApiRequestId;
use crate::message::{PendingId, Purpose, Target};

/// The first retry delay when a reachable leader declines a request. That leader was just elected
/// or deposed, which usually resolves in a round trip or two. Each retry waits 1.5 times as long.
pub(super) const BACKOFF_INITIAL: Duration = Duration::from_millis(3);
/// A request without a response is sent again after this long, since frames can be lost.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// The recipient of a request's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Client(ApiRequestId),
    /// A peer, with the id that the request has there.
    Peer(NodeId, u64),
    Internal(Purpose),
    /// The request that was split by group, with the index of this part.
    Part(PendingId, usize),
    /// The request with an idempotency key that this is a step of.
    Keyed(PendingId, keyed::Step),
    /// The poll that this step prepares.
    Poll(PendingId, poll::Step),
    ReadIndex(GroupId),
    BlobGc,
    /// The submission whose idempotency keys this reserves.
    ReserveKeys(PendingId),
    ReleaseKeys,
    /// A step of taking over the idempotency keys of this shard.
    Takeover(GroupId),
}

/// A peer, or `None` for this node's API, with the id that it uses for a request.
type Requester = (Option<NodeId>, u64);

impl Origin {
    const fn requester(self) -> Option<Requester> {
        match self {
            Self::Client(id) => Some((None, id.0)),
            Self::Peer(peer, id) => Some((Some(peer), id)),
            Self::Internal(_)
            | Self::Part(..)
            | Self::Keyed(..)
            | Self::Poll(..)
            | Self::ReadIndex(_)
            | Self::ReserveKeys(_)
            | Self::ReleaseKeys
            | Self::Takeover(_)
            | Self::BlobGc => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waiting for a leader, or for a retry at this time.
    Parked(Time),
    /// Sent to this node at this time.
    Sent(NodeId, Time),
    /// Executing here: in the log, at a barrier, or in another subsystem.
    Local,
}

/// The progress of a request to transfer leadership to any other node.
#[derive(Debug)]
pub(super) struct StepDown {
    first_leader: NodeId,
    /// Whether an attempt got no response, so that `first_leader` may have stepped down.
    pub(super) unanswered: bool,
}

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) origin: Origin,
    pub(super) target: Target,
    pub(super) operation: Operation,
    pub(super) started_at: Time,
    pub(super) deadline: Time,
    pub(super) stage: Stage,
    /// Whether an earlier attempt may have taken effect.
    pub(super) in_doubt: bool,
    pub(super) backoff: Duration,
    pub(super) step_down: Option<StepDown>,
    pub(super) error_at_deadline: Option<RequestError>,
    pub(super) error_on_commit: Option<RequestError>,
    /// The reply of a request with an idempotency key, while it is being recorded.
    pub(super) unrecorded: Option<Box<Reply>>,
    /// The token that sent the request, if the audit log can record it.
    pub(super) actor: Option<String>,
    /// Whether this is a worker node's stale read, which goes to the server that it follows.
    pub(super) follows_upstream: bool,
    /// The tasks that a removal or a retry left out of its command, because their pack is lost.
    pub(super) skipped_tasks: u64,
    /// The tasks that a submission left out of its command, each with its place in the request.
    pub(super) refused_tasks: Vec<(usize, RequestError)>,
}

impl Pending {
    /// The time of the next retry, or the deadline.
    fn due(&self) -> Time {
        match self.stage {
            Stage::Parked(until) => self.deadline.min(until),
            Stage::Sent(_to, at) => self.deadline.min(at + RESEND_INTERVAL),
            Stage::Local => self.deadline,
        }
    }

    pub(super) fn is_sent_to(&self, node: NodeId) -> bool {
        matches!(self.stage, Stage::Sent(to, _) if to == node)
    }

    pub(super) fn is_step_down(&self) -> bool {
        let request = self.operation.as_member_request();
        matches!(request, Some(MemberRequest::Lead(NewLeader { to: None, .. })))
    }

    /// Notes an attempt at `leader`. Returns true for a step-down request whose leader has changed
    /// since the first attempt, because the new leader must not step down as well.
    pub(super) fn is_step_down_done(&mut self, leader: NodeId) -> bool {
        if !self.is_step_down() {
            return false;
        }
        let first = StepDown { first_leader: leader, unanswered: false };
        let step_down = self.step_down.get_or_insert(first);
        step_down.unanswered |= matches!(self.stage, Stage::Sent(..));
        step_down.first_leader != leader
    }
}

#[derive(Debug, Default)]
pub(super) struct PendingTable {
    by_id: BTreeMap<PendingId, Pending>,
    by_requester: BTreeMap<Requester, PendingId>,
    due: Deadlines<PendingId>,
    last_id: PendingId,
}

impl PendingTable {
    /// Ids take their upper 32 bits from the random `boot` id, so that a response meant for an
    /// earlier run of this node matches no request.
    pub(super) fn new(boot: u64) -> Self {
        Self { last_id: boot >> 32 << 32, ..Self::default() }
    }

    pub(super) const fn unique_id(&mut self) -> PendingId {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn get(&self, id: PendingId) -> Option<&Pending> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: PendingId) -> Option<&mut Pending> {
        self.by_id.get_mut(&id)
    }

    pub(super) fn update(&mut self, id: PendingId, change: impl FnOnce(&mut Pending)) {
        self.by_id.entry(id).and_modify(change);
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (PendingId, &mut Pending)> {
        self.by_id.iter_mut().map(|(id, pending)| (*id, pending))
    }

    pub(super) fn find(&self, origin: Origin) -> Option<PendingId> {
        self.by_requester.get(&origin.requester()?).copied()
    }

    pub(super) fn received_from(&self, peer: NodeId) -> Vec<PendingId> {
        let range = self.by_requester.range((Some(peer), 0)..=(Some(peer), u64::MAX));
        range.map(|(_requester, id)| *id).collect()
    }

    pub(super) fn sent_to(&self, peer: NodeId) -> Vec<PendingId> {
        self.by_id.iter().filter(|(_id, one)| one.is_sent_to(peer)).map(|(id, _)| *id).collect()
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.due.earliest()
    }

    pub(super) fn take_due(&mut self, now: Time) -> Option<PendingId> {
        self.due.pop_expired(now)
    }

    pub(super) fn insert(
        &mut self,
        now: Time,
        origin: Origin,
        target: Target,
        operation: Operation,
        timeout: Duration,
    ) -> PendingId {
        let pending = Pending {
            origin,
            target,
            operation,
            started_at: now,
            deadline: now + timeout,
            stage: Stage::Parked(now),
            in_doubt: false,
            backoff: BACKOFF_INITIAL,
            step_down: None,
            error_at_deadline: None,
            error_on_commit: None,
            unrecorded: None,
            actor: None,
            follows_upstream: false,
            skipped_tasks: 0,
            refused_tasks: Vec::new(),
        };
        let id = self.unique_id();
        self.due.set(id, pending.due());
        self.by_requester.extend(origin.requester().map(|requester| (requester, id)));
        self.by_id.insert(id, pending);
        id
    }

    pub(super) fn remove(&mut self, id: PendingId) -> Option<Pending> {
        let pending = self.by_id.remove(&id)?;
        self.due.cancel(id);
        if let Some(requester) = pending.origin.requester() {
            self.by_requester.remove(&requester);
        }
        Some(pending)
    }

    pub(super) fn set_stage(&mut self, id: PendingId, stage: Stage) {
        if let Some(pending) = self.by_id.get_mut(&id) {
            pending.in_doubt |= matches!(pending.stage, Stage::Sent(..));
            pending.stage = stage;
            self.due.set(id, pending.due());
        }
    }
}
