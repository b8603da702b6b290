//! External workers: processes that poll this node's API for tasks and calls.

mod call_polls;
mod calls;
mod liveness;
mod pauses;
mod polls;

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::AgentChange;
use quorate_types::agent::{AgentDetail, AgentOptions, Registration};
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::deadlines::Deadlines;
use quorate_types::rng::Rng;
use quorate_types::run::Pause;
use quorate_types::service::{NodePhase, WorkflowRequest};
use quorate_types::worker::{AttemptEnd, Deferral, Work, WorkerCallId, WorkerRequest};
use quorate_types::workflow::JournalWrite;
use quorate_types::{AgentId, AgentSpec, Incarnation, NodeId, Reply, Request, RequestError, Time};

use self::call_polls::CallPolls;
use self::calls::WorkerCalls;
pub(crate) use self::calls::{Backlog, OneWay};
use self::liveness::Liveness;
use self::polls::Worker;
use super::calls::{CallAttempt, CallKey};
use super::{Starts, attested, unsigned};
use crate::cluster::Cluster;
use crate::context::{Ctx, poller_of};
use crate::frame::{RelayFrame, Sighting};
use crate::message::{CallReport, PendingId, Poll};

#[derive(Debug, Default)]
pub(crate) struct ExternalWorkers {
    /// The workers that poll or hold leases here. A step visits only those that changed.
    table: BTreeMap<AgentId, Worker>,
    polls: BTreeMap<PendingId, AgentId>,
    poll_deadlines: Deadlines<PendingId>,
    /// Workers whose offer differs from the one last sent.
    changed: BTreeSet<AgentId>,
    /// Workers that got leases in this step. One response carries all of them.
    granted: BTreeSet<AgentId>,
    repeat_offers_at: Time,
    /// Workers whose offer stands between two polls, and the time at which it is withdrawn.
    standing: Deadlines<AgentId>,
    /// Workers whose leases wait for a task of another shard, and the end of that wait.
    lingering: BTreeMap<AgentId, Time>,
    call_polls: CallPolls,
    calls: WorkerCalls,
    liveness: Liveness,
    /// This node's phase at the last tick.
    phase: NodePhase,
}

impl ExternalWorkers {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let timeouts =
            [self.next_poll_timer(), self.calls.poll_timeout(), self.liveness.poll_timeout()];
        timeouts.into_iter().flatten().min()
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts) {
        // A response tells its worker of the drain, so an idle worker must get one now.
        if std::mem::replace(&mut self.phase, cx.state.phase()) < self.phase {
            let polling: BTreeSet<_> = self.polls.values().copied().collect();
            polling.into_iter().for_each(|agent| self.end_polls(cx, agent));
            self.calls.check_now();
        }

        self.tick_polls(cx, starts);
        self.calls.tick(cx, &self.liveness);
        self.tick_liveness(cx);
    }

    pub(super) fn on_poll(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts, poll: Poll) {
        let is_paused = self.liveness.is_paused((poll.agent, poll.incarnation));
        // Only the worker's own polls list its leases. Those that the node repeats end no pause.
        let is_repeated = poll.feeds_stream && poll.holding.is_none();
        if is_repeated && (is_paused || cx.state.is_stopping) {
            return cx.reply(poll.id, Reply::Work(Work::default()));
        }
        // This also sends those workers to another node that know nothing of drains.
        if cx.state.is_stopping {
            // The worker may have no other node to tell that it drains.
            if poll.is_paused() {
                self.liveness.on_poll(cx, &poll);
            }
            let reason = "this node is stopping; poll another node".to_owned();
            return cx.reject(poll.id, RequestError::Unavailable(reason));
        }

        // A draining worker waits for its earlier polls, because dropping one could lose a call.
        if poll.is_paused() {
            self.end_polls(cx, poll.agent);
        } else if poll.feeds_stream && !is_repeated {
            self.end_larger_credits(cx, &poll);
        }
        self.open_poll(cx, starts, poll);
    }

    pub(super) fn on_request_closed(&mut self, cx: &Ctx<'_>, id: PendingId) {
        if let Some((agent, incarnation)) = self.close_poll(id) {
            self.liveness.on_contact(cx, agent, incarnation);
        }
    }

    pub(super) fn on_registered(&mut self, cx: &Ctx<'_>, agent: AgentId, incarnation: Incarnation) {
        self.liveness.on_registered(cx, agent, incarnation);
    }

    pub(super) fn on_record_changed(&mut self, cx: &mut Ctx<'_>, change: &AgentChange) {
        let (Some(before), Some(after)) = (&change.before, &change.after) else { return };
        if before.spec.hosted || after.spec.hosted {
            return;
        }

        if before.incarnation != after.incarnation {
            self.calls.on_replaced(cx, after);
        } else if before.spec.node != after.spec.node {
            self.calls.take_over_load(cx, after);
        }
    }

    pub(crate) fn on_seen(&mut self, cx: &mut Ctx<'_>, from: NodeId, workers: &[Sighting]) {
        workers.iter().for_each(|sighting| self.liveness.on_seen(cx, from, *sighting));
    }

    /// Returns a paused worker's queued calls to their routers in this step.
    pub(crate) const fn on_worker_paused(&mut self) {
        self.calls.check_now();
    }

    pub(super) fn describe(&self, cx: &Ctx<'_>, cluster: &Cluster, detail: &mut AgentDetail) {
        self.liveness.describe(cx, cluster, detail);
    }

    pub(super) fn start_call(&mut self, cx: &mut Ctx<'_>, rng: &mut Rng, attempt: CallAttempt) {
        self.calls.start(cx, &self.liveness, rng, attempt);
    }

    /// The calls that workers have taken here, and whether each one's worker has moved since.
    pub(super) fn running_calls(&self, cx: &Ctx<'_>) -> Vec<(CallKey, bool)> {
        self.calls.running(cx)
    }

    pub(super) fn broadcast(
        &mut self,
        cx: &mut Ctx<'_>,
        rng: &mut Rng,
        message: OneWay,
        workers: &[(AgentId, Incarnation)],
    ) -> Option<Vec<AgentId>> {
        self.calls.broadcast(cx, rng, message, workers)
    }

    /// Takes the waiting broadcasts of these workers, with each worker's oldest first.
    pub(crate) fn take_broadcasts(
        &mut self,
        is_wanted: impl Fn(AgentId) -> bool,
    ) -> Vec<((AgentId, Incarnation), OneWay)> {
        self.calls.take_broadcasts(is_wanted)
    }

    pub(crate) fn backlog(&self, worker: (AgentId, Incarnation)) -> Backlog {
        self.calls.backlog(worker)
    }

    /// The deliveries of broadcasts without replies that did not reach their workers.
    pub(crate) const fn dropped_broadcasts(&self) -> u64 {
        self.calls.dropped_broadcasts()
    }

    pub(super) fn cancel_call(&mut self, cx: &mut Ctx<'_>, key: CallKey) {
        self.calls.cancel(cx, key);
    }

    pub(super) fn on_response_read(&mut self, cx: &mut Ctx<'_>, key: CallKey, bytes: u64) {
        self.calls.on_response_read(cx, key, bytes);
    }

    /// Takes back a call that no poll has taken, without an update. Returns whether it did.
    pub(crate) fn withdraw_call(&mut self, key: CallKey) -> bool {
        self.calls.withdraw(key)
    }

    pub(super) fn on_peer_gone(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        self.calls.on_peer_gone(cx, peer);
    }

    pub(super) fn on_replies(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        replies: Vec<(WorkerCallId, AttemptResult)>,
    ) {
        self.calls.on_replies(cx, &mut self.liveness, id, replies);
    }

    pub(super) fn on_call_report(
        &mut self,
        cx: &mut Ctx<'_>,
        rng: &mut Rng,
        id: PendingId,
        call: WorkerCallId,
        report: CallReport,
    ) {
        self.calls.on_call_report(cx, &mut self.liveness, rng, id, call, report);
    }

    pub(super) fn publish_loads(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster) {
        self.calls.publish_loads(cx, cluster);
    }

    pub(crate) fn on_relay_frame(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: RelayFrame) {
        let calls = &mut self.calls;
        match frame {
            RelayFrame::Pull(pull) => calls.on_pull(cx, from, pull),
            RelayFrame::Withdraw(poll, worker) => {
                calls.on_withdrawn(cx.now.mono, from, poll, worker)
            }
            RelayFrame::Hand { poll, calls, cancelled, heads, broadcasts } => {
                let work = Work { leases: Vec::new(), calls, cancelled, heads, broadcasts };
                if self.call_polls.on_handed(cx, from, poll, work) {
                    self.keep_offer(cx.now.mono, poll);
                    self.on_request_closed(cx, poll);
                }
            }
            RelayFrame::Taken(ids) => {
                ids.iter().for_each(|id| calls.on_taken(cx, from, *id));
            }
            RelayFrame::Return(ids) => calls.on_returned(cx, from, &ids),
        }
    }

    /// Adds to a worker's request what only the receiving node can: its identity or its signature.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only workers' requests need completing")]
    pub(super) fn complete_request(
        &mut self,
        cx: &Ctx<'_>,
        own: Option<Incarnation>,
        request: Request,
    ) -> Result<Request, RequestError> {
        if let Some((agent, incarnation)) = sender_of(cx, &request) {
            self.liveness.on_contact(cx, agent, incarnation);
        }
        let node = cx.config.node;
        let external = |spec| {
            // The log would answer with a conflict, which a worker takes as final.
            let reason = "this node's registration is not committed yet; try again";
            let own = own.ok_or_else(|| RequestError::Unavailable(reason.to_owned()))?;
            Ok::<_, RequestError>(AgentSpec { node, node_incarnation: own, hosted: false, ..spec })
        };
        let (task, token, result) = match request {
            Request::Keyed(key, inner) => {
                return Ok(Request::Keyed(key, Box::new(self.complete_request(cx, own, *inner)?)));
            }
            Request::As(actor, inner) => {
                return Ok(Request::As(actor, Box::new(self.complete_request(cx, own, *inner)?)));
            }
            Request::Worker(WorkerRequest::Finish { namespace, mut attempts }) => {
                self.sign_attempts(cx, &mut attempts);
                return Ok(Request::Worker(WorkerRequest::Finish { namespace, attempts }));
            }
            Request::Complete(task, token, output) => (task, token, Ok(output)),
            Request::Fail(task, token, error, retry) => {
                (task, token, Err(AttemptFailure { error, retry }))
            }
            Request::Register(spec) => return Ok(Request::Register(external(spec)?)),
            Request::RegisterAgent(Registration {
                spec, standby_for, options, profile, ..
            }) => {
                let options = AgentOptions { deployment: None, ..options };
                let (spec, plugin) = (external(spec)?, None);
                let registration = Registration { spec, standby_for, plugin, options, profile };
                return Ok(Request::RegisterAgent(registration));
            }
            other => return Ok(other),
        };
        // Never sign a client's claim about a task that a hosted agent holds.
        let agent = cx.view.lease(task).and_then(|lease| cx.view.agent(lease.agent));
        if agent.is_some_and(|agent| agent.spec.hosted) {
            Ok(unsigned(task, token, result))
        } else {
            Ok(attested(cx, task, token, result))
        }
    }

    /// Treats each attempt like a report of its own: as a contact, and as a result to sign.
    fn sign_attempts(&mut self, cx: &Ctx<'_>, attempts: &mut [AttemptEnd]) {
        for end in attempts {
            let report = match end.result.clone() {
                Ok(result) => Request::Complete(end.task, end.token, result),
                Err(failure) => Request::Fail(end.task, end.token, failure.error, failure.retry),
            };
            if let Ok(Request::Attest(.., signature)) = self.complete_request(cx, None, report) {
                end.signature = Some(signature);
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn forget_polls(&mut self) {
        let Self { calls, liveness, .. } = std::mem::take(self);
        (self.calls, self.liveness) = (calls, liveness);
    }
}

/// The worker that a request shows to be alive.
#[expect(clippy::wildcard_enum_match_arm, reason = "workers send only these requests")]
fn sender_of(cx: &Ctx<'_>, request: &Request) -> Option<(AgentId, Incarnation)> {
    match *request {
        Request::Heartbeat(agent, incarnation, _) => Some((agent, incarnation)),
        Request::Renew(task, token)
        | Request::Worker(
            WorkerRequest::Progress(task, token, _)
            | WorkerRequest::TaskOutput(task, token, _)
            | WorkerRequest::DeferTask(Deferral { task, token, .. })
            | WorkerRequest::PauseTask(Pause { task, token, .. }),
        )
        | Request::Workflow(WorkflowRequest::Write(JournalWrite { task, token, .. }))
        | Request::Complete(task, token, _)
        | Request::Fail(task, token, ..) => {
            let lease = cx.view.lease(task).filter(|lease| lease.token == token)?;
            Some((lease.agent, lease.incarnation))
        }
        _ => poller_of(request),
    }
}
