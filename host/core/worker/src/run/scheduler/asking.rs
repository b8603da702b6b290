//! The function's side of the scheduler: it asks for operations, and waits for them.

use bytes::Bytes;
use quorate_types::TaskId;
use quorate_types::text::clipped;
use quorate_types::workflow::{ENTRY_NAME_BYTES_MAX, EntryKind, JournalEntry};
use serde_json::json;

use super::Scheduler;
use crate::failure::Failure;
use crate::functions::Mode;
use crate::run::events::TryId;
use crate::run::history::retry_timer;
use crate::run::journal::Addition;
use crate::run::operation::{Operation, OperationId, Outcome, Phase, Position, Request};
use crate::run::turn_state::TurnState;
use crate::run::waits::{Need, Notice, Offer, WaitId};

/// The outcome of an operation. A signal that has timed out has no value, and neither has a call of
/// `patched` whose answer is false.
pub type Delivery = Result<Option<Delivered>, Failure>;

/// The value of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The entry's name.
    pub name: String,
    /// The child or the dependency.
    pub task: Option<TaskId>,
    /// The value, with any blob fetched. It is empty for a step that has run in this attempt, whose
    /// branch still has the result.
    pub data: Bytes,
    /// The types that were recorded with a step's result.
    pub types: Option<String>,
}

/// The next move of a branch.
#[derive(Debug)]
pub enum Turn {
    /// The branch calls its step's function, and reports the outcome to `Run::end_try`. It goes on
    /// polling its wait meanwhile.
    Start(TryId),
    /// The branch drops its step's function at once, and goes on waiting.
    Abort,
    /// The outcomes of all operations in order, or that of the first. The wait has ended.
    End(Vec<Delivery>),
}

impl Scheduler {
    pub(in crate::run) fn ask(
        &mut self,
        name: String,
        request: Request,
        lock: Option<&str>,
    ) -> Result<OperationId, Failure> {
        let id = self.operations.len();
        let mut operation = Operation::new(name, request);
        operation.options.check(&operation.name)?;
        operation.follows_failure = !self.failures.raised.is_empty();
        // An earlier attempt may have got as far, and died during the step.
        operation.may_have_begun = operation.is_step() && self.is_replay && !self.has_fresh_outcome;

        if operation.kind == Some(EntryKind::Dependency) {
            self.needs_journal = true;
        } else {
            self.check_name(&operation)?;
            // A turn may have been stopped before its first attempt.
            self.needs_journal |= self.is_replay || self.is_turn;
        }
        if operation.creates_entry() {
            self.by_name.insert(operation.name.clone(), id);
            self.refusals.on_used(&[id], lock, false);
            self.check_recorded(&operation);
            if !self.has_threads && !self.is_sequential() {
                let is_beside_others = !self.waits.is_empty() || self.has_set_aside();
                self.native.on_asked(self.now, id, is_beside_others);
            }
        }

        self.operations.push(operation);
        self.on_reaction();
        self.active_at = self.now;
        Ok(id)
    }

    /// Saves the turn's changes before anything more is delivered.
    pub(in crate::run) fn save(&mut self, turn: &mut TurnState) {
        if self.mode != Mode::Check {
            self.needs_journal |= self.is_replay;
            self.saves.request(self.place, turn.take_unsaved());
        }
    }

    fn check_name(&self, operation: &Operation) -> Result<(), Failure> {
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
        Err(Failure::needs_repair(format!("the name `{name}` {defect}")))
    }

    pub(in crate::run) fn add_wait(
        &mut self,
        operations: &[OperationId],
        need: Need,
        lock: Option<&str>,
    ) -> WaitId {
        let is_owned = |id: &OperationId| {
            let operation = &self.operations[*id];
            operation.is_step() && !operation.is_shared
        };
        assert!(
            operations.len() == 1 || !operations.iter().any(is_owned),
            "a step is awaited alone"
        );

        let id = self.waits.add(operations.to_vec(), need);
        for operation in operations {
            let operation = &mut self.operations[*operation];
            operation.waits.insert(id);
            operation.is_unawaited_child = false;
        }
        self.refusals.on_used(operations, lock, true);
        self.on_wanted(operations);

        self.on_reaction();
        self.arrived.push(id);
        self.active_at = self.now;
        id
    }

    /// Returns the branch's next turn, or the graceful cancel that interrupts it.
    pub(in crate::run) fn poll_wait(&mut self, id: WaitId) -> Option<Result<Turn, Failure>> {
        let wait = self.waits.get(id)?;
        let is_interrupted = wait.is_interrupted;
        let first = wait.operations.first().copied();
        if wait.is_dormant {
            self.new.extend(&wait.pending);
        }

        let Some(offer) = self.waits.poll(id) else {
            return match self.waits.get_mut(id)?.notice.take()? {
                Notice::Retry => self.begin_try(first?).map(Turn::Start).map(Ok),
                Notice::Abort => Some(Ok(Turn::Abort)),
            };
        };
        match offer {
            Offer::Start => {
                self.start_step(first?);
                self.begin_try(first?).map(Turn::Start).map(Ok)
            }
            Offer::Outcome if !is_interrupted => Some(Ok(Turn::End(self.take_outcomes(id)))),
            Offer::Outcome | Offer::Interruption => {
                self.native.on_delivered(self.now);
                self.detours += 1;
                self.shared.follows_failure = true;
                self.place = self.place.max(self.cancellation.seq());

                let operations = self.remove_wait(id);
                self.on_unwanted(&operations);
                let awaited = operations.iter().map(|one| self.operations[*one].name.as_str());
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
            self.native.on_delivered(self.now);
            self.shared.follows_failure =
                met.iter().any(|one| self.operations[*one].outcome.error.is_some());
        }
        for one in self.remove_wait(id) {
            self.operations[one].is_eager = false;
        }
        self.track_last_wait(&met);

        for operation in met.iter().map(|one| &self.operations[*one]) {
            // A step that fails again in a later attempt has another position then.
            let Position { seq, failure } = operation.outcome.position;
            if failure.is_none() {
                self.place = self.place.max(seq);
            }
            self.has_fresh_outcome |= operation.is_fresh;
        }
        for one in &met {
            if self.operations[*one].outcome.error.is_some() {
                self.detours += 1;
                self.on_raised(*one);
            }
        }

        self.last_met = met;
        let pairs = self.last_met.iter().zip(values);
        pairs.map(|(one, data)| delivery(&self.operations[*one], data)).collect()
    }

    /// The function has dropped the wait's future.
    pub(in crate::run) fn abandon(&mut self, id: WaitId) {
        let operations = self.remove_wait(id);
        if !operations.is_empty() {
            self.detours += 1;
            self.on_reaction();
            self.on_unwanted(&operations);

            let names = operations.into_iter().map(|one| self.operations[one].name.clone());
            self.native.on_abandoned(names);
        }
    }

    /// Something outside the journal has steered the function while an outcome was on its way to it.
    pub(in crate::run) fn on_overtaken(&mut self, abandoned: &[OperationId]) {
        self.native.on_overtaken(abandoned.iter().map(|one| self.operations[*one].name.clone()));
    }

    pub(in crate::run) fn make_eager(&mut self, id: OperationId) {
        self.operations[id].is_eager = true;
    }

    pub(in crate::run) fn remove_wait(&mut self, id: WaitId) -> Vec<OperationId> {
        let Some(wait) = self.waits.remove(id) else { return Vec::new() };
        for operation in &wait.operations {
            self.operations[*operation].waits.remove(&id);
            if !self.operations[*operation].is_shared {
                self.remove_running(*operation);
            }
            self.forget_held_failure(*operation);
        }
        self.active_at = self.now;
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
        self.refuse_work_under_lock();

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
        if entry.is_none() {
            self.operations[id].may_have_begun |= self.has_started(&name);
            self.on_missing(id);
        }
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
            operation.start_timer(self.now, entry.due.map(|due| due.since(entry.created)));
        }
    }

    fn entry_for(&self, name: &str, kind: EntryKind) -> Result<Option<JournalEntry>, Failure> {
        let entry = self.journal.entry(name, kind)?;
        if kind == EntryKind::Dependency && entry.is_none_or(|entry| entry.value.is_none()) {
            return Err(Failure::needs_repair(format!(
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
    let types = entry.as_ref().and_then(|entry| entry.types.clone());
    Ok(has_value.then(|| Delivered { name: operation.name.clone(), task, data, types }))
}
