//! Durable workflows and sessions, on the worker core that the node runs.

pub(super) mod attempt;
pub(super) mod worker_core;
pub(super) mod workflow_calls;
