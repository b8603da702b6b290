//! The children of one attempt: which it has awaited, and which failures it has seen. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::TaskId;
use quorate_types::workflow::JOURNAL_ENTRIES_MAX;

/// Enough for every child of a full journal. Further tasks are not remembered.
const ENDED_MAX: usize = JOURNAL_ENTRIES_MAX as usize;

#[derive(Default)]
pub(super) struct Children {
    /// The attached children for which the agent has not waited.
    unawaited: BTreeSet<String>,
    /// The tasks that the agent has cancelled or seen finished through the interface `tasks`.
    ended: BTreeSet<TaskId>,
    /// The children that were spawned between a graceful cancel and the interruption.
    withheld: BTreeSet<String>,
    /// The failures that the agent has seen and not yet gone on after, and whether each is final.
    seen_failures: BTreeMap<String, bool>,
    /// The failures that it has gone on after, which the journal does not know yet.
    handled: BTreeSet<String>,
}

impl Children {
    pub(super) fn on_attached(&mut self, name: &str) {
        self.unawaited.insert(name.to_owned());
    }

    pub(super) fn on_awaited(&mut self, name: &str) {
        self.unawaited.remove(name);
    }

    pub(super) fn on_ended(&mut self, task: TaskId) {
        if !self.unawaited.is_empty() && self.ended.len() < ENDED_MAX {
            self.ended.insert(task);
        }
    }

    /// The children that must end before the run completes. `task_of` finds a child's task.
    pub(super) fn unawaited(&self, task_of: impl Fn(&str) -> Option<TaskId>) -> Vec<String> {
        let is_open = |name: &&String| task_of(name).is_none_or(|it| !self.ended.contains(&it));
        self.unawaited.iter().filter(is_open).cloned().collect()
    }

    pub(super) fn withhold(&mut self, name: String) {
        self.withheld.insert(name);
    }

    pub(super) fn is_withheld(&self, name: &str) -> bool {
        self.withheld.contains(name)
    }

    pub(super) fn first_withheld(&self) -> Option<&String> {
        self.withheld.first()
    }

    /// `is_final` means that the child has failed permanently, or was cancelled with its parent.
    pub(super) fn saw_failure(&mut self, name: &str, is_final: bool) {
        self.seen_failures.insert(name.to_owned(), is_final);
    }

    /// A failure that the agent has just seen, if a retry could repair all of those.
    pub(super) fn repairable_failure(&self) -> Option<&String> {
        let is_any_final = self.seen_failures.values().any(|is_final| *is_final);
        self.seen_failures.keys().next().filter(|_name| !is_any_final)
    }

    /// Notes that the agent has dealt with the failures that it has seen so far.
    pub(super) fn go_on(&mut self) {
        self.handled.extend(std::mem::take(&mut self.seen_failures).into_keys());
    }

    pub(super) const fn handled(&self) -> &BTreeSet<String> {
        &self.handled
    }

    /// Forgets the first `count` of [`Self::handled`], which the journal now knows.
    pub(super) fn on_handled_written(&mut self, count: usize) {
        self.handled = std::mem::take(&mut self.handled).into_iter().skip(count).collect();
    }
}
