//! A change of one task's record, as the parts that index tasks are told of it.

use quorate_types::Time;

use super::task::Task;
use crate::clock::ClockOffset;

/// A task's record before and after a change. If both exist, they have the same specification and
/// different states, so their index keys are disjoint. A part adds the new keys before it removes
/// the old ones, which avoids dropping and recreating a set.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transition<'a> {
    /// Absent if the task is new.
    pub(super) before: Option<&'a Task>,
    /// Absent if the task is purged.
    pub(super) after: Option<&'a Task>,
    /// Ledger time.
    pub(super) now: Time,
    /// Turns appointments into the ledger times by which they are indexed.
    pub(super) offset: ClockOffset,
}

impl<'a> Transition<'a> {
    /// The task, if it is new.
    pub(super) fn added(&self) -> Option<&'a Task> {
        self.after.filter(|_task| self.before.is_none())
    }

    /// The task, if it is purged.
    pub(super) fn purged(&self) -> Option<&'a Task> {
        self.before.filter(|_task| self.after.is_none())
    }

    /// The task, if it gets or gives up a lease and has no fairness key.
    pub(super) fn served_without_key(&self) -> Option<&'a Task> {
        let is_served = |task: &&Task| task.lease().is_some() && task.spec.fairness_key().is_none();
        self.before.into_iter().chain(self.after).find(is_served)
    }
}
