//! The counts of one fairness key's tasks, and their sums for each queue and each quota.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::Time;
use quorate_types::queue::ScopedName;
use quorate_types::quota::QuotaUsage;

use super::quotas::{QuotaTable, Rule};
use crate::maps::slot;

fn count(usage: &mut QuotaUsage, is_running: bool, is_added: bool) {
    let count = if is_running { &mut usage.running } else { &mut usage.waiting };
    *count = if is_added { *count + 1 } else { count.saturating_sub(1) };
}

/// For each quota on keys, the tasks of all keys that match it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals(OrdMap<Arc<ScopedName>, QuotaUsage>);

impl Totals {
    pub(super) fn get(&self, quota: &ScopedName) -> QuotaUsage {
        self.0.get(quota).copied().unwrap_or_default()
    }

    pub(super) fn count_task(&mut self, rule: &Rule, is_running: bool, is_added: bool) {
        let mut total = self.get(&rule.id);
        count(&mut total, is_running, is_added);
        self.store(rule, total);
    }

    pub(super) fn add(&mut self, rule: &Rule, usage: QuotaUsage) {
        let mut total = self.get(&rule.id);
        total.running += usage.running;
        total.waiting += usage.waiting;
        self.store(rule, total);
    }

    pub(super) fn reset(&mut self, rule: &Rule) {
        self.0.remove(&rule.id);
    }

    fn store(&mut self, rule: &Rule, total: QuotaUsage) {
        if total == QuotaUsage::default() {
            self.reset(rule);
        } else {
            self.0.insert(Arc::clone(&rule.id), total);
        }
    }
}

/// The number of tasks that the quotas of their keys allow to start, by namespace and queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Startable(OrdMap<Arc<str>, OrdMap<Arc<str>, u64>>);

impl Startable {
    pub(super) fn get(&self, namespace: &str, queue: &str) -> u64 {
        self.0.get(namespace).and_then(|queues| queues.get(queue)).copied().unwrap_or(0)
    }

    /// Replaces one key's part of a queue's sum.
    fn replace(&mut self, namespace: &str, queue: &str, old: u64, new: u64) {
        if old == new {
            return;
        }

        let queues = slot(&mut self.0, namespace);
        let sum = slot(queues, queue);
        *sum = *sum + new - old;

        if *sum == 0 {
            queues.remove(queue);
        }
        if queues.is_empty() {
            self.0.remove(namespace);
        }
    }
}

/// A key's tasks in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct InQueue {
    usage: QuotaUsage,
    /// The ready tasks of the key's line.
    ready_in_line: u64,
    /// The ready tasks that have inherited the key, and so never wait in its line.
    ready_children: u64,
    /// The key's part of [`Startable`].
    startable: u64,
}

/// A key's unfinished tasks. Every series of changes ends with [`Self::recount`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyCounts {
    usage: QuotaUsage,
    /// Ordered by queue.
    by_queue: Vec<(Arc<str>, InQueue)>,
}

impl KeyCounts {
    pub(super) const fn usage(&self) -> QuotaUsage {
        self.usage
    }

    /// The key's tasks that count against one of its quotas.
    pub(super) fn usage_under(&self, rule: &Rule) -> QuotaUsage {
        let Some(queue) = rule.quota.queue.as_deref() else { return self.usage };
        self.position(queue).map(|at| self.by_queue[at].1.usage).unwrap_or_default()
    }

    fn position(&self, queue: &str) -> Result<usize, usize> {
        self.by_queue.binary_search_by(|(name, _tasks)| (**name).cmp(queue))
    }

    fn in_queue(&mut self, queue: &str) -> &mut InQueue {
        let at = self.position(queue).unwrap_or_else(|at| {
            self.by_queue.insert(at, (queue.into(), InQueue::default()));
            at
        });
        &mut self.by_queue[at].1
    }

    pub(super) fn count_task(&mut self, queue: &str, is_running: bool, is_added: bool) {
        count(&mut self.usage, is_running, is_added);
        count(&mut self.in_queue(queue).usage, is_running, is_added);
    }

    pub(super) fn count_ready(&mut self, queue: &str, is_in_line: bool, is_added: bool) {
        let tasks = self.in_queue(queue);
        let ready = if is_in_line { &mut tasks.ready_in_line } else { &mut tasks.ready_children };
        *ready = if is_added { *ready + 1 } else { ready.saturating_sub(1) };
    }

    /// Updates the key's parts of `sums`, and returns the time at which a rate may raise one of them.
    /// `head` is the queue of the task that is next in an ordered key's line, if that may start.
    pub(super) fn recount(
        &mut self,
        key: &ScopedName,
        head: Option<&str>,
        quotas: &QuotaTable,
        now: Time,
        sums: &mut Startable,
    ) -> Option<Time> {
        let mut next_change = None;
        for (queue, tasks) in &mut self.by_queue {
            let ready = tasks.ready_in_line + tasks.ready_children;
            let mut startable = ready;
            for rule in quotas.of_key(key).filter(|rule| rule.covers_queue(queue)) {
                if rule.quota.ordered {
                    startable =
                        startable.min(tasks.ready_children + u64::from(head == Some(&**queue)));
                }
                if let Some(limit) = rule.running() {
                    let usage = if rule.quota.queue.is_some() { tasks.usage } else { self.usage };
                    startable = startable.min(limit.saturating_sub(usage.running));
                }
                if let Some((starts, grows_at)) = quotas.rate_allowance(rule, &key.name, now)
                    && starts < ready
                {
                    startable = startable.min(starts);
                    next_change = next_change.into_iter().chain(grows_at).min();
                }
            }

            sums.replace(&key.namespace, queue, tasks.startable, startable);
            tasks.startable = startable;
        }

        self.by_queue.retain(|(_queue, tasks)| *tasks != InQueue::default());
        next_change
    }
}
