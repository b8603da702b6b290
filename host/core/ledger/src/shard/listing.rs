//! Lookups of tasks, whether they are in memory or archived.

use std::ops::RangeInclusive;
use std::sync::Arc;

use quorate_types::queue::TaskSearch;
use quorate_types::{RequestError, TaskId, TaskState};

use super::archive::{Archive, Terms, has_ended};
use super::task::Task;
use super::task_set::{Block, TaskSet};
use super::tasks::Tasks;

/// Merges ascending sequences of ids.
fn merge<I: Iterator<Item = TaskId>, S: IntoIterator<Item = I>>(
    sequences: S,
) -> impl Iterator<Item = TaskId> + use<I, S> {
    let mut heads: Vec<_> = sequences.into_iter().map(Iterator::peekable).collect();
    std::iter::from_fn(move || {
        let heads = heads.iter_mut().filter_map(|ids| ids.peek().copied().map(|id| (id, ids)));
        heads.min_by_key(|(id, _ids)| *id).and_then(|(_id, ids)| ids.next())
    })
}

#[derive(Clone, Copy)]
pub(crate) struct Listing<'a> {
    pub(super) tasks: &'a Tasks,
    pub(super) archive: &'a Archive,
}

impl<'a> Listing<'a> {
    /// The disjoint sets of a namespace's tasks in the states that `is_wanted` accepts.
    pub(crate) fn task_sets<F: Fn(TaskState) -> bool>(
        self,
        namespace: &str,
        is_wanted: F,
    ) -> impl Iterator<Item = (TaskState, &'a TaskSet)> + use<'a, F> {
        let sets = self.sets_in_memory(namespace).chain(self.archived_sets(namespace));
        sets.filter(move |(state, _tasks)| is_wanted(*state))
    }

    fn sets_in_memory(
        self,
        namespace: &str,
    ) -> impl Iterator<Item = (TaskState, &'a TaskSet)> + use<'a> {
        let tasks = self.tasks.by_namespace().get(namespace).into_iter();
        tasks.flat_map(|tasks| TaskState::ALL.map(|state| (state, tasks.of(state))))
    }

    fn archived_sets(
        self,
        namespace: &str,
    ) -> impl Iterator<Item = (TaskState, &'a TaskSet)> + use<'a> {
        self.archive.tasks_of(namespace)
    }

    /// A namespace's task ids after `after`, ascending, in the states that `is_wanted` accepts.
    /// Leaves out most of the archived tasks that `terms` exclude: see [`Archive::narrow`].
    pub(crate) fn ids<F: Fn(TaskState) -> bool>(
        self,
        namespace: &str,
        is_wanted: F,
        terms: &'a Terms,
        after: Option<TaskId>,
    ) -> impl Iterator<Item = TaskId> + use<'a, F> {
        let narrow = move |block| self.archive.narrow(block, terms);
        let sets = self.task_sets(namespace, is_wanted);
        merge(sets.map(move |(_state, set)| set.after(after, narrow)))
    }

    /// The ids after `after` that may match a search, ascending.
    pub(crate) fn candidates(
        self,
        namespace: &'a str,
        search: &'a TaskSearch,
        terms: &'a Terms,
        after: Option<TaskId>,
    ) -> impl Iterator<Item = TaskId> {
        let narrow = move |block| self.archive.narrow(block, terms);
        let walked = self.unindexed_sets(namespace, search);
        let walked = merge(walked.map(move |set| set.after(after, narrow)));

        let blocks =
            self.labelled(namespace, search, after.unwrap_or(TaskId(0))..=TaskId(u64::MAX));
        let labelled = blocks.flat_map(Block::tasks).map(|((), id)| id);
        let labelled = labelled.skip_while(move |id| Some(*id) <= after);

        merge([Box::new(walked) as Box<dyn Iterator<Item = TaskId>>, Box::new(labelled)])
    }

    /// The highest of [`Self::candidates`] up to `until`.
    pub(crate) fn latest(
        self,
        namespace: &'a str,
        search: &'a TaskSearch,
        terms: &Terms,
        until: TaskId,
    ) -> Option<TaskId> {
        let narrow = |block| self.archive.narrow(block, terms);
        let walked = self.unindexed_sets(namespace, search);
        let walked = walked.filter_map(|set| set.latest(until, narrow));

        let mut blocks = self.labelled(namespace, search, TaskId(0)..=until).rev();
        let labelled = blocks
            .find_map(|block| block.tasks().map(|((), id)| id).filter(|id| *id <= until).last());

        walked.chain(labelled).max()
    }

    /// The sets that a search must walk, because the index of labels does not stand for them.
    fn unindexed_sets(
        self,
        namespace: &'a str,
        search: &'a TaskSearch,
    ) -> impl Iterator<Item = &'a TaskSet> {
        let in_memory =
            self.sets_in_memory(namespace).filter(|_set| search.query.labels.is_empty());
        let sets = in_memory.chain(self.archived_sets(namespace));
        sets.filter(|(state, _set)| search.allows(*state)).map(|(_state, set)| set)
    }

    /// The tasks in memory that may have the labels of a search, and are in a state that it allows.
    fn labelled(
        self,
        namespace: &'a str,
        search: &'a TaskSearch,
        ids: RangeInclusive<TaskId>,
    ) -> impl DoubleEndedIterator<Item = Block<()>> {
        let blocks = self.tasks.labels().find(namespace, &search.query.labels, ids);
        blocks.map(move |block| {
            let sets = self.sets_in_memory(namespace).filter(|(state, _set)| search.allows(*state));
            let bits =
                sets.fold(0, |bits, (_state, set)| bits | set.intersect((), block).bitmap().1);
            Block::from_bitmap((block.bitmap().0, bits))
        })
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
            if let Some(state) = self.archive.state_of(id) {
                return has_ended(id, state);
            }
            let note = if self.tasks.allocated(id) { " (finished and purged)" } else { "" };
            RequestError::NotFound(format!("task {id}{note}"))
        })
    }

    pub(crate) fn state_of(self, id: TaskId) -> Result<TaskState, RequestError> {
        self.archive.state_of(id).map_or_else(|| Ok(self.find(id)?.state()), Ok)
    }
}
