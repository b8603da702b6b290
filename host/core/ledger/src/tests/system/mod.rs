//! Tests of the system state machine.

mod access;
mod backups;
mod call_tokens;
mod council;
pub(super) mod deployments;
mod members;
mod plugin_registry;
mod registration;
mod restrictions;
mod rollouts;
mod rotation;
mod secrets;
mod standby;
mod swarms;
