//! The end of an attempt, by the function's return or by the scheduler's decision.

use std::time::Duration;

use quorate_types::Time;
use quorate_types::workflow::{EntryKind, JournalEntry, note};

use super::Scheduler;
use crate::failure::{Failure, Interruption, Permanence, WorkflowFailure, retry_command};
use crate::functions::{Mode, OnFailure};
use crate::run::history::is_old;
use crate::run::operation::{Operation, OperationId, Phase};

/// The time that running steps get once the attempt is to end. It needs a limit, because a step may
/// wait for a lock that a stopped branch holds.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(60);

impl Scheduler {
    /// Delivers and begins nothing more. The attempt ends once the running steps are recorded.
    pub(in crate::run) fn stop(&mut self, ending: Result<(), Failure>) {
        // Any other ending could let a step whose effect is unrecorded run again.
        let follows_effect = |ending: &Result<(), Failure>| {
            ending.as_ref().is_err_and(|error| error.permanence == Permanence::AfterEffect)
        };
        if follows_effect(&ending) {
            self.ending.take_if(|(earlier, _deadline)| !follows_effect(earlier));
        }

        if let Some(error) = ending.as_ref().err().filter(|_error| self.is_sequential()) {
            // The function is blocked, so none of its steps can end.
            self.fail_running_steps(&error.reason);
        }

        // The end of the attempt would not stop a shared step, which the next one would repeat.
        let deadline = if self.has_lasting_steps() { Time(u64::MAX) } else { self.now + DRAIN_MAX };
        self.ending.get_or_insert((ending, deadline));
        self.note_failures();
    }

    /// Whether the attempt is to end in a way that no other follows by itself, so that its events have
    /// to be stored now. Those of a replay that has diverged are no part of the run.
    pub(in crate::run) fn keeps_last_events(&self) -> bool {
        let is_last = matches!(&self.ending, Some((Err(error), _deadline)) if !error.retry);
        is_last && !self.has_diverged && self.mode != Mode::Check
    }

    pub(in crate::run) fn pauses_on_failure(&self) -> bool {
        let shows_work =
            |entry: &JournalEntry| entry.is_from_handler() || note::shows_step(&entry.name);

        match self.on_failure {
            OnFailure::Pause => true,
            OnFailure::Fail => false,
            OnFailure::PauseWorkflows => {
                // Only a workflow makes the scheduler end its attempt.
                let has_begun = !self.by_name.is_empty() || self.ending.is_some();
                self.is_turn || has_begun || self.journal.entries().values().any(shows_work)
            }
        }
    }

    /// The children that the task has to wait for, once the function has returned a result.
    pub(in crate::run) fn unawaited_children(&self) -> Vec<OperationId> {
        if self.cancellation.has_interrupted || self.is_before_raise() {
            return Vec::new();
        }

        let entries = self.journal.entries();
        let is_owed = |child: &Operation| {
            let is_old = || entries.get(&child.name).is_some_and(|entry| is_old(entries, entry));
            child.is_unawaited_child && !is_old()
        };
        (0..self.operations.len()).filter(|id| is_owed(&self.operations[*id])).collect()
    }

    /// The decided end of the attempt, and the time until which it waits for running steps.
    pub(in crate::run) fn ending(&self) -> Option<(Result<(), Failure>, Option<Time>)> {
        let (ending, deadline) = self.ending.clone()?;
        let is_waiting = self.has_running_steps() && deadline > self.now;
        Some((ending, is_waiting.then_some(deadline)))
    }

    /// The function has ended. Even if it has asked for nothing, a replay may have diverged, or be one
    /// of a run that pauses.
    pub(in crate::run) fn on_returned(&mut self) {
        self.needs_journal |= self.is_replay;
    }

    /// Buffers what a function leaves behind when it returns, with or without an error.
    pub(in crate::run) fn wind_up(&mut self, error: Option<&Failure>) {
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
            let starts_task = operation.is_child() || (operation.is_send && operation.is_eager);
            starts_task && operation.phase == Phase::New
        });
        let first = children.first().map(|id| self.operations[*id].name.clone());
        if let Some(first) = first.as_ref().filter(|_first| self.cancellation.is_pending()) {
            // Completing the task would report a success although these children never existed.
            if error.is_none() {
                self.stop(Err(Failure::cancelled(first, Interruption::default())));
            }
            return;
        }
        if first.is_some() || error.is_none() {
            if !self.check_path(first.as_deref()) {
                return;
            }
            if let Some(refusal) = self.refusal_of(&children) {
                return self.stop(Err(refusal));
            }
        }

        if error.is_none() || children.iter().any(|id| self.operations[*id].follows_failure) {
            self.keep_failures();
        }
        children.into_iter().for_each(|id| self.stage(id));

        if error.is_some_and(|error| !error.is_cancelled()) {
            self.note_failures();
        }
    }

    /// Adds what the journal knows to the error that the function has returned.
    pub(in crate::run) fn explain(&self, error: Failure) -> Failure {
        let mut own = self.journal.entries().values().filter(|entry| entry.is_from_handler());
        let is_input_accepted = error.permanence == Permanence::BadInput
            && own.any(|entry| matches!(entry.kind, EntryKind::Step | EntryKind::Child));

        if is_input_accepted {
            return self.advise(error.with_permanence(Permanence::Repairable));
        }
        self.advise(error)
    }

    /// Says how to go on, if the error is a failure that every attempt would get.
    fn advise(&self, error: Failure) -> Failure {
        let Some(WorkflowFailure::Step { name, .. }) = error.workflow_failure() else {
            return error;
        };
        let entry = self.journal.entries().get(name);
        if entry.is_none_or(|entry| entry.error.is_none()) {
            return error;
        }

        let command = retry_command(self.task, name);
        let reason = if self.journal.entries().contains_key(&format!("{}{name}", note::ONCE)) {
            "the step may run only once, so this failure is recorded"
        } else {
            "the handler went on after this failure, so it is recorded and the step is not repeated"
        };
        error.with_advice(&format!("{reason}; to run it again, use {command}"))
    }
}
