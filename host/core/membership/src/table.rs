//! One owner's records, and delta merging.
//!
//! Each write takes the owner's next counter. A delta carries the latest record of every key that
//! changed in (`since`, `upto`], so it advances a table that is complete up to `since` to `upto`.
//! Digests compare that watermark, `seen`, and so reveal lost deltas. A deleted key remains as a
//! tombstone until the owner's next incarnation.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use quorate_types::{Incarnation, NodeId};

use crate::config::INCARNATION_AHEAD_MAX;
use crate::record::{
    INCARNATION_MAX, KEYS_MAX, Key, OWNER_BYTES_MAX, PublishError, Subject, VALUE_BYTES_MAX,
    Version,
};

/// Maximum accepted counter jump. An honest owner would need 49 days of partition at 1,000 writes
/// per second; a forged jump to the end of the range is rejected.
pub(crate) const COUNTER_AHEAD_MAX: u64 = 1 << 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Record<'b> {
    #[n(0)]
    pub(crate) counter: u64,
    #[n(1)]
    pub(crate) kind: u16,
    #[n(2)]
    pub(crate) id: u64,
    #[cbor(b(3), with = "minicbor::bytes")]
    pub(crate) value: Option<&'b [u8]>,
}

impl Record<'_> {
    fn key(&self) -> Key {
        Key { kind: self.kind, id: self.id }
    }
}

/// Changes to one owner's records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Delta<'b> {
    #[n(0)]
    pub(crate) owner: u64,
    #[n(1)]
    pub(crate) incarnation: u64,
    #[n(2)]
    pub(crate) since: u64,
    #[n(3)]
    pub(crate) upto: u64,
    /// Ascending by counter, all above `since`.
    #[b(4)]
    pub(crate) records: Vec<Record<'b>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Owner,
    Relay,
}

/// The reason for rejecting a whole delta.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeltaFault {
    /// The watermarks and counters are inconsistent.
    #[error("counters are out of order")]
    OutOfOrder,
    /// A counter is too far ahead of the known one.
    #[error("counter {counter} is too far ahead of {known}")]
    CounterAhead {
        /// The counter.
        counter: u64,
        /// The highest known counter.
        known: u64,
    },
    /// An incarnation is too far ahead of the known one, or not below `INCARNATION_MAX`.
    #[error("incarnation {incarnation} is too far ahead of {known}")]
    IncarnationAhead {
        /// The incarnation.
        incarnation: Incarnation,
        /// The known incarnation.
        known: Incarnation,
    },
    /// A body is too large.
    #[error("a record of {bytes} bytes is larger than the limit of {VALUE_BYTES_MAX}")]
    ValueTooLarge {
        /// The body's size.
        bytes: usize,
    },
    /// The owner would exceed its record count or total size limit.
    #[error("the owner would exceed {KEYS_MAX} records or {OWNER_BYTES_MAX} bytes")]
    OwnerTooLarge,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Stored {
    counter: u64,
    value: Option<Box<[u8]>>,
}

impl Stored {
    fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.len())
    }
}

/// The local copy of one owner's records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    incarnation: Incarnation,
    /// Everything up to here is in `records`, unless overwritten since.
    seen: u64,
    /// The highest counter in `records`, or `seen` if that is higher.
    top: u64,
    records: BTreeMap<Key, Stored>,
    /// An index by counter. A set of pairs, because a Byzantine peer may reuse a counter.
    order: BTreeSet<(u64, Key)>,
    bytes: usize,
    deleted: usize,
}

impl Table {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        Self { incarnation, ..Self::default() }
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn seen(&self) -> Version {
        Version { incarnation: self.incarnation, counter: self.seen }
    }

    pub(crate) fn top(&self) -> u64 {
        self.top
    }

    /// The number of tombstones.
    pub(crate) fn deleted(&self) -> usize {
        self.deleted
    }

    pub(crate) fn value(&self, key: Key) -> Option<&[u8]> {
        self.records.get(&key)?.value.as_deref()
    }

    /// The keys that are not deleted.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.records.iter().filter(|(_, stored)| stored.value.is_some()).map(|(key, _)| *key)
    }

    pub(crate) fn version(&self, key: Key) -> Option<Version> {
        let counter = self.records.get(&key)?.counter;
        Some(Version { incarnation: self.incarnation, counter })
    }

    /// Records that changed after `since`, oldest change first.
    pub(crate) fn after(&self, since: u64) -> impl Iterator<Item = Record<'_>> + '_ {
        let start = (since.saturating_add(1), Key::MIN);
        self.order.range(start..).filter_map(|(counter, key)| {
            let stored = self.records.get(key)?;
            let value = stored.value.as_deref();
            Some(Record { counter: *counter, kind: key.kind, id: key.id, value })
        })
    }

    /// Writes as the owner, or deletes on `None`. Deleting a missing key is a no-op.
    pub(crate) fn write(&mut self, key: Key, value: Option<&[u8]>) -> Result<(), PublishError> {
        let old = self.records.get(&key);
        let old_bytes = old.map_or(0, Stored::bytes);
        let is_new = old.is_none_or(|old| old.value.is_none());
        // Workers choose the size of metrics, which must not displace the records of liveness.
        let is_crowded = |value: &[u8]| {
            value.len() > old_bytes && self.bytes - old_bytes + value.len() > OWNER_BYTES_MAX / 2
                || is_new && self.records.len() - self.deleted >= KEYS_MAX / 2
        };
        match value {
            Some(value) if value.len() > VALUE_BYTES_MAX => {
                return Err(PublishError::TooLarge { bytes: value.len() });
            }
            Some(_value) if old.is_none() && self.records.len() >= KEYS_MAX => {
                return Err(PublishError::TooManyKeys);
            }
            Some(value) if self.bytes - old_bytes + value.len() > OWNER_BYTES_MAX => {
                return Err(PublishError::TooManyBytes);
            }
            Some(value) if matches!(key.subject(), Subject::Metrics(_)) && is_crowded(value) => {
                return Err(PublishError::NoSpaceForMetrics);
            }
            None if is_new => return Ok(()),
            Some(_) | None => {}
        }
        assert_eq!(self.seen, self.top, "the owner's table has no gaps");
        self.put(key, self.top + 1, value);
        self.seen = self.top;
        Ok(())
    }

    /// Starts a new incarnation with the live records, dropping tombstones.
    pub(crate) fn start_incarnation(&mut self, incarnation: Incarnation) {
        assert!(incarnation > self.incarnation, "incarnations must increase");
        let old = std::mem::replace(self, Self::new(incarnation));
        for (_counter, key) in old.order {
            if let Some(value) = old.records.get(&key).and_then(|stored| stored.value.as_deref()) {
                self.put(key, self.top + 1, Some(value));
            }
        }
        self.seen = self.top;
    }

    pub(crate) fn check(&self, delta: &Delta<'_>, origin: Origin) -> Result<(), DeltaFault> {
        let incarnation = Incarnation(delta.incarnation);
        let reach = match origin {
            Origin::Owner => INCARNATION_MAX.0,
            Origin::Relay => self.incarnation.0.saturating_add(INCARNATION_AHEAD_MAX),
        };
        if incarnation >= INCARNATION_MAX || incarnation.0 > reach {
            let known = self.incarnation;
            return Err(DeltaFault::IncarnationAhead { incarnation, known });
        }
        let same_incarnation = incarnation == self.incarnation;
        let known = if same_incarnation { self.top } else { 0 };
        let last = delta.records.last().map_or(delta.upto, |record| record.counter.max(delta.upto));
        if last - known.min(last) > COUNTER_AHEAD_MAX {
            return Err(DeltaFault::CounterAhead { counter: last, known });
        }
        let (mut keys, mut bytes) =
            if same_incarnation { (self.records.len(), self.bytes) } else { (0, 0) };
        let mut before = delta.since;
        for record in &delta.records {
            if record.counter <= before {
                return Err(DeltaFault::OutOfOrder);
            }
            before = record.counter;
            let size = record.value.map_or(0, <[u8]>::len);
            if size > VALUE_BYTES_MAX {
                return Err(DeltaFault::ValueTooLarge { bytes: size });
            }
            let old = self.records.get(&record.key()).filter(|_old| same_incarnation);
            keys += usize::from(old.is_none());
            bytes = (bytes + size).saturating_sub(old.map_or(0, Stored::bytes));
        }
        if delta.upto < delta.since {
            return Err(DeltaFault::OutOfOrder);
        }
        if keys > KEYS_MAX || bytes > OWNER_BYTES_MAX {
            return Err(DeltaFault::OwnerTooLarge);
        }
        Ok(())
    }

    /// Merges a delta that passed `check`, and returns the changed or removed keys.
    pub(crate) fn merge(&mut self, delta: &Delta<'_>) -> BTreeSet<Key> {
        let incarnation = Incarnation(delta.incarnation);
        let mut changed = BTreeSet::new();
        if incarnation < self.incarnation {
            return changed;
        }
        if incarnation > self.incarnation {
            let old = std::mem::replace(self, Self::new(incarnation));
            changed.extend(old.records.into_keys());
        }
        for record in &delta.records {
            let key = record.key();
            if self.records.get(&key).is_none_or(|old| old.counter < record.counter) {
                self.put(key, record.counter, record.value);
                changed.insert(key);
            }
        }
        if self.seen >= delta.since && self.seen < delta.upto {
            self.seen = delta.upto;
            self.top = self.top.max(self.seen);
        }
        changed
    }

    /// Whether a relayed delta holds records that this owner never wrote.
    pub(crate) fn is_forged(&self, delta: &Delta<'_>) -> bool {
        let incarnation = Incarnation(delta.incarnation);
        if incarnation != self.incarnation {
            return incarnation > self.incarnation;
        }
        let forged = |record: &Record<'_>| {
            self.records.get(&record.key()).is_none_or(|own| own.counter < record.counter)
        };
        delta.upto > self.top || delta.records.iter().any(forged)
    }

    fn put(&mut self, key: Key, counter: u64, value: Option<&[u8]>) {
        let stored = Stored { counter, value: value.map(Box::from) };
        self.bytes += stored.bytes();
        self.deleted += usize::from(stored.value.is_none());
        if let Some(old) = self.records.insert(key, stored) {
            self.bytes -= old.bytes();
            self.deleted -= usize::from(old.value.is_none());
            self.order.remove(&(old.counter, key));
        }
        self.order.insert((counter, key));
        self.top = self.top.max(counter);
        assert_eq!(self.order.len(), self.records.len(), "each key is indexed once");
    }
}

pub(crate) fn owner(delta: &Delta<'_>) -> NodeId {
    NodeId(delta.owner)
}

#[cfg(test)]
mod tests;
