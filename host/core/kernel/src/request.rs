//! Pending requests: forwarding, retries and deadlines.
//!
//! Each request has a target, either a named node or a group's leader. When the leader changes or
//! disconnects, the request goes to the next one. That is safe because every request is idempotent.

mod access;
mod agents;
mod archive;
mod before_raise;
mod blob_gc;
mod execute;
mod fan_out;
mod forward;
mod intake;
mod journal_writes;
mod keyed;
mod kv;
mod pending;
mod plan;
mod plans;
mod poll;
mod queues;
mod quotas;
mod read_index;
mod repeats;
mod route;
mod secrets;
mod sessions;
mod streams;
mod task_keys;
mod tasks;
mod worker;
mod worker_nodes;
mod workflows;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::limits::COMMAND_BYTES_MAX;
use quorate_types::member::MemberRequest;
use quorate_types::{GroupId, Index, Lane, NodeId, Reply, Request, RequestError, Time};

use self::archive::ArchiveReads;
pub use self::before_raise::not_raised;
use self::fan_out::FanOut;
use self::intake::Intake;
use self::journal_writes::JournalWrites;
use self::kv::KvBatches;
use self::pending::{BACKOFF_INITIAL, Origin, Pending, PendingTable, Stage};
use self::read_index::Reads;
pub(crate) use self::secrets::for_trial;
use self::task_keys::TaskKeys;
use crate::context::{Ctx, NodeState};
use crate::frame::{self, OpResult, Operation, OperationError, Response, reject, reply};
use crate::io::{ApiRequestId, Effect, LogFailure, ProposalResult, Ticket};
use crate::message::{Message, PendingId, Target, ToAgents, ToRequests};
use crate::screen;

/// Requests beyond this number are rejected as busy. The API bounds their size; the worst case is
/// a batch of 1,024 submissions of 64 KiB. Internal requests are exempt because their sources bound
/// them: one for the node, each agent, each running task, and each member in a broadcast.
pub(crate) const PENDING_MAX: usize = 16_384;
/// The retry delay while no leader is reachable, and the limit of the backoff while one is.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A request that is not possible yet is retried only while it has more than this much time left.
const RETRY_MARGIN: Duration = Duration::from_millis(500);
/// The cap on any request's timeout, whatever a peer specifies.
const TIMEOUT_MAX: Duration = Duration::from_millis(DEADLINE_MS_MAX);

#[derive(Debug, Default)]
pub(crate) struct Requests {
    pending: PendingTable,
    /// The request behind each proposal, barrier or group change in flight.
    tickets: BTreeMap<Ticket, PendingId>,
    reads: Reads,
    archive: ArchiveReads,
    fan_outs: BTreeMap<PendingId, FanOut>,
    kv: KvBatches,
    intake: Intake,
    task_keys: TaskKeys,
    pub(crate) journal_writes: JournalWrites,
    /// The server that this worker node follows.
    upstream: Option<NodeId>,
}

impl Requests {
    pub(crate) fn new(boot: u64) -> Self {
        Self { pending: PendingTable::new(boot), ..Self::default() }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let due = [self.pending.next_due(), self.reads.poll_timeout(), self.intake.poll_timeout()];
        due.into_iter().flatten().min()
    }

    pub(crate) fn time_left(&self, cx: &Ctx<'_>, id: PendingId) -> Option<Duration> {
        Some(self.pending.get(id)?.deadline.since(cx.now.mono))
    }

    pub(crate) fn member_request(&self, id: PendingId) -> Option<&MemberRequest> {
        self.pending.get(id)?.operation.as_member_request()
    }

    pub(crate) fn owns(&self, ticket: Ticket) -> bool {
        self.tickets.contains_key(&ticket) || self.kv.owns(ticket)
    }

    pub(crate) fn unbind(&mut self, ticket: Ticket) -> Option<PendingId> {
        self.tickets.remove(&ticket)
    }

    pub(crate) fn receive(&mut self, cx: &mut Ctx<'_>, message: ToRequests) {
        match message {
            ToRequests::Start(purpose, target, operation, timeout) => {
                self.start(cx, Origin::Internal(purpose), target, operation, timeout);
            }
            ToRequests::Finish(id, result) => self.finish(cx, id, result),
            ToRequests::Upstream(server) => self.set_upstream(cx, server),
            ToRequests::CatchUp(id, workers) => self.fan_out_barrier(cx, id, workers),
            ToRequests::CatchUpPoll(id) => self.catch_up_open_poll(cx, id),
            ToRequests::Bind(ticket, id) => _ = self.tickets.insert(ticket, id),
            ToRequests::Propose(id, command) => self.propose(cx, id, GroupId::SYSTEM, *command),
            ToRequests::NotLeader(id) => self.on_log_failure(cx, id, LogFailure::NotLeader),
            ToRequests::RetryOrReject(id, error) => match self.time_left(cx, id) {
                Some(left) if left > RETRY_MARGIN => self.park(cx, id),
                Some(_) | None => self.finish(cx, id, reject(error)),
            },
            ToRequests::RejectAtDeadline(id, error) => {
                self.pending.update(id, |pending| pending.error_at_deadline = Some(error));
            }
            ToRequests::RejectOnCommit(id, error) => {
                self.pending.update(id, |pending| pending.error_on_commit = Some(error));
            }
        }
    }

    pub(crate) fn on_client_request(
        &mut self,
        cx: &mut Ctx<'_>,
        id: ApiRequestId,
        request: Request,
        timeout: Duration,
    ) {
        let mut request = before_raise::without_key(cx, request);
        let target = if cx.state.is_removed() {
            Err(removed())
        } else {
            worker_nodes::check_caught_up(cx, &request)
                .and_then(|()| route::admit(cx, &mut request))
        };
        match target {
            Ok(target) => self.start(cx, Origin::Client(id), target, request.into(), timeout),
            Err(error) if route::may_be_stale(&request, &error) => {
                self.admit_when_current(cx, id, request, timeout);
            }
            Err(error) => cx.emit(Effect::Respond(id, Err(error))),
        }
    }

    pub(crate) fn on_peer_request(
        &mut self,
        cx: &mut Ctx<'_>,
        (from, remote_id): (NodeId, u64),
        group: Option<GroupId>,
        operation: Operation,
        timeout_ms: u64,
    ) {
        // Ignore a resend of a slow request. It would become a second log entry, and one of the two
        // could be rejected while the other takes effect.
        let origin = Origin::Peer(from, remote_id);
        if self.pending.find(origin).is_some() {
            return;
        }

        match forward::expand(operation) {
            Ok(operation) => {
                let target = group.map_or(Target::Node(cx.config.node), Target::Leader);
                self.start(cx, origin, target, operation, Duration::from_millis(timeout_ms));
            }
            Err(error) => {
                let response = frame::encode_response(remote_id, reject(error));
                cx.emit(Effect::Send(from, Lane::Control, response));
            }
        }
    }

    pub(crate) fn cancel(&mut self, cx: &mut Ctx<'_>, client: ApiRequestId) {
        let Some(id) = self.pending.find(Origin::Client(client)) else { return };
        // A request with an idempotency key runs on, so that the client's retry finds its answer.
        if self.key_of(id).is_none() {
            self.remove(cx, id);
        }
    }

    pub(crate) fn cancel_from(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        for id in self.pending.received_from(peer) {
            self.remove(cx, id);
        }
    }

    /// Adds a request, which stays until it is finished once or cancelled.
    fn start(
        &mut self,
        cx: &mut Ctx<'_>,
        origin: Origin,
        target: Target,
        operation: Operation,
        timeout: Duration,
    ) {
        let is_external = matches!(origin, Origin::Client(_) | Origin::Peer(..));
        let is_full = is_external && self.pending.len() >= PENDING_MAX;
        let timeout = timeout.min(TIMEOUT_MAX);
        let (actor, operation) = self.split_actor(origin, operation);
        let id = self.pending.insert(cx.now.mono, origin, target, operation, timeout);
        if actor.is_some() {
            self.pending.update(id, |pending| pending.actor = actor);
        }
        if is_full {
            self.finish(cx, id, busy("the node's request table", 100));
        } else {
            self.dispatch(cx, id);
        }
    }

    /// Starts a step of a request with an idempotency key, with the time that it has left.
    fn start_step(
        &mut self,
        cx: &mut Ctx<'_>,
        (parent, step): (PendingId, keyed::Step),
        target: Target,
        request: Request,
    ) {
        let origin = Origin::Keyed(parent, step);
        // The step ends just before its parent, which then reports the step's more precise error.
        let left = self.time_left(cx, parent).unwrap_or_default();
        self.start(
            cx,
            origin,
            target,
            request.into(),
            left.saturating_sub(Duration::from_micros(1)),
        );
    }

    /// Executes a request here, sends it to its target, or parks it until the target is reachable.
    pub(crate) fn dispatch(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        if before_raise::must_wait(cx, &pending.operation) {
            return self.pending.set_stage(id, Stage::Parked(cx.now.mono + RETRY_DELAY));
        }

        let to = match pending.target {
            Target::Node(node) => Some(node),
            Target::Leader(group) => cx.state.leader(group),
        };
        if to.is_some_and(|leader| pending.is_step_down_done(leader)) {
            return self.finish(cx, id, reply(Reply::Done));
        }
        match (to, pending.origin) {
            (Some(node), _) if node == cx.config.node => {
                self.pending.set_stage(id, Stage::Local);
                self.execute(cx, id);
            }
            (hint, Origin::Peer(..)) => self.finish(cx, id, Err(OperationError::NotLeader(hint))),
            (Some(node), _) if cx.state.connected.contains(&node) => {
                match forward::encode(cx, id, pending) {
                    Ok(frame) => {
                        self.pending.set_stage(id, Stage::Sent(node, cx.now.mono));
                        cx.emit(Effect::Send(node, Lane::Control, frame));
                    }
                    Err(error) => self.finish(cx, id, reject(error)),
                }
            }
            (Some(node), _)
                if pending.target == Target::Node(node) && !pending.follows_upstream =>
            {
                let reason = format!("node {node} is not connected");
                self.finish(cx, id, reject(RequestError::Unavailable(reason)));
            }
            (_, Origin::Client(_)) if cx.state.is_removed() => {
                self.finish(cx, id, reject(removed()))
            }
            (_, _) => self.park(cx, id),
        }
    }

    fn park(&mut self, cx: &Ctx<'_>, id: PendingId) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        let leader = pending.target.group().and_then(|group| cx.state.leader(group));
        // An unreachable leader needs no fast retry: a new connection or leader triggers one.
        let mut delay = RETRY_DELAY;
        if leader.is_some_and(|node| node == cx.config.node || cx.state.connected.contains(&node)) {
            delay = pending.backoff;
            pending.backoff = RETRY_DELAY.min(delay * 3 / 2);
        }
        self.pending.set_stage(id, Stage::Parked(cx.now.mono + delay));
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Ctx<'_>,
        from: NodeId,
        id: PendingId,
        mut result: OpResult,
    ) {
        let Some(pending) = self.pending.get_mut(id).filter(|one| one.is_sent_to(from)) else {
            return;
        };
        screen::response(cx, from, &pending.operation, &mut result);
        if matches!(result, Err(OperationError::NotLeader(_))) {
            // This attempt moved no leadership, though an earlier, unanswered one may have.
            pending.step_down.take_if(|step_down| !step_down.unanswered);
            self.park(cx, id);
        } else {
            self.finish(cx, id, result);
        }
    }

    /// Resets backoffs after a leader change or new connection. Returns the requests to redispatch.
    pub(crate) fn prepare_redirect(&mut self, state: &NodeState) -> Vec<PendingId> {
        let mut ids = Vec::new();
        for (id, pending) in self.pending.iter_mut() {
            pending.backoff = BACKOFF_INITIAL;
            let redirect = match (pending.target, pending.stage) {
                (Target::Leader(group), Stage::Sent(to, _)) => {
                    // A connected node that was asked to step down reports the result itself.
                    let will_respond = pending.is_step_down() && state.connected.contains(&to);
                    Some(to) != state.leader(group) && !will_respond
                }
                (Target::Leader(_), Stage::Parked(_)) => true,
                (Target::Node(_), _) | (Target::Leader(_), Stage::Local) => false,
            };
            ids.extend(redirect.then_some(id));
        }
        ids
    }

    pub(crate) fn sent_to(&self, peer: NodeId) -> Vec<PendingId> {
        self.pending.sent_to(peer)
    }

    /// Fails a request whose recipient disconnected, or parks it if another leader can take it.
    pub(crate) fn on_target_gone(&mut self, cx: &mut Ctx<'_>, id: PendingId, peer: NodeId) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        if matches!(pending.target, Target::Node(_)) && !pending.follows_upstream {
            let reason = format!("node {peer} disconnected");
            return self.finish(cx, id, reject(RequestError::Unavailable(reason)));
        }
        if let Some(step_down) = &mut pending.step_down {
            step_down.unanswered = true;
        }
        self.park(cx, id);
    }

    /// Retries or times out one due request, so it is no longer due. Returns false if none is due.
    pub(crate) fn handle_next_due(&mut self, cx: &mut Ctx<'_>) -> bool {
        let Some(id) = self.pending.take_due(cx.now.mono) else { return false };
        let Some(pending) = self.pending.get_mut(id) else {
            unreachable!("request {id} is due but not pending")
        };
        if pending.deadline > cx.now.mono {
            self.dispatch(cx, id);
            return true;
        }
        let no_leader =
            || RequestError::Unavailable("this node knows no reachable leader".to_owned());
        let error = pending.error_at_deadline.take().unwrap_or_else(|| match pending.stage {
            Stage::Parked(_) if before_raise::must_wait(cx, &pending.operation) => not_raised(),
            Stage::Parked(_) => no_leader(),
            Stage::Sent(to, _) => RequestError::Timeout(format!("node {to} did not respond")),
            Stage::Local if self.reads.lacks_leader(cx, id) => no_leader(),
            Stage::Local => {
                RequestError::Timeout("the request was not committed in time".to_owned())
            }
        });
        self.finish(cx, id, reject(error));
        true
    }

    /// Removes a request and sends the result to its origin.
    fn finish(&mut self, cx: &mut Ctx<'_>, id: PendingId, result: OpResult) {
        // "Busy" promises that nothing was done, which is unknown after an unanswered attempt. Such
        // a request is retried until it gets a definite result or times out.
        if matches!(result, Err(OperationError::Refused(RequestError::Busy { .. })))
            && self.pending.get(id).is_some_and(|pending| {
                pending.in_doubt
                    && matches!(
                        pending.origin,
                        Origin::Client(_) | Origin::Part(..) | Origin::Keyed(..)
                    )
            })
        {
            return self.pending.set_stage(id, Stage::Parked(cx.now.mono + RETRY_DELAY));
        }
        let Some(Pending { origin, operation, .. }) = self.remove(cx, id) else { return };
        match origin {
            Origin::Client(client) => cx.emit(Effect::Respond(client, into_reply(result))),
            Origin::Peer(peer, id) => {
                cx.emit(Effect::Send(peer, Lane::Control, frame::encode_response(id, result)));
            }
            Origin::Internal(purpose) => cx.post(purpose.completed(operation, result)),
            Origin::Part(parent, part) => self.on_part_finished(cx, parent, part, result),
            Origin::Keyed(parent, step) => self.on_keyed_step(cx, parent, step, result),
            Origin::Poll(id, poll::Step::CatchUpLate) => cx.post(ToAgents::PollCaughtUp(id)),
            Origin::Poll(poll, step) => self.prepare_poll(cx, poll, Some((step, result))),
            Origin::ReadIndex(group) => self.on_read_index(cx, group, result),
            Origin::ReserveKeys(submission) => self.task_keys.on_answer(submission, result),
            Origin::ReleaseKeys => {}
            Origin::Takeover(home) => self.on_takeover_step(cx, home, result),
            Origin::BlobGc => blob_gc::on_checked(cx, result),
        }
    }

    fn remove(&mut self, cx: &mut Ctx<'_>, id: PendingId) -> Option<Pending> {
        let pending = self.pending.remove(id)?;
        self.reads.remove(id);
        self.archive.remove(id);
        self.intake.remove(id);
        self.release_unproposed_keys(cx, id);
        self.fan_outs.remove(&id);
        cx.post(Message::RequestClosed(id));
        Some(pending)
    }

    pub(crate) fn on_proposed(&mut self, cx: &mut Ctx<'_>, ticket: Ticket, result: ProposalResult) {
        self.release_proposed_keys(cx, ticket, &result);
        match (self.unbind(ticket), result.map(|(_index, outcome)| outcome)) {
            (Some(id), Ok(outcome)) => self.on_committed(cx, id, outcome),
            (Some(id), Err(failure)) => self.on_log_failure(cx, id, failure),
            (None, result) => self.on_kv_proposed(cx, ticket, result),
        }
    }

    pub(crate) fn on_barrier(
        &mut self,
        cx: &mut Ctx<'_>,
        ticket: Ticket,
        result: Result<Index, LogFailure>,
    ) {
        let Some(id) = self.unbind(ticket) else { return };
        match result {
            Ok(index) => self.finish(cx, id, Ok(Response::Barrier(index))),
            Err(failure) => self.on_log_failure(cx, id, failure),
        }
    }

    fn on_log_failure(&mut self, cx: &mut Ctx<'_>, id: PendingId, failure: LogFailure) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        let result = match failure {
            LogFailure::Busy => busy("the log", 20),
            LogFailure::DiskFull => busy("the leader's disk", 1_000),
            LogFailure::TooLarge => reject(too_large_for_the_log()),
            // The forwarding node retries, because it knows the client's deadline.
            LogFailure::NotLeader | LogFailure::Unknown => {
                if !matches!(pending.origin, Origin::Peer(..)) {
                    pending.in_doubt |= failure == LogFailure::Unknown;
                    return self.park(cx, id);
                }
                Err(OperationError::NotLeader(None))
            }
        };
        self.finish(cx, id, result);
    }
}

fn busy(what: &str, retry_after_ms: u64) -> OpResult {
    reject(RequestError::Busy { what: what.to_owned(), retry_after_ms })
}

fn too_large(what: &str, limit: usize) -> RequestError {
    let limit = u64::try_from(limit).unwrap_or(u64::MAX);
    RequestError::TooLarge { what: what.to_owned(), got: limit + 1, limit }
}

/// This text is replicated when it becomes the error of a failed task.
fn too_large_for_the_log() -> RequestError {
    too_large("the request as it would lie in the log", COMMAND_BYTES_MAX)
}

/// The error of a removed node. `Unavailable` makes the client try another node.
fn removed() -> RequestError {
    RequestError::Unavailable(
        "this node was removed from the cluster; use another member".to_owned(),
    )
}

fn into_reply(result: OpResult) -> Result<Reply, RequestError> {
    match result {
        Ok(Response::Api(reply)) => Ok(*reply),
        // The peer is at fault, and the client can safely retry.
        Ok(other) => Err(frame::unexpected(&other)),
        Err(OperationError::Refused(error)) => Err(error),
        Err(OperationError::NotLeader(_)) => {
            Err(RequestError::Unavailable("the leader changed".to_owned()))
        }
    }
}
