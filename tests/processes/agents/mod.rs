//! Hosted agents, their deployments, the registry and swarms.

mod actions;
mod deployments;
mod hosted;
mod interfaces;
mod registry;
mod swarms;
