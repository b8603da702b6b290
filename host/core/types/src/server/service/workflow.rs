//! The requests about workflows.

use bytes::Bytes;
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
    /// Lists the matching tasks.
    Search(TaskSearch, Consistency),
    /// Retries a task without this entry of its journal, and without those that began after it.
    RetryFrom(TaskId, String),
    /// Moves an idle namespace's timers forward by up to this many milliseconds.
    SkipTime(String, u64),
    /// Reads the parents and children of one page of tasks.
    Links(LinkQuery, Consistency),
    /// Removes up to [`LINKS_MAX`] tasks of one shard, unless that would leave a child behind.
    RemoveSubtrees(Vec<TaskId>),
    /// Retries the paused runs among these tasks.
    RetryPaused(TaskSelector),
    /// Cancels tasks, whose handlers get as long as they need to compensate.
    CancelAndCompensate(TaskSelector),
    /// Like `RetryFrom` for a step, which gets this result instead of running again.
    SupplyResult(TaskId, String, Bytes),
}

/// The most tasks in a [`LinkPage`] or a removal, which is the size of a filter's page.
pub const LINKS_MAX: usize = 1000;

/// The tasks whose links are read. They are all in one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkQuery {
    /// These tasks, whether or not they are stored. The page has at least the first.
    Tasks(Vec<TaskId>),
    /// The tasks that `RemoveTasks` would remove.
    Removable(TaskSelector),
    /// Like `Removable`, but a filter without a state also selects unfinished tasks.
    Selected(TaskSelector),
}

/// Whether a task can be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkState {
    /// The task has ended.
    Finished,
    /// The task has not ended.
    Unfinished,
    /// The task has expired or was removed.
    Purged,
    /// The task's pack is lost, so its labels and its children are unknown.
    Lost,
}

/// A task's place in its tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskLinks {
    /// The task.
    pub id: TaskId,
    /// Whether the task can be removed.
    pub state: LinkState,
    /// The task that spawned it.
    pub parent: Option<TaskId>,
    /// The parent's ancestors, nearest first, as far as they were recorded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<TaskId>,
    /// The children that are stored.
    pub children: Vec<TaskId>,
    /// The children that only the journal still names. Their own children may be stored.
    pub purged_children: Vec<TaskId>,
    /// Whether there may be further descendants, because the journal is gone or was rewound.
    pub is_partial: bool,
}

/// The answer to a [`LinkQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkPage {
    /// The tasks, in the order of the query.
    pub tasks: Vec<TaskLinks>,
    /// The namespace of the first task, if that is stored.
    pub namespace: Option<String>,
    /// The start of the next page.
    pub next: Option<TaskId>,
}
