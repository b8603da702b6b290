//! The latest references that clients have made to blobs, including those that have ended since.
//! They tell a server which uploads have been used. They are not part of the replicated state.

use imbl::Vector;

use quorate_types::{Digest, Index, Time};

use crate::clock::ApplyAt;

/// A server reads the uses every second, and stores far fewer blobs in that time. An upload whose
/// use is dropped unread stays pending until it expires.
const USES_MAX: usize = 16_384;

/// A reference that an entry has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobUse {
    /// The blob.
    pub blob: Digest,
    /// The entry.
    pub entry: Index,
    /// The entry's civil time.
    pub time: Time,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BlobUses {
    /// The entry that is being applied. Restoring a record is no use of its blobs.
    applying: Option<ApplyAt>,
    /// Whether the state is copying references that it had, which account for no upload.
    is_copying: bool,
    /// Oldest first.
    uses: Vector<BlobUse>,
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

    /// Returns the previous setting.
    pub(crate) const fn set_copying(&mut self, is_copying: bool) -> bool {
        std::mem::replace(&mut self.is_copying, is_copying)
    }

    pub(crate) fn note(&mut self, blob: Digest) {
        let Some(entry) = self.applying.filter(|_entry| !self.is_copying) else { return };
        if self.uses.len() >= USES_MAX {
            self.uses.pop_front();
        }
        self.uses.push_back(BlobUse { blob, entry: entry.index, time: entry.civil });
    }

    /// The uses by later entries, newest first.
    pub(crate) fn after(&self, seen: Index) -> impl Iterator<Item = BlobUse> {
        self.uses.iter().rev().copied().take_while(move |used| used.entry > seen)
    }
}
