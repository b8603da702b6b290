//! Health, logs, metrics and traces.

mod health;
mod log_levels;
mod metrics;
mod prometheus;
mod traces;
mod tracing;
