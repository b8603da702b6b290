//! Runs WebAssembly components: policies and agents. The only crate that uses wasmtime.
//!
//! A [`PolicyHost`] runs policies synchronously. Policies import only types and are limited by
//! fuel, so equal calls give equal results on every machine. An [`AgentHost`] runs each agent on a
//! fiber in its own store. Waiting suspends the fiber, and cancelling drops the store.
//!
//! Admission has these steps: size limits and static inspection (`inspect`), compilation behind an
//! authenticated cache (`compile`), a check of resource needs against the instance pool, a type
//! check against the world, and a trial instantiation that calls `describe`. Any failure is an
//! [`AdmitError`], so an unresolved import cannot trap later. A guest trap never panics the host:
//! [`GuardedBalancer`] falls back to native code and restarts the component, and [`AgentInstance`]
//! returns a typed fault and restarts with the next work item.
//!
//! For plugin authors, [`conformance`] checks a component against its contract and measures its
//! cost, and [`componentize`] wraps a core module as a component.

#![deny(unsafe_code)]

mod admit;
pub mod agent;
mod apart;
mod balancer;
mod bindings;
mod budget;
pub mod builtin;
mod cache;
pub mod check;
mod classes;
mod code;
mod compiler;
mod componentize;
mod contract;
mod engine;
mod grown;
mod guarded;
mod judge;
pub mod limits;
mod members;
mod outline;
pub mod pace;
mod policy;
mod share;
mod speech;
mod ticker;
mod trap;

#[cfg(test)]
#[path = "../tests/guests/mod.rs"]
mod guests;

pub use admit::{AdmitError, HostError, OpenError};
pub use agent::{
    AgentCall, AgentComponent, AgentDescriptor, AgentEnv, AgentFault, AgentHost, AgentInstance,
    Grant, Grants, Level, LogLimit, UnknownGrant, Work, WorkKind,
};
pub use apart::{CompilerProgram, compile_order};
pub use balancer::{ComponentBalancer, Failure};
pub use cache::{CacheError, CompileCache};
pub use classes::{AgentHosts, PolicyHosts};
pub use compiler::CompileCounts;
pub use componentize::{ModuleError, componentize};
pub use guarded::{GuardCounters, GuardCounts, GuardedBalancer};
pub use judge::{ComponentJudge, FailureComponent};
pub use limits::{AgentLimits, Class, PolicyLimits, ShapeLimits, Slice};
pub use outline::Outline;
pub use policy::{PolicyComponent, PolicyHost};
