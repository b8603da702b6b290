//! Interrupts the function's branches after a graceful cancel.

use quorate_types::TaskId;

use super::Scheduler;
use super::divergence::DOUBT_STRICT;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::workflow::operation::{Operation, Outcome, Phase};
use crate::worker_loop::workflow::waits::Offer;

impl Scheduler {
    pub(super) fn interrupt(&mut self) {
        if self.waits.has_offers() {
            return;
        }

        let awaited = || {
            let ids = self.waits.iter().flat_map(|(_id, wait)| &wait.operations);
            ids.map(|id| &self.operations[*id])
        };
        let is_unmet = |operation: &&Operation| {
            operation.phase != Phase::Settled || self.cancellation.is_late(operation)
        };
        let Some(place) = awaited().find(is_unmet).map(|one| one.name.clone()) else { return };
        let is_any_idle = awaited().any(|operation| operation.phase != Phase::Running);
        let recorded = self.cancellation.place.as_ref();
        let has_arrived = recorded.is_none_or(|place| awaited().any(|one| one.name == *place));

        if !self.running.is_empty() {
            let is_recording = self.running.values().any(|step| step.is_recording);
            let deadline = self.cancellation.steps_deadline;
            if is_recording || !is_any_idle || deadline.is_none_or(|at| self.holds_until(at)) {
                return;
            }
        }
        if !has_arrived && self.holds_until(self.active_at + DOUBT_STRICT) {
            return;
        }

        self.keep_failures();
        let in_doubt = if self.has_run_features { self.steps_in_doubt() } else { Vec::new() };
        self.cancellation.interrupt(&place, in_doubt, &mut self.journal);
        self.native.on_delivered();

        // A read or a save of the state waits for no operation, and is never interrupted.
        let branches = self.waits.iter().filter(|(_id, wait)| !wait.operations.is_empty());
        for id in branches.map(|(id, _wait)| id).collect::<Vec<_>>() {
            self.waits.offer(id, Offer::Interruption);
        }
        for id in std::mem::take(&mut self.new) {
            let operation = &self.operations[id];
            if operation.is_child() && operation.phase == Phase::New {
                let name = operation.name.clone();
                let reason = "it was cancelled".to_owned();
                let error = JobError::child_failed(name, TaskId::default(), reason);
                self.settle(id, Outcome::refused(error));
            }
        }
    }

    /// The steps that may have had their effect, but whose outcome the journal will never have, and
    /// the children that had not ended at the cancel.
    fn steps_in_doubt(&self) -> Vec<String> {
        let is_recorded = |step: &Operation| {
            let is_settled = step.phase == Phase::Settled && step.outcome.record.is_none();
            // A step that lost a race is no longer running, but its result may be in a write.
            is_settled || step.has_result || self.journal.entries().contains_key(&step.name)
        };
        let is_open_child = |child: &Operation| {
            let has_ended = child.phase == Phase::Settled && !self.cancellation.is_late(child);
            child.is_child() && child.phase != Phase::New && !has_ended
        };

        let is_in_doubt =
            |it: &&Operation| (it.may_have_begun && !is_recorded(it)) || is_open_child(it);
        self.operations.iter().filter(is_in_doubt).map(|it| it.name.clone()).collect()
    }
}
