//! The latest references that clients have made to blobs, including those that have ended since.
//! They tell a server which uploads have been used. They are not part of the replicated state or of
//! its digest. From feature level 28 a snapshot still has them, because its entries are never replayed.
//!
//! A use is noted where a client's request is accepted, and never where a record is stored. The
//! state copies and rewrites its records, and none of that accounts for an upload.

use std::collections::BTreeSet;
use std::time::Duration;

use imbl::Vector;
use serde::{Deserialize, Serialize};

use quorate_types::{Digest, Index, Time, cbor};

use crate::clock::ApplyAt;

/// A server reads the uses every second, and stores far fewer blobs in that time. An upload whose
/// use is dropped unread stays pending until it expires.
const USES_MAX: usize = 16_384;
/// An upload awaits its reference for this long, so a snapshot needs no older use.
const STORED_FOR: Duration = Duration::from_secs(3600);

/// Tells which uploads a reference can account for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UseKind {
    /// The blob is a value that starts or signals a task.
    Input,
    /// The blob is a value that a running program wrote.
    Output,
    /// The blob is a value of a session's state.
    State,
    /// The blob is a pack of sessions.
    SessionPack,
    /// The blob's content is no value: it is a pack, a layer or an input's attachment.
    Opaque,
    /// The blob is a component or a mount. If it is a worker's manifest, it refers to its layers.
    Plugin,
    /// An output mentions the blob. Programs pass digests on, so there may have been no upload.
    MaybeCopied,
}

impl UseKind {
    /// The kind of the references that a value of this kind makes by mentioning digests.
    pub const fn of_mentions(self) -> Option<Self> {
        match self {
            Self::Input => Some(Self::Opaque),
            Self::Output | Self::State => Some(Self::MaybeCopied),
            Self::SessionPack | Self::Opaque | Self::Plugin | Self::MaybeCopied => None,
        }
    }
}

/// A reference that an entry has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobUse {
    /// The blob.
    pub blob: Digest,
    /// The role of the blob.
    pub kind: UseKind,
    /// The entry.
    pub entry: Index,
    /// The entry's civil time.
    pub time: Time,
}

/// A shard keeps its uses in three lists, so that a flood in one displaces none in the others.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum UseList {
    Values,
    Mentions,
    Keys,
}

impl UseList {
    pub(crate) const ALL: [Self; 3] = [Self::Values, Self::Mentions, Self::Keys];
}

/// The uses in a snapshot. They have their own checksum, because the state's digest omits them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredUses {
    uses: Vec<(UseList, BlobUse)>,
    checksum: Digest,
}

impl StoredUses {
    /// Returns `None` if there are no uses.
    pub(crate) fn new(uses: Vec<(UseList, BlobUse)>) -> Option<Self> {
        let checksum = Digest::of(&cbor::encode(&uses));
        (!uses.is_empty()).then_some(Self { uses, checksum })
    }

    /// Returns `None` if the record is corrupt.
    pub(crate) fn verify(self) -> Option<Vec<(UseList, BlobUse)>> {
        let checked = Self::new(self.uses)?;
        (checked.checksum == self.checksum).then_some(checked.uses)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BlobUses {
    /// The entry that is being applied. Restoring a record is no use of its blobs.
    applying: Option<ApplyAt>,
    /// Oldest first.
    uses: Vector<BlobUse>,
    /// A compaction has erased the uses up to this entry, because a mention can be deleted data.
    /// They only stay out of snapshots, since the server may not have read them yet.
    erased: Index,
}

/// Replicas with the same state remember different uses.
impl PartialEq for BlobUses {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for BlobUses {}

impl BlobUses {
    pub(crate) const fn set_applying(&mut self, entry: Option<ApplyAt>) {
        self.applying = entry;
    }

    /// Notes one use of each blob that a value mentions, however often it does.
    pub(crate) fn note_each(&mut self, blobs: impl Iterator<Item = Digest>, kind: UseKind) {
        for blob in BTreeSet::from_iter(blobs) {
            self.note(blob, kind);
        }
    }

    pub(crate) fn note(&mut self, blob: Digest, kind: UseKind) {
        let Some(entry) = self.applying else { return };
        if self.uses.len() >= USES_MAX {
            self.uses.pop_front();
        }
        self.uses.push_back(BlobUse { blob, kind, entry: entry.index, time: entry.civil });
    }

    /// The uses by later entries, newest first.
    pub(crate) fn after(&self, seen: Index) -> impl Iterator<Item = BlobUse> {
        self.uses.iter().rev().copied().take_while(move |used| used.entry > seen)
    }

    pub(crate) fn erase(&mut self, upto: Index) {
        self.erased = self.erased.max(upto);
    }

    /// The uses that a snapshot stores at this civil time, oldest first.
    pub(crate) fn stored(&self, now: Time) -> impl Iterator<Item = BlobUse> {
        let is_stored =
            move |used: &BlobUse| used.entry > self.erased && now.since(used.time) < STORED_FOR;
        self.uses.iter().copied().filter(is_stored)
    }

    pub(crate) fn restore(&mut self, used: BlobUse) {
        self.uses.push_back(used);
    }
}
