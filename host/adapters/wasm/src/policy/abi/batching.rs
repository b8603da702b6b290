//! Adapter for the balancers that export `wit/batching` beside `wit/balancer`.

use quorate_policy::{Fault, Observation, Outcome, Slot, Snapshot};
use wasmtime::component::{Component, InstancePre, ResourceAny};

use super::{
    BalancerAbi, Fitted, GuestResult, GuestStore, Lifecycle, Patch, PolicyFactory, RawDescriptor,
    fault,
};
use crate::policy::bindings::batching::exports::quorate::balancer::balancing::{self, GuestPool};
use crate::policy::bindings::batching::exports::quorate::batching::batching;
use crate::policy::bindings::batching::{Policy, PolicyPre};
use crate::policy::state::PolicyState;

pub(super) const EXPORT: &str = "quorate:batching/batching@0.1.0";

pub(super) fn fit(pre: InstancePre<PolicyState>) -> Fitted<dyn BalancerAbi> {
    Ok(Box::new(PolicyPre::new(pre)?))
}

impl PolicyFactory<dyn BalancerAbi> for PolicyPre<PolicyState> {
    fn instantiate(&self, store: &mut GuestStore) -> wasmtime::Result<Box<dyn BalancerAbi>> {
        let policy = PolicyPre::instantiate(self, store)?;
        Ok(Box::new(Adapter { policy, ended: Ended::default() }))
    }

    fn component(&self) -> &Component {
        self.instance_pre().component()
    }
}

struct Adapter {
    policy: Policy,
    ended: Ended,
}

impl Adapter {
    fn pool(&self) -> GuestPool<'_> {
        self.policy.quorate_balancer_balancing().pool()
    }

    #[inline]
    fn batching(&self) -> &batching::Guest {
        self.policy.quorate_batching_batching()
    }
}

impl Lifecycle for Adapter {
    fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor> {
        let raw = self.policy.quorate_balancer_balancing().call_describe(&mut *store)?;
        let balancing::Descriptor { name, state_schema, reads_schemas } = raw;
        let batching::Descriptor { features, max_batch } = self.batching().call_describe(store)?;
        Ok(RawDescriptor { name, state_schema, reads_schemas, features, max_batch })
    }

    super::open_and_save!(balancing, pool);
}

impl BalancerAbi for Adapter {
    fn replace(
        &mut self,
        store: &mut GuestStore,
        _pool: ResourceAny,
        _revision: u64,
        slots: &[Slot],
        columns: &[i64],
    ) -> GuestResult<()> {
        Ok(self.batching().call_replace(store, slots, columns)?.map_err(fault!(batching)))
    }

    fn patch(
        &mut self,
        store: &mut GuestStore,
        _pool: ResourceAny,
        (feature, slots, values): Patch<'_>,
    ) -> GuestResult<()> {
        Ok(self.batching().call_patch(store, feature, slots, values)?.map_err(fault!(batching)))
    }

    #[inline]
    fn pick(
        &mut self,
        store: &mut GuestStore,
        _pool: ResourceAny,
        key: u64,
        cost: u32,
    ) -> wasmtime::Result<Option<Slot>> {
        self.batching().call_pick(store, key, cost)
    }

    fn pick_batch(
        &mut self,
        store: &mut GuestStore,
        _pool: ResourceAny,
        first_key: u64,
        count: u32,
    ) -> wasmtime::Result<Vec<Slot>> {
        self.batching().call_pick_batch(store, first_key, count)
    }

    fn observe(
        &mut self,
        store: &mut GuestStore,
        _pool: ResourceAny,
        ended: &[Observation],
    ) -> wasmtime::Result<()> {
        self.ended.fill(ended);
        let Ended { slots, latencies_us, outcomes } = &self.ended;
        self.batching().call_observe(store, slots, latencies_us, outcomes)
    }
}

/// The columns of `observe`, whose buffers are reused between calls.
#[derive(Default)]
pub(super) struct Ended {
    pub(super) slots: Vec<Slot>,
    pub(super) latencies_us: Vec<u64>,
    pub(super) outcomes: Vec<batching::Outcome>,
}

impl Ended {
    pub(super) fn fill(&mut self, ended: &[Observation]) {
        self.slots.clear();
        self.latencies_us.clear();
        self.outcomes.clear();
        self.slots.extend(ended.iter().map(|one| one.slot));
        self.latencies_us.extend(ended.iter().map(|one| one.latency_us));
        self.outcomes.extend(ended.iter().map(|one| match one.outcome {
            Outcome::Ok => batching::Outcome::Ok,
            Outcome::Error => batching::Outcome::Error,
            Outcome::Timeout => batching::Outcome::Timeout,
            Outcome::Refused => batching::Outcome::Refused,
            Outcome::Unused => batching::Outcome::Unused,
        }));
    }
}
