//! Runs WebAssembly components: policies and agents. The only crate that uses wasmtime.
//!
//! A [`PolicyHost`] runs policies synchronously. Policies get an inert WASI and are limited by
//! fuel, so equal calls give equal results on every machine. An [`AgentHost`] runs each agent on a
//! fiber in its own store. Waiting suspends the fiber, and cancelling drops the store.
//!
//! Admission has these steps: size limits and static inspection (`inspect`), compilation behind an
//! authenticated cache (`compile`), a check of resource needs against the instance pool, a type
//! check against the world, and a trial instantiation that calls `describe`. Any failure is an
//! [`AdmitError`], so an unresolved import cannot trap later. A guest trap never panics the host:
//! [`Guarded`] falls back to native code and restarts the component, and [`AgentInstance`]
//! returns a typed fault and restarts with the next work item.
//!
//! For plugin authors, [`conformance`] checks a component against its contract and measures its
//! cost, and [`componentize`] wraps a core module as a component.

#![deny(unsafe_code)]

pub mod agent;
pub mod builtin;
mod compile;
mod componentize;
pub mod conformance;
mod contract;
mod engine;
mod error;
mod evaluator;
mod excerpt;
pub mod files;
mod inspect;
mod limit_classes;
pub mod limits;
mod memory;
mod policy;
mod polling;
pub mod source;
mod ticker;
mod trap;

#[cfg(test)]
#[path = "../tests/guests/mod.rs"]
mod guests;

pub use agent::{
    AgentCall, AgentComponent, AgentDescriptor, AgentEnv, AgentFault, AgentHost, AgentInstance,
    AgentMessage, AgentSettings, ClusterEnv, Grant, Grants, IMPORT_TIMEOUT_MS, LayerStore, Level,
    LoadedLayers, LogLimit, UnknownGrant, Work, WorkKind, WorkerPool,
};
pub use compile::CompileCounts;
pub use compile::cache::CompileCache;
pub use compile::subprocess::{CompilerCommand, run_compile_subprocess};
pub use componentize::{ModuleError, WitWorld, componentize};
pub use error::{AdmitError, CacheError, HostError, OpenError};
pub use evaluator::Evaluator;
pub use inspect::ComponentInfo;
pub use limit_classes::{AgentHosts, PolicyHosts};
pub use limits::{AgentLimits, Class, PolicyLimits, ShapeLimits, Slice};
pub use policy::abi::can_decline;
pub use policy::balancer::{BalancerWorld, ComponentBalancer};
pub use policy::error_mode::{declare_load_only, default_on_error};
pub use policy::failure::{ComponentFailurePolicy, FailureComponent, FailureWorld};
pub use policy::fallback::{
    GuardCounters, GuardCounts, Guarded, GuardedBalancer, GuardedFailurePolicy,
};
pub use policy::host::{PolicyComponent, PolicyHost};
pub use policy::instance::{Failure, PolicyInstance};
pub use policy::world::PolicyWorld;
