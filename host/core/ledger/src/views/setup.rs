//! The namespaces that are in use, and the policies as they were applied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quorate_types::Digest;
use quorate_types::namespace::{NamespacePage, NamespaceQuery, NamespaceView};
use quorate_types::policy_slot::{AppliedPolicy, PolicySlotName, SlotPolicies};

use super::Views;
use crate::system::records::Policy;

const PAGE_MAX: u32 = 1_000;

impl Views {
    /// One page of namespaces. No task or key is read.
    pub fn namespaces(&self, query: &NamespaceQuery) -> NamespacePage {
        let limit = query.limit.clamp(1, PAGE_MAX) as usize;
        // No name is empty.
        let after = query.cursor.as_deref().unwrap_or_default();
        let counted = self.count_records();

        let mut names: BTreeSet<&str> = query.only.iter().map(String::as_str).collect();
        if names.is_empty() {
            names.extend(counted.keys().map(String::as_str));
            for ledger in self.shards() {
                let later = (Bound::Excluded(after), Bound::Unbounded);
                let with_tasks = ledger.shard.queues().totals().all().range::<_, str>(later);
                names.extend(with_tasks.take(limit + 1).map(|(name, _queues)| &**name));
                names.extend(ledger.shard.kv.namespaces_after(after, limit + 1));
            }
        }
        names.retain(|name| *name > after);

        let mut page = NamespacePage::default();
        for name in names.iter().copied().take(limit) {
            let mut view = counted.get(name).cloned().unwrap_or_default();
            name.clone_into(&mut view.name);
            for ledger in self.shards() {
                let queues = ledger.shard.queues().totals().all().get(name).into_iter().flatten();
                let states = queues.flat_map(|(_queue, totals)| totals.by_state());
                view.tasks += states.map(|(_state, count)| count).sum::<u64>();
                view.keys += ledger.shard.kv.stored(name).keys.unwrap_or(0);
            }
            page.namespaces.push(view);
        }
        if names.len() > limit {
            page.cursor = page.namespaces.last().map(|last| last.name.clone());
        }
        page
    }

    /// Counts, by namespace, the records of the tables whose limits are small enough for a scan.
    fn count_records(&self) -> BTreeMap<String, NamespaceView> {
        let system = self.system();
        let mut views = BTreeMap::<String, NamespaceView>::new();

        for agent in self.agents().filter(|agent| agent.retired.is_none()) {
            views.entry(agent.spec.namespace.clone()).or_default().agents += 1;
        }
        for deployment in system.deployments() {
            views.entry(deployment.id.namespace.clone()).or_default().deployments += 1;
        }
        for (id, _value) in system.secrets() {
            views.entry(id.namespace.clone()).or_default().secrets += 1;
        }
        let slots = system.system.slots().rollouts().keys();
        for namespace in slots.filter_map(|slot| PolicySlotName::parse(slot)?.scope.namespace) {
            views.entry(namespace).or_default().policies += 1;
        }

        for id in self.shards().flat_map(|it| it.shard.schedules().records().keys()) {
            views.entry(id.namespace.clone()).or_default().schedules += 1;
        }
        // Every shard has a copy of each quota.
        let quotas = self.shards().flat_map(|it| it.shard.fairness().quotas().rules().keys());
        for id in quotas.collect::<BTreeSet<_>>() {
            views.entry(id.namespace.clone()).or_default().quotas += 1;
        }
        views
    }

    /// The policies in a slot. A slot that does not exist has none.
    pub fn slot_policies(&self, slot: &str) -> SlotPolicies {
        let history = self.system().system.slots().rollouts().get(slot);
        let rollout = history.and_then(|history| history.rollout.as_ref());
        let on_trial = rollout.filter(|rollout| rollout.current_stage().is_some());

        let mut found = SlotPolicies::default();
        let active = self.policy(slot).filter(|it| it.digest != Digest::default());
        found.active = active.filter(|it| !it.is_withdrawn()).map(applied);
        found.candidate = on_trial.map(|rollout| applied(&rollout.policy));
        found
    }
}

fn applied(policy: &Policy) -> AppliedPolicy {
    let Policy { name, digest, config, rules, slot: _, world: _, epoch: _, index: _, standing: _ } =
        policy;
    let config = String::from_utf8_lossy(config).into_owned();
    let mut applied = AppliedPolicy::new(name.clone(), *digest, config);
    applied.rules = *rules;
    applied
}
