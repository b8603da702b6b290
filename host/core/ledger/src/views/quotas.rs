//! Quotas and the dispatch order across all shards.

use quorate_types::queue::ScopedName;
use quorate_types::quota::{QuotaView, StoredAmounts};
use quorate_types::{Requirements, Time};

use super::Views;
use crate::ledger::Ledger;
use crate::query::ReadyTask;
use crate::shard::fairness::{Claims, Hold};
use crate::shard::task::Task;

impl Views {
    /// The quotas of one namespace or of all, ordered by namespace and name.
    pub fn quotas(&self, namespace: Option<&str>) -> Vec<QuotaView> {
        let mut views = std::collections::BTreeMap::<&ScopedName, QuotaView>::new();
        for shard in self.shards() {
            let table = shard.shard.fairness().quotas();
            let rules: Vec<_> = match namespace {
                Some(namespace) => table.in_namespace(namespace).collect(),
                None => table.rules().values().collect(),
            };
            for rule in rules {
                let new = || QuotaView::new(ScopedName::clone(&rule.id), rule.quota.clone());
                let view = views.entry(&rule.id).or_insert_with(new);
                let usage = shard.shard.limiter().total_usage(&rule.id);
                view.usage.running += usage.running;
                view.usage.waiting += usage.waiting;
            }
        }
        let mut views: Vec<_> = views.into_values().collect();
        for view in views.iter_mut().filter(|view| !view.quota.stored.is_empty()) {
            let parts = self.groups.iter().map(|group| group.stored(&view.namespace));
            let sum = |one: Option<u64>, other: Option<u64>| Some(one.unwrap_or(0) + other?);
            let all = parts.fold(StoredAmounts::default(), |all, part| all.zip(part, sum));
            view.usage.stored = view.quota.stored.zip(all, Option::and);
        }
        views
    }

    /// Whether any task has a fairness key, or any quota exists.
    pub fn has_fairness(&self) -> bool {
        self.shards().any(|it| {
            !it.shard.fairness().keys().is_empty() || !it.shard.fairness().quotas().is_empty()
        })
    }

    /// Like [`Ledger::ready_in`], without the claimed tasks and with the shares of all shards.
    pub fn ready_in<'a>(
        &self,
        shard: &'a Ledger,
        kind: (&Requirements, Option<&str>),
        claims: &Claims,
        now: Time,
    ) -> impl Iterator<Item = ReadyTask> + use<'a> {
        let unkeyed = shard.unkeyed(&kind.0.namespace, self.shards().map(|shard| &**shard));
        shard.ready_beside(kind, (unkeyed, claims), now)
    }
}

/// Names the quota that holds a ready task back, and says when the task may start.
pub(super) fn hold_reason(shard: &Ledger, task: &Task, now: Time) -> Option<String> {
    let (quota, hold) = shard.shard.limiter().hold(task, &Claims::default(), now)?;
    let is_for_key =
        shard.shard.fairness().quotas().rules().get(quota).is_some_and(|it| it.quota.key.is_some());
    let key = task.spec.fairness_key().filter(|_key| is_for_key);
    let key = key.map_or(String::new(), |key| format!(" for key `{key}`"));
    let reason = match hold {
        Hold::Running(limit) => {
            format!("allows {limit} running{key}; the next may start when one ends")
        }
        Hold::Rate(at) => {
            format!("allows the next start{key} in {} ms", at.since(now).as_micros().div_ceil(1000))
        }
        Hold::Behind(Some(head)) => format!("is ordered{key}; task {head} must finish first"),
        Hold::Behind(None) => format!("is ordered{key}; the running attempt must end first"),
    };
    Some(format!("quota `{}` {reason}", quota.name))
}
