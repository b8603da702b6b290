//! The function's side of the scheduler: it asks for operations, and waits for them.

use std::task::Waker;

use bytes::Bytes;
use quorate_types::text::clipped;
use quorate_types::workflow::{ENTRY_NAME_BYTES_MAX, EntryKind, JournalEntry};
use serde_json::json;
use tokio::time::Instant;

use super::{Mode, Scheduler};
use crate::worker_loop::failure::JobError;
use crate::worker_loop::workflow::EntryValue;
use crate::worker_loop::workflow::history::retry_timer;
use crate::worker_loop::workflow::journal::Addition;
use crate::worker_loop::workflow::operation::{
    Operation, OperationId, Outcome, Phase, Position, Request,
};
use crate::worker_loop::workflow::turn_state::TurnState;
use crate::worker_loop::workflow::waits::{Need, Offer, WaitId};

/// The outcome of an operation. A signal that has timed out has no value, and neither has a call of
/// `patched` whose answer is false.
pub(in crate::worker_loop::workflow) type Delivery = Result<Option<EntryValue>, JobError>;

/// The next move of a branch.
pub(in crate::worker_loop::workflow) enum Turn {
    /// The branch runs its step.
    Start,
    /// The outcomes of all operations in order, or that of the first.
    End(Vec<Delivery>),
}

impl Scheduler {
    pub(in crate::worker_loop::workflow) fn ask(
        &mut self,
        name: String,
        request: Request,
    ) -> Result<OperationId, JobError> {
        let id = self.operations.len();
        let mut operation = Operation::new(name, request);
        operation.follows_failure = !self.raised.is_empty();
        // An earlier attempt may have got as far, and died during the step.
        operation.may_have_begun = operation.is_step() && self.is_replay && !self.has_fresh_outcome;

        if operation.kind == Some(EntryKind::Dependency) {
            self.needs_journal = true;
        } else {
            self.check_name(&operation)?;
            // A turn that pauses may have been stopped before its first attempt.
            self.needs_journal |= self.is_replay || self.pauses;
        }
        if operation.creates_entry() {
            self.by_name.insert(operation.name.clone(), id);
            if !self.has_threads {
                self.native.on_asked(id, !self.waits.is_empty());
            }
        }

        self.operations.push(operation);
        self.active_at = Instant::now();
        Ok(id)
    }

    /// Saves the turn's changes before anything more is delivered.
    pub(in crate::worker_loop::workflow) fn save(
        &mut self,
        turn: &TurnState,
    ) -> Result<(), JobError> {
        self.check_level("save")?;

        if self.mode != Mode::Check {
            self.needs_journal |= self.is_replay;
            self.saves.request(self.place, turn.take_unsaved());
        }
        Ok(())
    }

    /// Fails if the cluster is too old for a method of the state.
    pub(in crate::worker_loop::workflow) fn check_level(
        &self,
        method: &str,
    ) -> Result<(), JobError> {
        if self.has_run_features {
            return Ok(());
        }
        Err(JobError::retryable(format!("`state.{method}` needs feature level 27")))
    }

    fn check_name(&self, operation: &Operation) -> Result<(), JobError> {
        let name = &operation.name;
        let defect = if name.is_empty() || name.len() > ENTRY_NAME_BYTES_MAX {
            format!("must have 1 to {ENTRY_NAME_BYTES_MAX} bytes")
        } else if name.starts_with('$') {
            "starts with `$`, which is reserved".to_owned()
        } else if operation.creates_entry() && self.by_name.contains_key(name) {
            "is used twice in one attempt; in a loop, add the index".to_owned()
        } else {
            return Ok(());
        };
        let name = clipped(name.clone(), ENTRY_NAME_BYTES_MAX);
        Err(JobError::needs_repair(format!("the name `{name}` {defect}")))
    }

    pub(in crate::worker_loop::workflow) fn add_wait(
        &mut self,
        operations: &[OperationId],
        need: Need,
    ) -> WaitId {
        let id = self.waits.add(operations.to_vec(), need);
        for operation in operations {
            self.operations[*operation].waits.insert(id);
        }
        self.arrived.push(id);
        self.active_at = Instant::now();
        id
    }

    /// Returns the branch's next turn, or the graceful cancel that interrupts it.
    pub(in crate::worker_loop::workflow) fn poll_wait(
        &mut self,
        id: WaitId,
        waker: &Waker,
    ) -> Option<Result<Turn, JobError>> {
        let wait = self.waits.get(id)?;
        let is_interrupted = wait.is_interrupted;
        let first = wait.operations.first().copied();
        if wait.is_dormant {
            self.new.extend(&wait.pending);
        }

        match self.waits.poll(id, waker)? {
            Offer::Start => {
                self.start_step(first?);
                Some(Ok(Turn::Start))
            }
            Offer::Outcome if !is_interrupted => Some(Ok(Turn::End(self.take_outcomes(id)))),
            Offer::Outcome | Offer::Interruption => {
                self.native.on_delivered();
                self.remove_wait(id);
                self.place = self.place.max(self.cancellation.seq());
                let awaited = first.map(|first| self.operations[first].name.as_str());
                Some(Err(self.cancellation.error(awaited)))
            }
        }
    }

    fn take_outcomes(&mut self, id: WaitId) -> Vec<Delivery> {
        let wait = self.waits.get_mut(id);
        let outcomes = wait.and_then(|wait| wait.met.take().zip(wait.values.take()));
        let (met, values) = outcomes.unwrap_or_default();
        // A read of the state waits for no operation, and must not hide a native timer before it.
        if !met.is_empty() {
            self.native.on_delivered();
        }
        self.remove_wait(id);

        for operation in met.iter().map(|one| &self.operations[*one]) {
            // A step that fails again in a later attempt has another position then.
            let Position { seq, failure } = operation.outcome.position;
            if failure.is_none() {
                self.place = self.place.max(seq);
            }
            self.has_fresh_outcome |= operation.is_fresh;
        }
        self.raised
            .extend(met.iter().filter(|one| self.operations[**one].outcome.record.is_some()));
        let pairs = met.into_iter().zip(values);
        pairs.map(|(one, data)| delivery(&self.operations[one], data)).collect()
    }

    /// The function has dropped the wait's future. That ends a step which is running.
    pub(in crate::worker_loop::workflow) fn abandon(&mut self, id: WaitId) {
        let operations = self.remove_wait(id);
        if !operations.is_empty() {
            let names = operations.into_iter().map(|one| self.operations[one].name.clone());
            self.native.on_abandoned(names);
        }
    }

    fn remove_wait(&mut self, id: WaitId) -> Vec<OperationId> {
        let Some(wait) = self.waits.remove(id) else { return Vec::new() };
        for operation in &wait.operations {
            self.operations[*operation].waits.remove(&id);
            self.running.remove(operation);
        }
        self.active_at = Instant::now();
        wait.operations
    }

    /// Looks up what the function has asked for since it was last quiet.
    pub(super) fn resolve(&mut self) {
        self.saves.stage(&mut self.journal);

        let unresolved = self.resolved..self.operations.len();
        self.resolved = self.operations.len();
        for id in unresolved.clone() {
            if let Some(kind) = self.operations[id].kind {
                self.look_up(id, kind);
            }
        }
        for id in unresolved {
            if self.operations[id].kind.is_none() {
                self.answer_patch(id);
            }
        }

        for id in std::mem::take(&mut self.arrived) {
            let Some(wait) = self.waits.get_mut(id) else { continue };
            let mut operations = wait.operations.iter().map(|one| &self.operations[*one]);
            wait.is_interrupted = operations
                .any(|one| one.creates_entry() && self.cancellation.interrupts_alone(&one.name));
            self.new.extend(&wait.operations);
            self.waits.register(id, &self.operations);
        }
    }

    fn look_up(&mut self, id: OperationId, kind: EntryKind) {
        let name = self.operations[id].name.clone();
        let entry = match self.entry_for(&name, kind) {
            Ok(entry) => entry,
            Err(error) => {
                // Nothing may ever wait for a child, and so get the error.
                if kind == EntryKind::Child {
                    self.stop(Err(error.clone()));
                }
                return self.settle(id, Outcome::refused(error));
            }
        };
        self.history.on_asked(&name);

        let operation = &mut self.operations[id];
        let Some(entry) = entry else {
            operation.is_fresh = true;
            operation.mark = self.native.mark(id, &name, &mut self.history);
            operation.tries = if operation.is_step() { self.history.tries(&name) } else { 0 };
            let timer = (operation.tries > 0).then(|| retry_timer(&name, operation.tries));
            return match timer {
                Some(timer) => self.back_off(id, timer),
                None => self.renew(id),
            };
        };

        operation.phase = Phase::Pending;
        operation.content = None;
        if operation.is_step() && self.history.was_abandoned(&name) {
            self.withheld.push(id);
        } else if entry.settled.is_some() {
            self.settle(id, Outcome::of_entry(entry));
        } else {
            operation.start_timer(entry.due.map(|due| due.since(entry.created)));
        }
    }

    fn entry_for(&self, name: &str, kind: EntryKind) -> Result<Option<JournalEntry>, JobError> {
        let entry = self.journal.entry(name, kind)?;
        if kind == EntryKind::Dependency && entry.is_none_or(|entry| entry.value.is_none()) {
            return Err(JobError::needs_repair(format!(
                "the task has no completed dependency `{name}`; list it in the task's `after`"
            )));
        }
        Ok(entry.cloned())
    }

    fn answer_patch(&mut self, id: OperationId) {
        let note = self.history.next_patch(&self.operations[id].name);
        let is_recorded = self.journal.entries().contains_key(&note);
        let is_patched = is_recorded || !self.history.is_behind();
        if is_patched && !is_recorded {
            self.keep_failures();
            self.journal.add(Addition::note(&note, &json!(true)));
        }
        self.settle(id, Outcome { is_patched, ..Outcome::default() });
    }
}

fn delivery(operation: &Operation, data: Bytes) -> Delivery {
    let Outcome { entry, error, is_patched, .. } = &operation.outcome;
    if let Some(error) = error {
        return Err(error.clone());
    }

    let has_value = entry.as_ref().map_or(*is_patched, |entry| !entry.timed_out);
    let task = entry.as_ref().and_then(|entry| entry.task);
    Ok(has_value.then(|| EntryValue { name: operation.name.clone(), task, data }))
}
