//! The steps whose functions are running, and the ways in which they end.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::Time;
use quorate_types::workflow::note;

use super::failures::Failed;
use super::retries::Pause;
use super::shared_steps::Order;
use super::{Scheduler, once};
use crate::failure::{Failure, Permanence};
use crate::run::StepResult;
use crate::run::events::{TryEvents, TryId};
use crate::run::journal::{Addition, Content, FailureKind};
use crate::run::operation::{OperationId, Phase};
use crate::run::waits::{Notice, Offer};

/// The time after which a running step is noted in the journal, for `task why`.
const NOTICE_AFTER: Duration = Duration::from_secs(1);
/// The time that the steps which a function has dropped get to finish. It needs a limit, because a step
/// may hang, or wait for a branch that its destructor holds up.
const DROPPED_MAX: Duration = Duration::from_secs(10);

pub(super) struct Running {
    started: Time,
    /// The journal's `seq` at the start.
    began_after: u64,
    is_noted: bool,
    pub(super) is_recording: bool,
    is_interruptible: bool,
    /// Whether the function has dropped the step's future.
    is_dropped: bool,
    /// The events of the current try.
    events: Option<TryEvents>,
    /// The additions that must be committed before the function is called for the first time.
    pub(super) starts_after: Option<usize>,
    /// The pause before the next try.
    pub(super) pause: Option<Pause>,
    /// Whether the journal has had no space for a pause.
    pub(super) is_pause_refused: bool,
    /// The end of the time of a shared step that no branch waits for.
    pub(super) give_up_at: Option<Time>,
    /// Whether the step holds up nothing any more. Its outcome is still recorded.
    pub(super) is_given_up: bool,
    /// Whether a failure has taken its waits away, so that another attempt would run it again.
    pub(super) would_repeat: bool,
}

impl Running {
    /// Whether the step's function is running.
    pub(super) const fn is_in_try(&self) -> bool {
        self.events.is_some()
    }
}

impl Scheduler {
    pub(super) fn start_step(&mut self, id: OperationId) {
        let step = Running {
            started: self.now,
            began_after: self.journal.seq(),
            is_noted: false,
            is_recording: false,
            is_interruptible: false,
            is_dropped: false,
            events: None,
            starts_after: None,
            pause: None,
            is_pause_refused: false,
            give_up_at: None,
            is_given_up: false,
            would_repeat: false,
        };
        self.operations[id].phase = Phase::Running;
        self.running.insert(id, step);

        // A replay must ask for a step that was only tried too, and may need the timer's time for that.
        if let Some(mark) = self.operations[id].mark.take() {
            self.journal.add_beside_steps(mark);
        }
    }

    /// Returns `None` if a cancel has aborted the step since it was told to start, or if its start has
    /// to be committed first.
    pub(super) fn begin_try(&mut self, id: OperationId) -> Option<TryId> {
        if self.note_start(id) {
            return None;
        }

        let step = self.running.get_mut(&id)?;
        let events = self.events.begin_try();
        let try_id = events.id;
        step.events = Some(events);
        step.is_interruptible = self.operations[id].options.is_interruptible;

        self.abort_steps();
        let is_running = self.running.contains_key(&id);
        self.operations[id].may_have_begun |= is_running;
        is_running.then_some(try_id)
    }

    /// The try of a step whose function is running.
    pub(in crate::run) fn current_try(&self, id: OperationId) -> Option<TryId> {
        Some(self.running.get(&id)?.events.as_ref()?.id)
    }

    /// Withdraws the events of a running step, and begins another try.
    pub(in crate::run) fn restart_try(&mut self, id: OperationId) -> Option<TryId> {
        self.events.withdraw(self.running.get_mut(&id)?.events.take());
        self.begin_try(id)
    }

    /// Takes the outcome of a try, unless the step was aborted first.
    pub(in crate::run) fn end_try(
        &mut self,
        id: OperationId,
        outcome: Result<StepResult, Failure>,
    ) {
        let Some(step) = self.running.get_mut(&id) else { return };
        let Some(events) = step.events.take() else { return };
        let is_dropped = step.is_dropped;

        let error = match outcome {
            Ok(result) => return self.record_step(id, result, events),
            Err(error) => error,
        };
        self.events.withdraw(Some(events));
        if self.operations[id].options.is_once {
            return self.fail_once(id, error);
        }

        if error.delay.is_none() {
            let failures = &mut self.operations[id].failures;
            failures.count = failures.count.saturating_add(1);
            failures.unnoted = Some(error.summary.clone());
        }

        if error.ends_attempt() {
            self.stop_at_step(id, error);
        } else if is_dropped || !self.pause_before_retry(id, &error) {
            // A handler that caught the failure of the core's own step would record an outage.
            if self.shared.own.contains(&id) && self.operations[id].is_wanted() {
                self.start_retries_over(id);
                return self.stop_at_step(id, error);
            }
            self.fail_step(id, error);
        }
    }

    /// Forgets that a step is running, and withdraws the events of its current try.
    pub(super) fn remove_running(&mut self, id: OperationId) -> Option<Running> {
        let mut step = self.running.remove(&id)?;
        self.events.withdraw(step.events.take());

        let operation = &self.operations[id];
        if operation.has_noted_start && operation.phase != Phase::Settled && !step.is_recording {
            let cause =
                if step.starts_after.is_some() { once::NEVER_CALLED } else { once::STOPPED };
            self.stop_in_doubt(id, Failure::needs_repair(cause));
        }
        Some(step)
    }

    /// The first step whose result is on its way into the journal.
    pub(in crate::run) fn recording_step(&self) -> Option<&str> {
        let (id, _step) = self.running.iter().find(|(_id, step)| step.is_recording)?;
        Some(self.name_of(*id))
    }

    /// Whether a cancel that the attempt has yet to read would abort a step.
    pub(in crate::run) fn is_interruptible(&self) -> bool {
        !self.cancellation.is_requested() && self.running.values().any(|step| step.is_interruptible)
    }

    /// Ends the interruptible steps, if a graceful cancel is pending.
    pub(super) fn abort_steps(&mut self) {
        if !self.cancellation.is_pending() {
            return;
        }

        for (id, mut step) in self.running.extract_if(.., |_id, step| step.is_interruptible) {
            let operation = &mut self.operations[id];
            operation.phase = Phase::Aborted;
            let array = self.events.abort(step.events.as_mut());
            self.cancellation.on_aborted(&operation.name, step.events, array, &mut self.journal);

            if operation.is_shared {
                self.shared.order(Order::Abort(id));
                continue;
            }
            for wait in &operation.waits {
                self.waits.notify(*wait, Notice::Abort);
            }
        }
    }

    /// The function drops a running step, in this poll. Returns the time until which the step is to
    /// run on, if at all.
    pub(in crate::run) fn on_step_dropped(&mut self, id: OperationId, poll: u64) -> Option<Time> {
        let mut waits = self.operations[id].waits.iter().filter_map(|wait| self.waits.get(*wait));
        let is_out_of_time = waits.any(|wait| wait.offer == Some(Offer::Interruption));
        let step =
            self.running.get_mut(&id).filter(|it| !it.is_interruptible && !is_out_of_time)?;
        step.is_dropped = true;

        let shared = self.drop_deadline.filter(|(its_poll, _deadline)| *its_poll == poll);
        let deadline = shared.map_or(self.now + DROPPED_MAX, |(_poll, deadline)| deadline);
        self.drop_deadline = Some((poll, deadline));
        Some(deadline)
    }

    /// Gives up on a dropped step that has not returned in time.
    pub(in crate::run) fn cut_step(&mut self, id: OperationId) {
        let reason = format!("it was dropped, and had not returned {DROPPED_MAX:?} later");
        let error = Failure::retryable(reason);
        if self.operations[id].options.is_once {
            return self.fail_once(id, error);
        }
        self.end_with_failure(id, error, FailureKind::Dropped);
    }

    /// Notes the steps that have been running for a while. Returns when the next one is due.
    pub(in crate::run) fn note_running_steps(&mut self) -> Option<Time> {
        let mut next: Option<Time> = None;
        let unnoted = self.running.iter_mut().filter(|(_id, it)| !it.is_noted && !it.is_recording);
        for (id, step) in unnoted {
            let took = self.now.since(step.started);
            if took < NOTICE_AFTER {
                let due = step.started + NOTICE_AFTER;
                next = Some(next.map_or(due, |next| next.min(due)));
                continue;
            }

            step.is_noted = true;
            let name = format!("{}{}", note::RUNNING, self.operations[*id].name);
            let content = Content::Step { data: Bytes::from_static(b"true"), types: None, took };
            self.journal.add_beside_steps(Addition::new(&name, content));
        }
        next
    }

    /// Buffers a step's result. The function gets it once it is in the journal.
    fn record_step(&mut self, id: OperationId, result: StepResult, mut events: TryEvents) {
        let Some((took, began_after)) = self.begin_recording(id) else { return };
        let operation = &mut self.operations[id];
        operation.has_result = true;
        self.events.close(&mut events);

        let result = Content::Step { data: result.data, types: result.types, took };
        let began_after = Some(began_after);
        let addition = Addition::new(&operation.name, result);
        self.journal.add_beside_steps(Addition { began_after, events: Some(events), ..addition });
    }

    /// Keeps a step running until its outcome is in the journal. Returns the time that it has taken,
    /// and the journal's `seq` at its start.
    pub(super) fn begin_recording(&mut self, id: OperationId) -> Option<(Duration, u64)> {
        let step = self.running.get_mut(&id)?;
        // From here on, no abort may take the outcome away.
        step.is_interruptible = false;
        step.is_recording = true;
        step.give_up_at = None;
        step.is_given_up = false;

        let took = self.now.since(step.started);
        self.handover.longest_step = self.handover.longest_step.max(took);
        Some((took, step.began_after))
    }

    /// Ends a step with a failure, which is recorded only if the function goes on after it.
    fn fail_step(&mut self, id: OperationId, error: Failure) {
        let is_final = error.permanence == Permanence::Final;
        let kind = if is_final { FailureKind::Permanent } else { FailureKind::Error };
        self.end_with_failure(id, error, kind);
    }

    fn end_with_failure(&mut self, id: OperationId, error: Failure, kind: FailureKind) {
        let Some(step) = self.remove_running(id) else { return };
        self.start_retries_over(id);

        let took = self.now.since(step.started);
        self.handover.longest_step = self.handover.longest_step.max(took);

        let failed = Failed { id, error, kind, took, began_after: step.began_after };
        if step.is_dropped {
            self.add_dropped_failure(failed);
        } else {
            self.add_failure(failed);
        }
        if self.ending.is_some() {
            self.note_try(id);
        }
    }

    /// Gives a step that has used up its retries all of them again, if another attempt follows.
    fn start_retries_over(&mut self, id: OperationId) {
        if self.operations[id].has_backed_off {
            self.add_retry_timer(id, Duration::ZERO);
        }
    }

    pub(super) fn note_try(&mut self, id: OperationId) {
        if let Some(note) = self.operations[id].take_failure_note() {
            self.journal.add_beside_steps(note);
        }
    }

    /// Ends the attempt from within a step, so that the function cannot take `error` for a failure.
    fn stop_at_step(&mut self, id: OperationId, mut error: Failure) {
        if error.permanence == Permanence::AfterEffect {
            error = error.with_advice(&format!(
                "its effect may have happened, so it runs again only after `quorate task retry {}`",
                self.task
            ));
        }
        if error.retry {
            self.events.on_failed();
        }
        self.remove_running(id);
        self.stop(Err(error.of_step(self.operations[id].name.clone())));
        self.note_try(id);
    }
}
