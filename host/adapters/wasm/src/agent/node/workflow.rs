//! The services of a node that the workflows of its agents need.

use quorate_types::worker::Deferral;
use quorate_types::workflow::Signal;
use quorate_types::{RequestError, TaskId, TaskSpec};

use super::actions::Action;

/// The services for workflows beside [`AgentEnv::serve`](crate::AgentEnv::serve). Requests are
/// repeated for as long as the cluster is unavailable, until the work is dropped.
pub trait JournalEnv: Send + Sync {
    /// Returns the spec of the agent's task.
    fn spec(&self, task: TaskId) -> Action<'_, TaskSpec>;

    /// Checks a child as the log will, so that a bad one fails alone and not with its whole write.
    fn check_child(&self, spec: &TaskSpec) -> Result<(), RequestError>;

    /// Ends the lease of the agent's task without a failure.
    fn defer(&self, deferral: Deferral) -> Action<'_, ()>;

    /// Whether the cluster has feature level 28, from which the run of a plugin pauses on failure.
    /// Below it, a node of release 0.1.0 may get the next attempt.
    fn has_safe_defaults(&self) -> bool;

    /// Whether the node is about to stop.
    fn is_stopping(&self) -> bool;

    /// Signals a task, if it is in the agent's namespace.
    fn signal(&self, signal: Signal) -> Action<'_, ()>;
}
