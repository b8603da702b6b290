//! Reads the large values, the packs and the agents' components that records refer to, for the
//! digests that they mention.
//!
//! Each server derives its [`AttachmentIndex`] from the state and the blobs, so it does not matter
//! which client or release wrote a record. A background task keeps the index nearly complete. A
//! server deletes a blob only after [`BlobExchange::complete_attachments`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_ledger::{AttachmentIndex, BlobUse, UseKind, mentions, pack_mentions};
use quorate_raft::run_blocking;
use quorate_storage::BlobError;
use quorate_types::layers::Layers;
use quorate_types::{Digest, Disk, Network, RequestError};

use super::{BlobExchange, now, unavailable};

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// A step in the background ends after this time or this many containers, which leaves most of the
/// disk to clients while a server that has started reads them all.
const STEP_TIME: Duration = Duration::from_millis(250);
const STEP_CONTAINERS: usize = 1024;

/// The state of the one task at a time that changes the index.
#[derive(Default)]
pub(super) struct IndexWriter {
    /// The container after which the next step in the background continues.
    cursor: Option<Digest>,
    /// The containers of which no server had a valid copy. They must not stop collection for ever.
    lost: BTreeSet<Digest>,
}

fn stopping() -> RequestError {
    RequestError::Unavailable("this node is stopping".to_owned())
}

/// The digests that a container mentions.
pub(crate) async fn mentions_in<RT: AsyncRuntime>(
    container: Digest,
    content: Bytes,
    is_pack: bool,
) -> Result<BTreeSet<Digest>, RequestError> {
    let search =
        move || if is_pack { pack_mentions(&content) } else { Ok(mentions(&content).collect()) };
    let found = run_blocking::<RT, _>(search).await.map_err(|_stopped| stopping())?;
    found.map_err(|error| unavailable(container, error))
}

fn packs_of(index: &AttachmentIndex) -> BTreeSet<Digest> {
    index.views().ledgers().flat_map(|ledger| ledger.packs()).collect()
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// The index as it is, which may be behind the state and have unread containers.
    pub(crate) fn attachments(&self) -> Arc<AttachmentIndex> {
        Arc::clone(&self.lock().attachments)
    }

    /// Returns the complete index of a state that is at least as new as `barrier`.
    pub(crate) async fn complete_attachments(
        &self,
        barrier: impl Future<Output = Result<(), RequestError>>,
    ) -> Result<Arc<AttachmentIndex>, RequestError> {
        let mut writer = self.0.index_writer.lock().await;

        // This can take long, so it precedes the barrier. Also, a container that is nowhere is lost
        // only if a later state still needs it. Otherwise its successor has the mentions.
        let nowhere = self.read_all_containers(&writer).await?;
        barrier.await?;
        writer.lost = nowhere;

        let nowhere = self.read_all_containers(&writer).await?;
        if let Some(container) = nowhere.difference(&writer.lost).next() {
            return Err(unavailable(*container, "it has just gone missing"));
        }
        Ok(self.attachments())
    }

    /// Has the pruned containers read again, if they may mention one of this server's blobs.
    pub(crate) async fn resolve_doubts(&self) -> Result<(), RequestError> {
        let _writer = self.0.index_writer.lock().await;
        let index = self.attachments();
        if !index.is_pruned() {
            return Ok(());
        }

        let mut blobs = BTreeSet::new();
        for folder in 0..=u8::MAX {
            let listed = self.0.store.list_folder(folder).await;
            blobs.extend(listed.map_err(|error| RequestError::Unavailable(error.to_string()))?);
        }
        if !blobs.iter().any(|blob| index.is_in_doubt(blob)) {
            return Ok(());
        }

        let blobs = Arc::new(blobs);
        self.change_index(move |index| index.read_again(Arc::clone(&blobs))).await
    }

    /// Maintains a server's index. It runs until it is dropped.
    pub(crate) async fn track_attachments(self) {
        loop {
            if let Err(error) = self.step_attachments().await {
                tracing::debug!(%error, "cannot update the index of attachments");
            }
            RT::sleep(STEP_INTERVAL).await;
        }
    }

    /// Indexes some containers, and passes the mentions of newly used ones to the marks.
    pub(crate) async fn step_attachments(&self) -> Result<(), RequestError> {
        let mut writer = self.0.index_writer.lock().await;

        // The index learns of a mention before its mark goes, so that the next upload of that blob
        // finds it referenced.
        let uses = self.take_container_uses();
        let indexed = self.read_some_containers(&mut writer).await;
        for (group, used) in uses {
            self.use_mentions(group, used).await?;
        }
        indexed
    }

    async fn use_mentions(&self, group: usize, used: BlobUse) -> Result<(), RequestError> {
        if self.lock().marks.is_empty() {
            return Ok(());
        }

        // The index cannot answer this, because the record may be gone already.
        let is_arriving = self.lock().load.is_arriving(&used.blob);
        let Ok(Some(container)) = self.read_local(used.blob).await else {
            if is_arriving {
                self.lock().marking.add_container_use(group, used);
            }
            return Ok(());
        };

        let content = container.content().clone();
        let (kind, blobs) = match used.kind.of_mentions() {
            Some(kind) => (kind, mentions_in::<RT>(used.blob, content, false).await?),
            // A worker's layers are uploaded for its manifest, as attachments are for an input.
            None => (UseKind::Opaque, Layers::named_by(&content).collect()),
        };
        for blob in blobs {
            self.lock().marks.note_use(group, BlobUse { blob, kind, ..used });
        }
        Ok(())
    }

    /// Reads only local copies, because the keeper fetches the others.
    async fn read_some_containers(&self, writer: &mut IndexWriter) -> Result<(), RequestError> {
        let index = self.follow_state().await?;
        if index.next_unread(None).is_none() {
            return Ok(());
        }

        let packs = packs_of(&index);
        let until = now::<RT>() + STEP_TIME;
        for _container in 0..STEP_CONTAINERS {
            writer.cursor = index.next_unread(writer.cursor);
            let Some(container) = writer.cursor else { break };
            if let Ok(Some(content)) = self.valid_copy(container).await {
                self.index_container(container, content, packs.contains(&container)).await?;
            }
            if now::<RT>() >= until {
                break;
            }
        }
        Ok(())
    }

    /// Returns the containers that stay unread, because no server has a valid copy.
    async fn read_all_containers(
        &self,
        writer: &IndexWriter,
    ) -> Result<BTreeSet<Digest>, RequestError> {
        let index = self.follow_state().await?;
        let packs = packs_of(&index);

        let mut nowhere = BTreeSet::new();
        let mut cursor = None;
        while let Some(container) = index.next_unread(cursor) {
            cursor = Some(container);
            match self.read_container(container, writer.lost.contains(&container)).await? {
                Some(content) => {
                    self.index_container(container, content, packs.contains(&container)).await?
                }
                None => _ = nowhere.insert(container),
            }
        }
        Ok(nowhere)
    }

    async fn read_container(
        &self,
        container: Digest,
        is_lost: bool,
    ) -> Result<Option<Bytes>, RequestError> {
        let local = self.valid_copy(container).await.map_err(|error| unavailable(container, error));
        // The keeper goes on asking the peers for a lost blob.
        if is_lost || matches!(local, Ok(Some(_))) {
            return local;
        }

        match self.read(container).await {
            Ok(content) => Ok(Some(content)),
            // An error of this server's disk may pass, so it proves no loss.
            Err(RequestError::NotFound(_)) => local,
            Err(error) => Err(error),
        }
    }

    /// The local copy of a blob, unless it is absent or corrupt.
    async fn valid_copy(&self, blob: Digest) -> Result<Option<Bytes>, BlobError> {
        if self.lock().corrupt.contains(&blob) {
            return Ok(None);
        }
        match self.read_local(blob).await {
            Ok(copy) => Ok(copy.map(|copy| copy.content().clone())),
            Err(BlobError::Mismatch { .. } | BlobError::TooLarge { .. }) => Ok(None),
            Err(error @ BlobError::Disk(_)) => Err(error),
        }
    }

    async fn index_container(
        &self,
        container: Digest,
        content: Bytes,
        is_pack: bool,
    ) -> Result<(), RequestError> {
        if self.attachments().needs_pruning() {
            let blobs = self.list_acknowledged().await?;
            self.change_index(move |index| index.prune(&blobs)).await?;
        }

        let found = mentions_in::<RT>(container, content, is_pack).await?;
        self.change_index(move |index| index.insert(container, found.clone())).await
    }

    async fn follow_state(&self) -> Result<Arc<AttachmentIndex>, RequestError> {
        let views = self.groups().ok_or_else(stopping)?.views();
        let index = self.attachments();
        if !views.ledgers().zip(index.views().ledgers()).all(|(new, old)| Arc::ptr_eq(new, old)) {
            self.change_index(move |index| index.follow(&views)).await?;
        }
        Ok(self.attachments())
    }

    /// The caller must hold the writer's lock. One change can have a million digests.
    async fn change_index(
        &self,
        change: impl Fn(&mut AttachmentIndex) + Send + Sync + 'static,
    ) -> Result<(), RequestError> {
        let change = Arc::new(change);
        let old = self.attachments();
        let changed = run_blocking::<RT, _>(move || {
            let mut index = AttachmentIndex::clone(&old);
            change(&mut index);
            Arc::new(index)
        });
        let new = changed.await.map_err(|_stopped| stopping())?;

        // The old state is freed outside the lock.
        let _old = std::mem::replace(&mut self.lock().attachments, new);
        Ok(())
    }
}
