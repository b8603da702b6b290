//! Tests of the system state machine.

mod access;
pub(super) mod backups;
pub(super) mod call_tokens;
pub(super) mod council;
pub(super) mod deployments;
pub(super) mod members;
pub(super) mod plugin_registry;
pub(super) mod registration;
mod restrictions;
pub(super) mod rollouts;
mod rotation;
pub(super) mod secrets;
mod standby;
mod standing;
mod swarms;
