//! The packs that hold the state and the events of sessions on disk, and the values of journals.

use serde::{Deserialize, Serialize};

use crate::id::{Digest, TaskId};
use crate::session::SessionId;
use crate::state_list::stored_key;

/// A durable pack, and the parts that it holds. They are of one namespace, and of one kind of span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionPack {
    /// The pack's blob.
    pub digest: Digest,
    /// Each part, with the bytes that it takes in the file.
    pub parts: Vec<(SessionPart, u32)>,
}

impl SessionPack {
    /// Whether it has a part that release 0.1.0 does not know.
    pub fn has_key_parts(&self) -> bool {
        self.parts.iter().any(|(part, _bytes)| matches!(part.span, Span::Key(_)))
    }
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
    /// The inline values of one key of a session's state. Requires feature level 28.
    Key(KeySpan),
}

/// Either the value under a key, or a range of the segments of its list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeySpan {
    /// The session.
    pub session: SessionId,
    /// The key that clients know.
    pub key: String,
    /// The highest number of a segment, or 0 for the value under the key.
    pub newest: u32,
    /// The lowest number.
    pub oldest: u32,
}

impl KeySpan {
    /// The lowest stored key.
    pub fn first(&self) -> String {
        stored_key(&self.key, self.newest)
    }

    /// The highest stored key.
    pub fn last(&self) -> String {
        stored_key(&self.key, self.oldest)
    }
}
