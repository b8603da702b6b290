//! The totals of each named queue.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::queue::ScopedName;
use quorate_types::{TaskState, Time};

use crate::maps::{count_down, slot};
use crate::shard::spec::Spec;
use crate::shard::task::Task;

/// One shard's part of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueTotals {
    paused: bool,
    /// In the order of [`TaskState::ALL`].
    counts: [u64; TaskState::ALL.len()],
    /// The number of waiting tasks, by the time from which they may start.
    waiting: OrdMap<Time, u64>,
    /// The number of those that may not start at ledger time.
    delayed: u64,
    /// The number of suspended and paused tasks, which wait for no agent despite their state.
    suspended: u64,
    /// The number of tasks without a fairness key that are ready at ledger time.
    unkeyed_ready: u64,
    /// The number of delayed tasks without a key, by the time at which they become ready.
    unkeyed_delayed: OrdMap<Time, u64>,
}

impl QueueTotals {
    pub(crate) const fn is_paused(&self) -> bool {
        self.paused
    }

    pub(crate) fn by_state(&self) -> impl Iterator<Item = (TaskState, u64)> + use<> {
        TaskState::ALL.into_iter().zip(self.counts).filter(|(_state, count)| *count > 0)
    }

    pub(crate) fn depth(&self) -> u64 {
        let waits = |state| matches!(state, TaskState::Queued | TaskState::Retrying);
        let waiting = self.by_state().filter_map(|(state, count)| waits(state).then_some(count));
        waiting.sum::<u64>().saturating_sub(self.suspended)
    }

    /// The number of waiting tasks that may not start at `now`, which may be after ledger time.
    pub(crate) fn delayed(&self, ledger_time: Time, now: Time) -> u64 {
        let later = self.waiting.range((Bound::Excluded(ledger_time), Bound::Unbounded));
        let due = later.take_while(|(from, _count)| **from <= now).map(|(_from, count)| *count);
        self.delayed.saturating_sub(due.sum())
    }

    /// The number of tasks without a key that are ready at `now`, which may be after ledger time.
    pub(crate) fn unkeyed_ready(&self, now: Time) -> u64 {
        let due = self.unkeyed_delayed.range(..=now).map(|(_from, count)| *count);
        self.unkeyed_ready + due.sum::<u64>()
    }

    pub(crate) fn oldest_age_ms(&self, now: Time) -> Option<u64> {
        let (from, _count) = self.waiting.get_min()?;
        now.0.checked_sub(from.0).map(|micros| micros / 1000)
    }

    fn count_of(&mut self, state: TaskState) -> Option<&mut u64> {
        let mut counts = TaskState::ALL.into_iter().zip(&mut self.counts);
        counts.find(|(one, _count)| *one == state).map(|(_one, count)| count)
    }
}

/// The queues that have tasks or are paused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueTable {
    /// By namespace, and then by name.
    totals: OrdMap<Arc<str>, OrdMap<Arc<str>, QueueTotals>>,
    /// Replicated state, unlike the totals, which are derived.
    paused: OrdSet<ScopedName>,
}

/// The time since which a task has waited for an agent, or at which it will start to.
fn waits_from(task: &Task, ready_from: Time) -> Time {
    ready_from.max(task.recovery().retried.unwrap_or(task.created))
}

fn is_parked(task: &Task) -> bool {
    task.is_suspended() || task.is_paused()
}

impl QueueTable {
    /// By namespace, and then by name.
    pub(crate) const fn all(&self) -> &OrdMap<Arc<str>, OrdMap<Arc<str>, QueueTotals>> {
        &self.totals
    }

    pub(crate) const fn paused(&self) -> &OrdSet<ScopedName> {
        &self.paused
    }

    pub(super) fn set_paused(&mut self, queue: ScopedName, paused: bool) {
        self.update(&queue.namespace, &queue.name, |totals| totals.paused = paused);
        if paused {
            self.paused.insert(queue);
        } else {
            self.paused.remove(&queue);
        }
    }

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<&QueueTotals> {
        self.totals.get(namespace)?.get(name)
    }

    pub(crate) fn is_paused(&self, spec: &Spec) -> bool {
        !self.paused.is_empty()
            && self.get(&spec.namespace, &spec.queue).is_some_and(|totals| totals.paused)
    }

    pub(super) fn add(&mut self, task: &Task, ready_from: Option<Time>, now: Time) {
        self.update(&task.spec.namespace, &task.spec.queue, |totals| {
            if let Some(count) = totals.count_of(task.state()) {
                *count += 1;
            }
            totals.suspended += u64::from(is_parked(task));
            if let Some(from) = ready_from {
                *totals.waiting.entry(waits_from(task, from)).or_default() += 1;
                totals.delayed += u64::from(from > now);
            }

            match ready_from.filter(|_from| task.spec.fairness_key().is_none()) {
                Some(from) if from > now => *totals.unkeyed_delayed.entry(from).or_default() += 1,
                Some(_from) => totals.unkeyed_ready += 1,
                None => {}
            }
        });
    }

    pub(super) fn remove(&mut self, task: &Task, ready_from: Option<Time>, now: Time) {
        self.update(&task.spec.namespace, &task.spec.queue, |totals| {
            if let Some(count) = totals.count_of(task.state()) {
                *count = count.saturating_sub(1);
            }
            totals.suspended = totals.suspended.saturating_sub(u64::from(is_parked(task)));
            if let Some(from) = ready_from {
                count_down(&mut totals.waiting, &waits_from(task, from));
                totals.delayed = totals.delayed.saturating_sub(u64::from(from > now));
            }

            match ready_from.filter(|_from| task.spec.fairness_key().is_none()) {
                Some(from) if from > now => count_down(&mut totals.unkeyed_delayed, &from),
                Some(_from) => totals.unkeyed_ready = totals.unkeyed_ready.saturating_sub(1),
                None => {}
            }
        });
    }

    /// Adds archived tasks to a queue's totals, or removes them.
    pub(super) fn count_archived(
        &mut self,
        namespace: &str,
        name: &str,
        state: TaskState,
        tasks: u64,
        present: bool,
    ) {
        self.update(namespace, name, |totals| {
            if let Some(count) = totals.count_of(state) {
                *count = if present { *count + tasks } else { count.saturating_sub(tasks) };
            }
        });
    }

    pub(super) fn count_woken(&mut self, namespace: &str, name: &str, from: Time, count: u64) {
        self.update(namespace, name, |totals| {
            totals.delayed = totals.delayed.saturating_sub(count);
            totals.unkeyed_ready += totals.unkeyed_delayed.remove(&from).unwrap_or(0);
        });
    }

    /// Changes a queue's totals, and drops them if nothing is left.
    fn update(&mut self, namespace: &str, name: &str, change: impl FnOnce(&mut QueueTotals)) {
        let queues = slot(&mut self.totals, namespace);
        let totals = slot(queues, name);
        change(totals);
        if !totals.paused && totals.counts.iter().all(|count| *count == 0) {
            queues.remove(name);
            if queues.is_empty() {
                self.totals.remove(namespace);
            }
        }
    }
}
