//! Gossip keys: the available, eventually consistent counterpart of the key-value store.
//!
//! Every node holds all keys in memory and serves them without asking another node. Concurrent
//! writes of a key are kept side by side as *siblings*, until a write that has seen them replaces
//! them.

mod clock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::clock::{Clock, Dot, Writer};
use crate::error::{RequestError, check_size};
use crate::kv::{Value, check_key};

/// Maximum value, bytes. A key travels between nodes with all of its siblings.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

/// Maximum siblings that a write may leave in a key. Concurrent writes at other nodes can add more.
pub const SIBLINGS_MAX: usize = 32;

/// Maximum size of those siblings together, bytes.
pub const SIBLINGS_BYTES_MAX: usize = 256 << 10;

/// Maximum writers in the clock of a key.
pub const CLOCK_WRITERS_MAX: usize = 1024;

/// Maximum distance by which a counter in a client's clock may be ahead of the node's knowledge.
pub const CLOCK_LEAD_MAX: u64 = 1 << 32;

/// Maximum lifetime of an expiring value, milliseconds: a year.
pub const TTL_MS_MAX: u64 = 365 * 86_400_000;

/// Maximum writes in one batch. A batch holds the node's gossip keys for about a millisecond.
pub const BATCH_MAX: usize = 1024;

/// A put or a delete.
///
/// ```
/// # use quorate_types::gossip::GossipWrite;
/// let status = GossipWrite::put("status/indexer", "busy").last_writer_wins().ttl_ms(5_000);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct GossipWrite {
    /// The key, with the syntax of a key in the key-value store.
    pub key: String,
    /// The value of a put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// Whether the write is a delete, which has no value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delete: bool,
    /// The clock that the writer has read. The write replaces the values that were read with it.
    /// Without a clock, the write replaces all values that the node holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<Clock>,
    /// Last-writer-wins: the put replaces all values that the node holds, and of several such puts
    /// that are concurrent, reads return only the latest by wall clock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lww: bool,
    /// The value's lifetime, milliseconds.
    #[schemars(schema_with = "crate::base::schema::optional_millis")]
    #[serde(deserialize_with = "crate::parse::de::millis")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

impl GossipWrite {
    /// A put that replaces the values that the node holds.
    pub fn put(key: impl Into<String>, value: impl Into<bytes::Bytes>) -> Self {
        Self { value: Some(Value(value.into())), delete: false, ..Self::delete(key) }
    }

    /// A delete of the values that the node holds.
    pub fn delete(key: impl Into<String>) -> Self {
        Self { key: key.into(), value: None, delete: true, clock: None, lww: false, ttl_ms: None }
    }

    /// Replaces exactly the values that were read with `clock`.
    #[must_use]
    pub fn replacing(self, clock: Clock) -> Self {
        Self { clock: Some(clock), ..self }
    }

    /// Resolves conflicts by wall clock instead of keeping siblings.
    #[must_use]
    pub fn last_writer_wins(self) -> Self {
        Self { lww: true, ..self }
    }

    /// Makes the value expire.
    #[must_use]
    pub fn ttl_ms(self, ttl_ms: u64) -> Self {
        Self { ttl_ms: Some(ttl_ms), ..self }
    }

    /// Checks everything that does not depend on the key's state.
    pub fn check(&self) -> Result<(), RequestError> {
        let invalid = |reason: &str| Err(RequestError::Invalid(reason.to_owned()));
        check_key(&self.key)?;
        match (&self.value, self.delete) {
            (Some(value), false) => check_size("the value", value.0.len(), VALUE_BYTES_MAX)?,
            (None, true) if self.lww || self.ttl_ms.is_some() => {
                return invalid("a delete takes neither `lww` nor `ttl_ms`");
            }
            (None, true) => {}
            (Some(_), true) | (None, false) => {
                return invalid("a write needs either a `value` or `\"delete\": true`");
            }
        }
        match self.ttl_ms {
            Some(ms) if !(1..=TTL_MS_MAX).contains(&ms) => {
                invalid(&format!("the TTL is {ms} ms, but must be 1 to {TTL_MS_MAX} ms"))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GossipWritten {
    /// The number of values that the key now has at this node.
    pub siblings: usize,
    /// The clock for the writer's next write. It is absent if the key has other values, which the
    /// writer must read before it replaces them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<Clock>,
}

/// A key as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GossipEntry {
    /// The key.
    pub key: String,
    /// The distinct concurrent values, in the same order at every node. In a watch, an empty list
    /// means that the key was deleted or has expired.
    pub values: Vec<Value>,
    /// The clock that a write passes to replace these values.
    pub clock: Clock,
}

/// A page of keys, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GossipPage {
    /// The keys.
    pub entries: Vec<GossipEntry>,
    /// The cursor of the next page, if there may be one. A short page can have a next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}
