//! Workflows in agents: the services behind `quorate:workflow` and `quorate:session`.

use quorate_types::progress::Progress;
use quorate_types::run::Pause;
use quorate_types::service::{Publication, StateQuery};
use quorate_types::session::StatePage;
use quorate_types::task_event::EventsPublished;
use quorate_types::worker::Deferral;
use quorate_types::workflow::{JournalPage, JournalWrite, JournalWritten, Signal};
use quorate_types::{RequestError, TaskId, TaskSpec, Token};

use super::actions::Action;

/// The journals of an agent's tasks. Requests are repeated for as long as the cluster is
/// unavailable, until the work is dropped.
pub trait JournalEnv: Send + Sync {
    /// Returns the spec of the agent's task.
    fn spec(&self, task: TaskId) -> Action<'_, TaskSpec>;

    /// Checks a child as the log will, so that a bad one fails alone and not with its whole write.
    fn check_child(&self, spec: &TaskSpec) -> Result<(), RequestError>;

    /// Reads a page of the journal of the agent's task.
    fn read(&self, task: TaskId, after: u64) -> Action<'_, JournalPage>;

    /// Commits a write to the journal of the agent's task. The caller repeats it after `Busy`.
    fn write(&self, write: JournalWrite) -> Action<'_, JournalWritten>;

    /// Reads the state that the agent's turn began with.
    fn state(&self, task: TaskId, token: Token, query: StateQuery) -> Action<'_, StatePage>;

    /// Hands events to the task's readers, without storing them.
    fn publish(&self, publication: Publication) -> Action<'_, EventsPublished>;

    /// Tries once to hand the progress to the shard's leader, which keeps it while the task waits.
    fn keep_progress(&self, task: TaskId, token: Token, progress: Progress) -> Action<'_, ()>;

    /// Ends the lease of the agent's task without a failure.
    fn defer(&self, deferral: Deferral) -> Action<'_, ()>;

    /// Ends an attempt, and pauses its run.
    fn pause(&self, pause: Pause) -> Action<'_, ()>;

    /// Whether the cluster has feature level 28, from which the run of a plugin pauses on failure.
    /// Below it, a node of release 0.1.0 may get the next attempt.
    fn has_safe_defaults(&self) -> bool;

    /// Whether the node is about to stop.
    fn is_stopping(&self) -> bool;

    /// Signals a task, if it is in the agent's namespace.
    fn signal(&self, signal: Signal) -> Action<'_, ()>;
}
