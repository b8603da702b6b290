//! The end of an attempt, by the function's return or by the scheduler's decision.

use std::time::Duration;

use quorate_types::workflow::EntryKind;
use tokio::time::Instant;

use super::{Mode, Scheduler};
use crate::worker_loop::failure::{Interruption, JobError, Permanence, WorkflowFailure};
use crate::worker_loop::workflow::operation::Phase;

/// The time that running steps get once the attempt is to end. It needs a limit, because a step may
/// wait for a lock that a stopped branch holds.
const DRAIN_MAX: Duration = Duration::from_secs(60);

impl Scheduler {
    /// Delivers and begins nothing more. The attempt ends once the running steps are recorded.
    pub(in crate::worker_loop::workflow) fn stop(&mut self, ending: Result<(), JobError>) {
        self.ending.get_or_insert((ending, Instant::now() + DRAIN_MAX));
    }

    /// The decided end of the attempt, and the time until which it waits for running steps.
    pub(in crate::worker_loop::workflow) fn ending(
        &self,
    ) -> Option<(Result<(), JobError>, Option<Instant>)> {
        let (ending, deadline) = self.ending.clone()?;
        let is_waiting = !self.running.is_empty() && deadline > Instant::now();
        Some((ending, is_waiting.then_some(deadline)))
    }

    /// The function has ended. A strict replay is checked even if it has asked for nothing.
    pub(in crate::worker_loop::workflow) fn on_returned(&mut self) {
        self.needs_journal |= self.is_replay && self.mode != Mode::Lenient;
    }

    /// Buffers what a function leaves behind when it returns, with or without an error.
    pub(in crate::worker_loop::workflow) fn wind_up(&mut self, error: Option<&JobError>) {
        self.resolve();
        if self.ending.is_some() {
            return;
        }
        if self.mode == Mode::Check {
            return self.stop(self.history.verdict(None, error));
        }

        let mut children = std::mem::take(&mut self.new);
        children.retain(|id| {
            let operation = &self.operations[*id];
            operation.is_child() && operation.phase == Phase::New
        });
        let first = children.first().map(|id| self.operations[*id].name.clone());
        if let Some(first) = first.as_ref().filter(|_first| self.cancellation.is_pending()) {
            // Completing the task would report a success although these children never existed.
            if error.is_none() {
                self.stop(Err(JobError::cancelled(first, Interruption::default())));
            }
            return;
        }
        if (first.is_some() || error.is_none()) && !self.check_path(first.as_deref()) {
            return;
        }

        if error.is_none() || children.iter().any(|id| self.operations[*id].follows_failure) {
            self.keep_failures();
        }
        children.into_iter().for_each(|id| self.stage(id));
    }

    /// Adds what the journal knows to the error that the function has returned.
    pub(in crate::worker_loop::workflow) fn explain(&self, error: JobError) -> JobError {
        let mut own = self.journal.entries().values().filter(|entry| entry.is_from_handler());
        let is_input_accepted = error.permanence == Permanence::BadInput
            && own.any(|entry| matches!(entry.kind, EntryKind::Step | EntryKind::Child));

        if is_input_accepted {
            return self.advise(error.with_permanence(Permanence::Repairable));
        }
        self.advise(error)
    }

    /// Says how to go on, if the error is a failure that every attempt would get.
    fn advise(&self, error: JobError) -> JobError {
        let Some(WorkflowFailure::Step { name, .. }) = error.workflow_failure() else {
            return error;
        };
        let entry = self.journal.entries().get(name);
        if entry.is_none_or(|entry| entry.error.is_none()) {
            return error;
        }

        let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "_-./:".contains(it));
        let step =
            if is_plain { name.clone() } else { format!("'{}'", name.replace('\'', r"'\''")) };
        error.with_advice(&format!(
            "the function went on after this failure, so it is recorded and the step is not \
             repeated; to run it again, use `quorate task retry ID --from {step}`"
        ))
    }
}
