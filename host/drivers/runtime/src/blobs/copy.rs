//! Copies many blobs from one peer, and finds out which blobs this server lacks.
//!
//! One response brings many small blobs. Their files are synced concurrently, so the file system
//! commits them together, and they share the sync of their folder.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use openraft_rt::AsyncRuntime;
use quorate_storage::BlobError;
use quorate_types::{Digest, Disk, Network, NodeId, RequestError};

use super::frame::Frame;
use super::peers::has_majority;
use super::pull::Pulled;
use super::{BlobExchange, REQUEST_TIMEOUT};

/// The digests in one request.
const FETCH_DIGESTS: usize = 64;
/// The digests that a caller should copy at once. Four requests in flight overlap the peer's reads
/// with the writes here, and hold at most four large blobs in memory.
pub(super) const BATCH_DIGESTS: usize = 4 * FETCH_DIGESTS;
/// From this many digests in one folder, a listing is cheaper than opening each file.
const LISTED_FROM: usize = 16;
/// The folders that are synced at once.
const FOLDER_SYNCS: usize = 32;
/// The attempts to list the blobs of a majority, which together outlast an election.
const LIST_ATTEMPTS: u32 = 10;
const LIST_PAUSE: Duration = Duration::from_secs(1);

/// The reason why a copy stopped. The blobs that had arrived are kept.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("the peer did not answer")]
    Silent,
    #[error(transparent)]
    Store(#[from] BlobError),
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// The blobs in a folder, except those that are known to be corrupt.
    pub(super) async fn list_valid(&self, folder: u8) -> Result<Vec<Digest>, BlobError> {
        let mut digests = self.0.store.list_folder(folder).await?;
        let corrupt = &self.lock().corrupt;
        digests.retain(|digest| !corrupt.contains(digest));
        Ok(digests)
    }

    /// Those of the digests for which this node has no file, or one that is known to be corrupt.
    pub(super) async fn lacking(&self, digests: &BTreeSet<Digest>) -> BTreeSet<Digest> {
        let sorted: Vec<Digest> = digests.iter().copied().collect();
        let mut lacking = BTreeSet::new();
        for some in sorted.chunk_by(|one, next| one.0[0] == next.0[0]) {
            if some.len() >= LISTED_FROM {
                let stored = self.0.store.list_folder(some[0].0[0]).await.unwrap_or_default();
                lacking.extend(some.iter().filter(|it| stored.binary_search(it).is_err()));
                continue;
            }
            for digest in some {
                if !self.has(*digest).await {
                    lacking.insert(*digest);
                }
            }
        }

        lacking.extend(self.lock().corrupt.intersection(digests));
        lacking
    }

    /// Lists the blobs of all reachable servers. Also returns the servers that have answered.
    pub(super) async fn list_reachable(&self) -> (BTreeSet<Digest>, BTreeSet<NodeId>) {
        let list = |server| async move {
            let blobs = if server == self.0.node {
                self.0.store.list().await.ok()?.into_iter().collect()
            } else {
                self.list_peer(server).await.ok()?
            };
            Some((server, blobs))
        };
        let servers = self.reachable_servers().into_iter().chain([self.0.node]);
        let lists = join_all(servers.map(list)).await;

        let mut all = BTreeSet::new();
        let mut answered = BTreeSet::new();
        for (server, blobs) in lists.into_iter().flatten() {
            all.extend(blobs);
            answered.insert(server);
        }
        (all, answered)
    }

    /// Lists the blobs of a majority of the voters, which has every acknowledged one.
    pub(crate) async fn list_acknowledged(&self) -> Result<BTreeSet<Digest>, RequestError> {
        for _attempt in 0..LIST_ATTEMPTS {
            if let Some(sets) = self.voter_sets().await {
                let (blobs, answered) = self.list_reachable().await;
                if sets.iter().all(|voters| has_majority(&answered, voters)) {
                    return Ok(blobs);
                }
            }
            RT::sleep(LIST_PAUSE).await;
        }

        let reason = "no majority of the voters has listed its blobs; run `quorate doctor`";
        Err(RequestError::Unavailable(reason.to_owned()))
    }

    /// Lists all blobs of a peer, and returns those that this server lacks.
    pub(super) async fn lacking_of(&self, peer: NodeId) -> Result<BTreeSet<Digest>, CopyError> {
        Ok(self.lacking(&self.list_peer(peer).await?).await)
    }

    /// Whether each of these blobs is on this server by now, or has been deleted from the peer.
    pub(super) async fn has_or_peer_lacks(&self, peer: NodeId, blobs: &BTreeSet<Digest>) -> bool {
        let lacking = self.lacking(blobs).await;
        lacking.is_empty()
            || self.list_peer(peer).await.is_ok_and(|left| left.is_disjoint(&lacking))
    }

    async fn list_peer(&self, peer: NodeId) -> Result<BTreeSet<Digest>, CopyError> {
        let mut blobs = BTreeSet::new();
        let mut folder = Some(0);
        while let Some(first) = folder {
            let request = |id| Frame::List { id, folder: first };
            let response = self.request(peer, REQUEST_TIMEOUT, request).await;
            let Some(Frame::Listed { digests, next, .. }) = response else {
                return Err(CopyError::Silent);
            };
            blobs.extend(digests);
            folder = next.filter(|next| *next > first);
        }
        Ok(blobs)
    }

    /// Copies up to [`BATCH_DIGESTS`] blobs durably, and returns those that the peer had.
    pub(super) async fn copy_from(
        &self,
        peer: NodeId,
        digests: &[Digest],
    ) -> Result<Vec<Digest>, CopyError> {
        let copy = |some| self.copy_some(peer, some);
        let results = join_all(digests.chunks(FETCH_DIGESTS).map(copy)).await;
        let copied = results.into_iter().collect::<Result<Vec<_>, _>>()?.concat();

        self.sync_folders(copied.iter().map(|digest| digest.0[0]).collect()).await?;
        Ok(copied)
    }

    /// Like [`Self::copy_from`], and calls `on_slow` if the copy is still running at `slow_at`.
    pub(super) async fn copy_reporting(
        &self,
        peer: NodeId,
        digests: &[Digest],
        slow_at: RT::Instant,
        on_slow: impl FnOnce(),
    ) -> Result<Vec<Digest>, CopyError> {
        let mut copy = pin!(self.copy_from(peer, digests));
        if let Ok(copied) = RT::timeout_at(slow_at, &mut copy).await {
            return copied;
        }

        on_slow();
        copy.await
    }

    /// Makes the name of every stored blob durable, whichever task or process wrote it.
    pub(super) async fn sync_all_folders(&self) -> Result<(), BlobError> {
        let mut used = BTreeSet::new();
        let folders: Vec<u8> = (0..=u8::MAX).collect();
        for some in folders.chunks(FOLDER_SYNCS) {
            let lists = join_all(some.iter().map(|folder| self.0.store.list_folder(*folder))).await;
            for listed in lists {
                used.extend(listed?.first().map(|blob| blob.0[0]));
            }
        }
        self.sync_folders(used).await
    }

    async fn sync_folders(&self, folders: BTreeSet<u8>) -> Result<(), BlobError> {
        let folders: Vec<u8> = folders.into_iter().collect();
        for some in folders.chunks(FOLDER_SYNCS) {
            let synced =
                join_all(some.iter().map(|folder| self.0.store.sync_folder(*folder))).await;
            synced.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn copy_some(
        &self,
        peer: NodeId,
        mut digests: &[Digest],
    ) -> Result<Vec<Digest>, CopyError> {
        let mut copied = Vec::new();
        while !digests.is_empty() {
            let (answered, found) = self.fetch_many(peer, digests).await?;
            digests = &digests[answered..];

            // Every write runs to its end, so that a failure leaves no temporary file.
            let write = |(digest, content)| self.copy_one(peer, digest, content);
            for result in join_all(found.into_iter().map(write)).await {
                copied.extend(result?);
            }
        }
        Ok(copied)
    }

    /// Returns how many of the digests the peer has answered, and the blobs among them.
    async fn fetch_many(
        &self,
        peer: NodeId,
        digests: &[Digest],
    ) -> Result<(usize, Vec<(Digest, Option<Bytes>)>), CopyError> {
        let request = |id| Frame::Fetch { id, digests: digests.to_vec() };
        match self.request(peer, REQUEST_TIMEOUT, request).await {
            Some(Frame::Fetched { answered, found, .. })
                if (1..=digests.len()).contains(&answered) =>
            {
                Ok((answered, found))
            }
            Some(_) | None => Err(CopyError::Silent),
        }
    }

    /// Writes a blob, after pulling it if there is no content. Returns its digest if it was valid.
    async fn copy_one(
        &self,
        peer: NodeId,
        digest: Digest,
        content: Option<Bytes>,
    ) -> Result<Option<Digest>, CopyError> {
        let blob = match content {
            Some(content) => self.0.store.verify(digest, content).await.ok(),
            None => match self.pull(peer, digest, &mut BytesMut::new()).await {
                Pulled::Whole(blob) => Some(blob),
                Pulled::Absent { .. } => None,
                Pulled::TimedOut => return Err(CopyError::Silent),
            },
        };
        let Some(blob) = blob else { return Ok(None) };

        self.0.store.check_space_for_copies(blob.size()).await?;
        self.write_local(&blob).await?;
        Ok(Some(digest))
    }
}

#[cfg(test)]
mod tests;
