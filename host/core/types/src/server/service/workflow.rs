//! The requests about workflows.

use serde::{Deserialize, Serialize};

use crate::id::TaskId;
use crate::query::Consistency;
use crate::queue::{TaskQuery, TaskSearch};
use crate::recovery::TaskSelector;
use crate::workflow::{GraphTask, JournalWrite, Signal};

/// A request about journals, or about the tasks that they connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkflowRequest {
    /// Adds entries, and may suspend the task.
    Write(JournalWrite),
    /// Settles a signal.
    Signal(Signal),
    /// Submits tasks that depend on each other.
    SubmitGraph(Vec<GraphTask>),
    /// Cancels tasks.
    Cancel {
        /// The tasks.
        selector: TaskSelector,
        /// The time that their handlers get to compensate, milliseconds.
        grace_ms: u64,
    },
    /// Reads a page of a journal.
    Journal {
        /// The task.
        task: TaskId,
        /// The page has the entries with a higher `seq`.
        after: u64,
        /// The read's consistency.
        consistency: Consistency,
    },
    /// Reads a task's descendants.
    Tree {
        /// The task.
        task: TaskId,
        /// Maximum tasks to return.
        limit: u32,
        /// The read's consistency.
        consistency: Consistency,
    },
    /// Reads the workflow fields of tasks from the node's applied state.
    Fields(Vec<TaskId>),
    /// Lists the matching tasks that have no parent.
    Roots(TaskQuery, Consistency),
    /// Lists the matching tasks. Requires feature level 26.
    Search(TaskSearch, Consistency),
    /// Retries a task without this entry of its journal, and without those that began after it.
    RetryFrom(TaskId, String),
    /// Moves an idle namespace's timers forward by up to this many milliseconds.
    SkipTime(String, u64),
}
