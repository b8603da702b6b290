//! Divides a snapshot into parts. A large table is encoded only as its parts are read, because
//! encoding it at once would double a node's memory.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use imbl::OrdMap;
use serde::Serialize;

use quorate_types::cbor;

/// A part of a table ends once it has this size, which takes a few milliseconds to encode.
const PART_BYTES: usize = 3 << 20;

/// The consecutive parts of a snapshot. Clones are cheap, and continue from the same position.
#[derive(Clone, Default)]
pub struct SnapshotParts {
    bytes: usize,
    parts: VecDeque<Arc<dyn Fn() -> Bytes + Send + Sync>>,
}

impl SnapshotParts {
    /// The length of the whole snapshot.
    pub const fn total_bytes(&self) -> usize {
        self.bytes
    }
}

impl Iterator for SnapshotParts {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.parts.pop_front().map(|encode| encode())
    }
}

impl fmt::Debug for SnapshotParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotParts").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// Takes the records of a snapshot in their order.
#[derive(Default)]
pub(crate) struct PartsBuilder {
    done: SnapshotParts,
    /// The records that follow those parts, and are encoded already.
    open: BytesMut,
}

impl PartsBuilder {
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) {
        self.open.extend_from_slice(bytes);
    }

    pub(crate) fn push(&mut self, record: &impl Serialize) {
        cbor::append(&mut self.open, record);
    }

    pub(crate) fn push_all(&mut self, records: impl IntoIterator<Item = impl Serialize>) {
        for record in records {
            self.push(&record);
            if self.open.len() >= PART_BYTES {
                self.close_part();
            }
        }
    }

    /// Adds a record for each entry of a table. This takes a pass over them to find their length.
    pub(crate) fn push_table<K, V, R>(&mut self, table: &OrdMap<K, V>, record: fn(&K, &V) -> R)
    where
        K: Ord + Clone + Send + Sync + 'static,
        V: Clone + Send + Sync + 'static,
        R: Serialize + 'static,
    {
        let mut start = Bound::Unbounded;
        let mut bytes = 0;
        for (key, value) in table {
            bytes += cbor::length(&record(key, value));
            if bytes < PART_BYTES {
                continue;
            }

            let first = std::mem::replace(&mut start, Bound::Excluded(key.clone()));
            let range = (first, Bound::Included(key.clone()));
            let table = table.clone();
            self.close_part();
            self.push_part(bytes, move || {
                let mut part = BytesMut::with_capacity(bytes);
                for (key, value) in table.range(range.clone()) {
                    cbor::append(&mut part, &record(key, value));
                }
                part.freeze()
            });
            bytes = 0;
        }

        let rest = table.range((start, Bound::Unbounded));
        self.push_all(rest.map(|(key, value)| record(key, value)));
    }

    fn push_part(&mut self, bytes: usize, encode: impl Fn() -> Bytes + Send + Sync + 'static) {
        self.done.bytes += bytes;
        self.done.parts.push_back(Arc::new(encode));
    }

    fn close_part(&mut self) {
        let part = std::mem::take(&mut self.open).freeze();
        if !part.is_empty() {
            self.push_part(part.len(), move || part.clone());
        }
    }

    pub(crate) fn finish(mut self) -> SnapshotParts {
        self.close_part();
        self.done
    }
}
