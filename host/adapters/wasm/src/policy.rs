//! Hosts policy components: balancers and failure policies. Both run synchronously under a fuel
//! limit and import only types, which makes them deterministic.

mod abi;
pub(crate) mod balancer;
mod bindings;
mod cpu_share;
pub(crate) mod failure;
pub(crate) mod fallback;
pub(crate) mod host;
mod slot_set;
