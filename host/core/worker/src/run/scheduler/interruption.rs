//! Interrupts the function's branches after a graceful cancel.

use quorate_types::TaskId;
use quorate_types::workflow::{EntryKind, note};
use serde_json::json;

use super::Scheduler;
use super::divergence::DOUBT_STRICT;
use crate::failure::Failure;
use crate::run::journal::Addition;
use crate::run::operation::{Operation, OperationId, Outcome, Phase};
use crate::run::waits::Offer;

impl Scheduler {
    pub(super) fn interrupt(&mut self) {
        if self.is_sequential() {
            return self.interrupt_request();
        }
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
        let is_any_idle = self.waits.iter().any(|(_id, wait)| {
            let mut pending = wait.pending.iter().map(|id| &self.operations[*id]);
            let is_met = wait.met.is_some() && !wait.operations.is_empty();
            is_met || pending.any(|operation| operation.phase != Phase::Running)
        });
        let recorded = self.cancellation.place.as_ref();
        let has_arrived = recorded.is_none_or(|place| awaited().any(|one| one.name == *place));
        let is_repeat = has_arrived && recorded.is_some();

        if self.has_running_steps() {
            let is_recording = self.running.values().any(|step| step.is_recording);
            let deadline = self.cancellation.steps_deadline;
            if is_recording || !is_any_idle || deadline.is_none_or(|at| self.holds_until(at)) {
                return;
            }
        }
        if !is_repeat && !self.may_interrupt() {
            return;
        }
        if !has_arrived && self.holds_until(self.active_at + DOUBT_STRICT) {
            return;
        }

        self.keep_failures();
        self.operations.iter_mut().for_each(|operation| operation.is_eager = false);
        self.note_last_wait();
        let in_doubt = self.steps_in_doubt();
        self.cancellation.interrupt(&place, in_doubt, &mut self.journal);
        self.native.on_delivered(self.now);

        // A read or a save of the state waits for no operation, and is never interrupted.
        let branches = self.waits.iter().filter(|(_id, wait)| !wait.operations.is_empty());
        for id in branches.map(|(id, _wait)| id).collect::<Vec<_>>() {
            self.waits.offer(id, Offer::Interruption);
        }
        self.withhold_children();
    }

    /// Fails the children that an interruption keeps from beginning.
    pub(super) fn withhold_children(&mut self) {
        for id in std::mem::take(&mut self.new) {
            let operation = &self.operations[id];
            if operation.is_child() && operation.phase == Phase::New {
                let name = operation.name.clone();
                let reason = "it was cancelled".to_owned();
                let error = Failure::child_failed(name, TaskId::default(), reason);
                self.settle(id, Outcome::refused(error));
            }
        }
    }

    pub(super) fn track_last_wait(&mut self, met: &[OperationId]) {
        met.iter().for_each(|id| self.operations[*id].was_delivered = true);

        let kind_of = |id: &OperationId| self.operations[*id].kind;
        if let [id] = met
            && matches!(kind_of(id), Some(EntryKind::Signal | EntryKind::Sleep))
        {
            self.last_wait = Some((*id, self.operations.len()));
        } else if met.iter().any(|id| kind_of(id).is_some()) {
            self.last_wait = None;
        }
    }

    /// Lets the cluster move the cancel to that wait, if the function does not compensate here.
    pub(super) fn note_last_wait(&mut self) {
        let Some((wait, asked_count)) = self.last_wait else { return };
        let (earlier, later) = self.operations.split_at(asked_count);
        // Without the winner of a race, a replay would get the loser.
        if earlier.iter().any(|it| it.kind.is_some() && !it.was_delivered) {
            return;
        }

        let later = || later.iter().filter(|it| it.kind.is_some());
        let is_unrecorded = |it: &Operation| matches!(it.phase, Phase::New | Phase::BackingOff(_));

        let is_first = self.cancellation.place.is_none();
        if is_first && later().next().is_some() && later().all(is_unrecorded) {
            let name = format!("{}{}", note::LAST_WAIT, self.operations[wait].name);
            self.journal.add(Addition::note(&name, &json!(true)));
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

        let is_in_doubt = |it: &&Operation| {
            it.outcome.is_in_doubt || (it.may_have_begun && !is_recorded(it)) || is_open_child(it)
        };
        let asked = self.operations.iter().filter(is_in_doubt).map(|it| it.name.as_str());
        let is_unasked = |step: &&str| !self.by_name.contains_key(*step);
        let unasked = self.started_without_outcome().filter(is_unasked);
        asked.chain(unasked).map(str::to_owned).collect()
    }
}
