//! Health, logs, metrics and traces.

mod collector;
mod health;
mod log_levels;
mod metrics;
mod prometheus;
mod run_traces;
mod traces;
mod tracing;
