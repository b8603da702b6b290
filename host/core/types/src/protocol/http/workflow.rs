//! The bodies of the routes for journals, signals and graphs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{EventInput, TaskInput};
use crate::id::{TaskId, Token};
use crate::problem::Problem;
use crate::session::{StateAppends, StateChanges};
use crate::task::Payload;
use crate::workflow::{JournalWritten, SaveExtension, TIMER_MS_MAX, WRITE_ENTRIES_MAX, Wait};

/// A new entry. It has exactly one of `value`, `error`, `child`, `send`, `signal`, `sleep_ms` and
/// `state`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EntryInput {
    /// The name, which is unique in the journal.
    #[schemars(length(min = 1))]
    pub name: String,
    /// The result of a step.
    pub value: Option<Payload>,
    /// The error of a step, which the handler has caught.
    pub error: Option<String>,
    /// The time that the step took, milliseconds.
    pub took_ms: Option<u64>,
    /// For a step that ran beside others, the highest `seq` that the writer had read at its start.
    pub began_after: Option<u64>,
    /// For a step's error, the facts that a replay needs. They are read back as the entry's `value`.
    pub cause: Option<String>,
    /// For a step's value, the types that its encoding has lost. Only the writer's library reads them.
    pub types: Option<String>,
    /// A task to spawn.
    pub child: Option<TaskInput>,
    /// Whether the child outlives its parent.
    #[serde(default)]
    pub detached: bool,
    /// A turn to send to the session that it names.
    pub send: Option<TaskInput>,
    /// Whether the entry waits for a signal.
    #[serde(default)]
    pub signal: bool,
    /// The time after which the wait for the signal ends, milliseconds.
    #[schemars(range(max = TIMER_MS_MAX))]
    pub timeout_ms: Option<u64>,
    /// The length of a sleep, milliseconds.
    #[schemars(range(max = TIMER_MS_MAX))]
    pub sleep_ms: Option<u64>,
    /// For the note `$save/PLACE/N`, the new values of the session's state. `null` deletes its key.
    pub state: Option<StateChanges>,
    /// With `state`, a JSON array for each list of all items that the turn has added to it.
    #[serde(default)]
    pub append: StateAppends,
    /// With `state`, the lists of which `append` has only the items since the previous save.
    pub extends: Option<Box<SaveExtension>>,
}

/// A write to a journal: `POST /v1/tasks/{id}/journal`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WriteJournal {
    /// The task. A write in a batch needs this.
    pub task: Option<TaskId>,
    /// The lease's token.
    pub token: Token,
    /// The highest `seq` that the writer has read.
    #[serde(default)]
    pub after: u64,
    /// The entries to add. An existing name keeps what is stored.
    #[serde(default)]
    #[schemars(length(max = WRITE_ENTRIES_MAX))]
    pub entries: Vec<EntryInput>,
    /// Failed children that the handler has dealt with, which a retry of the task leaves alone.
    #[serde(default)]
    pub handled: Vec<String>,
    /// The wait that ends the lease, unless it is already met.
    pub suspend: Option<Wait>,
    /// The events to store: those of these steps, and those from outside any step.
    #[serde(default)]
    pub events: Vec<EventInput>,
}

/// Independent writes to journals: `POST /v1/tasks:journal`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WriteJournals {
    /// The writes.
    #[schemars(length(max = WRITE_ENTRIES_MAX))]
    pub writes: Vec<WriteJournal>,
}

/// The outcome of one write in a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JournalOutcome {
    /// The write is committed.
    Written(JournalWritten),
    /// The write failed.
    Problem(Problem),
}

/// The response to [`WriteJournals`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JournalOutcomes {
    /// One outcome per write, in request order.
    pub results: Vec<JournalOutcome>,
}

/// A signal: `PUT /v1/tasks/{id}/signals/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendSignal {
    /// The value; empty if omitted.
    #[serde(default)]
    pub value: Payload,
}

/// An operator's answer for a step: `PUT /v1/tasks/{id}/steps/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SupplyResult {
    /// The step's result, which is JSON and must be inline.
    pub value: Payload,
}

/// The response to `POST /v1/tasks:skip-time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimeSkipped {
    /// The time that was skipped, milliseconds. It ends at the next timer.
    pub skipped_ms: u64,
}

/// One task of a [`GraphInput`].
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GraphTaskInput {
    /// The name by which other tasks refer to this one.
    #[schemars(length(min = 1))]
    pub name: String,
    /// The tasks that must complete first.
    #[serde(default)]
    pub after: Vec<String>,
    /// The task.
    pub task: TaskInput,
}

/// Tasks that run after each other: `POST /v1/tasks:graph`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GraphInput {
    /// The tasks, in any order.
    #[schemars(length(min = 1, max = WRITE_ENTRIES_MAX))]
    pub tasks: Vec<GraphTaskInput>,
}
