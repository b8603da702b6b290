//! Adapter for stored balancers of version 0.1, which `v0_1.wit` defines.

use quorate_policy::{Fault, Observation, Slot, Snapshot};
use wasmtime::component::{Component, InstancePre, ResourceAny};

use super::batching::Ended;
use super::{
    BalancerAbi, Fitted, GuestResult, GuestStore, Lifecycle, Patch, PolicyFactory, RawDescriptor,
    fault,
};
use crate::policy::bindings::policy_v0_1::exports::quorate::balancer::balancing::{
    self, GuestPool,
};
use crate::policy::bindings::policy_v0_1::{Policy, PolicyPre};
use crate::policy::state::PolicyState;

struct FactoryV1(PolicyPre<PolicyState>);

pub(super) fn fit(pre: InstancePre<PolicyState>) -> Fitted<dyn BalancerAbi> {
    Ok(Box::new(FactoryV1(PolicyPre::new(pre)?)))
}

impl PolicyFactory<dyn BalancerAbi> for FactoryV1 {
    fn instantiate(&self, store: &mut GuestStore) -> wasmtime::Result<Box<dyn BalancerAbi>> {
        let policy = self.0.instantiate(store)?;
        Ok(Box::new(AdapterV1 { policy, ended: Ended::default() }))
    }

    fn component(&self) -> &Component {
        self.0.instance_pre().component()
    }
}

struct AdapterV1 {
    policy: Policy,
    ended: Ended,
}

impl AdapterV1 {
    #[inline]
    fn pool(&self) -> GuestPool<'_> {
        self.policy.quorate_balancer_balancing().pool()
    }
}

impl Lifecycle for AdapterV1 {
    fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor> {
        let raw = self.policy.quorate_balancer_balancing().call_describe(store)?;
        let balancing::Descriptor { name, state_schema, reads_schemas, features, max_batch } = raw;
        Ok(RawDescriptor { name, state_schema, reads_schemas, features, max_batch })
    }

    super::open_and_save!(balancing, pool);
}

impl BalancerAbi for AdapterV1 {
    fn replace(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        revision: u64,
        slots: &[Slot],
        columns: &[i64],
    ) -> GuestResult<()> {
        Ok(self
            .pool()
            .call_replace(store, pool, revision, slots, columns)?
            .map_err(fault!(balancing)))
    }

    fn patch(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        (feature, slots, values): Patch<'_>,
    ) -> GuestResult<()> {
        Ok(self.pool().call_patch(store, pool, feature, slots, values)?.map_err(fault!(balancing)))
    }

    #[inline]
    fn pick(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        key: u64,
        cost: u32,
    ) -> wasmtime::Result<Option<Slot>> {
        self.pool().call_pick(store, pool, key, cost)
    }

    fn pick_batch(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        first_key: u64,
        count: u32,
    ) -> wasmtime::Result<Vec<Slot>> {
        self.pool().call_pick_batch(store, pool, first_key, count)
    }

    fn observe(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        ended: &[Observation],
    ) -> wasmtime::Result<()> {
        self.ended.fill(ended);
        let Ended { slots, latencies_us, outcomes } = &self.ended;
        self.pool().call_observe(store, pool, slots, latencies_us, outcomes)
    }
}
