//! The state of one key: its concurrent values, and the clock of all writes that it reflects.

use bytes::Bytes;
use quorate_types::Time;
use quorate_types::gossip::{Clock, Dot};
use quorate_types::kv::Value;

/// Memory beside the key, for its slot in the map and its timer.
const ENTRY_OVERHEAD: usize = 256;
const DOT_BYTES: usize = 32;
const SIBLING_OVERHEAD: usize = 112;

/// The value of one write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sibling {
    pub(crate) dot: Dot,
    pub(crate) value: Bytes,
    /// The writer's wall clock, for a last-writer-wins put.
    pub(crate) lww: Option<Time>,
    /// The deadline on this node's monotonic clock. Frames carry the remaining time.
    pub(crate) expires: Option<Time>,
}

impl Sibling {
    pub(crate) fn is_live(&self, now: Time) -> bool {
        self.expires.is_none_or(|deadline| now < deadline)
    }
}

/// A key's state. An entry without siblings is a tombstone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Covers the dot of every sibling.
    pub(crate) clock: Clock,
    /// Ordered by dot.
    pub(crate) siblings: Vec<Sibling>,
}

impl Entry {
    pub(crate) fn sibling(&self, dot: Dot) -> Option<&Sibling> {
        let at = self.siblings.binary_search_by_key(&dot, |sibling| sibling.dot).ok()?;
        self.siblings.get(at)
    }

    /// Joins two states. A sibling survives unless one side has seen it and no longer holds it.
    /// `is_seen` names further writes that this side has seen, beyond its clock.
    pub(crate) fn merged(&self, mut other: Self, is_seen: impl Fn(Dot) -> bool) -> Self {
        other.siblings.retain_mut(|theirs| match self.sibling(theirs.dot) {
            Some(own) => {
                let expires = own.expires.into_iter().chain(theirs.expires).min();
                *theirs = Sibling { expires, ..own.clone() };
                true
            }
            None => !self.clock.covers(theirs.dot) && !is_seen(theirs.dot),
        });
        let concurrent = self.siblings.iter().filter(|own| !other.clock.covers(own.dot));
        other.siblings.extend(concurrent.cloned());
        other.siblings.sort_unstable_by_key(|sibling| sibling.dot);
        other.clock.join(&self.clock);
        other
    }

    /// The values that a read returns. Last-writer-wins is decided here and not in the merge, so
    /// that only writes ever remove a sibling.
    pub(crate) fn values(&self, now: Time) -> Vec<Value> {
        let live = || self.siblings.iter().filter(|sibling| sibling.is_live(now));
        let winner = live().filter_map(|sibling| Some((sibling.lww?, sibling.dot))).max();
        let mut values: Vec<Value> = Vec::new();
        for sibling in live() {
            let has_lost = sibling.lww.is_some_and(|at| Some((at, sibling.dot)) != winner);
            if !has_lost && values.iter().all(|value| value.0 != sibling.value) {
                values.push(Value(sibling.value.clone()));
            }
        }
        values
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.siblings.iter().map(|sibling| sibling.value.len()).sum()
    }

    /// The memory that the entry takes under `key`, which also bounds its size in a frame.
    pub(crate) fn bytes(&self, key: &str) -> usize {
        if self.clock.dots().is_empty() && self.siblings.is_empty() {
            return 0;
        }
        let (dots, siblings) = (self.clock.dots().len(), self.siblings.len());
        ENTRY_OVERHEAD
            + key.len()
            + dots * DOT_BYTES
            + siblings * SIBLING_OVERHEAD
            + self.value_bytes()
    }
}
