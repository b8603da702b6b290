//! A server's table of the uploads that await a reference.
//!
//! A reference names the content, not the upload. So the marks of a blob are removed together, once
//! each of them can be paired with a later reference of its own. Until then every file stays,
//! because a restart can replay the references.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use openraft_rt::Instant;
use quorate_ledger::{BlobUse, UseKind};
use quorate_storage::{UploadMark, UploadStamp};
use quorate_types::{Digest, Index};

use super::frame::{Comparison, Precedents};
use super::gc::GRACE;

/// The id for a blob that is stored again just before a reference. It gets a mark only if the blob
/// has none.
pub(super) const ANONYMOUS: u64 = 0;
/// The id for the uploads of an earlier release, and for those of one blob beyond [`UPLOADS_MAX`].
/// Its mark stays until it expires.
pub(super) const UNCOUNTED: u64 = u64::MAX;
/// The uploads of one blob that are counted. Each takes a file.
pub(super) const UPLOADS_MAX: usize = 256;
/// The used uploads that are remembered. One that is forgotten can get a needless mark.
const USED_MAX: usize = 16_384;
/// If this server's clock is further ahead of the leader's, its marks stay until they expire.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

struct Mark<I> {
    name: UploadMark,
    added: I,
    /// No reference counts for a mark without a stamp.
    stamp: Option<UploadStamp>,
}

impl<I> Mark<I> {
    /// The position is exact if the group has the system group's voters. The time covers the others.
    fn precedes(&self, group: usize, used: &BlobUse) -> bool {
        self.stamp.as_ref().is_some_and(|stamp| {
            stamp.positions.get(group).is_some_and(|position| *position < used.entry)
                && stamp.time <= used.time + CLOCK_TOLERANCE
        })
    }
}

struct MarkedBlob<I> {
    /// Oldest first.
    marks: Vec<Mark<I>>,
    /// The latest references, each with the number of its group.
    uses: VecDeque<(usize, BlobUse)>,
    last_upload: I,
    /// Whether no record referred to the blob at its upload, so that none could pass its digest on.
    was_unreferenced: bool,
}

impl<I> MarkedBlob<I> {
    fn find(&self, upload: u64) -> Option<UploadMark> {
        self.marks.iter().map(|mark| mark.name).find(|name| name.upload == upload)
    }

    fn is_used(&self) -> bool {
        if self.uses.len() < self.marks.len() {
            return false;
        }

        // The latest mark has the fewest references to choose from, so it chooses first.
        let mut marks: Vec<_> = self.marks.iter().collect();
        marks.sort_by_key(|mark| mark.stamp.as_ref().map(|stamp| &stamp.positions));
        let mut unpaired = self.uses.clone();
        marks.iter().rev().all(|mark| {
            let later = unpaired.iter().rposition(|(group, used)| mark.precedes(*group, used));
            later.and_then(|place| unpaired.remove(place)).is_some()
        })
    }
}

/// The marks take about 300 bytes for each unused upload of the last hour.
pub(super) struct Marks<I> {
    blobs: BTreeMap<Digest, MarkedBlob<I>>,
    /// The uploads whose marks were removed, which a slower server may still report.
    used: BTreeSet<u64>,
    used_order: VecDeque<u64>,
    /// The files that are no longer needed.
    obsolete: Vec<UploadMark>,
}

impl<I> Default for Marks<I> {
    fn default() -> Self {
        Self {
            blobs: BTreeMap::new(),
            used: BTreeSet::new(),
            used_order: VecDeque::new(),
            obsolete: Vec::new(),
        }
    }
}

impl<I: Instant> Marks<I> {
    pub(super) fn contains(&self, blob: &Digest) -> bool {
        self.blobs.contains_key(blob)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    /// Whether an upload has a mark, or needs none.
    pub(super) fn knows(&self, blob: &Digest, upload: u64) -> bool {
        let has_mark =
            |marked: &MarkedBlob<I>| upload == ANONYMOUS || marked.find(upload).is_some();
        self.used.contains(&upload) || self.blobs.get(blob).is_some_and(has_mark)
    }

    /// The ids of a blob's marks.
    pub(super) fn uploads(&self, blob: &Digest) -> Vec<u64> {
        let marks = self.blobs.get(blob).into_iter().flat_map(|marked| &marked.marks);
        marks.map(|mark| mark.name.upload).collect()
    }

    /// The marked blobs, in order.
    pub(super) fn blobs_after(&self, after: Option<Digest>) -> impl Iterator<Item = Digest> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.blobs.range((start, Bound::Unbounded)).map(|(blob, _marked)| *blob)
    }

    /// Marks an upload unless it was used. Returns the file that protects it, which may be an
    /// earlier one.
    pub(super) fn add(&mut self, now: I, mut name: UploadMark) -> Option<UploadMark> {
        if self.used.contains(&name.upload) {
            return None;
        }

        let marked = self.touch(now, name.digest);
        if marked.marks.len() >= UPLOADS_MAX && name.upload != ANONYMOUS {
            name.upload = UNCOUNTED;
        }
        let known = match name.upload {
            ANONYMOUS => marked.marks.first().map(|mark| mark.name),
            upload => marked.find(upload),
        };
        if known.is_none() {
            marked.marks.push(Mark { name, added: now, stamp: None });
        }
        known.or(Some(name))
    }

    /// Adds a mark that was found on disk.
    pub(super) fn restore(&mut self, now: I, name: UploadMark, stamp: Option<UploadStamp>) {
        let marks = &mut self.touch(now, name.digest).marks;
        if let Err(place) = marks.binary_search_by_key(&name.number, |mark| mark.name.number) {
            marks.insert(place, Mark { name, added: now, stamp });
        }
    }

    fn touch(&mut self, now: I, blob: Digest) -> &mut MarkedBlob<I> {
        let new = || MarkedBlob {
            marks: Vec::with_capacity(1),
            uses: VecDeque::new(),
            last_upload: now,
            was_unreferenced: false,
        };
        let marked = self.blobs.entry(blob).or_insert_with(new);
        marked.last_upload = now;
        marked
    }

    /// The time for which an upload has had its mark.
    pub(super) fn age(&self, now: I, blob: &Digest, upload: u64) -> Option<Duration> {
        let mark = self.blobs.get(blob)?.marks.iter().find(|it| it.name.upload == upload)?;
        Some(now.saturating_duration_since(mark.added))
    }

    /// Stamps an upload's mark, unless it has a stamp. Returns the file that must be updated.
    pub(super) fn stamp(
        &mut self,
        blob: Digest,
        upload: u64,
        stamp: &UploadStamp,
    ) -> Option<UploadMark> {
        let marks = &mut self.blobs.get_mut(&blob)?.marks;
        let mark = marks.iter_mut().find(|it| it.name.upload == upload && it.stamp.is_none())?;
        mark.stamp = Some(stamp.clone());

        let name = mark.name;
        self.remove_if_used(blob);
        self.contains(&blob).then_some(name)
    }

    /// Notes that no record referred to a blob when it was marked.
    pub(super) fn note_unreferenced(&mut self, blob: &Digest) {
        if let Some(marked) = self.blobs.get_mut(blob) {
            marked.was_unreferenced = true;
        }
    }

    pub(super) fn note_use(&mut self, group: usize, used: BlobUse) {
        let Some(marked) = self.blobs.get_mut(&used.blob) else { return };
        let is_first = marked.was_unreferenced && marked.marks.len() == 1 && marked.uses.is_empty();
        if used.kind == UseKind::MaybeCopied && !is_first {
            return;
        }

        if marked.uses.len() >= UPLOADS_MAX {
            marked.uses.pop_front();
        }
        marked.uses.push_back((group, used));
        self.remove_if_used(used.blob);
    }

    fn remove_if_used(&mut self, blob: Digest) {
        if self.blobs.get(&blob).is_some_and(MarkedBlob::is_used) {
            self.remove_used(blob);
        }
    }

    /// Answers a server that has marked these uploads. This one has `counted` the references so far.
    pub(super) fn compare(
        &self,
        theirs: &BTreeMap<Digest, Vec<u64>>,
        counted: Vec<Index>,
    ) -> Comparison {
        let used = theirs.values().flatten().copied().filter(|it| self.used.contains(it)).collect();

        // A reference up to `counted` may have removed the mark of an upload that the other lacks.
        let mut settled = Precedents { positions: counted.clone(), uploads: BTreeSet::new() };
        for (blob, uploads) in theirs {
            let own = self.blobs.get(blob).into_iter().flat_map(|marked| &marked.marks);
            let own = own.filter(|mark| mark.name.upload != ANONYMOUS);
            // An upload is settled only at a server that has all the others of its blob.
            if !own.clone().all(|mark| uploads.contains(&mark.name.upload)) {
                continue;
            }

            for mark in own {
                let Some(UploadStamp { positions, .. }) = mark.stamp.clone() else { continue };
                settled.merge(Precedents { positions, uploads: [mark.name.upload].into() });
            }
        }
        Comparison { counted, used, settled }
    }

    /// Removes a blob's marks if another server has found references for all of them. The caller
    /// must have read those references, or one could count again for a later upload.
    pub(super) fn remove_if_among(&mut self, blob: Digest, used: &BTreeSet<u64>) {
        let is_among = |marked: &MarkedBlob<I>| {
            marked.marks.iter().all(|mark| used.contains(&mark.name.upload))
        };
        if self.blobs.get(&blob).is_some_and(is_among) {
            self.remove_used(blob);
        }
    }

    fn remove_used(&mut self, blob: Digest) {
        for Mark { name, .. } in self.blobs.remove(&blob).into_iter().flat_map(|it| it.marks) {
            self.obsolete.push(name);
            if name.upload != ANONYMOUS && self.used.insert(name.upload) {
                self.used_order.push_back(name.upload);
            }
        }
        let excess = self.used_order.len().saturating_sub(USED_MAX);
        for forgotten in self.used_order.drain(..excess) {
            self.used.remove(&forgotten);
        }
    }

    /// Must follow each write of a file, whose removal may have come too early.
    pub(super) fn on_written(&mut self, name: UploadMark) {
        let marked = self.blobs.get(&name.digest);
        if !marked.is_some_and(|marked| marked.marks.iter().any(|mark| mark.name == name)) {
            self.obsolete.push(name);
        }
    }

    pub(super) fn expire(&mut self, now: I) {
        let is_expired = |_blob: &Digest, marked: &mut MarkedBlob<I>| {
            now.saturating_duration_since(marked.last_upload) >= GRACE
        };
        let expired = self.blobs.extract_if(.., is_expired).flat_map(|(_blob, it)| it.marks);
        self.obsolete.extend(expired.map(|mark| mark.name));
    }

    pub(super) fn take_obsolete(&mut self) -> Vec<UploadMark> {
        std::mem::take(&mut self.obsolete)
    }
}
