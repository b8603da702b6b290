//! Ends the attempt of a draining worker between steps, so that the next attempt repeats none.

use std::time::Duration;

use super::Scheduler;
use crate::worker_loop::failure::JobError;

impl Scheduler {
    /// Whether the attempt should end instead of starting a step, or another try of one.
    pub(in crate::worker_loop::workflow) fn wants_handover(&self) -> bool {
        self.can_defer && (self.has_successor || self.drain.is_ending())
    }

    /// Whether the new work is left to the next attempt.
    pub(super) fn is_handover_due(&self) -> bool {
        let new = || self.new.iter().map(|id| &self.operations[*id]);
        if !self.wants_handover() || !new().any(|operation| operation.is_step()) {
            return false;
        }
        if self.drain.is_ending() {
            return true;
        }

        // A replay would repeat a step that a native timer has dropped, until the mark is recorded.
        let has_mark = new().any(|operation| operation.mark.is_some());
        // A running step may depend on one that is held back, so that wait has a limit.
        let may_be_stuck = !self.running.is_empty() && self.drain.is_half_over();
        !has_mark && !may_be_stuck
    }

    /// Gives the task back, unless a step has yet to be recorded.
    pub(super) fn hand_over(&mut self) {
        if self.running.is_empty() && !self.waits.has_offers() {
            self.stop(Err(JobError::deferred("the worker is draining", Duration::ZERO)));
        }
    }

    /// Whether the function has used its journal, which a plain task never does.
    pub(in crate::worker_loop::workflow) const fn is_workflow(&self) -> bool {
        !self.operations.is_empty()
    }
}
