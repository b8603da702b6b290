//! Abstracts over versions of the policy ABIs. Each supported version has generated bindings and
//! an adapter that converts to the types of [`quorate_policy`].
//!
//! `wit/` has the current version of each interface. Slots, their history and backups hold compiled
//! plugins, which nothing can migrate, so each superseded version stays here beside its adapter.

mod batching;
mod detailed;
mod failure_v0_0;
mod failure_v0_1;
mod v0_1;
mod v0_2;
mod v0_3;

use quorate_policy::failure::{Action, Failure, HeartbeatStats, Successes};
use quorate_policy::{Decision, Fault, Inputs, Observation, Slot, Snapshot, Work};
use quorate_types::member::Labels;
use quorate_types::routing::EndpointDetails;
use wasmtime::Store;
use wasmtime::component::{Component, InstancePre, ResourceAny};

use crate::contract::same_contract;
use crate::inspect::ComponentInfo;
use crate::policy::state::PolicyState;

pub(crate) struct RawDescriptor {
    pub(crate) name: String,
    pub(crate) state_schema: u32,
    pub(crate) reads_schemas: Vec<u32>,
    pub(crate) features: Vec<String>,
    pub(crate) max_batch: u32,
}

pub(crate) type GuestStore = Store<PolicyState>;

/// The outer error is a trap, and the inner one is a fault that the policy returned.
pub(crate) type GuestResult<T> = wasmtime::Result<Result<T, Fault>>;

/// A feature index, with slots and their new values.
pub(crate) type Patch<'a> = (u32, &'a [Slot], &'a [i64]);

/// The functions that every policy world has.
pub(crate) trait Lifecycle: Send {
    fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor>;
    fn open(
        &mut self,
        store: &mut GuestStore,
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> GuestResult<ResourceAny>;
    fn save(&mut self, store: &mut GuestStore, resource: ResourceAny) -> GuestResult<Snapshot>;

    /// The last step of `open`, for a world that has more to ask a new resource.
    fn on_opened(
        &mut self,
        _store: &mut GuestStore,
        resource: ResourceAny,
    ) -> GuestResult<ResourceAny> {
        Ok(Ok(resource))
    }
}

pub(crate) trait BalancerAbi: Lifecycle {
    fn replace(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        revision: u64,
        slots: &[Slot],
        columns: &[i64],
    ) -> GuestResult<()>;
    fn patch(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        patch: Patch<'_>,
    ) -> GuestResult<()>;
    fn pick(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        key: u64,
        cost: u32,
    ) -> wasmtime::Result<Option<Slot>>;
    fn pick_batch(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        first_key: u64,
        count: u32,
    ) -> wasmtime::Result<Vec<Slot>>;
    fn observe(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        ended: &[Observation],
    ) -> wasmtime::Result<()>;

    /// The part of the adapter that only a policy that reads details has.
    fn detailed(&mut self) -> Option<&mut dyn DetailedAbi> {
        None
    }
    /// The optional inputs of a policy that reads details, once it is open.
    fn inputs(&self) -> Option<&Inputs> {
        None
    }
}

/// A balancer that reads details. Its adapter collects the changes to the endpoints, including
/// those of `replace` and `patch`, and passes them to the guest only in `send_changes`.
pub(crate) trait DetailedAbi {
    fn set_details(&mut self, details: &[(Slot, EndpointDetails)]);
    fn set_entry_labels(&mut self, labels: &Labels);
    /// Removes some changes from those collected, and returns their number of items, which sets the
    /// fuel of `send_changes`. Returns `None` once the guest is up to date.
    fn stage_changes(&mut self) -> Option<usize>;
    fn send_changes(&mut self, store: &mut GuestStore, pool: ResourceAny) -> wasmtime::Result<()>;
    fn decide(
        &mut self,
        store: &mut GuestStore,
        pool: ResourceAny,
        work: &Work<'_>,
    ) -> wasmtime::Result<Decision>;
}

pub(crate) trait FailureAbi: Lifecycle {
    fn assess(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        peers: &[HeartbeatStats],
    ) -> wasmtime::Result<Vec<u32>>;
    fn plan(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        failure: &Failure,
    ) -> wasmtime::Result<Vec<Action>>;
    fn succeeded(
        &mut self,
        store: &mut GuestStore,
        handler: ResourceAny,
        now_ms: u64,
        batch: &[Successes],
    ) -> wasmtime::Result<()>;
    /// Returns the number of items that `succeeded` passes to the guest, which sets its fuel.
    fn success_items(&self, batch: &[Successes]) -> usize {
        batch.len()
    }
}

pub(crate) trait PolicyFactory<A: ?Sized>: Send + Sync {
    fn instantiate(&self, store: &mut GuestStore) -> wasmtime::Result<Box<A>>;
    fn component(&self) -> &Component;
}

/// A component that was type-checked against one version of a world.
pub(crate) type Fitted<A> = wasmtime::Result<Box<dyn PolicyFactory<A>>>;

pub(crate) struct AbiVersion<A: ?Sized> {
    pub(crate) export: &'static str,
    pub(crate) fit: fn(InstancePre<PolicyState>) -> Fitted<A>,
}

const BALANCER_V0_1: &str = "quorate:balancer/balancing@0.1.0";

pub(crate) const BALANCER_VERSIONS: &[AbiVersion<dyn BalancerAbi>] = &[
    AbiVersion { export: "quorate:balancer/balancing@0.3.0", fit: fit_current_balancer },
    AbiVersion { export: "quorate:balancer/balancing@0.2.0", fit: v0_2::fit },
    AbiVersion { export: BALANCER_V0_1, fit: v0_1::fit },
];

fn fit_current_balancer(pre: InstancePre<PolicyState>) -> Fitted<dyn BalancerAbi> {
    match pre.component().get_export_index(None, batching::EXPORT) {
        Some(_export) => batching::fit(pre),
        None => v0_3::fit(pre),
    }
}

/// Whether a balancer may decline all agents. Its exports tell, before it is compiled.
pub fn can_decline(balancer: &ComponentInfo) -> bool {
    let always_picks =
        |name: &String| same_contract(name, batching::EXPORT) || same_contract(name, BALANCER_V0_1);
    !balancer.exports.iter().any(always_picks)
}

pub(crate) const FAILURE_VERSIONS: &[AbiVersion<dyn FailureAbi>] = &[
    AbiVersion { export: "quorate:failure/handling@0.1.0", fit: failure_v0_1::fit },
    AbiVersion { export: "quorate:failure/judging@0.0.1", fit: failure_v0_0::fit },
];

/// Converts the `fault` of a bindings module, each of which has its own copy of the type.
macro_rules! fault {
    ($bindings:ident) => {
        |raw| match raw {
            $bindings::Fault::Invalid(reason) => Fault::Invalid(reason),
            $bindings::Fault::UnsupportedSchema(schema) => Fault::UnsupportedSchema(schema),
            $bindings::Fault::OverBudget => Fault::OverBudget,
            $bindings::Fault::Unavailable(ms) => Fault::Unavailable(ms),
            $bindings::Fault::Internal(reason) => Fault::Internal(reason),
        }
    };
}
use fault;

/// Implements `open` and `save` of [`Lifecycle`] on the types of a bindings module. The adapter's
/// method `$resource` returns the functions of the guest's resource.
macro_rules! open_and_save {
    ($bindings:ident, $resource:ident) => {
        fn open(
            &mut self,
            store: &mut GuestStore,
            config: &[u8],
            seed: u64,
            prior: Option<&Snapshot>,
        ) -> GuestResult<ResourceAny> {
            let opened = match prior.cloned() {
                None => self.$resource().call_open(&mut *store, config, seed),
                Some(Snapshot { schema, applied, body }) => {
                    let prior = $bindings::Snapshot { schema, applied, body };
                    self.$resource().call_restore(&mut *store, config, seed, &prior)
                }
            };

            match opened?.map_err(super::fault!($bindings)) {
                Ok(resource) => self.on_opened(store, resource),
                Err(fault) => Ok(Err(fault)),
            }
        }

        fn save(&mut self, store: &mut GuestStore, resource: ResourceAny) -> GuestResult<Snapshot> {
            let saved = self.$resource().call_save(store, resource)?;
            Ok(saved.map_err(super::fault!($bindings)).map(|saved| {
                let $bindings::Snapshot { schema, applied, body } = saved;
                Snapshot { schema, applied, body }
            }))
        }
    };
}
use open_and_save;

/// Implements [`Lifecycle`] and [`PolicyFactory`] for a version of the failure world. The adapter
/// wraps the generated `FailurePolicy`, and has a method `resource` for the guest's resource.
macro_rules! failure_lifecycle {
    ($adapter:ident, $bindings:ident, $interface:ident) => {
        pub(super) fn fit(pre: InstancePre<PolicyState>) -> Fitted<dyn FailureAbi> {
            Ok(Box::new(FailurePolicyPre::new(pre)?))
        }

        impl PolicyFactory<dyn FailureAbi> for FailurePolicyPre<PolicyState> {
            fn instantiate(&self, store: &mut GuestStore) -> wasmtime::Result<Box<dyn FailureAbi>> {
                Ok(Box::new($adapter(FailurePolicyPre::instantiate(self, store)?)))
            }

            fn component(&self) -> &Component {
                self.instance_pre().component()
            }
        }

        impl Lifecycle for $adapter {
            fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor> {
                let raw = self.0.$interface().call_describe(store)?;
                let $bindings::Descriptor { name, state_schema, reads_schemas } = raw;
                let (features, max_batch) = (Vec::new(), 1);
                Ok(RawDescriptor { name, state_schema, reads_schemas, features, max_batch })
            }

            super::open_and_save!($bindings, resource);
        }
    };
}
use failure_lifecycle;
