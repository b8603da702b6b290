//! Finds the attachments of a backup's state. The server's own index describes a later state, so the
//! backup searches each container as it writes it.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_ledger::Ledger;
use quorate_types::{Digest, Disk, Network, RequestError};

use crate::blobs::{BlobExchange, mentions_in};

#[derive(Default)]
pub(super) struct AttachmentSearch {
    containers: BTreeSet<Digest>,
    packs: BTreeSet<Digest>,
    /// The attachments that the log records. One without a copy is written as absent.
    recorded: BTreeSet<Digest>,
    /// The blobs that the backup has written or will write.
    included: BTreeSet<Digest>,
    /// The cluster's blobs, once a mention has needed them.
    stored: Option<BTreeSet<Digest>>,
}

impl AttachmentSearch {
    pub(super) fn new(ledgers: &[&Ledger], included: BTreeSet<Digest>) -> Self {
        Self {
            containers: ledgers.iter().flat_map(|ledger| ledger.containers()).collect(),
            packs: ledgers.iter().flat_map(|ledger| ledger.packs()).collect(),
            recorded: ledgers.iter().flat_map(|ledger| ledger.attachments()).collect(),
            included,
            stored: None,
        }
    }

    /// The further blobs that the backup needs because it has this one.
    pub(super) async fn in_blob<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        blobs: &BlobExchange<RT, D, W>,
        digest: Digest,
        content: Bytes,
    ) -> Result<BTreeSet<Digest>, RequestError> {
        if !self.containers.contains(&digest) {
            return Ok(BTreeSet::new());
        }

        let mentions = mentions_in::<RT>(digest, content, self.packs.contains(&digest)).await?;
        self.among(blobs, mentions).await
    }

    /// Those of the mentions that are blobs, and that are not included yet.
    pub(super) async fn among<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        blobs: &BlobExchange<RT, D, W>,
        mut mentions: BTreeSet<Digest>,
    ) -> Result<BTreeSet<Digest>, RequestError> {
        mentions.retain(|digest| !self.included.contains(digest));
        if mentions.is_empty() {
            return Ok(mentions);
        }

        let stored = match &self.stored {
            Some(stored) => stored,
            None => self.stored.insert(blobs.list_acknowledged().await?),
        };
        mentions.retain(|digest| stored.contains(digest) || self.recorded.contains(digest));

        self.included.extend(&mentions);
        Ok(mentions)
    }
}
