//! The policy interfaces and their native reference implementations.
//!
//! Most built-in policies exist twice: as a component under `plugins/`, which normally runs, and
//! here, written for clarity from the same specification (`plugins/<name>/README.md`) with no
//! shared source. The two agree bit for bit, and the native one is the fallback when the component
//! fails.

#![forbid(unsafe_code)]

pub mod balancer;
pub mod body;
pub mod builtin;
pub mod config;
mod endpoint_table;
pub mod failure;
pub mod inputs;
pub mod native;

pub use balancer::{
    Balancer, Decision, Descriptor, Fault, Feature, Observation, Outcome, Slot, Snapshot,
};
pub use body::BodyFields;
pub use inputs::{Inputs, Work};
pub use native::{by_name, open};
