//! Reference counts of the blobs that values mention. A value is at most 64 KiB, so larger data is
//! stored as a blob with its digest in a value. The blob must last as long as the key.
//!
//! Any run of exactly 64 hexadecimal digits counts as a reference, so a value can hold a digest
//! within other text. Such a run may also be a checksum of something that was never uploaded. The
//! leader therefore *records* the digests for which it finds a blob. Only a recorded blob can be
//! reported as lost, and its record ends with the last reference.

use std::ops::RangeInclusive;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet, ordset};

use quorate_types::Digest;
use quorate_types::kv::Value;

use crate::set_hash::{RecordHash, SetHash};

const DIGITS: usize = 64;
const STEP: usize = 8;

/// The keys bound the size: each digest takes 64 bytes in a value, and about as many here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobRefs {
    /// Derived from the values.
    counts: OrdMap<Digest, u64>,
    /// The counted digests that are known to be blobs. Empty below feature level 26.
    recorded: OrdSet<Digest>,
    /// Derived from `recorded`.
    sum: SetHash,
}

impl BlobRefs {
    pub(super) fn add(&mut self, value: &Value) {
        for digest in digests(value) {
            *self.counts.entry(digest).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, value: &Value) {
        for digest in digests(value) {
            let last = self.counts.get_mut(&digest).is_some_and(|count| {
                *count = count.saturating_sub(1);
                *count == 0
            });
            if !last {
                continue;
            }

            self.counts.remove(&digest);
            if self.recorded.remove(&digest).is_some() {
                self.sum.remove(record_hash(&digest));
            }
        }
    }

    /// Records that a digest is a blob. Returns false if no value mentions it, or it is recorded.
    pub(crate) fn record(&mut self, digest: Digest) -> bool {
        let is_new = self.contains(&digest) && self.recorded.insert(digest).is_none();
        if is_new {
            self.sum.add(record_hash(&digest));
        }
        is_new
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.counts.contains_key(digest)
    }

    pub(crate) fn is_recorded(&self, digest: &Digest) -> bool {
        self.recorded.contains(digest)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Digest> {
        self.counts.keys().copied()
    }

    pub(crate) fn within(&self, range: RangeInclusive<Digest>) -> impl Iterator<Item = Digest> {
        self.counts.range(range).map(|(digest, _count)| *digest)
    }

    pub(crate) fn recorded(&self) -> impl ExactSizeIterator<Item = Digest> {
        self.recorded.iter().copied()
    }

    /// The mentioned digests that are new since an earlier state, or have gained or lost their
    /// record.
    pub(crate) fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Digest> {
        let records = earlier.recorded.diff(&self.recorded).map(|item| match item {
            ordset::DiffItem::Add(digest) | ordset::DiffItem::Remove(digest) => *digest,
        });
        let records = records.filter(|digest| self.contains(digest));
        added_keys(&earlier.counts, &self.counts).chain(records)
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = RecordHash> {
        self.recorded.iter().map(record_hash)
    }
}

fn record_hash(digest: &Digest) -> RecordHash {
    RecordHash::of("kv-blob", digest)
}

/// The digests that `later` counts and `earlier` does not. The cost depends on the changes.
pub(crate) fn added_keys<'a>(
    earlier: &'a OrdMap<Digest, u64>,
    later: &'a OrdMap<Digest, u64>,
) -> impl Iterator<Item = Digest> {
    earlier.diff(later).filter_map(|item| match item {
        DiffItem::Add(digest, _count) => Some(*digest),
        DiffItem::Update { .. } | DiffItem::Remove(..) => None,
    })
}

/// A fast filter for values without digests, which are the majority. It samples every `STEP`th
/// byte, because any run of `DIGITS` digits covers `DIGITS / STEP` consecutive samples.
fn may_contain_digest(bytes: &[u8]) -> bool {
    let mut row = 0;
    bytes.iter().skip(STEP - 1).step_by(STEP).any(|byte| {
        row = if byte.is_ascii_hexdigit() { row + 1 } else { 0 };
        row == DIGITS / STEP
    })
}

pub(crate) fn digests(Value(bytes): &Value) -> impl Iterator<Item = Digest> {
    let some = may_contain_digest(bytes).then_some(&bytes[..]).into_iter();
    let runs = some.flat_map(|bytes| bytes.split(|byte| !byte.is_ascii_hexdigit()));
    let runs = runs.filter(|run| run.len() == DIGITS);
    runs.filter_map(|run| std::str::from_utf8(run).ok()?.parse().ok())
}
