//! Workflows in agents: the services behind `quorate:workflow`.

use quorate_types::worker::Deferral;
use quorate_types::workflow::{JournalPage, JournalWrite, JournalWritten, Signal};
use quorate_types::{RequestError, TaskDefinition, TaskId};

use super::actions::Action;

/// The journals of an agent's tasks. Requests are repeated for as long as the cluster is
/// unavailable, until the work is dropped.
pub trait JournalEnv: Send + Sync {
    /// Returns the spec of the agent's task.
    fn spec(&self, task: TaskId) -> Action<'_, TaskDefinition>;

    /// Checks a child as the log will, so that a bad one fails alone and not with its whole write.
    fn check_child(&self, spec: &TaskDefinition) -> Result<(), RequestError>;

    /// Reads a page of the journal of the agent's task.
    fn read(&self, task: TaskId, after: u64) -> Action<'_, JournalPage>;

    /// Commits a write to the journal of the agent's task.
    fn write(&self, write: JournalWrite) -> Action<'_, JournalWritten>;

    /// Ends the lease of the agent's task without a failure.
    fn defer(&self, deferral: Deferral) -> Action<'_, ()>;

    /// Signals a task, if it is in the agent's namespace.
    fn signal(&self, signal: Signal) -> Action<'_, ()>;
}
