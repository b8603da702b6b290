//! The failures of shared steps that none of the function's code has seen.
//!
//! A recorded failure that leaves the function pauses its run until an operator steps in. One that
//! the function has not seen cannot have steered it, so it is only noted, and the next attempt tries
//! the step again.

use super::Scheduler;
use crate::failure::Permanence;
use crate::run::operation::{Operation, OperationId, Phase};

impl Scheduler {
    /// A failure has been delivered to a promise or a task at which the function has not looked.
    pub(in crate::run) fn set_aside(&mut self, id: OperationId) {
        let operation = &mut self.operations[id];
        if operation.outcome.record.is_none() || (operation.is_step() && is_final(operation)) {
            return;
        }

        operation.is_set_aside = true;
        self.failures.raised.retain(|raised| *raised != id);
        self.failures.unseen.insert(id);
    }

    pub(in crate::run) fn observe(&mut self, id: OperationId) {
        if self.operations[id].is_set_aside {
            self.on_raised(id);
        }
    }

    /// Whether a failure waits for the function to look at it.
    pub(super) fn has_set_aside(&self) -> bool {
        self.failures.unseen.iter().any(|id| self.operations[*id].is_set_aside)
    }

    /// Tells the next attempt that these steps were tried. The loser of a race does not make its run
    /// a failing one.
    pub(super) fn note_unseen_failures(&mut self) {
        for id in self.failures.unseen.clone() {
            let operation = &self.operations[id];
            if operation.is_wanted() || operation.is_set_aside {
                self.note_try(id);
            }
        }
    }

    /// Records the failures that the next attempt must not try again.
    pub(in crate::run) fn prepare_suspension(&mut self) {
        if !self.failures.unseen.is_empty() {
            // Each wake-up for one step's next try would start another's retries over, without end.
            let backs_off =
                self.operations.iter().any(|one| matches!(one.phase, Phase::BackingOff(_)));

            for id in self.failures.unseen.clone() {
                let operation = &self.operations[id];
                let mut waits = operation.waits.iter().filter_map(|wait| self.waits.get(*wait));
                let is_kept =
                    backs_off || is_final(operation) || waits.any(|wait| wait.keeps_failures);

                if is_kept
                    && operation.is_step()
                    && (operation.is_wanted() || operation.is_set_aside)
                {
                    self.on_raised(id);
                }
            }
        }

        self.keep_failures();
        self.note_unseen_failures();
    }
}

fn is_final(operation: &Operation) -> bool {
    operation.outcome.error.as_ref().is_some_and(|error| error.permanence == Permanence::Final)
}
