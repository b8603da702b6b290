//! Hosts policy components: balancers and failure policies. Both run synchronously under a fuel
//! limit and import only types, which makes them deterministic.

#![allow(private_bounds, reason = "`PolicyWorld` is sealed by its private supertrait")]

pub(crate) mod abi;
pub(crate) mod balancer;
mod bindings;
mod cpu_share;
pub(crate) mod error_mode;
pub(crate) mod failure;
pub(crate) mod fallback;
pub(crate) mod host;
pub(crate) mod instance;
mod slot_set;
mod state;
mod wasi;
pub(crate) mod world;
