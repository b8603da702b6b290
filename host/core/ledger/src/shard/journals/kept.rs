//! Kept tasks: the finished tasks that neither expire nor are evicted.
//!
//! A dead letter without a retention is kept until it is retried or removed. So are the children and
//! dependencies with which its retry would continue, because a child that is spawned again repeats
//! its steps. The tasks that such links connect form a *family*, which is archived as a whole.
//!
//! Nothing is dropped at the limits on kept tasks. New submissions are refused instead.

use std::collections::BTreeSet;

use quorate_types::{RequestError, TaskId, TaskState};

use super::table::Journals;
use crate::limits::SWEEP_MAX;
use crate::shard::context::Ctx;
use crate::shard::listing::Listing;
use crate::shard::shares::{is_small_user, limit_for_small_users};
use crate::shard::tasks::Tasks;
use crate::stores::{Store, Usage};

/// The number of kept tasks, and the memory of those that are not archived.
pub(crate) fn kept_usage(listing: Listing<'_>, journals: &Journals) -> [Usage; 2] {
    let Listing { tasks, archive } = listing;
    let limits = tasks.fixed_limits();
    let count = tasks.kept().len() as u64 + archive.kept().weight();
    let memory = tasks.kept().weight() + journals.kept().weight();
    [
        Store::DeadLetters.usage(count, limits.kept_max),
        Store::DeadLetterBytes.usage(memory, limits.finished_bytes_max),
    ]
}

pub(crate) fn check_kept(Usage { store, used, limit }: Usage) -> Result<(), RequestError> {
    if used < limit {
        return Ok(());
    }
    Err(RequestError::Full {
        what: format!("{} ({limit} at most)", store.what()),
        next: store.repair().to_owned(),
    })
}

impl Journals {
    /// Checks that the kept tasks leave space for a namespace's new submission.
    pub(in crate::shard) fn check_dead_letters(
        &self,
        cx: &Ctx<'_>,
        namespace: &str,
    ) -> Result<(), RequestError> {
        let [count, memory] = kept_usage(cx.listing(), self);
        if count.used < count.limit && memory.used < memory.limit {
            return Ok(());
        }

        let in_memory = cx.tasks().kept();
        let archived = cx.archive.kept();
        let own_records = in_memory.of(namespace).map_or(0, |share| share.records.len() as u64);
        let own_count = own_records + archived.weight_of(namespace);
        let own_memory = in_memory.weight_of(namespace) + self.kept().weight_of(namespace);

        // Too few holders raise the average, and the largest namespace could then count as small.
        let holders = in_memory.holders() + archived.holders();
        for (usage, own) in [(count, own_count), (memory, own_memory)] {
            let is_spared = is_small_user(own, usage.used, holders)
                && usage.used < limit_for_small_users(usage.limit);
            if !is_spared {
                check_kept(usage)?;
            }
        }
        Ok(())
    }

    /// Marks new dead letters as kept. Of those that were stored earlier, each command takes a part.
    pub(in crate::shard) fn keep_dead_letters(&mut self, cx: &mut Ctx<'_>) {
        for _task in 0..SWEEP_MAX {
            let Some(id) = cx.tasks().next_to_keep() else { return };
            self.set_kept(cx, id, true);
        }
    }

    /// Keeps a finished task if it is a dead letter, or if the retry of one needs it. Returns whether
    /// the task is kept.
    pub(in crate::shard) fn keep_if_needed(&mut self, cx: &mut Ctx<'_>, id: TaskId) -> bool {
        if cx.task(id).is_some_and(|task| task.is_kept()) {
            return true;
        }

        let is_needed = cx.tasks().keeps_dead_letters() && self.is_needed(cx.tasks(), id);
        if is_needed {
            self.set_kept(cx, id, true);
        }
        is_needed
    }

    fn is_needed(&self, tasks: &Tasks, id: TaskId) -> bool {
        let mut seen = BTreeSet::new();
        let mut unvisited = Vec::new();
        let mut next = Some(id);
        while let Some(id) = next {
            let task = tasks.get(id).filter(|it| it.finished().is_some() && !it.has_retention());
            if let Some(task) = task {
                if task.is_lasting_dead_letter() {
                    return true;
                }
                // A retry does not pass through a task that has completed.
                if seen.is_empty() || task.result().is_none() {
                    unvisited.extend(self.retried_by(id).filter(|owner| seen.insert(*owner)));
                }
            }
            next = unvisited.pop();
        }
        false
    }

    /// Lets a task that was kept for another expire again. If a third one needs it, the sweep sees so.
    pub(super) fn stop_keeping(&mut self, cx: &mut Ctx<'_>, id: TaskId) {
        if cx.task(id).is_some_and(|it| it.is_kept() && it.state() != TaskState::DeadLetter) {
            self.set_kept(cx, id, false);
        }
    }

    fn set_kept(&mut self, cx: &mut Ctx<'_>, id: TaskId, is_kept: bool) {
        cx.amend(id, |task| {
            assert!(task.finished().is_some(), "{id} has not finished, so it cannot be kept");
            task.recovery_mut().is_kept = is_kept;
        });
        if self.get(id).is_some_and(|workflow| workflow.finished.is_some()) {
            self.update(id, |workflow| workflow.is_kept = is_kept);
        }
    }

    /// A task's family in memory, including the task.
    pub(in crate::shard) fn family(&self, tasks: &Tasks, id: TaskId) -> BTreeSet<TaskId> {
        let mut family = BTreeSet::from([id]);
        let mut unvisited = vec![id];
        while let Some(id) = unvisited.pop() {
            let linked = self.retried_by(id).chain(self.retried_with(id));
            let stored = linked.filter(|linked| tasks.get(*linked).is_some());
            unvisited.extend(stored.filter(|linked| family.insert(*linked)));
        }
        family
    }
}
