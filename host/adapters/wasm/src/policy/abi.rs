//! Abstracts over versions of the balancer ABI. Each supported version has generated bindings and
//! an adapter that converts to the types of [`quorate_policy`].

mod v0_1;
#[cfg(test)]
mod v0_2;

use quorate_policy::{Fault, Observation, Slot, Snapshot};
use wasmtime::Store;
use wasmtime::component::{Component, InstancePre, ResourceAny};

use crate::memory::limiter::MemoryLimiter;

/// A policy's descriptor before validation.
pub(crate) struct RawDescriptor {
    pub(crate) name: String,
    pub(crate) state_schema: u32,
    pub(crate) reads_schemas: Vec<u32>,
    pub(crate) features: Vec<String>,
    pub(crate) max_batch: u32,
}

/// The outer error is a trap, and the inner one is a fault that the policy returned.
pub(crate) type GuestResult<T> = wasmtime::Result<Result<T, Fault>>;

/// A feature index, with slots and their new values.
pub(crate) type Patch<'a> = (u32, &'a [Slot], &'a [i64]);

/// A policy instance of any ABI version.
pub(crate) trait PolicyAbi: Send {
    fn describe(&mut self, store: &mut Store<MemoryLimiter>) -> wasmtime::Result<RawDescriptor>;
    /// Opens a pool, restoring `prior` if given.
    fn open(
        &mut self,
        store: &mut Store<MemoryLimiter>,
        config: &[u8],
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> GuestResult<ResourceAny>;
    fn replace(
        &mut self,
        store: &mut Store<MemoryLimiter>,
        pool: ResourceAny,
        revision: u64,
        slots: &[Slot],
        columns: &[i64],
    ) -> GuestResult<()>;
    fn patch(
        &mut self,
        store: &mut Store<MemoryLimiter>,
        pool: ResourceAny,
        patch: Patch<'_>,
    ) -> GuestResult<()>;
    fn pick(
        &mut self,
        store: &mut Store<MemoryLimiter>,
        pool: ResourceAny,
        key: u64,
        cost: u32,
    ) -> wasmtime::Result<Option<Slot>>;
    fn pick_batch(
        &mut self,
        store: &mut Store<MemoryLimiter>,
        pool: ResourceAny,
        first_key: u64,
        count: u32,
    ) -> wasmtime::Result<Vec<Slot>>;
    fn observe(
        &mut self,
        store: &mut Store<MemoryLimiter>,
        pool: ResourceAny,
        ended: &[Observation],
    ) -> wasmtime::Result<()>;
    fn save(
        &mut self,
        store: &mut Store<MemoryLimiter>,
        pool: ResourceAny,
    ) -> GuestResult<Snapshot>;
}

/// A component that was type-checked against its ABI version and can be instantiated.
pub(crate) trait PolicyFactory: Send + Sync {
    fn instantiate(&self, store: &mut Store<MemoryLimiter>)
    -> wasmtime::Result<Box<dyn PolicyAbi>>;
    fn component(&self) -> &Component;
}

/// One version of the balancer ABI.
pub(crate) struct AbiVersion {
    /// The interface that its policies export.
    pub(crate) export: &'static str,
    pub(crate) fit: fn(InstancePre<MemoryLimiter>) -> wasmtime::Result<Box<dyn PolicyFactory>>,
}

/// The supported versions, oldest first.
pub(crate) const ABI_VERSIONS: &[AbiVersion] = &[
    AbiVersion { export: "quorate:balancer/balancing@0.1.0", fit: v0_1::fit },
    #[cfg(test)]
    AbiVersion { export: "quorate:balancer/balancing@0.2.0", fit: v0_2::fit },
];
