//! Tests of the system state machine.

mod access;
mod council;
mod members;
mod plugin_registry;
mod registration;
mod rollouts;
mod standby;
