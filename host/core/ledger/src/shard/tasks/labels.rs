//! The index that finds the tasks in memory by their labels. Only searches read it, so it changes no
//! result of a command.
//!
//! It holds hashes instead of text. A collision makes a search read one more record, which it then
//! rejects.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;

use quorate_types::TaskId;
use quorate_types::queue::LabelFilter;

use crate::shard::task::Task;
use crate::shard::task_set::{Block, TaskSet};

/// The hash of a label's name, with its value or for any value.
fn term(namespace: &str, name: &str, value: Option<&str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (namespace, name, value).hash(&mut hasher);
    hasher.finish()
}

fn terms_of(task: &Task) -> impl Iterator<Item = u64> {
    let namespace = &task.spec.namespace;
    let labels = task.spec.searchable_labels();
    labels.flat_map(|(name, value)| [None, Some(value)].map(|value| term(namespace, name, value)))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::shard) struct Labels(TaskSet<u64>);

impl Labels {
    pub(super) fn insert(&mut self, task: &Task) {
        terms_of(task).for_each(|term| self.0.insert(term, task.id));
    }

    pub(super) fn remove(&mut self, task: &Task) {
        terms_of(task).for_each(|term| self.0.remove(term, task.id));
    }

    /// The tasks that may have all of `filters`, in the blocks that `ids` touch. Finds nothing
    /// without a filter.
    pub(in crate::shard) fn find<'a>(
        &'a self,
        namespace: &str,
        filters: &[LabelFilter],
        ids: RangeInclusive<TaskId>,
    ) -> impl DoubleEndedIterator<Item = Block<()>> + use<'a> {
        // A value is rarer than its name, so the walk follows a filter that has one.
        let mut filters = Vec::from_iter(filters);
        filters.sort_by_key(|filter| filter.value.is_some());
        let hash = |filter: &LabelFilter| term(namespace, &filter.name, filter.value.as_deref());
        let mut others: Vec<_> = filters.into_iter().map(hash).collect();

        let walked = others.pop().map(|term| self.0.blocks_of(term, ids));
        walked.into_iter().flatten().map(move |block| {
            others.iter().fold(block, |block, term| self.0.intersect(*term, block))
        })
    }
}
