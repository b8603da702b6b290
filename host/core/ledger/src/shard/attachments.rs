//! The attachments that are known to be blobs (feature level 28). Without such a record, an
//! attachment of which no copy is left would look like a checksum.
//!
//! The record of a key's blob ends with its last mention. An attachment's mentions can be in any
//! shard and inside other blobs, so its record is in the shard that its digest selects, and that
//! shard's leader ends it. A record does not keep its blob, and counts only while a value mentions it.

use std::ops::RangeInclusive;

use imbl::OrdSet;
use imbl::ordset::DiffItem;

use quorate_types::Digest;

use crate::command::AttachmentChange;
use crate::set_hash::{RecordHash, SetHash};

/// Each record stands for a file on the servers' disks, which bound their number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attachments {
    records: OrdSet<Digest>,
    /// Derived from `records`.
    sum: SetHash,
}

fn record_hash(blob: &Digest) -> RecordHash {
    RecordHash::of("attachment", blob)
}

impl Attachments {
    pub(crate) fn contains(&self, blob: &Digest) -> bool {
        self.records.contains(blob)
    }

    pub(crate) fn records(&self) -> impl ExactSizeIterator<Item = Digest> {
        self.records.iter().copied()
    }

    pub(crate) fn within(&self, range: RangeInclusive<Digest>) -> impl Iterator<Item = Digest> {
        self.records.range(range).copied()
    }

    /// The blobs that have gained or lost their record since an earlier state.
    pub(crate) fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Digest> {
        let changes = earlier.records.diff(&self.records);
        changes.map(|change| match change {
            DiffItem::Add(blob) | DiffItem::Remove(blob) => *blob,
        })
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records.iter().map(record_hash).collect()
    }

    pub(super) fn change(&mut self, change: AttachmentChange) {
        match change {
            AttachmentChange::Record(blobs) => blobs.into_iter().for_each(|it| self.insert(it)),
            AttachmentChange::Forget(blobs) => blobs.iter().for_each(|it| self.remove(it)),
        }
    }

    pub(super) fn insert(&mut self, blob: Digest) {
        if self.records.insert(blob).is_none() {
            self.sum.add(record_hash(&blob));
        }
    }

    fn remove(&mut self, blob: &Digest) {
        if self.records.remove(blob).is_some() {
            self.sum.remove(record_hash(blob));
        }
    }
}
