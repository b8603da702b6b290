//! The packs that hold the state and the events of sessions on disk, and the values of journals.

use serde::{Deserialize, Serialize};

use crate::id::{Digest, TaskId};
use crate::session::SessionId;

/// A durable pack, and the parts that it holds. They are of one namespace, and of one kind of span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionPack {
    /// The pack's blob.
    pub digest: Digest,
    /// Each part, with the bytes that it takes in the file.
    pub parts: Vec<(SessionPart, u32)>,
}

/// Some data that moves to disk and back as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionPart {
    /// The data.
    pub span: Span,
    /// The checksum of the data when it was written. Data that has changed since stays in memory.
    pub checksum: u64,
}

/// The data of a part. A range includes both ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Span {
    /// The inline values of a session's state, from one key to another.
    State(SessionId, String, String),
    /// A session's events from one offset to another, at which a turn ends.
    Events(SessionId, u64, u64),
    /// The value of one entry of a task's journal.
    Value(TaskId, String),
}
