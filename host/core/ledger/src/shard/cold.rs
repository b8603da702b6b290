//! The references to *cold* data: the state and the events of sessions that have moved to packs.
//!
//! A *stub* stays in memory in place of each part. It has the sizes that the limits count, so
//! applying an entry never reads a disk. A pack is kept for as long as a stub names it.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::Digest;

use crate::set_hash::{RecordHash, SetHash, canonical};

/// The place of a part on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PackRef {
    pub(crate) pack: Digest,
    /// The bytes of all parts in the file.
    pub(crate) pack_bytes: u32,
    /// The bytes of this part in the file.
    pub(crate) part_bytes: u32,
    /// Identifies the part within its session.
    pub(crate) checksum: u64,
}

canonical!(PackRef { pack, pack_bytes, part_bytes, checksum });

/// The checksum of a part's records.
pub(super) fn checksum(records: impl Iterator<Item = RecordHash>) -> u64 {
    let Digest(bytes) = records.collect::<SetHash>().digest();
    bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The packs that stubs name. Derived from the stubs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ColdPacks {
    /// The bytes of each pack that are still in use.
    live: OrdMap<Digest, u64>,
    live_bytes: u64,
    /// The packs of which less than half is in use.
    sparse: OrdSet<Digest>,
    /// The unused bytes of those.
    wasted: u64,
}

impl ColdPacks {
    pub(crate) const fn live(&self) -> &OrdMap<Digest, u64> {
        &self.live
    }

    pub(crate) const fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(crate) const fn sparse(&self) -> &OrdSet<Digest> {
        &self.sparse
    }

    pub(crate) const fn wasted(&self) -> u64 {
        self.wasted
    }

    /// Adds a stub's reference, or removes it.
    pub(super) fn count(&mut self, place: PackRef, present: bool) {
        let PackRef { pack, pack_bytes, part_bytes, .. } = place;
        let before = self.live.get(&pack).copied().unwrap_or(0);
        let after =
            if present { before + u64::from(part_bytes) } else { before - u64::from(part_bytes) };
        self.live_bytes = self.live_bytes + after - before;
        if after == 0 {
            self.live.remove(&pack);
        } else {
            self.live.insert(pack, after);
        }

        let waste = |live: u64| {
            let is_sparse = live > 0 && 2 * live < u64::from(pack_bytes);
            if is_sparse { u64::from(pack_bytes) - live } else { 0 }
        };
        self.wasted = self.wasted + waste(after) - waste(before);
        if waste(after) > 0 {
            self.sparse.insert(pack);
        } else {
            self.sparse.remove(&pack);
        }
    }
}
