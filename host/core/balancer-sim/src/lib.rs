//! A discrete-event simulator that evaluates a balancing policy under load before it goes live. All
//! compared policies get the same arrivals.
//!
//! * [`scenario`]: the scenarios and their parameters.
//! * `distributions`, `arrivals`: seeded requests, in integer arithmetic.
//! * `endpoint`: a server with limited concurrency and a bounded queue.
//! * `table`: the endpoints as a policy sees them.
//! * `caller`: a node that drives a policy instance as a router does.
//! * `engine`: the event loop of one run.
//! * [`stats`]: statistics of one or several runs.
//! * [`comparison`], [`chart`]: the ranking of policies, and its SVG rendering.
//! * [`failure`]: a separate model with retries, which compares failure policies.
//! * [`replay`]: runs a policy on decisions that were recorded in a live cluster.
//! * [`trace`]: runs a policy on a trace of LLM requests, over backends with prefix caches.
//!
//! Balancers run without network latency or retries, so results differ only by their choices.

#![forbid(unsafe_code)]

mod arrivals;
mod caller;
pub mod chart;
pub mod comparison;
mod distributions;
mod endpoint;
mod engine;
pub mod failure;
pub mod replay;
pub mod scenario;
#[cfg(test)]
mod scripted;
pub mod stats;
mod table;
#[cfg(test)]
mod tests;
pub mod trace;

pub use chart::Chart;
pub use comparison::{ComparedPolicy, Comparison, PolicyResult};
pub use engine::RunError;
pub use replay::{Input, Replay, ReplayError, Took, Unrecorded};
pub use scenario::{Scenario, Setup};
pub use stats::{RunStats, Spread};
