//! Runs leased tasks on hosted agents. A result is resent until it commits or is rejected for good.

use std::time::Duration;

use quorate_types::attestation::AttemptFailure;
use quorate_types::service::WorkflowRequest;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::{AttemptEnd, Deferral, WorkerRequest};
use quorate_types::workflow::note;
use quorate_types::{GroupId, Payload, Reply, Request, RequestError, TaskId, Token};

use super::running_tasks::Phase;
use super::sources::LeaseVersion;
use super::supervision::CrashCause;
use super::{HostedAgents, role_of};
use crate::agents::{REDELIVERY_DELAY_MIN, Starts, attested};
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{Abort, OpResult, Operation, OperationError, Response};
use crate::io::{Effect, WorkFailure, WorkId, WorkOrder, WorkResult};
use crate::message::{Purpose, Target};

/// The run timeout of a task that sets none, so that a stuck agent frees its slot. It starts again
/// at each step, child and wait.
const RUN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(600);
/// The pause before a result is sent again, because a full log rejects it immediately.
const RECORD_RETRY_DELAY: Duration = Duration::from_millis(20);
/// An overloaded node holds a task this long before it returns the task for another node.
const OVERLOAD_HOLD: Duration = Duration::from_secs(10);
/// The delay of a task whose lease names an outdated version, for each of its attempts. A deploy
/// settles within a commit or two, unless a node cannot load it.
const OUTDATED_DELAY_MS: u64 = 50;

impl HostedAgents {
    /// Starts the tasks that are leased to an agent and do not run yet.
    pub(super) fn start_leases_of(&mut self, cx: &mut Ctx<'_>, index: usize) {
        let Some((agent, incarnation)) = self.table.registration(index) else { return };
        let view = cx.view;
        for lease in view.leases_of(agent).filter(|lease| lease.incarnation == incarnation) {
            self.start_task(cx, index, &lease);
        }
    }

    pub(in crate::agents) fn reconcile_leases(&mut self, cx: &mut Ctx<'_>) {
        let view = cx.view;
        for (index, _registration) in self.table.registered() {
            self.start_leases_of(cx, index);
        }
        for ((task, token), work) in self.tasks.leases().collect::<Vec<_>>() {
            if view.lease(task).is_none_or(|lease| lease.token != token) {
                self.drop_task(cx, work);
            }
        }
    }

    /// Gives an agent the task of a lease, unless the agent already has it.
    pub(in crate::agents) fn start_task(
        &mut self,
        cx: &mut Ctx<'_>,
        index: usize,
        lease: &LeaseView,
    ) {
        let key = (lease.task, lease.token);
        if self.tasks.of_lease(key).is_some() {
            return;
        }
        let Some(grant) = cx.view.grant(lease.task) else { return };
        let work = self.next_work_id();
        self.tasks.insert(work, index, key, cx.now.mono);
        self.table.add_task(index);
        self.deliver_task(cx, work, index, grant);
    }

    fn redeliver_task(&mut self, cx: &mut Ctx<'_>, work: WorkId) {
        let Some(running) = self.tasks.get(work) else { return };
        let (index, (task, token)) = (running.agent, running.lease);
        // If the lease has ended, its event is about to arrive.
        if let Some(grant) = cx.view.grant(task).filter(|grant| grant.lease.token == token) {
            self.tasks.resume(work);
            self.deliver_task(cx, work, index, grant);
        }
    }

    fn deliver_task(&mut self, cx: &mut Ctx<'_>, work: WorkId, index: usize, grant: LeaseGrant) {
        let LeaseView { task, token, .. } = grant.lease;
        let (version, whole_lease) = match self.version_of_lease(cx, index, &grant) {
            LeaseVersion::Component(version) => (version, None),
            LeaseVersion::Source(version) => {
                // A worker node has no journals. Nothing is delivered again after it has run.
                let shard = cx.view.shard_of(task).filter(|_shard| !cx.is_worker());
                let journal = shard.and_then(|shard| shard.short_journal(task));
                (version, Some(Box::new(LeaseGrant { journal, ..grant.clone() })))
            }
            LeaseVersion::Outdated => {
                let reason = "the deployment is changing its version".to_owned();
                let delay_ms = OUTDATED_DELAY_MS * u64::from(grant.lease.attempt.min(20));
                let deferral = Deferral { task, token, delay_ms, reason };
                let request = Request::Worker(WorkerRequest::DeferTask(deferral));
                return self.record_result(cx, work, request);
            }
        };

        let LeaseGrant { lease, spec, state, .. } = grant;
        let order = WorkOrder {
            agent: index,
            version,
            incarnation: lease.incarnation,
            task: Some(lease.task),
            token: Some(lease.token),
            id: lease.task.to_string(),
            attempt: lease.attempt,
            capability: spec.capabilities.first().cloned().unwrap_or_default(),
            content_type: spec.content_type,
            input: spec.input,
            trace: spec.trace,
            parent: None,
            role: role_of(cx, lease.agent),
            start_within: None,
            http: None,
            session: spec.session.map(|target| target.name),
            state,
            lease: whole_lease,
        };
        cx.emit(Effect::StartWork(work, Box::new(order)));
    }

    /// Starts the run timeout, which excludes the time that the task was queued at its agent.
    pub(super) fn on_task_started(&mut self, cx: &Ctx<'_>, starts: &mut Starts, work: WorkId) {
        let Some(lease) = self.tasks.get(work).map(|running| running.lease) else { return };
        let run_ms = cx.view.timeouts(lease.0).and_then(|timeouts| timeouts.run_ms);
        let deadline = cx.now.mono + run_ms.map_or(RUN_TIMEOUT_DEFAULT, Duration::from_millis);
        if self.tasks.start(work, deadline) {
            starts.queue(cx, [lease]);
        }
    }

    /// Restarts the default run timeout of a workflow that goes on. Otherwise the timeout would cut
    /// a step of every long run, and that step would be repeated.
    pub(crate) fn observe_request(&mut self, cx: &Ctx<'_>, request: &Request) {
        if let Request::As(_, inner) | Request::Keyed(_, inner) = request {
            return self.observe_request(cx, inner);
        }
        let Request::Workflow(WorkflowRequest::Write(write)) = request else { return };
        let Some(work) = self.tasks.of_lease((write.task, write.token)) else { return };

        let is_default = cx.view.timeouts(write.task).is_none_or(|it| it.run_ms.is_none());
        if is_default && write.entries.iter().any(|entry| !note::is_note(&entry.name)) {
            self.tasks.extend(work, cx.now.mono + RUN_TIMEOUT_DEFAULT);
        }
    }

    pub(super) fn drop_task(&mut self, cx: &mut Ctx<'_>, work: WorkId) {
        let Some(task) = self.tasks.remove(work) else { return };
        self.table.remove_task(task.agent);
        if matches!(task.phase, Phase::Active) {
            cx.emit(Effect::CancelWork(work));
        }
    }

    pub(super) fn on_task_finished(&mut self, cx: &mut Ctx<'_>, work: WorkId, result: WorkResult) {
        let effects = self.tasks.take_effects(work);
        let Some(running) = self.tasks.get(work) else { return };
        if matches!(running.phase, Phase::Finished(_)) {
            // The run timeout fired first, and is being recorded.
            return;
        }
        let (now, index, (task, token)) = (cx.now.mono, running.agent, running.lease);
        if let Err(fault) = &result {
            if let Some(request) = deferral(cx, task, token, fault) {
                return self.record_result(cx, work, request);
            }

            let hold_until = running.received_at + OVERLOAD_HOLD;
            if let Some(delay) = fault.retry_after.filter(|_| !fault.overloaded || now < hold_until)
            {
                let until = now + delay.max(REDELIVERY_DELAY_MIN);
                return self.tasks.pause(work, fault.clone(), until);
            }
            if fault.overloaded {
                // Neither the agent nor the task failed. An immediate release might bounce back.
                let request = Request::ReleaseTask(task, token, fault.message.clone());
                return self.tasks.finish(work, request, Some(hold_until.max(now)));
            }
        }
        self.table.record(index, now.since(running.received_at), result.is_ok());
        let crashed = result.as_ref().is_err_and(|fault| fault.crashed);
        let timed_out = running.deadline.is_some_and(|deadline| deadline <= now);
        let abort = crashed.then_some(Abort::Crash).or(timed_out.then_some(Abort::Timeout));
        self.tasks.set_abort(work, abort);
        self.supervise(cx, index, CrashCause::Task(task), &result);
        let result =
            result.map_err(|fault| AttemptFailure { error: fault.message, retry: fault.retry });
        let request = if effects.is_some() && result.is_ok() {
            // Only a turn has state, and the leader has agreed to a task's first event. So the
            // result needs no signature.
            let attempts = vec![AttemptEnd { effects, ..AttemptEnd::new(task, token, result) }];
            Request::Worker(WorkerRequest::Finish { namespace: None, attempts })
        } else {
            attested(cx, task, token, result)
        };
        self.record_result(cx, work, request);
    }

    fn record_result(&mut self, cx: &mut Ctx<'_>, work: WorkId, request: Request) {
        let Some(running) = self.tasks.get(work) else { return };
        // A leased task always belongs to a group of this cluster.
        let group = cx.config.layout.group_of_task(running.lease.0).unwrap_or(GroupId::SYSTEM);
        let abort = running.abort;
        self.tasks.finish(work, request.clone(), None);
        let operation = match (request, abort) {
            (Request::Fail(task, token, reason, true), Some(cause)) => {
                Operation::Abort { task, token, reason, cause }
            }
            (request, _) => request.into(),
        };
        cx.request(Purpose::RecordResult(work), Target::Leader(group), operation, INTERNAL_TIMEOUT);
    }

    pub(in crate::agents) fn on_result_recorded(
        &mut self,
        cx: &mut Ctx<'_>,
        work: WorkId,
        result: OpResult,
    ) {
        match unbatched(result) {
            Ok(Response::Api(reply)) if *reply == Reply::Done => self.drop_task(cx, work),
            Err(OperationError::Refused(
                error @ (RequestError::Conflict(_)
                | RequestError::NotFound(_)
                | RequestError::Invalid(_)),
            )) => {
                tracing::info!(%error, "task result rejected: the task was reassigned or removed");
                self.drop_task(cx, work);
            }
            // An oversized result fails the task. Dropping it silently would leave the lease to be
            // renewed along with the agent's others.
            Err(OperationError::Refused(error @ RequestError::TooLarge { .. })) => {
                tracing::error!(%error, "task result is too large to record");
                let has_result = matches!(
                    self.unrecorded(work),
                    Some(
                        Request::Complete(..)
                            | Request::Attest(..)
                            | Request::Worker(WorkerRequest::Finish { .. })
                    )
                );
                let lease = self.tasks.get(work).map(|running| running.lease);
                let Some((task, token)) = lease.filter(|_lease| has_result) else {
                    return self.drop_task(cx, work);
                };
                let failure = AttemptFailure { error: error.to_string(), retry: false };
                let request = attested(cx, task, token, Err(failure));
                self.record_result(cx, work, request);
            }
            Ok(_) | Err(_) => {
                let Some(request) = self.unrecorded(work) else { return };
                self.tasks.finish(work, request, Some(cx.now.mono + RECORD_RETRY_DELAY));
            }
        }
    }

    fn unrecorded(&self, work: WorkId) -> Option<Request> {
        let Phase::Finished(request) = &self.tasks.get(work)?.phase else { return None };
        Some(request.clone())
    }

    pub(super) fn tick_tasks(&mut self, cx: &mut Ctx<'_>) {
        while let Some(work) = self.tasks.take_due(cx.now.mono) {
            let Some(running) = self.tasks.get(work) else { continue };
            let timed_out = running.deadline.is_some_and(|deadline| deadline <= cx.now.mono);
            match running.phase.clone() {
                Phase::Finished(request) => self.record_result(cx, work, request),
                Phase::Paused(fault) if timed_out => {
                    let fault = WorkFailure { retry_after: None, ..fault };
                    self.on_work_finished(cx, work, Err(fault));
                }
                Phase::Paused(_) => self.redeliver_task(cx, work),
                Phase::Active => {
                    cx.emit(Effect::CancelWork(work));
                    let message = "the attempt ran longer than its run timeout".to_owned();
                    self.on_work_finished(cx, work, Err(WorkFailure::retryable(message)));
                }
            }
        }
    }
}

/// Turns the answer to a batch of one result into the answer to that result.
fn unbatched(result: OpResult) -> OpResult {
    if let Ok(Response::Api(reply)) = &result
        && let Reply::Reported(each) = &**reply
        && let [only] = each.as_slice()
    {
        only.clone().map_err(OperationError::Refused)?;
        return Ok(Response::Api(Reply::Done.into()));
    }
    result
}

/// The request that defers a task, if its agent has asked for that. The log defers no task that
/// compares results, so such a task waits under its lease.
fn deferral(cx: &Ctx<'_>, task: TaskId, token: Token, fault: &WorkFailure) -> Option<Request> {
    let delay = fault.retry_after.filter(|_delay| !fault.overloaded)?;
    let compares_results = cx.view.attestation(task, token, &Ok(Payload::default())).is_some();
    if compares_results {
        return None;
    }

    let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
    let reason = fault.message.clone();
    Some(Request::Worker(WorkerRequest::DeferTask(Deferral { task, token, delay_ms, reason })))
}
