//! Workflows: a task's journal of named entries that each settle once, and the requests about it.

pub mod note;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{TaskId, Token};
use crate::task::{Payload, Submission, TaskState};
use crate::task_event::NewEvent;
use crate::time::Time;

/// Maximum entries in one journal.
pub const JOURNAL_ENTRIES_MAX: u32 = 50_000;
/// Maximum inline values of the steps and signals in one journal, bytes.
pub const JOURNAL_BYTES_MAX: u64 = 64 << 20;
/// Maximum name of an entry, bytes.
pub const ENTRY_NAME_BYTES_MAX: usize = 256;
/// Maximum types of one step's value, bytes.
pub const TYPES_BYTES_MAX: usize = 64 << 10;
/// Maximum entries in one write, and tasks in one graph.
pub const WRITE_ENTRIES_MAX: usize = 1024;
/// Maximum names in one wait, and dependencies in one graph.
pub const WAIT_NAMES_MAX: usize = 10_000;
/// Maximum encoded write or graph, bytes, which leaves space in a log command.
pub const WRITE_BYTES_MAX: usize = 3 << 19;
/// Maximum number of a task's ancestors.
pub const DEPTH_MAX: u32 = 128;
/// Maximum sleep, timeout or grace period, milliseconds: ten years.
pub const TIMER_MS_MAX: u64 = 3653 * 24 * 3600 * 1000;

/// The entry that a graceful cancel adds.
pub const ENTRY_CANCEL: &str = "$cancel";
/// The step in which a worker records where a graceful cancel interrupted the handler.
pub const ENTRY_INTERRUPTED: &str = "$interrupted";

/// The party that settles an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EntryKind {
    /// The lease holder.
    Step,
    /// The end of a task that this entry created.
    Child,
    /// An outside request, or its timeout.
    Signal,
    /// Time.
    Sleep,
    /// The end of a task that was submitted together with this one.
    Dependency,
    /// A graceful cancel.
    Cancel,
}

impl EntryKind {
    /// The name in JSON. State digests cover it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Step => "step",
            Self::Child => "child",
            Self::Signal => "signal",
            Self::Sleep => "sleep",
            Self::Dependency => "dependency",
            Self::Cancel => "cancel",
        }
    }
}

impl fmt::Display for EntryKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An entry of a task's journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JournalEntry {
    /// The name, which is unique in the journal.
    pub name: String,
    /// The party that settles the entry.
    pub kind: EntryKind,
    /// The position of the entry's latest change, from 1.
    pub seq: u64,
    /// The time at which the entry was created, or its step started.
    pub created: Time,
    /// The time at which the entry settled; absent while it is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<Time>,
    /// The result of the step or the task, or the signal's value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Payload>,
    /// The types that the encoding of the step's value has lost, in its writer's notation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub types: Option<String>,
    /// The reason why the step or the task did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the signal's timeout passed first.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub timed_out: bool,
    /// The child or the dependency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// The end of the sleep, the timeout or the grace period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<Time>,
}

impl JournalEntry {
    /// Whether this is a signal that arrived before any wait for it.
    pub fn is_early_signal(&self) -> bool {
        // A wait creates its entry first, and the signal settles it later.
        self.kind == EntryKind::Signal && self.value.is_some() && self.settled == Some(self.created)
    }

    /// Whether the handler created this entry, as a step, a child or a wait.
    pub fn is_from_handler(&self) -> bool {
        !self.name.starts_with('$') && self.kind != EntryKind::Dependency && !self.is_early_signal()
    }
}

/// The entries that changed after some `seq`, in that order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JournalPage {
    /// The entries.
    pub entries: Vec<JournalEntry>,
    /// Whether further entries follow the last of these.
    pub more: bool,
}

/// The answer to a write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JournalWritten {
    /// Whether the task is suspended, which has ended the lease.
    pub suspended: bool,
    /// The entries that changed after the write's `after`, in that order.
    pub entries: Vec<JournalEntry>,
    /// Whether further entries follow the last of these.
    pub more: bool,
}

/// A wait for entries to settle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Wait {
    /// The entries' names.
    #[schemars(length(min = 1, max = WAIT_NAMES_MAX))]
    pub on: Vec<String>,
    /// The number of them that must have settled; all if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub need: Option<u32>,
}

/// An entry that a lease holder adds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewEntry {
    /// The entry's name.
    pub name: String,
    /// The entry's content.
    pub content: EntryContent,
    /// For a step that ran beside others, the highest `seq` that the writer had read at its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_after: Option<u64>,
    /// For a failed step, the facts that a replay needs. They become the entry's value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// For a step's value, the types that its encoding has lost. Requires feature level 28.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub types: Option<String>,
    /// For a save, the lists of which it has only the new items. Requires feature level 28.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extends: Option<Box<SaveExtension>>,
}

/// Makes a save add to the lists that the turn has saved before, instead of replacing them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveExtension {
    /// The name of the turn's latest save.
    pub save: String,
    /// The keys of `append` whose items follow the saved ones.
    pub keys: Vec<String>,
}

impl NewEntry {
    /// Creates an entry without the optional fields.
    pub const fn new(name: String, content: EntryContent) -> Self {
        Self { name, content, began_after: None, cause: None, types: None, extends: None }
    }
}

/// The content of a [`NewEntry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum EntryContent {
    /// A step that has run.
    Step {
        /// The step's value or error.
        result: Result<Payload, String>,
        /// The time that the step took, milliseconds.
        took_ms: u64,
    },
    /// A new task.
    Child {
        /// The task. The ledger ignores the nonce, and sets the namespace and the trace.
        submission: Box<Submission>,
        /// Whether the task outlives its parent.
        detached: bool,
    },
    /// A signal to wait for.
    Signal {
        /// The time after which the entry settles without a value, milliseconds.
        timeout_ms: Option<u64>,
    },
    /// A timer.
    Sleep {
        /// The timer's length, milliseconds.
        sleep_ms: u64,
    },
    /// A message to a session, which is recorded as a step with an empty value. The ledger ignores
    /// the nonce, and sets the namespace and the trace.
    Send(Box<Submission>),
    /// Changes and appends to a session's state, which stay even if the turn fails. `None` deletes
    /// its key.
    Save(BTreeMap<String, Option<Payload>>, BTreeMap<String, Payload>),
}

impl EntryContent {
    /// The kind of the entry that this creates.
    pub const fn kind(&self) -> EntryKind {
        match self {
            Self::Step { .. } | Self::Send(_) | Self::Save(..) => EntryKind::Step,
            Self::Child { .. } => EntryKind::Child,
            Self::Signal { .. } => EntryKind::Signal,
            Self::Sleep { .. } => EntryKind::Sleep,
        }
    }
}

/// A lease holder's atomic change to its task's journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JournalWrite {
    /// The task.
    pub task: TaskId,
    /// The lease's fencing token.
    pub token: Token,
    /// The highest `seq` that the writer has read.
    pub after: u64,
    /// The entries to add. An existing name keeps what is stored.
    pub entries: Vec<NewEntry>,
    /// Failed children that the handler has dealt with, which a retry of the task leaves alone.
    pub handled: Vec<String>,
    /// The wait that ends the lease, unless it is already met.
    pub suspend: Option<Wait>,
    /// The events to store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<NewEvent>,
}

impl JournalWrite {
    /// Whether an entry has `types` or `extends`, or is a note that release 0.1.0 refuses.
    pub fn needs_safe_runs(&self) -> bool {
        self.entries.iter().any(|it| {
            let is_new_note =
                [note::LAST_WAIT, note::ONCE].iter().any(|new| it.name.starts_with(new));
            it.types.is_some() || it.extends.is_some() || is_new_note
        })
    }
}

/// A value for a task, from outside.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signal {
    /// The task.
    pub task: TaskId,
    /// The name of the entry that the signal settles.
    pub name: String,
    /// The value.
    pub value: Payload,
}

/// One of several tasks that are submitted together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GraphTask {
    /// The name by which other tasks refer to this one.
    pub name: String,
    /// The tasks that must complete first.
    pub after: Vec<String>,
    /// The task. The idempotency key or nonce of the first one identifies the whole graph.
    pub submission: Submission,
}

/// The result of submitting a graph.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GraphSubmitted {
    /// The tasks, by name.
    pub tasks: BTreeMap<String, TaskId>,
    /// Whether a graph with this idempotency key already existed.
    pub existed: bool,
}

/// The entries that a suspended task waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Waiting {
    /// The number of entries that must still settle.
    pub need: u32,
    /// The first few of the pending entries.
    pub on: Vec<String>,
}

/// A task's place in a workflow, and the size of its journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowSummary {
    /// The task that spawned this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<TaskId>,
    /// The task's name in its parent's journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The number of entries.
    pub entries: u32,
    /// The number of settled entries.
    pub settled: u32,
    /// Whether a graceful cancel is in progress.
    pub cancelling: bool,
}

/// The fields that workflows add to a task. Other tasks have neither.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowFields {
    /// Present if the task has a journal or a parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<WorkflowSummary>,
    /// Present while the task is suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
}

/// A task in a [`TaskTree`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TreeTask {
    /// The task.
    pub id: TaskId,
    /// The distance from the tree's first task.
    pub depth: u32,
    /// The lifecycle state.
    pub state: TaskState,
    /// The capabilities that the task requires.
    pub capabilities: Vec<String>,
    /// The time of submission.
    pub created: Time,
    /// The time at which the task finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<Time>,
    /// The start of the latest failure's reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Present if the task has a journal or a parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<WorkflowSummary>,
    /// Present while the task is suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
}

/// A task and those of its descendants that are still stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskTree {
    /// The tasks, depth first. Siblings are in the order of their creation.
    pub tasks: Vec<TreeTask>,
    /// Whether the limit left tasks out.
    pub truncated: bool,
}
