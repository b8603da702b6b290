//! The steps whose functions are running, and the ways in which they end.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::workflow::note;
use tokio::time::Instant;

use super::Scheduler;
use crate::worker_loop::failure::{JobError, Permanence};
use crate::worker_loop::workflow::events::TryEvents;
use crate::worker_loop::workflow::history::retry_timer;
use crate::worker_loop::workflow::journal::{Addition, Content};
use crate::worker_loop::workflow::operation::{OperationId, Outcome, Phase, Position};

/// The time after which a running step is noted in the journal, for `task why`.
const NOTICE_AFTER: Duration = Duration::from_secs(1);
/// Orders the failures of this attempt behind the recorded ones, whose number is a `seq`.
const FAILURE_NUMBER_MIN: u64 = 1 << 32;

pub(super) struct Running {
    started: Instant,
    /// The journal's `seq` at the start.
    began_after: u64,
    is_noted: bool,
    pub(super) is_recording: bool,
    is_interruptible: bool,
    /// The events of the current try.
    events: Option<TryEvents>,
}

impl Scheduler {
    pub(super) fn start_step(&mut self, id: OperationId) {
        let step = Running {
            started: Instant::now(),
            began_after: self.journal.seq(),
            is_noted: false,
            is_recording: false,
            is_interruptible: false,
            events: None,
        };
        self.operations[id].phase = Phase::Running;
        self.running.insert(id, step);
    }

    /// Keeps the events of a try, so that an abort can store them without the step's help.
    pub(in crate::worker_loop::workflow) fn begin_try(
        &mut self,
        id: OperationId,
        events: TryEvents,
        is_interruptible: bool,
    ) {
        let Some(step) = self.running.get_mut(&id) else { return };
        step.events = Some(events);
        step.is_interruptible = is_interruptible;

        // The cancel may have arrived since the step was told to start.
        self.abort_steps();
        self.operations[id].may_have_begun |= self.running.contains_key(&id);
    }

    /// Returns the events of a try that has returned, unless the step was aborted first.
    pub(in crate::worker_loop::workflow) fn end_try(
        &mut self,
        id: OperationId,
        error: Option<&JobError>,
    ) -> Option<TryEvents> {
        let step = self.running.get_mut(&id)?;
        match error {
            // From here on, no abort may take the result away.
            None => step.is_interruptible = false,
            Some(error) if error.delay.is_none() => {
                let failures = &mut self.operations[id].failures;
                failures.count = failures.count.saturating_add(1);
                failures.unnoted = self.has_run_features.then(|| error.summary.clone());
            }
            Some(_deferral) => {}
        }
        step.events.take()
    }

    /// Ends the interruptible steps, if a graceful cancel is pending.
    pub(super) fn abort_steps(&mut self) {
        if !self.cancellation.is_pending() {
            return;
        }

        for (id, step) in self.running.extract_if(.., |_id, step| step.is_interruptible) {
            let operation = &mut self.operations[id];
            operation.phase = Phase::Aborted;
            self.cancellation.on_aborted(&operation.name, step.events, &mut self.journal);
            // The step's future drops its function when it is next polled.
            operation.waits.iter().for_each(|wait| self.waits.wake(*wait));
        }
    }

    pub(in crate::worker_loop::workflow) fn is_aborted(&self, id: OperationId) -> bool {
        self.operations[id].phase == Phase::Aborted
    }

    /// The notes about the steps whose failures the function has got, and has not gone on after.
    pub(in crate::worker_loop::workflow) fn take_failure_notes(&mut self) -> Vec<Addition> {
        self.raised.iter().filter_map(|id| self.operations[*id].take_failure_note()).collect()
    }

    /// Notes the steps that have been running for a while. Returns when the next one is due.
    pub(in crate::worker_loop::workflow) fn note_running_steps(&mut self) -> Option<Instant> {
        let mut next: Option<Instant> = None;
        let unnoted = self.running.iter_mut().filter(|(_id, it)| !it.is_noted && !it.is_recording);
        for (id, step) in unnoted {
            let took = step.started.elapsed();
            if took < NOTICE_AFTER {
                let due = step.started + NOTICE_AFTER;
                next = Some(next.map_or(due, |next| next.min(due)));
                continue;
            }

            step.is_noted = true;
            let name = format!("{}{}", note::RUNNING, self.operations[*id].name);
            let content = Content::Step { data: Bytes::from_static(b"true"), took };
            self.journal.add_beside_steps(Addition::new(&name, content));
        }
        next
    }

    /// Counts a failed try. Returns the number of those before it, unless the attempt is ending.
    pub(in crate::worker_loop::workflow) fn count_try(&mut self, id: OperationId) -> Option<u32> {
        let tries = &mut self.operations[id].tries;
        let before = *tries;
        *tries = before.saturating_add(1);
        self.ending.is_none().then_some(before)
    }

    /// Buffers the sleep before a step's next try, and returns its name.
    pub(in crate::worker_loop::workflow) fn add_retry_timer(
        &mut self,
        id: OperationId,
        pause: Duration,
    ) -> String {
        let timer = retry_timer(&self.operations[id].name, self.operations[id].tries);
        self.journal.add_beside_steps(Addition::new(&timer, Content::Sleep(pause)));
        if let Some(note) = self.operations[id].take_failure_note() {
            self.journal.add_beside_steps(note);
        }
        timer
    }

    /// Makes a step wait for a sleep that is in the journal.
    pub(in crate::worker_loop::workflow) fn back_off(&mut self, id: OperationId, timer: String) {
        self.running.remove(&id);
        self.operations[id].has_backed_off = true;
        if self.journal.entries().get(&timer).is_some_and(|entry| entry.settled.is_none()) {
            self.operations[id].phase = Phase::BackingOff(timer);
        } else {
            self.renew(id);
        }
    }

    /// Buffers a step's result. The function gets it once it is in the journal.
    pub(in crate::worker_loop::workflow) fn record_step(
        &mut self,
        id: OperationId,
        data: Bytes,
        events: TryEvents,
    ) {
        let Some(step) = self.running.get_mut(&id) else { return };
        let operation = &mut self.operations[id];
        step.is_recording = true;
        operation.has_result = true;

        if let Some(mark) = operation.mark.take() {
            self.journal.add_beside_steps(mark);
        }
        let took = step.started.elapsed();
        self.drain.on_step_ended(took);

        let result = Content::Step { data, took };
        let began_after = Some(step.began_after);
        let addition = Addition::new(&operation.name, result);
        self.journal.add_beside_steps(Addition { began_after, events: Some(events), ..addition });
    }

    /// Gives a failure its position. It is recorded only if the function goes on after it.
    pub(in crate::worker_loop::workflow) fn fail_step(&mut self, id: OperationId, error: JobError) {
        let Some(step) = self.running.remove(&id) else { return };
        if self.operations[id].has_backed_off {
            // If another attempt follows, this tells it to start the retries over.
            self.add_retry_timer(id, Duration::ZERO);
        }

        let name = self.operations[id].name.clone();
        let after = self.journal.seq();
        let took = step.started.elapsed();
        self.drain.on_step_ended(took);

        let is_final = error.permanence == Permanence::Final;
        let failure = Content::Failure { error: error.summary.clone(), took, after, is_final };
        let began_after = Some(step.began_after);
        let record = Some(Addition { began_after, ..Addition::new(&name, failure) });

        self.failure_count += 1;
        let failure = Some(FAILURE_NUMBER_MIN + self.failure_count);
        let position = Position { seq: after, failure };
        self.settle(id, Outcome { position, record, ..Outcome::refused(error.of_step(name)) });
    }

    /// Ends the attempt from within a step, so that the function cannot take `error` for a failure.
    pub(in crate::worker_loop::workflow) fn stop_at_step(
        &mut self,
        id: OperationId,
        error: JobError,
    ) {
        self.running.remove(&id);
        self.stop(Err(error.of_step(self.operations[id].name.clone())));
    }
}
