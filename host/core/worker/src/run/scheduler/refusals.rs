//! Stops an attempt before work that would be unsafe, whatever the function would do with an error.

use std::collections::BTreeSet;

use quorate_types::workflow::note;

use super::Scheduler;
use crate::failure::Failure;
use crate::run::operation::{OperationId, Phase};

#[derive(Default)]
pub(super) struct Refusals {
    /// The operations that the function has spawned or awaited under a lock, until they have been
    /// looked up.
    under_lock: Vec<UnderLock>,
    /// The steps that it has dropped unpolled, each with the number of detours at its creation.
    never_polled: Vec<(String, u64)>,
}

struct UnderLock {
    id: OperationId,
    lock: String,
    is_awaited: bool,
}

impl Refusals {
    pub(super) const fn len(&self) -> usize {
        self.under_lock.len() + self.never_polled.len()
    }

    /// The function has asked for these operations, or begins to await them.
    pub(super) fn on_used(
        &mut self,
        operations: &[OperationId],
        lock: Option<&str>,
        is_awaited: bool,
    ) {
        if let Some(lock) = lock {
            let used =
                operations.iter().map(|&id| UnderLock { id, lock: lock.to_owned(), is_awaited });
            self.under_lock.extend(used);
        }
    }
}

impl Scheduler {
    pub(in crate::run) fn on_never_polled(&mut self, name: String, detours: u64) {
        if detours == self.detours {
            self.refusals.never_polled.push((name, detours));
        }
    }

    /// A wait, a failure or a drain releases a lock, while the replay keeps what was read under it.
    /// Work that the journal has finished is in the past, so a replay may pass it.
    pub(super) fn refuse_work_under_lock(&mut self) {
        let used = std::mem::take(&mut self.refusals.under_lock);
        let is_refused = |used: &UnderLock| {
            let phase = &self.operations[used.id].phase;
            *phase == Phase::New || (used.is_awaited && *phase != Phase::Settled)
        };
        let Some(UnderLock { id, lock, .. }) = used.into_iter().find(is_refused) else { return };

        self.stop(Err(Failure::needs_repair(format!(
            "`{}` is under the lock `{lock}`, which a wait, a failure or a drain would release while \
             the run goes on; take the lock inside one step, or order the work with a session or an \
             ordered quota",
            self.operations[id].name
        ))));
    }

    /// The reason why the function may not begin these operations, or with none, return a result.
    pub(super) fn refusal_of(&self, new: &BTreeSet<OperationId>) -> Option<Failure> {
        self.never_awaited_step().or_else(|| self.work_after_cancel(new))
    }

    fn never_awaited_step(&self) -> Option<Failure> {
        let is_forgotten = |(name, detours): &&(String, u64)| {
            *detours == self.detours && !self.by_name.contains_key(name)
        };
        let (name, _detours) = self.refusals.never_polled.iter().find(is_forgotten)?;
        Some(Failure::needs_repair(format!(
            "the step `{name}` was never awaited, so it did not run; add `.await`"
        )))
    }

    fn work_after_cancel(&self, new: &BTreeSet<OperationId>) -> Option<Failure> {
        self.journal.entries().get(note::OVERDUE)?;

        // The next try of a step is no further work.
        let mut new = new.iter().map(|id| &self.operations[*id]);
        let further = new.find(|operation| !operation.has_backed_off)?;
        let refusal = Failure::needs_repair(format!(
            "the handler went on after its cancel: it would begin `{}` more than a minute later; \
             return the cancel's error; to let it go on, use `quorate task retry {task}`, and to \
             end it, `quorate task cancel {task} --grace 0`",
            further.name,
            task = self.task
        ));
        Some(refusal.after_effect())
    }
}
