//! Lookups of tasks, whether they are in memory or archived.

use std::sync::Arc;

use quorate_types::{RequestError, TaskId, TaskState};

use super::archive::{Archive, Terms, refusal_of_archived};
use super::task::Task;
use super::task_set::TaskSet;
use super::tasks::Tasks;

#[derive(Clone, Copy)]
pub(crate) struct Listing<'a> {
    pub(super) tasks: &'a Tasks,
    pub(super) archive: &'a Archive,
}

impl<'a> Listing<'a> {
    /// The disjoint sets of a namespace's tasks, optionally only those in `state`.
    pub(crate) fn task_sets(
        self,
        namespace: &str,
        state: Option<TaskState>,
    ) -> impl Iterator<Item = (TaskState, &'a TaskSet)> + use<'a> {
        let in_memory = self.tasks.by_namespace().get(namespace).into_iter();
        let in_memory = in_memory.flat_map(|tasks| TaskState::ALL.map(|one| (one, tasks.of(one))));
        let archived = self.archive.tasks_of(namespace).map(|tasks| (TaskState::Completed, tasks));
        in_memory.chain(archived).filter(move |(one, _tasks)| state.is_none_or(|it| it == *one))
    }

    /// A namespace's task ids after `after`, ascending, optionally only those in `state`.
    /// Leaves out most of the archived tasks that `terms` exclude: see [`Archive::narrow`].
    pub(crate) fn ids(
        self,
        namespace: &str,
        state: Option<TaskState>,
        terms: &'a Terms,
        after: Option<TaskId>,
    ) -> impl Iterator<Item = TaskId> + use<'a> {
        let narrow = move |block| self.archive.narrow(block, terms);
        let sets = self.task_sets(namespace, state);
        let mut heads: Vec<_> =
            sets.map(|(_state, set)| set.after(after, narrow).peekable()).collect();
        std::iter::from_fn(move || {
            let heads = heads.iter_mut().filter_map(|ids| ids.peek().copied().map(|id| (id, ids)));
            heads.min_by_key(|(id, _ids)| *id).and_then(|(_id, ids)| ids.next())
        })
    }

    /// The highest of [`Self::ids`] up to `until`.
    pub(crate) fn latest(
        self,
        namespace: &str,
        state: Option<TaskState>,
        terms: &Terms,
        until: TaskId,
    ) -> Option<TaskId> {
        let narrow = |block| self.archive.narrow(block, terms);
        self.task_sets(namespace, state).filter_map(|(_state, set)| set.latest(until, narrow)).max()
    }

    /// The task that has this idempotency key, in memory or in the archive.
    pub(crate) fn with_key(self, namespace: &str, key: &str) -> Option<TaskId> {
        let archived = || Some(self.archive.find_key(self.tasks.shard(), namespace, key)?.0);
        self.tasks.with_key(namespace, key).or_else(archived)
    }

    /// Whether the task's record is in memory or in the archive.
    pub(crate) fn is_stored(self, id: TaskId) -> bool {
        self.tasks.get(id).is_some() || self.archive.contains(id)
    }

    pub(crate) fn namespace_of(self, id: TaskId) -> Option<&'a str> {
        let in_memory = self.tasks.get(id).map(|task| task.spec.namespace.as_str());
        in_memory.or_else(|| self.archive.pack_of(id).map(|pack| pack.namespace.as_str()))
    }

    /// The record of a task in memory, or the error for a command that needs it.
    pub(super) fn find(self, id: TaskId) -> Result<Arc<Task>, RequestError> {
        self.tasks.get(id).cloned().ok_or_else(|| {
            if self.archive.contains(id) {
                return refusal_of_archived(id);
            }
            let note = if self.tasks.allocated(id) { " (finished and purged)" } else { "" };
            RequestError::NotFound(format!("task {id}{note}"))
        })
    }

    pub(super) fn state_of(self, id: TaskId) -> Result<TaskState, RequestError> {
        if self.archive.contains(id) {
            Ok(TaskState::Completed)
        } else {
            Ok(self.find(id)?.state())
        }
    }
}
