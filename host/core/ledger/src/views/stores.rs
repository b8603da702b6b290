//! The use of every store and every namespace's cap, and those that are nearly full.

use std::collections::BTreeMap;

use quorate_types::doctor::FullStore;
use quorate_types::{GroupId, TaskState};

use super::Views;
use crate::ledger::Ledger;
use crate::shard::eviction::finished_usage;
use crate::shard::journals::kept_usage;
use crate::stores::{Store, Usage};

/// As for the alert `QuorateStoreNearlyFull`.
const WARNING_PERCENT: u64 = 80;
/// The namespaces that are examined in each group, since this runs on the event loop.
const NAMESPACES_MAX: usize = 1024;
/// The caps of one group that are reported, fullest first. This bounds the metrics' labels.
const CAPS_MAX: usize = 32;
/// The caps that the system group checks. Shards check the others.
const SYSTEM_CAPS: [&str; 2] = ["swarms", "deployments"];

/// The use of a store, or of a namespace's part of one.
#[derive(Clone, Copy, Debug)]
pub struct StoreGauge<'a> {
    /// The group.
    pub group: GroupId,
    /// The name of the store, or of the cap.
    pub name: &'static str,
    /// The namespace of a cap.
    pub namespace: Option<&'a str>,
    /// The records or bytes in use.
    pub used: u64,
    /// The limit.
    pub limit: u64,
    store: Option<Store>,
}

impl StoreGauge<'_> {
    fn percent(&self) -> u64 {
        self.used.saturating_mul(100) / self.limit.max(1)
    }
}

impl Views {
    /// The gauges of all groups. Only the node knows the limit of the archive.
    pub fn store_gauges(&self, archived_max: u64) -> Vec<StoreGauge<'_>> {
        let mut gauges = Vec::new();
        for ledger in self.ledgers() {
            let group = ledger.group();
            let is_shard = self.layout.shards().any(|shard| shard == group);

            let mut stores = if is_shard { ledger.shard_usage(archived_max) } else { Vec::new() };
            if group == GroupId::SYSTEM {
                stores.extend(ledger.system_usage());
            }
            gauges.extend(stores.into_iter().map(|Usage { store, used, limit }| StoreGauge {
                group,
                name: store.name(),
                namespace: None,
                used,
                limit,
                store: Some(store),
            }));

            let mut caps = ledger.cap_gauges();
            caps.retain(|it| {
                if SYSTEM_CAPS.contains(&it.name) { group == GroupId::SYSTEM } else { is_shard }
            });
            caps.sort_by_key(|gauge| std::cmp::Reverse(gauge.percent()));
            gauges.extend(caps.into_iter().take(CAPS_MAX));
        }
        gauges
    }

    /// The stores that are nearly full, and then the caps.
    pub(crate) fn full_stores(&self, archived_max: u64) -> Vec<FullStore> {
        let mut gauges = self.store_gauges(archived_max);
        gauges.retain(|gauge| gauge.percent() >= WARNING_PERCENT);
        gauges.sort_by_key(|gauge| gauge.namespace.is_some());

        let describe = |StoreGauge { group, name, namespace, used, limit, store }| {
            let user = || self.group(group)?.largest_user(store?);
            let repair = "remove some, or raise the cap with `quorate quota set`";
            FullStore {
                group,
                name: name.to_owned(),
                what: store
                    .map_or_else(|| format!("the cap on `{name}`"), |it| self.describe(group, it)),
                is_cap: store.is_none(),
                used,
                limit,
                namespace: namespace.or_else(user).map(str::to_owned),
                repair: store.map_or(repair, Store::repair).to_owned(),
            }
        };
        gauges.into_iter().map(describe).collect()
    }

    fn describe(&self, group: GroupId, store: Store) -> String {
        if store == Store::SessionStreamBytes
            && let Some(shard) = self.group(group)
            && let Some((session, _bytes)) = shard.shard.streams().longest().next()
        {
            return format!(
                "the stream of session `{session}`, which drops its oldest events when full,"
            );
        }
        store.what().to_owned()
    }
}

impl Ledger {
    fn shard_usage(&self, archived_max: u64) -> Vec<Usage> {
        let shard = &self.shard;
        let mut usage = vec![
            Store::ArchivedTasks.usage(self.archived_tasks(), archived_max),
            shard.outbox().usage(),
            shard.blob_rights().usage(),
            shard.schedules().usage(),
            shard.fairness().quotas().usage(),
            shard.queues().usage(),
        ];
        usage.extend(shard.tasks().usage(shard.journals().open_bytes()));
        usage.extend(finished_usage(shard.tasks(), shard.journals()));
        usage.extend(kept_usage(shard.listing(), shard.journals()));
        usage.extend(shard.sessions().usage(shard.streams().session_memory()));
        usage.push(shard.streams().shard_usage(shard.sessions().uses_disk()));
        usage.extend(shard.streams().stream_usage());
        usage.extend(shard.kv.usage());
        usage
    }

    fn system_usage(&self) -> Vec<Usage> {
        let tables = self.system.tables();
        let mut usage = vec![
            tables.access.usage(),
            tables.secrets.usage(),
            self.system.agents().swarms().usage(),
        ];
        usage.extend(tables.deployments.usage());
        usage.extend(tables.registry.usage());
        usage
    }

    fn cap_gauges(&self) -> Vec<StoreGauge<'_>> {
        let mut gauges = Vec::new();
        for (namespace, caps) in self.shard.kv.caps.iter().take(NAMESPACES_MAX) {
            for ((name, cap), (_name, used)) in caps.named().zip(self.stored(namespace).named()) {
                // A cap of 0 forbids a kind of record, which is nothing to warn of.
                let Some(limit @ 1..) = cap else { continue };
                gauges.push(StoreGauge {
                    group: self.group(),
                    name,
                    namespace: Some(namespace),
                    used: used.unwrap_or(0),
                    limit,
                    store: None,
                });
            }
        }
        gauges
    }

    /// The namespace that uses most of a store. For tasks and sessions, it has the most records.
    fn largest_user(&self, store: Store) -> Option<&str> {
        let shard = &self.shard;
        let kv_namespaces = || shard.kv.namespaces_after("", NAMESPACES_MAX).into_iter();
        let tables = self.system.tables();
        let tasks_in = |namespace: &str, is_wanted: fn(TaskState) -> bool| -> u64 {
            let counts = self.counts(namespace).into_iter();
            counts.filter(|(state, _count)| is_wanted(*state)).map(|(_state, count)| count).sum()
        };

        match store {
            Store::OpenTasks | Store::OpenTaskBytes => {
                largest(self.namespaces(), |it| tasks_in(it, |state| !state.is_final()))
            }
            Store::FinishedTasks | Store::FinishedTaskBytes => shard.tasks().finished().heaviest(),
            Store::FinishedJournalBytes => shard.journals().finished().heaviest(),
            Store::DeadLetters => largest(self.namespaces(), |it| {
                tasks_in(it, |state| state == TaskState::DeadLetter)
            }),
            Store::DeadLetterBytes => shard.tasks().kept().heaviest(),
            Store::ArchivedTasks => shard.archive().shares().heaviest(),
            Store::SessionBytes => largest(kv_namespaces(), |it| shard.kv.state_keys(it)),
            Store::SessionEventBytes => shard.streams().largest_in_memory(),
            Store::SessionStreamBytes => {
                shard.streams().longest().next().map(|(id, _)| id.namespace())
            }
            Store::EventBytes => shard.streams().largest_user(shard.sessions().uses_disk()),
            Store::Schedules => {
                commonest(shard.schedules().records().keys().map(|it| &*it.namespace))
            }
            Store::Quotas => {
                commonest(shard.fairness().quotas().rules().keys().map(|it| &*it.namespace))
            }
            Store::PausedQueues => {
                commonest(shard.queues().totals().paused().iter().map(|it| &*it.namespace))
            }
            Store::Keys => {
                largest(kv_namespaces(), |it| shard.kv.spaces.get(it).map(|it| it.keys.len()))
            }
            Store::KeyBytes => largest(kv_namespaces(), |it| shard.kv.key_bytes(it)),
            Store::Leases => largest(kv_namespaces(), |it| shard.kv.stored(it).leases),
            Store::Locks => largest(kv_namespaces(), |it| shard.kv.stored(it).locks),
            Store::Secrets => commonest(tables.secrets.iter().map(|(id, _secret)| &*id.namespace)),
            Store::Deployments | Store::Replicas => {
                commonest(tables.deployments.iter().map(|it| &*it.id.namespace))
            }
            Store::Outbox
            | Store::BarredBlobs
            | Store::IdempotencyKeys
            | Store::Tokens
            | Store::Swarms
            | Store::Plugins
            | Store::Publishers => None,
        }
    }
}

fn largest<'a, T: Ord>(
    namespaces: impl Iterator<Item = &'a str>,
    amount: impl Fn(&str) -> T,
) -> Option<&'a str> {
    namespaces.take(NAMESPACES_MAX).max_by_key(|namespace| amount(namespace))
}

fn commonest<'a>(namespaces: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut counts = BTreeMap::<&str, u64>::new();
    namespaces.for_each(|namespace| *counts.entry(namespace).or_default() += 1);
    counts.into_iter().max_by_key(|(_namespace, count)| *count).map(|(namespace, _count)| namespace)
}
