//! Adapter for a test-only version 0.2, which shows that a new ABI version needs just one file.

use quorate_policy::{Fault, Observation, Outcome, Slot, Snapshot};
use wasmtime::component::{Component, InstancePre, ResourceAny};

use super::{
    BalancerAbi, Fitted, GuestResult, GuestStore, Lifecycle, Patch, PolicyFactory, RawDescriptor,
};
use crate::policy::state::PolicyState;

mod bindings {
    wasmtime::component::bindgen!({
        world: "quorate:balancer/policy",
        path: ["../../../wit/common", "tests/wit/next/balancer"],
    });
}

use bindings::exports::quorate::balancer::balancing::{self, GuestPool};
use bindings::{Policy, PolicyPre};

struct FactoryV2(PolicyPre<PolicyState>);

pub(super) fn fit(pre: InstancePre<PolicyState>) -> Fitted<dyn BalancerAbi> {
    Ok(Box::new(FactoryV2(PolicyPre::new(pre)?)))
}

impl PolicyFactory<dyn BalancerAbi> for FactoryV2 {
    fn instantiate(&self, store: &mut GuestStore) -> wasmtime::Result<Box<dyn BalancerAbi>> {
        Ok(Box::new(AdapterV2(self.0.instantiate(store)?)))
    }

    fn component(&self) -> &Component {
        self.0.instance_pre().component()
    }
}

struct AdapterV2(Policy);

impl AdapterV2 {
    fn pool(&self) -> GuestPool<'_> {
        self.0.quorate_balancer_balancing().pool()
    }
}

impl Lifecycle for AdapterV2 {
    fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor> {
        let raw = self.0.quorate_balancer_balancing().call_describe(store)?;
        let balancing::Descriptor { name, state_schema, reads_schemas, features, max_batch } = raw;
        Ok(RawDescriptor { name, state_schema, reads_schemas, features, max_batch })
    }

    fn open(
        &mut self,
        store: &mut GuestStore,
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> GuestResult<ResourceAny> {
        assert!(prior.is_none(), "no test restores");
        Ok(self.pool().call_open(store, config, seed)?.map_err(fault))
    }

    fn save(&mut self, store: &mut GuestStore, pool: ResourceAny) -> GuestResult<Snapshot> {
        let saved = self.pool().call_save(store, pool)?;
        let snapshot =
            |balancing::Snapshot { schema, applied, body }| Snapshot { schema, applied, body };
        Ok(saved.map(snapshot).map_err(fault))
    }
}

impl BalancerAbi for AdapterV2 {
    fn replace(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        revision: u64,
        slots: &[Slot],
        columns: &[i64],
    ) -> GuestResult<()> {
        Ok(self.pool().call_replace(store, pool, revision, slots, columns)?.map_err(fault))
    }

    fn patch(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        (feature, slots, values): Patch<'_>,
    ) -> GuestResult<()> {
        Ok(self.pool().call_patch(store, pool, feature, slots, values)?.map_err(fault))
    }

    fn pick(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        key: u64,
        cost: u32,
    ) -> wasmtime::Result<Option<Slot>> {
        // The host has no value for the new parameter, so it passes the maximum.
        self.pool().call_pick(store, pool, key, cost, u64::MAX)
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
        let end = |one: &Observation| balancing::End {
            slot: one.slot,
            latency_us: one.latency_us,
            outcome: match one.outcome {
                Outcome::Ok => balancing::Outcome::Ok,
                Outcome::Error => balancing::Outcome::Error,
                Outcome::Timeout => balancing::Outcome::Timeout,
                Outcome::Refused => balancing::Outcome::Refused,
                Outcome::Unused => balancing::Outcome::Unused,
            },
        };
        let ended: Vec<balancing::End> = ended.iter().map(end).collect();
        self.pool().call_observe(store, pool, &ended)
    }
}

fn fault(raw: balancing::Fault) -> Fault {
    Fault::Internal(format!("{raw:?}"))
}

/// Loads guests of both supported versions and of an unknown version on one host.
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed step is a failed test")]

    use quorate_policy::Balancer as _;

    use super::*;
    use crate::guests::PolicyGuest;
    use crate::{AdmitError, PolicyHost, PolicyLimits};

    #[test]
    fn two_abi_versions_coexist_and_unknown_is_rejected() {
        let host = PolicyHost::new(PolicyLimits::hot(), None).unwrap();
        for guest in [PolicyGuest::named("first"), PolicyGuest::named("second").next()] {
            let admitted = host.admit(&guest.component()).unwrap();
            let mut policy = admitted.open(b"", 7).unwrap();
            policy.replace(1, &[3, 5], &[]).unwrap();
            assert_eq!(policy.pick(1, 1).unwrap(), Some(3), "{}", admitted.descriptor().name);
            let ended = Observation { slot: 3, latency_us: 9, outcome: Outcome::Timeout };
            policy.observe(&[ended, Observation { slot: 5, ..ended }]).unwrap();
            assert_eq!(policy.save().unwrap().schema, 7);
        }
        let later = host.admit(&PolicyGuest::named("third").of_version("0.3.0").component());
        let error = later.err().unwrap();
        assert!(matches!(error, AdmitError::OtherVersion { .. }), "{error:?}");
        let raw = error.to_string();
        for version in ["balancing@0.3.0", "balancing@0.1.0", "balancing@0.2.0"] {
            assert!(raw.contains(version), "{raw}");
        }
    }
}
