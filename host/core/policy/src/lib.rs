//! The policy interfaces, and the native policies that answer when a component cannot.
//!
//! Each native policy is also a component under `plugins/`, which normally runs. The one here is
//! written for clarity from the same specification (`plugins/<name>/README.md`) with no shared
//! source, and the two agree bit for bit. Most built-in balancers are only components.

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
