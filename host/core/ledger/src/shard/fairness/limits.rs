//! The checks of quotas: whether a task may start, and whether another may wait.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::queue::ScopedName;
use quorate_types::quota::QuotaUsage;
use quorate_types::{Faults, RequestError, TaskId, TaskSpec, TaskState, Time};

use super::Fairness;
use super::keys::{Key, KeyIndex};
use super::quotas::{QuotaTable, Rule};
use crate::limits::BUSY_RETRY_MS;
use crate::shard::queues::Queues;
use crate::shard::task::Task;
use crate::shard::tasks::Tasks;

/// The names by which quotas cover a task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) queue: &'a str,
    pub(crate) key: Option<&'a str>,
}

impl<'a> Member<'a> {
    pub(crate) fn of(task: &'a Task) -> Self {
        let spec = &task.spec;
        Self { namespace: &spec.namespace, queue: &spec.queue, key: spec.fairness_key() }
    }
}

/// The reason why a quota holds a task back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// This many tasks are running, which is the limit.
    Running(u64),
    /// The rate allows the next start at this ledger time.
    Rate(Time),
    /// The key is ordered, and this task is ahead. `None` for a later task that is running.
    Behind(Option<TaskId>),
}

#[derive(Clone, Debug, Default)]
struct NamespaceClaims {
    all: u64,
    queues: BTreeMap<String, u64>,
    /// Tasks without a key are under the empty one.
    keys: BTreeMap<String, u64>,
    /// By queue, and then by key.
    keys_in_queues: BTreeMap<String, BTreeMap<String, u64>>,
}

/// One shard's waiting tasks that a leader has chosen to start. They use up quotas and count towards
/// their keys' shares before their leases are committed.
#[derive(Clone, Debug, Default)]
pub struct Claims {
    tasks: BTreeSet<TaskId>,
    counts: BTreeMap<String, NamespaceClaims>,
}

impl Claims {
    pub(crate) fn contains(&self, task: TaskId) -> bool {
        self.tasks.contains(&task)
    }

    pub(crate) fn add(&mut self, task: &Task) {
        if self.tasks.insert(task.id) {
            let Member { namespace, queue, key } = Member::of(task);
            let counts = self.counts.entry(namespace.to_owned()).or_default();
            counts.all += 1;
            *counts.queues.entry(queue.to_owned()).or_default() += 1;
            *counts.keys.entry(key.unwrap_or_default().to_owned()).or_default() += 1;
            if let Some(key) = key {
                let keys = counts.keys_in_queues.entry(queue.to_owned()).or_default();
                *keys.entry(key.to_owned()).or_default() += 1;
            }
        }
    }

    pub(super) fn of_key(&self, namespace: &str, key: &str) -> u64 {
        self.counts.get(namespace).and_then(|counts| counts.keys.get(key)).copied().unwrap_or(0)
    }

    fn under(&self, rule: &Rule, key: &str) -> u64 {
        let Some(counts) = self.counts.get(&rule.id.namespace) else { return 0 };
        match (&rule.quota.queue, &rule.quota.key) {
            (Some(queue), Some(_pattern)) => counts
                .keys_in_queues
                .get(queue)
                .and_then(|keys| keys.get(key))
                .copied()
                .unwrap_or(0),
            (Some(queue), None) => counts.queues.get(queue).copied().unwrap_or(0),
            (None, Some(_pattern)) => counts.keys.get(key).copied().unwrap_or(0),
            (None, None) => counts.all,
        }
    }
}

fn usage_of(counts: impl Iterator<Item = (TaskState, u64)>) -> QuotaUsage {
    let mut usage = QuotaUsage::default();
    for (state, count) in counts.filter(|(state, _count)| !state.is_final()) {
        *(if state == TaskState::Leased { &mut usage.running } else { &mut usage.waiting }) +=
            count;
    }
    usage
}

impl QuotaTable {
    /// The quotas that cover a task, each with the key that it counts by, or else an empty one.
    pub(super) fn covering<'a>(
        &'a self,
        member: Member<'a>,
    ) -> impl Iterator<Item = (&'a Rule, &'a str)> {
        self.of(member.namespace).into_iter().flat_map(move |rules| {
            let shared =
                rules.whole.iter().chain(rules.queues.get(member.queue).into_iter().flatten());
            let own =
                member.key.into_iter().flat_map(|key| rules.of_key(key).map(move |it| (it, key)));
            let own = own.filter(move |(rule, _key)| rule.covers_queue(member.queue));
            shared.map(|rule| (rule.as_ref(), "")).chain(own)
        })
    }
}

/// The quotas, together with the counts of tasks that they limit.
#[derive(Clone, Copy)]
pub(crate) struct Limiter<'a> {
    pub(super) quotas: &'a QuotaTable,
    pub(super) keys: &'a KeyIndex,
    pub(super) tasks: &'a Tasks,
    pub(super) queues: &'a Queues,
    pub(super) faults: &'a Faults,
}

impl<'a> Limiter<'a> {
    pub(in crate::shard) const fn new(
        fairness: &'a Fairness,
        tasks: &'a Tasks,
        queues: &'a Queues,
        faults: &'a Faults,
    ) -> Self {
        Self { quotas: fairness.quotas(), keys: fairness.keys(), tasks, queues, faults }
    }

    /// The tasks that count against a quota's limits. For a pattern, those of `key`.
    fn usage(self, rule: &Rule, key: &str) -> QuotaUsage {
        let namespace = rule.id.namespace.as_str();
        let usage = match (&rule.quota.queue, &rule.quota.key) {
            (Some(queue), None) => {
                self.queues.totals().get(namespace, queue).map(|it| usage_of(it.by_state()))
            }
            (_, Some(_pattern)) => {
                self.keys.keys.get(&Key::of(namespace, key)).map(|it| it.counts.usage_under(rule))
            }
            (None, None) => self.tasks.by_namespace().get(namespace).map(|tasks| {
                usage_of(TaskState::ALL.into_iter().map(|state| (state, tasks.of(state).len())))
            }),
        };
        usage.unwrap_or_default()
    }

    /// All tasks that a quota covers.
    pub(crate) fn total_usage(self, id: &ScopedName) -> QuotaUsage {
        let shared = self.quotas.rules().get(id).filter(|rule| rule.quota.key.is_none());
        shared.map_or_else(|| self.keys.totals.get(id), |rule| self.usage(rule, ""))
    }

    /// A queue's running tasks, plus the ready ones that its quotas would let start. Fairness keys
    /// count as of ledger time, which a sweep advances soon after one of them is due.
    pub(crate) fn demand(self, namespace: &'a str, queue: &'a str, now: Time) -> u64 {
        let Some(totals) = self.queues.totals().get(namespace, queue) else { return 0 };
        let running = usage_of(totals.by_state()).running;
        if totals.is_paused() {
            return running;
        }

        let mut startable = totals.unkeyed_ready(now) + self.keys.startable.get(namespace, queue);
        for (rule, key) in self.quotas.covering(Member { namespace, queue, key: None }) {
            if let Some(limit) = rule.running() {
                startable = startable.min(limit.saturating_sub(self.usage(rule, key).running));
            }
            if let Some((starts, _grows_at)) = self.quotas.rate_allowance(rule, key, now) {
                startable = startable.min(starts);
            }
        }
        running + startable
    }

    /// A limit that one more start would exceed: the rate that allows it last, or else one on running
    /// tasks.
    pub(super) fn limit_reached(
        self,
        member: Member<'a>,
        claims: &Claims,
        now: Time,
    ) -> Option<(&'a ScopedName, Hold)> {
        let reached = self.quotas.covering(member).filter_map(|(rule, key)| {
            let claimed = claims.under(rule, key);
            let is_reached = |limit: &u64| self.usage(rule, key).running + claimed >= *limit;
            let is_enforced = !self.faults.injected().running_unlimited;
            let full =
                rule.running().filter(is_reached).filter(|_limit| is_enforced).map(Hold::Running);
            let at = self.quotas.allows_at(rule, key, claimed, now);
            full.or((at > now).then_some(Hold::Rate(at))).map(|hold| (&*rule.id, hold))
        });
        reached
            .max_by_key(|(_quota, hold)| if let Hold::Rate(at) = hold { *at } else { Time::ZERO })
    }

    /// The quota that keeps a waiting task from starting at `now`, if any does.
    pub(crate) fn hold(
        self,
        task: &'a Task,
        claims: &Claims,
        now: Time,
    ) -> Option<(&'a ScopedName, Hold)> {
        if self.quotas.is_empty() {
            return None;
        }
        let member = Member::of(task);
        let behind = || {
            let (rule, key) =
                self.quotas.covering(member).find(|(rule, _key)| rule.quota.ordered)?;
            let key = Key::of(member.namespace, key);
            let ahead = self.keys.head(key).filter(|head| *head != task.id);
            let is_busy = self.keys.keys.get(&key).is_some_and(|state| state.line_running > 0);
            (ahead.is_some() || is_busy).then_some((&*rule.id, Hold::Behind(ahead)))
        };
        let is_in_line = !task.recovery().inherits_key && !self.faults.injected().order_ignored;
        is_in_line.then(behind).flatten().or_else(|| self.limit_reached(member, claims, now))
    }

    /// Checks that no quota on waiting tasks refuses a submission.
    pub(in crate::shard) fn check_waiting(self, spec: &TaskSpec) -> Result<(), RequestError> {
        let member = Member {
            namespace: &spec.namespace,
            queue: &spec.queue,
            key: spec.fairness_key.as_deref(),
        };
        let refusal = self.quotas.covering(member).find_map(|(rule, key)| {
            let (name, limit) = (&rule.id.name, rule.quota.waiting.unwrap_or(0));
            if rule.waiting().is_some_and(|part| self.usage(rule, key).waiting >= part) {
                return Some(format!("the backlog under quota `{name}` ({limit} waiting tasks)"));
            }
            let is_full = self.quotas.lacks_space(rule, key);
            is_full.then(|| format!("the table of keys under a rate, for quota `{name}`"))
        });
        refusal
            .map_or(Ok(()), |what| Err(RequestError::Busy { what, retry_after_ms: BUSY_RETRY_MS }))
    }
}
