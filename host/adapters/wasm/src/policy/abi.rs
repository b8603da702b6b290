//! Abstracts over versions of the balancer ABI. Each supported version has generated bindings and
//! an adapter that converts to the types of [`quorate_policy`].

mod v0_1;
#[cfg(test)]
mod v0_2;

use quorate_policy::{Fault, Observation, Slot, Snapshot};
use wasmtime::Store;
use wasmtime::component::{Component, InstancePre, ResourceAny};

use crate::memory::limiter::MemoryLimiter;

pub(crate) struct RawDescriptor {
    pub(crate) name: String,
    pub(crate) state_schema: u32,
    pub(crate) reads_schemas: Vec<u32>,
    pub(crate) features: Vec<String>,
    pub(crate) max_batch: u32,
}

pub(crate) type GuestStore = Store<MemoryLimiter>;

/// The outer error is a trap, and the inner one is a fault that the policy returned.
pub(crate) type GuestResult<T> = wasmtime::Result<Result<T, Fault>>;

/// A feature index, with slots and their new values.
pub(crate) type Patch<'a> = (u32, &'a [Slot], &'a [i64]);

pub(crate) trait PolicyAbi: Send {
    fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor>;
    fn open(
        &mut self,
        store: &mut GuestStore,
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> GuestResult<ResourceAny>;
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
    fn save(&mut self, store: &mut GuestStore, pool: ResourceAny) -> GuestResult<Snapshot>;
}

pub(crate) trait PolicyFactory: Send + Sync {
    fn instantiate(&self, store: &mut GuestStore) -> wasmtime::Result<Box<dyn PolicyAbi>>;
    fn component(&self) -> &Component;
}

pub(crate) struct AbiVersion {
    pub(crate) export: &'static str,
    pub(crate) fit: fn(InstancePre<MemoryLimiter>) -> wasmtime::Result<Box<dyn PolicyFactory>>,
}

/// The supported versions, oldest first.
pub(crate) const ABI_VERSIONS: &[AbiVersion] = &[
    AbiVersion { export: "quorate:balancer/balancing@0.1.0", fit: v0_1::fit },
    #[cfg(test)]
    AbiVersion { export: "quorate:balancer/balancing@0.2.0", fit: v0_2::fit },
];
