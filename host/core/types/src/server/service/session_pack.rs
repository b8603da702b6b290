//! The packs that hold the state and the events of sessions on disk.

use serde::{Deserialize, Serialize};

use crate::id::Digest;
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

/// Some data of one session, which moves to disk and back as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionPart {
    /// The session.
    pub session: SessionId,
    /// The data.
    pub span: Span,
    /// The checksum of the data when it was written. Data that has changed since stays in memory.
    pub checksum: u64,
}

/// A range of a session's data, which includes both ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Span {
    /// The inline values of the state, from one key to another.
    State(String, String),
    /// The events from one offset to another, at which a turn ends.
    Events(u64, u64),
}
