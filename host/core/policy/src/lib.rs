//! The policy interfaces and their native reference implementations.
//!
//! Each built-in policy exists twice: as a component under `plugins/`, which normally runs, and
//! here, written for clarity from the same specification (`plugins/<name>/README.md`) with no
//! shared source. The two agree bit for bit, and the native one is the fallback when the component
//! fails.

#![forbid(unsafe_code)]

pub mod balancer;
pub mod bandit;
pub mod bounded_hash;
mod choices;
pub mod failure;
pub mod least_connections;
pub mod least_used;
pub mod load_aware;
pub mod native;
pub mod peak_ewma;
pub mod prequal;
pub mod q_learning;
mod reward;
pub mod round_robin;
mod seats;
pub mod softmax;
pub mod weighted;

pub use balancer::{Balancer, Descriptor, Fault, Feature, Observation, Outcome, Slot, Snapshot};
pub use native::{by_name, open};
