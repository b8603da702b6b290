//! The events that tasks emit for their readers.
//!
//! A session has one *stream* of events, and so does each task that is no turn. At most one attempt
//! writes to a stream at a time, and each attempt has a *block* of offsets to itself. So an event's
//! offset is known when it is emitted, and is the same whether it is read live or from storage.

use std::fmt;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::{RequestError, check_size};
use crate::id::TaskId;
use crate::limits::INLINE_BYTES_MAX;
use crate::task::{Payload, TaskState};

/// Maximum events of one attempt, including its drops.
pub const EVENT_SEQ_MAX: u32 = 999_990;
/// Maximum size of the events in one request, and so of one step's, bytes.
pub const EVENT_BATCH_BYTES_MAX: usize = 1 << 20;
/// The size that each event adds to its data under [`EVENT_BATCH_BYTES_MAX`].
pub const EVENT_OVERHEAD_BYTES: usize = 16;

/// An event that a lease holder emits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u32, Bytes, bool)", into = "(u32, Bytes, bool)")]
pub struct NewEvent {
    /// The event's number in its attempt, from 1.
    pub seq: u32,
    /// The content.
    pub data: Bytes,
    /// Whether a step emitted it. A replay emits the others again, and must leave those out.
    pub in_step: bool,
}

impl From<(u32, Bytes, bool)> for NewEvent {
    fn from((seq, data, in_step): (u32, Bytes, bool)) -> Self {
        Self { seq, data, in_step }
    }
}

impl From<NewEvent> for (u32, Bytes, bool) {
    fn from(event: NewEvent) -> Self {
        (event.seq, event.data, event.in_step)
    }
}

impl NewEvent {
    /// The size that counts against [`EVENT_BATCH_BYTES_MAX`].
    pub const fn size(&self) -> usize {
        EVENT_OVERHEAD_BYTES + self.data.len()
    }
}

fn check_seq(seq: u32) -> Result<(), RequestError> {
    if (1..=EVENT_SEQ_MAX).contains(&seq) {
        return Ok(());
    }
    let reason = format!("an event's `seq` is {seq}; it must be from 1 to {EVENT_SEQ_MAX}");
    Err(RequestError::Invalid(reason))
}

/// Validates the events of one request.
pub fn check_events(events: &[NewEvent]) -> Result<(), RequestError> {
    for event in events {
        check_seq(event.seq)?;
        check_size("an event", event.data.len(), INLINE_BYTES_MAX)?;
    }
    let bytes = events.iter().map(NewEvent::size).sum();
    check_size("the list of events", bytes, EVENT_BATCH_BYTES_MAX)
}

/// A lease holder's withdrawal of events that it will never store, because their step has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EventDrop {
    /// The drop's own number, which it takes like an event.
    pub seq: u32,
    /// The first and the last `seq` of each range of withdrawn events.
    pub ranges: Vec<[u32; 2]>,
}

impl EventDrop {
    /// Validates the numbers.
    pub fn check(&self) -> Result<(), RequestError> {
        check_seq(self.seq)?;
        let is_valid = |[first, last]: &[u32; 2]| 1 <= *first && first <= last && *last < self.seq;
        if self.ranges.iter().all(is_valid) {
            return Ok(());
        }
        Err(RequestError::Invalid(format!(
            "each range of the drop {} must be [FIRST, LAST] of earlier events",
            self.seq
        )))
    }
}

/// The answer to a lease holder that has published events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventsPublished {
    /// The first `seq` that the leader lacks. Readers get no later event until it arrives.
    pub next: u32,
    /// The number of events that the task has stored from outside its steps.
    pub stored_outside_steps: u64,
}

/// The meaning of a [`TaskEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum TaskEventKind {
    /// A handler has emitted `data`.
    Data,
    /// The events in `dropped` were not stored, so the reader must forget them.
    Drop,
    /// The task has ended in `state`.
    End,
    /// A kind of a later release, which the reader should skip.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl TaskEventKind {
    /// The name in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Drop => "drop",
            Self::End => "end",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for TaskEventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An event of a task or a session, as readers get it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TaskEvent {
    /// The position in the stream. Offsets rise, with gaps.
    pub offset: u64,
    /// The meaning.
    pub kind: TaskEventKind,
    /// The task that emitted the event, or ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// The emitted content, which is never a blob.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Payload>,
    /// The first and the last offset of each range to forget. The reader may not have them all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<[u64; 2]>,
    /// The state in which the task ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskState>,
    /// The start of the reason why the task became a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl TaskEvent {
    const fn new(offset: u64, kind: TaskEventKind, task: Option<TaskId>) -> Self {
        Self { offset, kind, task, data: None, dropped: Vec::new(), state: None, error: None }
    }

    /// Creates an event of the kind `data`.
    pub fn emitted(offset: u64, task: TaskId, data: Bytes) -> Self {
        let data = Some(Payload::Inline(data));
        Self { data, ..Self::new(offset, TaskEventKind::Data, Some(task)) }
    }

    /// Creates an event of the kind `drop`.
    pub fn dropping(offset: u64, dropped: Vec<[u64; 2]>) -> Self {
        Self { dropped, ..Self::new(offset, TaskEventKind::Drop, None) }
    }

    /// Creates an event of the kind `end`.
    pub fn ended(offset: u64, task: TaskId, state: TaskState, error: Option<String>) -> Self {
        Self { state: Some(state), error, ..Self::new(offset, TaskEventKind::End, Some(task)) }
    }

    /// An estimate of the event's encoding, bytes.
    pub fn size(&self) -> usize {
        /// The encoding of an event or of a dropped range, apart from its content.
        const ITEM_BYTES: usize = 64;

        let content = self.bytes().len() + self.error.as_ref().map_or(0, String::len);
        ITEM_BYTES * (1 + self.dropped.len()) + content
    }

    /// The emitted content, which is empty for the other kinds.
    pub fn bytes(&self) -> &[u8] {
        if let Some(Payload::Inline(bytes)) = &self.data { bytes } else { &[] }
    }

    /// Whether this event tells the reader to forget the one at `offset`.
    pub fn drops(&self, offset: u64) -> bool {
        self.dropped.iter().any(|[first, last]| (*first..=*last).contains(&offset))
    }
}
