//! The places where a group's state can hold copies of deleted data.

use quorate_types::Index;
use quorate_types::service::Erasure;

use crate::blob_uses::{BlobUse, UseList};
use crate::ledger::Ledger;
use crate::shard::packs::ListedPack;

/// The responses in one entry, which take a few milliseconds to erase.
const RESPONSES_MAX: usize = 2048;

impl Ledger {
    /// The changes that erase this state's watch history and the data in its recorded responses.
    /// They leave alone whatever later entries add.
    pub fn erasures(&self) -> Vec<Erasure> {
        let responses = self.shard.kv.responses_with_data();
        let pages = responses.chunks(RESPONSES_MAX).map(|page| Erasure::Responses(page.to_vec()));
        pages.chain([Erasure::History(self.index)]).collect()
    }

    /// The packs of the archive.
    pub fn listed_packs(&self) -> Vec<ListedPack> {
        self.shard.archive().packs().values().cloned().map(ListedPack).collect()
    }

    /// The references that the entries after `seen` have made to blobs. Only the latest are covered.
    pub fn blob_uses(&self, seen: Index) -> impl Iterator<Item = BlobUse> {
        UseList::ALL.into_iter().flat_map(move |list| self.shard.blob_uses(list).after(seen))
    }
}
