//! Writes a pack again without the tasks that were removed from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use quorate_types::Digest;
use quorate_types::service::PackRewrite;

use super::file::{self, PackError};
use crate::shard::archive::{Pack, PackFilter};
use crate::shard::blobs::blob_of;
use crate::shard::spec::SpecCache;

/// A pack as the state lists it.
#[derive(Clone, Debug)]
pub struct ListedPack(pub(crate) Arc<Pack>);

impl ListedPack {
    /// The blob that has the pack's records.
    pub fn digest(&self) -> Digest {
        self.0.digest
    }

    /// Returns the content of a file with only the listed tasks, and the change that adopts it.
    /// Returns `None` if the pack's `content` has no other task.
    ///
    /// # Errors
    /// The content is not that of this pack.
    pub fn rewrite(&self, content: &[u8]) -> Result<Option<(Bytes, PackRewrite)>, PackError> {
        let pack = &self.0;
        let listed: Vec<_> = pack.tasks().map(|(_queue, id)| id).collect();
        if file::ids(content, |_record| true)?.len() == listed.len() {
            return Ok(None);
        }

        let (records, _bytes) = file::read(content, &listed, &mut SpecCache::default())?;
        let used: BTreeSet<_> = records.iter().flat_map(file::values).filter_map(blob_of).collect();
        let unused = pack.blobs.iter().enumerate().filter(|(_at, blob)| !used.contains(blob));

        let specs: Vec<_> = records.iter().map(|(task, _workflow)| task.spec.expand()).collect();
        let content = file::write(records.into_iter());
        let rewrite = PackRewrite {
            number: pack.number,
            old: pack.digest,
            new: Digest::of(&content),
            unused_blobs: unused.map(|(at, _blob)| at).collect(),
            filter: PackFilter::of(&specs).0,
        };
        Ok(Some((content, rewrite)))
    }
}
