//! Tests of the system state machine.

mod council;
mod members;
mod plugin_registry;
mod registration;
mod rollouts;
mod standby;
