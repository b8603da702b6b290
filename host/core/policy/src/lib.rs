//! The policy interfaces and their native reference implementations.
//!
//! Each built-in policy exists twice: as a component under `plugins/`, which normally runs, and
//! here, written for clarity from the same specification (`plugins/<name>/README.md`) with no
//! shared source. The two agree bit for bit, and the native one is the fallback when the component
//! fails.

#![forbid(unsafe_code)]

pub mod balancer;
pub mod builtin;
pub mod config;
mod endpoint_table;
pub mod failure;
pub mod native;

pub use balancer::{Balancer, Descriptor, Fault, Feature, Observation, Outcome, Slot, Snapshot};
pub use native::{by_name, open};
