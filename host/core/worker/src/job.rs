//! One task, call or checked replay, from its arrival until its handler has stopped.
//!
//! A job waits for a slot, fetches its input and starts its handler. Its `work` then follows the
//! protocol, and may end first, as when a lease is lost. The handler keeps its slot until it stops.

mod call;
mod check;
mod feed;
mod outcome;
mod renewal;
mod response;
mod slots;
mod task;

use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::Time;

pub(crate) use self::call::Call;
pub(crate) use self::check::Check;
pub use self::check::StoredEvents;
pub(crate) use self::feed::FLUSH_WAIT;
pub use self::feed::Feed;
pub use self::response::Response;
pub(crate) use self::slots::Slots;
pub(crate) use self::task::Task;
use crate::blobs::{Downloads, OnOutage};
use crate::context::{Cx, Shared};
use crate::event::{Event, JobId, Level, Source, Start, StopCause};
use crate::failure::Failure;
use crate::run::Run;

/// A cancelled function that has not stopped after this long counts as stuck.
const STOP_GRACE: Duration = Duration::from_millis(500);
/// A task or call that gets no slot within this time goes back to the node.
const SLOT_WAIT: Duration = Duration::from_secs(1);
const NO_SLOT: &str = "the worker has no free slot";

pub(crate) enum Work {
    Task(Box<Task>),
    Call(Box<Call>),
    Check(Box<Check>),
}

/// The progress of a job's function.
enum Function {
    /// The session's earlier turn has until then to stop.
    Behind(JobId, Time),
    /// The job has been waiting for a slot since then.
    Queued(Time),
    Fetching(String, Downloads),
    Running,
    /// The function was cancelled at this time.
    Stopping(Time),
    Stuck,
    Gone,
}

pub(crate) struct Job {
    /// `None` once the job has ended for the cluster.
    pub(crate) work: Option<Work>,
    source: Source,
    function: Function,
    /// Whether the function has given its outcome. It may still have steps running.
    has_returned: bool,
    pub(crate) stop_cause: StopCause,
}

impl Job {
    /// `behind` is the earlier turn of the same session, which has just been cancelled.
    pub(crate) fn new(now: Time, work: Work, source: Source, behind: Option<JobId>) -> Self {
        let function =
            behind.map_or(Function::Queued(now), |job| Function::Behind(job, now + STOP_GRACE));
        Self {
            work: Some(work),
            source,
            function,
            has_returned: false,
            stop_cause: StopCause::Ended,
        }
    }

    pub(crate) const fn source(&self) -> &Source {
        &self.source
    }

    /// Whether nothing is left of the job.
    pub(crate) const fn is_over(&self) -> bool {
        self.work.is_none() && matches!(self.function, Function::Gone)
    }

    /// The run, while the function may use it.
    pub(crate) fn run(&mut self) -> Option<&mut Run> {
        match self.work.as_mut().filter(|_work| matches!(self.function, Function::Running))? {
            Work::Task(task) => Some(&mut task.run),
            Work::Check(check) => Some(&mut check.run),
            Work::Call(_) => None,
        }
    }

    /// The output and the progress, while the function may add to them.
    pub(crate) fn feed(&mut self) -> Option<&mut Feed> {
        match self.work.as_mut().filter(|_work| matches!(self.function, Function::Running))? {
            Work::Task(task) => Some(&mut task.feed),
            Work::Call(call) => Some(&mut call.feed),
            Work::Check(check) => Some(&mut check.feed),
        }
    }

    pub(crate) fn response(&mut self) -> Option<&mut Response> {
        let Some(Work::Call(call)) = &mut self.work else { return None };
        Some(&mut call.response)
    }

    /// Returns the job that this one waits for, if any.
    pub(crate) const fn behind(&self) -> Option<JobId> {
        if let Function::Behind(job, _deadline) = self.function { Some(job) } else { None }
    }

    pub(crate) fn on_earlier_turn_stopped(&mut self, now: Time) {
        if matches!(self.function, Function::Behind(..)) {
            self.function = Function::Queued(now);
        }
    }

    /// Returns whether the cluster is known to have ended the job, if its work has just ended.
    pub(crate) fn poll(&mut self, cx: &mut Cx<'_>) -> Option<bool> {
        self.poll_function(cx);

        let polled = match &mut self.work {
            Some(Work::Task(task)) => task.poll(cx),
            Some(Work::Call(call)) => call.poll(cx).map(|()| true),
            Some(Work::Check(check)) => check.poll(cx).map(|()| true),
            None => Poll::Pending,
        };

        if let Poll::Ready(is_final) = polled {
            self.end(cx);
            return Some(is_final);
        }
        if matches!(&self.work, Some(Work::Task(task)) if !task.needs_function()) {
            self.cancel_function(cx);
        }
        None
    }

    fn poll_function(&mut self, cx: &mut Cx<'_>) {
        loop {
            self.function = match &mut self.function {
                Function::Behind(_job, deadline) if cx.is_due(*deadline) => {
                    Function::Queued(cx.now)
                }
                Function::Queued(since) => {
                    let since = *since;
                    let Some(next) = self.take_slot(cx, since) else { return };
                    next
                }
                Function::Fetching(capability, downloads) => {
                    let Poll::Ready(fetched) = downloads.poll(cx) else { return };
                    let capability = std::mem::take(capability);
                    match fetched {
                        Ok(mut inputs) => {
                            let input = inputs.pop().unwrap_or_default();
                            let source = self.source.clone();
                            cx.emit(Event::Start(Start { job: cx.job, capability, input, source }));
                            Function::Running
                        }
                        Err(error) => self.fail_to_start(cx, error),
                    }
                }
                Function::Stopping(since) if cx.is_due(*since + STOP_GRACE) => self.on_stuck(cx),
                Function::Behind(..)
                | Function::Running
                | Function::Stopping(_)
                | Function::Stuck
                | Function::Gone => return,
            };
        }
    }

    fn take_slot(&mut self, cx: &mut Cx<'_>, since: Time) -> Option<Function> {
        if matches!(&self.work, Some(Work::Call(call)) if call.is_leaving()) {
            return None;
        }
        if !self.slots(cx.shared).take(cx.job) {
            match &mut self.work {
                Some(Work::Task(task)) if cx.is_due(since + SLOT_WAIT) => task.hand_back(cx),
                Some(Work::Call(call)) if call.can_leave() && cx.is_due(since + SLOT_WAIT) => {
                    call.hand_back(cx)
                }
                Some(_) | None => return None,
            }
            self.leave_queue(cx.shared, cx.job);
            return None;
        }
        self.wake_next(cx.shared);

        let (wanted, input, on_outage) = match &self.source {
            Source::Task(grant) => {
                // The ledger refuses to defer a task whose results are compared among nodes.
                let on_outage =
                    if grant.spec.liars_max > 0 { OnOutage::Wait } else { OnOutage::Defer };
                (&grant.spec.capabilities, &grant.spec.input, on_outage)
            }
            Source::Call(call, _head) => (&call.capabilities, &call.input, OnOutage::Wait),
        };
        Some(match cx.shared.functions.find(wanted) {
            Ok((capability, _function)) => Function::Fetching(
                capability.to_owned(),
                Downloads::new([input.clone()], on_outage),
            ),
            Err(unserved) => self.fail_to_start(cx, unserved),
        })
    }

    fn fail_to_start(&mut self, cx: &mut Cx<'_>, error: Failure) -> Function {
        self.release_slot(cx.shared);
        self.pass_outcome(cx.now, Err(error));
        Function::Gone
    }

    fn on_stuck(&self, cx: &mut Cx<'_>) -> Function {
        self.slots(cx.shared).on_stuck();
        cx.shared.dirty.insert(JobId::NONE);

        let reason = "it keeps its slot until its function stops blocking";
        cx.shared.log(Level::Warning, self.name(), "a cancelled job is stuck", reason);
        Function::Stuck
    }

    /// The function has ended: with an outcome, or without one after it was cancelled.
    pub(crate) fn on_function_ended(
        &mut self,
        cx: &mut Cx<'_>,
        outcome: Option<Result<Bytes, Failure>>,
    ) {
        match std::mem::replace(&mut self.function, Function::Gone) {
            Function::Running => {
                let vanished =
                    || Err(Failure::retryable("the function has stopped without an outcome"));
                self.pass_outcome(cx.now, outcome.unwrap_or_else(vanished));
            }
            Function::Stopping(_) => {}
            Function::Stuck => {
                self.slots(cx.shared).on_unstuck();
                cx.shared.dirty.insert(JobId::NONE);
                cx.shared.log(
                    Level::Info,
                    self.name(),
                    "the cancelled job has stopped",
                    "its slot is free",
                );
            }
            Function::Behind(..)
            | Function::Queued(_)
            | Function::Fetching(..)
            | Function::Gone => {
                unreachable!("a function ends once, after its start")
            }
        }
        self.release_slot(cx.shared);
    }

    /// The function has returned, and keeps its slot.
    pub(crate) fn on_outcome(&mut self, now: Time, outcome: Result<Bytes, Failure>) {
        if matches!(self.function, Function::Running) {
            self.pass_outcome(now, outcome);
        }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        match &self.work {
            Some(Work::Task(task)) => task.run.held_bytes() + task.feed.held_bytes(),
            Some(Work::Call(call)) => call.feed.held_bytes(),
            Some(Work::Check(check)) => check.run.held_bytes() + check.feed.held_bytes(),
            None => 0,
        }
    }

    fn pass_outcome(&mut self, now: Time, outcome: Result<Bytes, Failure>) {
        if std::mem::replace(&mut self.has_returned, true) {
            return;
        }

        match &mut self.work {
            Some(Work::Task(task)) => task.on_returned(now, outcome),
            Some(Work::Call(call)) => call.on_returned(outcome),
            Some(Work::Check(check)) => check.on_returned(now, outcome),
            None => {}
        }
    }

    /// Ends the job for the cluster, and cancels its function.
    pub(crate) fn end(&mut self, cx: &mut Cx<'_>) {
        self.cancel_function(cx);
        self.work = None;
        cx.shared.requests.cancel_all(cx.job);
    }

    fn cancel_function(&mut self, cx: &mut Cx<'_>) {
        self.function = match self.function {
            Function::Behind(..) | Function::Queued(_) => {
                self.leave_queue(cx.shared, cx.job);
                Function::Gone
            }
            Function::Fetching(..) => {
                self.release_slot(cx.shared);
                Function::Gone
            }
            Function::Running => {
                self.stop_cause = match &self.work {
                    Some(Work::Task(task)) => task.stop_cause(),
                    Some(Work::Call(call)) if call.has_timed_out(cx.now) => StopCause::TimedOut,
                    Some(Work::Call(_)) if !self.has_returned => StopCause::Cancelled,
                    Some(Work::Call(_) | Work::Check(_)) | None => StopCause::Ended,
                };
                cx.emit(Event::Stop(cx.job));
                cx.is_due(cx.now + STOP_GRACE);
                Function::Stopping(cx.now)
            }
            Function::Stopping(_) | Function::Stuck | Function::Gone => return,
        };
    }

    const fn slots<'a>(&self, shared: &'a mut Shared) -> &'a mut Slots {
        match self.source {
            Source::Task(_) => &mut shared.task_slots,
            Source::Call(..) => &mut shared.call_slots,
        }
    }

    fn release_slot(&self, shared: &mut Shared) {
        self.slots(shared).release();
        self.wake_next(shared);
    }

    fn leave_queue(&self, shared: &mut Shared, job: JobId) {
        self.slots(shared).leave(job);
        self.wake_next(shared);
    }

    fn wake_next(&self, shared: &mut Shared) {
        let next = self.slots(shared).next();
        shared.dirty.extend(next);
    }

    pub(crate) fn name(&self) -> String {
        match &self.source {
            Source::Task(grant) => grant.lease.task.to_string(),
            Source::Call(call, _head) => call.id.to_string(),
        }
    }
}
