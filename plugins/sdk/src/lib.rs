//! SDK for writing Quorate plugins in Rust: implement one trait and call one macro.
//!
//! - Balancers are one function, or implement [`routing::Policy`], and call [`export_routing!`].
//! - Balancers that only weigh load can implement [`balancer::Balancer`] and call
//!   [`export_balancer!`] instead, which makes each pick cheaper.
//! - Agents implement [`agent::Agent`] and call [`export_agent!`].
//! - Failure policies implement [`failure_handling::FailurePolicy`] and call
//!   [`export_failure_handler!`].
//!
//! The SDK handles the rest of the WIT contract: validating input, mapping slots to indexes,
//! counting observations and transferring bytes. Policies built with it import only types.

#![warn(clippy::std_instead_of_core)]

pub mod agent;
pub mod balancer;
mod bindings;
pub mod choices;
pub mod config;
pub mod failure_handling;
pub mod leadership;
pub mod metrics;
pub mod reward;
pub mod routing;
pub mod session;
pub mod splitmix;
pub mod tournament;
pub mod workflow;

pub use bindings::batching::quorate::common::types::{Fault, Outcome, Slot, Snapshot};
pub use choices::Choices;
pub use config::Config;
pub use splitmix::SplitMix64;
pub use tournament::Tournament;

/// Internal items used by the export macros.
#[doc(hidden)]
pub mod exported {
    pub use crate::bindings::{agent, balancing, batching, handling};
}

/// Creates a fault for invalid input, which is not retried.
pub fn invalid(why: &str) -> Fault {
    Fault::Invalid(why.into())
}
