//! The changes that a compaction makes to the replicated state.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SessionPack;
use crate::id::{Digest, Index};
use crate::kv::ClientId;

/// Removes copies of deleted data from a group's state. Applying one twice changes nothing more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Erasure {
    /// Drops the changes of keys and locks up to this entry from the watch history.
    History(Index),
    /// Drops the content of these recorded responses. Their requests still never execute again.
    Responses(Vec<(ClientId, u64)>),
    /// Replaces a pack's file.
    Pack(PackRewrite),
    /// Moves the parts of a pack of sessions that are still in use to this new one.
    SessionPack(SessionPack),
}

/// A new file for a pack, which has only the tasks that the pack still lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PackRewrite {
    /// The pack's number in its shard.
    pub number: u32,
    /// The file that was read. A pack that has another file by now stays as it is.
    pub old: Digest,
    /// The new file, which is already durable.
    pub new: Digest,
    /// The positions, in the pack's list of blobs, of those that only removed tasks refer to.
    pub unused_blobs: Vec<usize>,
    /// The Bloom filter of the new file. The old one would confirm a guess at a removed label.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub filter: Bytes,
}
