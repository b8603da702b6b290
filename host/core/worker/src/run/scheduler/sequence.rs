//! The scheduler's rules for a sequential function, such as a plugin.
//!
//! Such a function has one thread, which blocks in each of its requests and runs its steps between
//! them. So it has no further branch that could yet ask for an entry, or finish a step meanwhile.

use bytes::Bytes;
use quorate_types::TaskId;
use quorate_types::workflow::{EntryKind, note};
use serde_json::json;

use super::Scheduler;
use crate::failure::{Failure, retry_command};
use crate::run::StepResult;
use crate::run::journal::{Addition, Content};
use crate::run::operation::{Operation, OperationId, Phase};
use crate::run::waits::{Offer, WaitId};

pub(super) struct Sequence {
    /// Whether a node of release 0.1.0 may get the next attempt, or may have run any earlier one.
    is_before_raise: bool,
    /// The highest `seq` among the recorded steps that the function has asked for.
    asked_step_seq: u64,
}

/// The name of the note that a step has ended while another was running.
fn overlap_note(step: &str) -> String {
    format!("{}/{step}", note::OVERLAP)
}

/// The requests of the function.
impl Scheduler {
    pub(in crate::run) const fn make_sequential(&mut self, is_before_raise: bool) {
        self.sequence = Some(Sequence { is_before_raise, asked_step_seq: 0 });
    }

    /// Treats even a first attempt as a replay, because a node may deliver it twice.
    pub(in crate::run) const fn require_journal(&mut self) {
        self.is_replay = true;
        self.needs_journal = true;
    }

    /// Records the outcome of a running step, whatever the function does next.
    pub(in crate::run) fn end_step(&mut self, id: OperationId, outcome: Result<Bytes, String>) {
        let has_overlapped = self.running.keys().any(|other| *other != id);

        match outcome {
            Ok(data) => self.end_try(id, Ok(StepResult { data, types: None })),
            Err(reason) => {
                self.end_try(id, Err(Failure::needs_repair(reason.clone())));

                let Some(mut record) = self.operations[id].outcome.record.take() else { return };
                if let Content::Failure { error, .. } = &mut record.content {
                    *error = reason;
                }
                self.journal.add(record);
            }
        }

        // The note follows its step, so that a retry from the step removes it too.
        if has_overlapped {
            let note = Addition::note(&overlap_note(&self.operations[id].name), &json!(true));
            self.journal.add_beside_steps(note);
        }
    }

    /// Notes that the steps without an outcome have failed, so that no replay can skip them.
    pub(in crate::run) fn fail_running_steps(&mut self, reason: &str) {
        let unended = self.running.iter().filter(|(_id, step)| !step.is_recording);

        for id in unended.map(|(id, _step)| *id).collect::<Vec<_>>() {
            self.remove_running(id);

            let failures = &mut self.operations[id].failures;
            failures.count = 1;
            failures.unnoted = Some(reason.to_owned());
            self.note_try(id);
        }
    }

    /// Interrupts the function at an entry that it does not wait for, if that would be new work.
    pub(in crate::run) fn interrupt_if_new(&mut self, id: OperationId) -> Result<(), Failure> {
        self.resolve();

        let is_due = self.cancellation.is_pending() && self.operations[id].phase == Phase::New;
        if !is_due || self.ending.is_some() || !self.may_interrupt() {
            return Ok(());
        }

        self.interrupt_at(id);
        Err(self.cancellation.error(std::iter::empty()))
    }

    /// Returns the task of a child or a dependency, once its entry is stored.
    pub(in crate::run) fn poll_task(&mut self, id: OperationId) -> Option<Result<TaskId, Failure>> {
        if let Err(cancelled) = self.interrupt_if_new(id) {
            return Some(Err(cancelled));
        }

        let Operation { name, phase, .. } = &self.operations[id];
        if let Some(task) = self.journal.entries().get(name).and_then(|entry| entry.task) {
            return Some(Ok(task));
        }

        let is_withheld = *phase == Phase::Settled && self.ending.is_none();
        let reason = || format!("the child `{name}` was cancelled before it began");
        is_withheld.then(|| Err(Failure::needs_repair(reason())))
    }

    pub(in crate::run) fn release_child(&mut self, task: TaskId) {
        let entries = self.journal.entries();
        let is_it = |child: &&mut Operation| {
            child.is_unawaited_child
                && entries.get(&child.name).is_some_and(|entry| entry.task == Some(task))
        };

        if let Some(child) = self.operations.iter_mut().find(is_it) {
            child.is_unawaited_child = false;
        }
    }

    pub(in crate::run) fn check_end(&mut self) {
        self.resolve();
        self.check_path(None);
    }
}

/// The places at which the scheduler treats a sequential function differently.
impl Scheduler {
    pub(super) const fn is_sequential(&self) -> bool {
        self.sequence.is_some()
    }

    pub(super) fn is_before_raise(&self) -> bool {
        self.sequence.as_ref().is_some_and(|sequence| sequence.is_before_raise)
    }

    /// Stops the attempt if the recorded entry of a new operation cannot be replayed.
    pub(super) fn check_recorded(&mut self, operation: &Operation) {
        let Some(sequence) = &mut self.sequence else { return };
        let Operation { name, kind: Some(kind), .. } = operation else { return };
        let entries = self.journal.entries();
        let Some(entry) = entries.get(name).filter(|entry| !entry.is_early_signal()) else {
            return;
        };

        // Release 0.1.0 noted only that some steps had overlapped, and not which.
        let is_step = entry.kind == EntryKind::Step;
        let is_out_of_order = is_step && entry.seq < sequence.asked_step_seq;
        let hides_order = entries.contains_key(&overlap_note(name))
            || (is_out_of_order && entries.contains_key(note::OVERLAP));
        if is_step {
            sequence.asked_step_seq = sequence.asked_step_seq.max(entry.seq);
        }

        let problem = if entry.kind != *kind {
            format!(
                "the replay diverged: `{name}` is a {} in the journal, not a {kind}; deploy code \
                 that uses another name, or",
                entry.kind
            )
        } else if hides_order {
            // The function gets each recorded result at once, so a race could have another winner.
            format!(
                "the step `{name}` ended while another was running, and a replay cannot repeat that \
                 order; deploy code that runs one step at a time, and"
            )
        } else {
            return;
        };

        let command = retry_command(self.task, name);
        self.stop_diverged(Failure::needs_repair(format!("{problem} run {command}")));
    }

    /// Compares new work with the journal before any further outcome. The check waits until the
    /// function blocks, because a retry can remove one of several entries that began together.
    pub(super) fn check_sequence(&mut self) {
        if !self.is_sequential() || self.cancellation.is_pending() {
            return;
        }

        let is_patch = |id: &OperationId| self.operations[*id].kind.is_none();
        if self.waits.iter().any(|(_id, wait)| wait.operations.iter().all(is_patch)) {
            return;
        }

        if let Some(new) = self.first_new().filter(|new| !self.is_retry(new)) {
            self.check_path(Some(&new));
        }
    }

    /// Steps that have failed together are tried again one by one, so none skips the others.
    pub(super) fn is_retry(&self, new: &str) -> bool {
        let has_note = |prefix| self.journal.entries().contains_key(&format!("{prefix}{new}"));
        self.is_sequential()
            && self.history.owes_only_tries()
            && [note::TRIED, note::RUNNING].into_iter().any(has_note)
    }

    /// Stops the attempt if it waits for the cluster in the middle of a step, which a suspension
    /// would cut short. Returns whether it has.
    pub(super) fn refuse_wait_in_step(&mut self) -> bool {
        let step = self.running.keys().next().filter(|_step| self.is_sequential());
        let Some((step, (_wait, awaited))) = step.zip(self.blocking_wait()) else { return false };
        if self.operations[awaited].is_step() {
            return false;
        }

        let refusal = Failure::needs_repair(format!(
            "the step `{}` has not ended, and the agent would wait for `{}`; call `end-step` first, \
             also after a failure; `quorate task retry {}` runs the step again",
            self.operations[*step].name, self.operations[awaited].name, self.task
        ));
        self.stop(Err(refusal.after_effect()));
        true
    }

    /// Whether the events before a step are stored, so that they stay however the step ends.
    pub(super) fn poll_events_before_steps(&mut self) -> bool {
        !self.is_sequential() || self.new.is_empty() || self.events.poll_flush()
    }

    /// Interrupts the request in which the function blocks. Its running steps go on.
    pub(super) fn interrupt_request(&mut self) {
        let Some((wait, place)) = self.blocking_wait() else { return };
        if self.waits.has_offers() || !self.may_interrupt() {
            return;
        }

        self.interrupt_at(place);
        self.waits.offer(wait, Offer::Interruption);
    }

    fn interrupt_at(&mut self, place: OperationId) {
        self.keep_failures();
        if !self.is_before_raise() {
            self.note_last_wait();
        }

        self.cancellation.interrupt_alone(&self.operations[place].name, &mut self.journal);
        self.withhold_children();
    }

    /// The wait in which the function blocks, and the first operation that it lacks.
    fn blocking_wait(&self) -> Option<(WaitId, OperationId)> {
        let is_lacking = |id: &OperationId| {
            let operation = &self.operations[*id];
            match operation.phase {
                Phase::Running => false,
                Phase::Settled => self.cancellation.is_late(operation),
                Phase::New | Phase::BackingOff(_) | Phase::Aborted | Phase::Pending => true,
            }
        };

        let mut waits = self.waits.iter();
        waits.find_map(|(id, wait)| Some((id, wait.operations.iter().copied().find(is_lacking)?)))
    }
}
