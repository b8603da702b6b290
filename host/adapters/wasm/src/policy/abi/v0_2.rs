//! Adapter for version 0.2 of the balancer ABI.

mod endpoints;

use quorate_policy::{Fault, Feature, Inputs, Observation, Outcome, Slot, Snapshot, Work};
use quorate_types::member::Labels;
use quorate_types::replay::WorkKind;
use quorate_types::routing::EndpointDetails;
use wasmtime::component::{Component, InstancePre, ResourceAny};

use self::endpoints::{Change, EndpointCopy};
use super::{
    BalancerAbi, DetailedAbi, Fitted, GuestResult, GuestStore, Lifecycle, Patch, PolicyFactory,
    RawDescriptor, fault,
};
use crate::policy::bindings::policy_v0_2::exports::quorate::balancer::balancing::{
    self, GuestPool,
};
use crate::policy::bindings::policy_v0_2::{Policy, PolicyPre};
use crate::policy::state::PolicyState;

/// The columns from which the adapter builds the guest's records.
const FEATURES: [Feature; 8] = [
    Feature::Id,
    Feature::Weight,
    Feature::Capacity,
    Feature::Local,
    Feature::InFlight,
    Feature::TotalInFlight,
    Feature::LatencyUs,
    Feature::SuccessPpm,
];

pub(super) fn fit(pre: InstancePre<PolicyState>) -> Fitted<dyn BalancerAbi> {
    Ok(Box::new(PolicyPre::new(pre)?))
}

impl PolicyFactory<dyn BalancerAbi> for PolicyPre<PolicyState> {
    fn instantiate(&self, store: &mut GuestStore) -> wasmtime::Result<Box<dyn BalancerAbi>> {
        Ok(Box::new(AdapterV2 {
            policy: PolicyPre::instantiate(self, store)?,
            inputs: Inputs::default(),
            endpoints: EndpointCopy::default(),
            staged: None,
        }))
    }

    fn component(&self) -> &Component {
        self.instance_pre().component()
    }
}

struct AdapterV2 {
    policy: Policy,
    inputs: Inputs,
    endpoints: EndpointCopy,
    staged: Option<Change>,
}

impl AdapterV2 {
    fn pool(&self) -> GuestPool<'_> {
        self.policy.quorate_balancer_balancing().pool()
    }
}

impl Lifecycle for AdapterV2 {
    fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor> {
        let raw = self.policy.quorate_balancer_balancing().call_describe(store)?;
        let balancing::Descriptor { name, state_schema, reads_schemas } = raw;
        let features = FEATURES.map(|feature| feature.name().to_owned()).into();
        Ok(RawDescriptor { name, state_schema, reads_schemas, features, max_batch: 1 })
    }

    fn open(
        &mut self,
        store: &mut GuestStore,
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> GuestResult<ResourceAny> {
        let opened = match prior.cloned() {
            None => self.pool().call_open(&mut *store, config, seed),
            Some(Snapshot { schema, applied, body }) => {
                let prior = balancing::Snapshot { schema, applied, body };
                self.pool().call_restore(&mut *store, config, seed, &prior)
            }
        };
        let pool = match opened?.map_err(fault!(balancing)) {
            Ok(pool) => pool,
            Err(fault) => return Ok(Err(fault)),
        };

        let balancing::Inputs { metrics, labels, mut headers, prefix_blocks, block_bytes } =
            self.pool().call_wanted_inputs(store, pool)?;
        headers.iter_mut().for_each(|name| name.make_ascii_lowercase());
        self.inputs = Inputs { metrics, labels, headers, prefix_blocks, block_bytes };
        Ok(self.inputs.check().map(|()| pool))
    }

    fn save(&mut self, store: &mut GuestStore, pool: ResourceAny) -> GuestResult<Snapshot> {
        let saved = self.pool().call_save(store, pool)?;
        let snapshot =
            |balancing::Snapshot { schema, applied, body }| Snapshot { schema, applied, body };
        Ok(saved.map(snapshot).map_err(fault!(balancing)))
    }
}

impl BalancerAbi for AdapterV2 {
    fn replace(
        &mut self,
        _store: &mut GuestStore,
        _pool: ResourceAny,
        _revision: u64,
        slots: &[Slot],
        columns: &[i64],
    ) -> GuestResult<()> {
        self.endpoints.replace(slots, columns);
        Ok(Ok(()))
    }

    fn patch(
        &mut self,
        _store: &mut GuestStore,
        _pool: ResourceAny,
        (feature, slots, values): Patch<'_>,
    ) -> GuestResult<()> {
        self.endpoints.patch(usize::try_from(feature)?, slots, values);
        Ok(Ok(()))
    }

    fn pick(
        &mut self,
        _store: &mut GuestStore,
        _pool: ResourceAny,
        _key: u64,
        _cost: u32,
    ) -> wasmtime::Result<Option<Slot>> {
        unreachable!("a policy that reads details is asked with `choose`")
    }

    fn pick_batch(
        &mut self,
        _store: &mut GuestStore,
        _pool: ResourceAny,
        _first_key: u64,
        _count: u32,
    ) -> wasmtime::Result<Vec<Slot>> {
        unreachable!("a policy that reads details makes one pick at a time")
    }

    fn observe(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        ended: &[Observation],
    ) -> wasmtime::Result<()> {
        let observation = |one: &Observation| balancing::Observation {
            slot: one.slot,
            latency_us: one.latency_us,
            duration_us: one.duration_us,
            outcome: match one.outcome {
                Outcome::Ok => balancing::Outcome::Ok,
                Outcome::Error => balancing::Outcome::Error,
                Outcome::Timeout => balancing::Outcome::Timeout,
                Outcome::Refused => balancing::Outcome::Refused,
                Outcome::Unused => balancing::Outcome::Unused,
            },
        };
        let ended: Vec<_> = ended.iter().map(observation).collect();
        self.pool().call_observe(store, pool, &ended)
    }

    fn detailed(&mut self) -> Option<&mut dyn DetailedAbi> {
        Some(self)
    }

    fn inputs(&self) -> Option<&Inputs> {
        Some(&self.inputs)
    }
}

impl DetailedAbi for AdapterV2 {
    fn set_details(&mut self, details: &[(Slot, EndpointDetails)]) {
        for (slot, details) in details {
            let identity = std::sync::Arc::clone(&details.identity);
            let metrics = details.metrics.clone().filter(|_metrics| self.inputs.metrics);
            self.endpoints.set_details(*slot, EndpointDetails { identity, metrics });
        }
    }

    fn set_entry_labels(&mut self, labels: &Labels) {
        self.endpoints.set_entry_labels(labels);
    }

    fn stage_changes(&mut self) -> Option<usize> {
        let (change, items) = self.endpoints.next_change()?;
        self.staged = Some(change);
        Some(items)
    }

    fn send_changes(&mut self, store: &mut GuestStore, pool: ResourceAny) -> wasmtime::Result<()> {
        match self.staged.take() {
            Some(Change::Entry(labels)) => self.pool().call_set_entry_labels(store, pool, &labels),
            Some(Change::Remove(slots)) => self.pool().call_remove(store, pool, &slots),
            Some(Change::Put(endpoints)) => self.pool().call_put(store, pool, &endpoints),
            Some(Change::Update(loads)) => self.pool().call_update(store, pool, &loads),
            None => Ok(()),
        }
    }

    fn choose(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        Work { kind, inputs, skip }: &Work<'_>,
    ) -> wasmtime::Result<Option<Slot>> {
        // A replayed decision has the inputs that another policy asked for.
        let named = |all: &Labels, names: &[String]| {
            let wanted = all.iter().filter(|(name, _value)| names.contains(name));
            wanted.map(|(name, value)| (name.clone(), value.clone())).collect()
        };
        let blocks = usize::try_from(self.inputs.prefix_blocks)?;

        let work = balancing::Work {
            kind: match kind {
                WorkKind::Call => balancing::WorkKind::Call,
                WorkKind::Task => balancing::WorkKind::Task,
            },
            key: inputs.key,
            cost: inputs.cost.unwrap_or(1),
            size: inputs.size,
            priority: inputs.priority,
            attempt: inputs.attempt.max(1),
            labels: named(&inputs.labels, &self.inputs.labels),
            headers: named(&inputs.headers, &self.inputs.headers),
            prefix: inputs.prefix.iter().copied().take(blocks).collect(),
            skip: skip.to_vec(),
            now_ms: inputs.now_ms,
        };
        self.pool().call_pick(store, pool, &work)
    }
}
