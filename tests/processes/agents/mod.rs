//! Hosted agents, their deployments, the registry and swarms.

mod actions;
mod back_pressure;
mod deployments;
mod drains;
mod egress;
mod files;
mod hosted;
mod hosted_routing;
mod interfaces;
mod mock;
mod passthrough;
pub(crate) mod programs;
mod redaction;
mod registry;
mod safe_workflows;
pub(crate) mod secrets;
mod sessions;
mod source;
mod streams;
mod swarms;
mod workflows;
