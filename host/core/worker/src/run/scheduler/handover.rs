//! Ends the attempt of a draining worker between steps, so that the next attempt repeats none.

use std::time::Duration;

use super::Scheduler;
use crate::failure::Failure;

/// The state of the worker's drain, as far as it concerns one run.
#[derive(Default)]
pub(in crate::run) struct Handover {
    /// Whether another agent could take the task.
    pub(in crate::run) has_successor: bool,
    /// Whether the drain has only just begun, and does not know that yet. No step begins meanwhile.
    pub(in crate::run) is_undecided: bool,
    /// Whether the end of the drain might cut off a step that starts now.
    pub(in crate::run) is_ending: bool,
    pub(in crate::run) is_half_over: bool,
    /// The longest step that the run has finished.
    pub(in crate::run) longest_step: Duration,
}

impl Scheduler {
    /// Whether the attempt should end instead of starting a step, or another try of one.
    pub(in crate::run) fn wants_handover(&self) -> bool {
        self.can_defer && (self.handover.has_successor || self.handover.is_ending)
    }

    /// Whether the new work is left to the next attempt.
    pub(super) fn is_handover_due(&self) -> bool {
        let new = || self.new.iter().map(|id| &self.operations[*id]);
        if !self.wants_handover() || !new().any(|operation| operation.is_step()) {
            return false;
        }
        if self.handover.is_ending {
            return true;
        }

        // A replay would repeat a step that a native timer has dropped, until the mark is recorded.
        let has_mark = new().any(|operation| operation.mark.is_some());
        // A running step may depend on one that is held back, so that wait has a limit.
        let may_be_stuck = self.has_running_steps() && self.handover.is_half_over;
        !has_mark && !may_be_stuck
    }

    /// Gives the task back, unless a step has yet to be recorded.
    pub(super) fn hand_over(&mut self) {
        if !self.has_running_steps() && !self.waits.has_offers() {
            self.stop(Err(Failure::deferred("the worker is draining", Duration::ZERO)));
        }
    }

    /// Whether the function has used its journal, which a plain task never does.
    pub(in crate::run) const fn is_workflow(&self) -> bool {
        !self.operations.is_empty()
    }
}
