//! Reference counts of the blobs that values mention. A value is at most 64 KiB, so larger data is
//! stored as a blob with its digest in a value. The blob must last as long as the key.
//!
//! Any run of exactly 64 hexadecimal digits counts as a reference, so a value can hold a digest
//! within other text. Such a run may also be a checksum of something that was never uploaded. The
//! leader therefore *records* the digests for which it finds a blob. Only a recorded blob can be
//! reported as lost, and its record ends with the last reference.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use quorate_types::Digest;
use quorate_types::kv::Value;
use quorate_types::limits::BLOB_BYTES_MAX;

use crate::blob_uses::{BlobUses, UseKind};
use crate::caps::BlobBytes;
use crate::maps::count_down;
use crate::mentions::{Mentions, exact_mentions, long_runs, mentions};
use crate::set_hash::{RecordHash, SetHash};

/// The keys bound the size: each digest takes 64 bytes in a value, and about twice as many here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobRefs {
    /// Derived from the values.
    counts: OrdMap<Digest, u64>,
    by_namespace: OrdMap<(Digest, Arc<str>), u64>,
    /// The digests that other digits touch. They keep their blobs, but are never recorded.
    touched: Mentions<Arc<str>>,
    /// The counted digests that are known to be blobs, with their sizes. Empty below level 26.
    recorded: OrdMap<Digest, u64>,
    /// Derived from `recorded`.
    sum: SetHash,
    pub(crate) uses: BlobUses,
    bytes: BlobBytes,
}

impl BlobRefs {
    pub(super) fn add(&mut self, namespace: &Arc<str>, value: &Value) {
        let mentioned: Vec<Digest> = digests(value).collect();
        self.uses.note_each(mentioned.iter().copied(), UseKind::Output);
        for run in long_runs(&value.0) {
            self.uses.note_each(mentions(run), UseKind::MaybeCopied);
            self.touched.count(run, true, || Arc::clone(namespace));
        }

        for digest in mentioned {
            *self.counts.entry(digest).or_default() += 1;

            let count = self.by_namespace.entry((digest, Arc::clone(namespace))).or_default();
            *count += 1;
            if let Some(size) = self.recorded.get(&digest).filter(|_size| *count == 1) {
                self.bytes.count(namespace, *size, true);
            }
        }
    }

    pub(super) fn remove(&mut self, namespace: &Arc<str>, value: &Value) {
        for run in long_runs(&value.0) {
            self.touched.count(run, false, || Arc::clone(namespace));
        }

        for digest in digests(value) {
            let key = (digest, Arc::clone(namespace));
            count_down(&mut self.counts, &digest);
            count_down(&mut self.by_namespace, &key);

            let Some(&size) = self.recorded.get(&digest) else { continue };
            if !self.by_namespace.contains_key(&key) {
                self.bytes.count(namespace, size, false);
            }
            if !self.contains(&digest) {
                self.recorded.remove(&digest);
                self.sum.remove(record_hash(digest, size));
            }
        }
    }

    /// Records that a digest is a blob. Returns false if no value mentions it, or it is recorded.
    pub(crate) fn record(&mut self, digest: Digest, size: u64) -> bool {
        if !self.contains(&digest) || self.is_recorded(&digest) || size > BLOB_BYTES_MAX {
            return false;
        }

        self.recorded.insert(digest, size);
        self.sum.add(record_hash(digest, size));
        let later =
            self.by_namespace.range((digest, Arc::<str>::from(""))..).map(|(key, _count)| key);
        for (_digest, namespace) in later.take_while(|(other, _namespace)| *other == digest) {
            self.bytes.count(namespace, size, true);
        }
        true
    }

    /// The size of the recorded blobs that each namespace mentions.
    pub(crate) const fn bytes(&self) -> &BlobBytes {
        &self.bytes
    }

    /// The least growth of a namespace's blobs if `new` replaces `old`. The size of an unrecorded
    /// digest is unknown, so it counts as one byte, which is refused once the cap is reached.
    pub(super) fn growth(&self, namespace: &Arc<str>, new: &Value, old: Option<&Value>) -> u64 {
        let mentions = |digest: &Digest| self.by_namespace.get(&(*digest, Arc::clone(namespace)));
        let size = |digest: &Digest| self.recorded.get(digest).copied().unwrap_or(1);

        let added: BTreeSet<_> = digests(new).collect();
        let mut dropped = BTreeMap::<Digest, u64>::new();
        for digest in old.into_iter().flat_map(digests) {
            *dropped.entry(digest).or_default() += 1;
        }
        dropped.retain(|digest, count| mentions(digest) == Some(count) && !added.contains(digest));

        let new: Vec<_> = added.iter().filter(|digest| mentions(digest).is_none()).collect();
        let growth = new
            .iter()
            .copied()
            .map(size)
            .sum::<u64>()
            .saturating_sub(dropped.keys().map(size).sum());
        // One large blob must not pay for any number of unknown ones.
        growth.max(u64::from(new.len() > dropped.len()))
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.counts.contains_key(digest)
    }

    pub(crate) const fn touched(&self) -> &OrdMap<Digest, u64> {
        self.touched.counts()
    }

    /// The namespaces whose values mention the digest.
    pub(crate) fn mentioners(&self, digest: Digest) -> impl Iterator<Item = &str> {
        let later = self.by_namespace.range((digest, Arc::<str>::from(""))..).map(|(key, _)| key);
        let exact = later.take_while(move |key| key.0 == digest).map(|key| &key.1);
        exact.chain(self.touched.sources(digest)).map(|namespace| &**namespace)
    }

    pub(crate) fn is_recorded(&self, digest: &Digest) -> bool {
        self.recorded.contains_key(digest)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Digest> {
        self.counts.keys().copied()
    }

    pub(crate) fn within(&self, range: RangeInclusive<Digest>) -> impl Iterator<Item = Digest> {
        self.counts.range(range).map(|(digest, _count)| *digest)
    }

    pub(crate) fn recorded(&self) -> impl ExactSizeIterator<Item = Digest> {
        self.recorded.keys().copied()
    }

    pub(crate) const fn records(&self) -> &OrdMap<Digest, u64> {
        &self.recorded
    }

    pub(super) fn sizes(&self) -> impl Iterator<Item = (Digest, u64)> {
        self.recorded.iter().map(|(digest, size)| (*digest, *size))
    }

    /// The mentioned digests that are new since an earlier state, or have gained or lost their
    /// record.
    pub(crate) fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Digest> {
        let records = earlier.recorded.diff(&self.recorded).map(|item| match item {
            DiffItem::Add(digest, _)
            | DiffItem::Remove(digest, _)
            | DiffItem::Update { new: (digest, _), .. } => *digest,
        });
        let records = records.filter(|digest| self.contains(digest));
        added_keys(&earlier.counts, &self.counts).chain(records)
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = RecordHash> {
        self.sizes().map(|(digest, size)| record_hash(digest, size))
    }
}

fn record_hash(digest: Digest, size: u64) -> RecordHash {
    RecordHash::of("kv-blob", &(digest, size))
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

/// The digests that only one of the maps has. The cost depends on the changes.
pub(crate) fn changed_keys<'a>(
    earlier: &'a OrdMap<Digest, u64>,
    later: &'a OrdMap<Digest, u64>,
) -> impl Iterator<Item = Digest> {
    earlier.diff(later).filter_map(|item| match item {
        DiffItem::Add(digest, _count) | DiffItem::Remove(digest, _count) => Some(*digest),
        DiffItem::Update { .. } => None,
    })
}

pub(crate) fn digests(Value(bytes): &Value) -> impl Iterator<Item = Digest> {
    exact_mentions(bytes)
}
