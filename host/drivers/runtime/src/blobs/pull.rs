//! Reads a blob from this node's store, or else from the peers, one chunk at a time.
//!
//! If a peer stops responding, the transfer resumes at the same offset from the next peer, or from
//! the same one later. If chunks from several peers fail verification, the last peer is asked for
//! the whole blob.
//!
//! A blob is *not found* only if it certainly does not exist: every server has answered, or no
//! record refers to the blob and a majority of the voters lack it. Otherwise it is *unavailable*.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use openraft_rt::AsyncRuntime;
use quorate_storage::VerifiedBlob;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Digest, Disk, Network, NodeId, RequestError};

use super::frame::{Frame, SIZE_ONLY};
use super::peers::has_majority;
use super::server::SERVED_MAX;
use super::{BlobExchange, REQUEST_TIMEOUT, SUSPECTS_MAX, to_u64, unavailable};

/// Passes over the peers while one that may have the blob is unresponsive.
const ROUNDS: u32 = 3;
/// Pause between passes, long enough to re-establish a connection.
const PAUSE: Duration = Duration::from_secs(1);
/// For more digests than this, listing all blobs of the peers is cheaper than asking for each.
const ASKED_MAX: usize = 4096;

pub(super) enum Pulled {
    Whole(VerifiedBlob),
    /// The peer has no valid copy.
    Absent {
        /// Whether the peer has shown that the blob once existed.
        is_known: bool,
    },
    TimedOut,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Returns a blob. One that was fetched from a peer is stored on this node if there is space.
    pub async fn get(&self, digest: Digest) -> Result<Bytes, RequestError> {
        if let Ok(Some(blob)) = self.read_local(digest).await {
            return Ok(blob.content().clone());
        }

        let blob = self.fetch(digest).await?;
        // A copy of a deleted blob would outlast the compaction.
        let may_keep = !self.is_sweeping() || self.is_referenced(&digest);
        if may_keep && let Err(error) = self.store_local(&blob).await {
            tracing::debug!(%digest, %error, "cannot keep a copy of a fetched blob");
        }
        Ok(blob.content().clone())
    }

    /// This node's copy of a blob, for a reader that has its own checksum of what it uses.
    pub(crate) async fn local_unverified(&self, digest: Digest) -> Option<Bytes> {
        let (size, _nothing) = self.0.store.part(digest, 0, 0).await.ok()??;
        let size = usize::try_from(size.min(BLOB_BYTES_MAX)).ok()?;
        let (_size, content) = self.0.store.part(digest, 0, size).await.ok()??;
        Some(content)
    }

    /// Like `get`, but does not store a fetched blob.
    pub async fn read(&self, digest: Digest) -> Result<Bytes, RequestError> {
        Ok(self.find(digest).await?.content().clone())
    }

    /// Like `get`, but returns `None` if every copy is missing or corrupt.
    pub(crate) async fn get_existing(&self, digest: Digest) -> Result<Option<Bytes>, RequestError> {
        match self.get(digest).await {
            Ok(content) => Ok(Some(content)),
            Err(RequestError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns a blob's size in bytes without fetching it. A peer's answer is not verified.
    pub async fn bytes(&self, digest: Digest) -> Result<u64, RequestError> {
        if let Ok(Some((total, _bytes))) = self.0.store.part(digest, 0, 0).await {
            return Ok(total);
        }
        for peer in self.peers_for(digest) {
            let request = |id| Frame::Get { id, digest, offset: SIZE_ONLY };
            let response = self.request(peer, REQUEST_TIMEOUT, request).await;
            if let Some(Frame::Part { total, .. }) = response {
                return Ok(total);
            }
        }

        // A full fetch retries, and can tell a missing blob from an unreachable one.
        Ok(self.find(digest).await?.size())
    }

    /// Returns the digests whose blobs this node or a reachable server has. Any value can look like
    /// a digest, so requests are batched, and a peer that times out is not asked again.
    pub(crate) async fn existing(&self, mut digests: BTreeSet<Digest>) -> BTreeSet<Digest> {
        let mut unknown = self.lacking(&digests).await;
        for peer in self.reachable_servers() {
            let asked: Vec<Digest> = unknown.iter().copied().collect();
            for some in asked.chunks(SERVED_MAX) {
                let request = |&digest: &Digest| {
                    let get = move |id| Frame::Get { id, digest, offset: SIZE_ONLY };
                    self.request(peer, REQUEST_TIMEOUT, get)
                };
                let responses = join_all(some.iter().map(request)).await;
                for (digest, response) in some.iter().zip(&responses) {
                    if matches!(response, Some(Frame::Part { .. })) {
                        unknown.remove(digest);
                    }
                }
                if responses.iter().any(Option::is_none) {
                    break;
                }
            }
        }

        digests.retain(|digest| !unknown.contains(digest));
        digests
    }

    /// Like [`Self::existing`], but misses no acknowledged blob, and waits for only a majority.
    pub(crate) async fn acknowledged(
        &self,
        mut digests: BTreeSet<Digest>,
    ) -> Result<BTreeSet<Digest>, RequestError> {
        if digests.len() > ASKED_MAX {
            return Ok(&digests & &self.list_acknowledged().await?);
        }

        let mut unknown = self.lacking(&digests).await;
        let asked: Vec<Digest> = unknown.iter().copied().collect();
        let peers = self.reachable_servers().into_iter();
        let mut answers: FuturesUnordered<_> = peers.map(|it| self.stored_at(it, &asked)).collect();

        let voters = self.lock().peers.voters().clone();
        let mut answered = BTreeSet::from([self.0.node]);
        while !unknown.is_empty() && !has_majority(&answered, &voters) {
            let Some(answer) = answers.next().await else {
                let reason = "no majority of the voters has said which blobs it stores";
                return Err(RequestError::Unavailable(reason.to_owned()));
            };
            if let Some((peer, stored)) = answer {
                answered.insert(peer);
                unknown.retain(|digest| !stored.contains(digest));
            }
        }

        digests.retain(|digest| !unknown.contains(digest));
        Ok(digests)
    }

    /// The peer with those of the blobs that it stores, or `None` if it does not answer.
    async fn stored_at(
        &self,
        peer: NodeId,
        digests: &[Digest],
    ) -> Option<(NodeId, BTreeSet<Digest>)> {
        let mut stored = BTreeSet::new();
        for some in digests.chunks(SERVED_MAX) {
            let request = |&digest: &Digest| {
                let get = move |id| Frame::Get { id, digest, offset: SIZE_ONLY };
                self.request(peer, REQUEST_TIMEOUT, get)
            };
            let responses = join_all(some.iter().map(request)).await;
            for (digest, response) in some.iter().zip(responses) {
                if matches!(response?, Frame::Part { .. }) {
                    stored.insert(*digest);
                }
            }
        }
        Some((peer, stored))
    }

    /// Reads the local copy, or a peer's if that is missing or corrupt.
    pub(super) async fn find(&self, digest: Digest) -> Result<VerifiedBlob, RequestError> {
        match self.read_local(digest).await {
            Ok(Some(blob)) => Ok(blob),
            Ok(None) | Err(_) => self.fetch(digest).await,
        }
    }

    async fn fetch(&self, digest: Digest) -> Result<VerifiedBlob, RequestError> {
        let mut is_known = self.is_referenced(&digest);
        if is_known {
            self.suspect(digest);
        }

        let mut received = BytesMut::new();
        let mut without = BTreeSet::from([self.0.node]);
        let mut silent = BTreeSet::new();
        for round in 1..=ROUNDS {
            silent.clear();
            for peer in self.peers_for(digest) {
                match self.pull(peer, digest, &mut received).await {
                    Pulled::Whole(blob) => return Ok(blob),
                    Pulled::Absent { is_known: by_peer } => {
                        is_known |= by_peer;
                        without.insert(peer);
                    }
                    Pulled::TimedOut => _ = silent.insert(peer),
                }
            }
            // A peer that has sent a part of the blob has all of it.
            is_known |= !received.is_empty();

            let is_outvoted = {
                let peers = &self.lock().peers;
                silent.extend(peers.servers().difference(&without));
                has_majority(&without, peers.voters())
            };
            if silent.is_empty() || (is_outvoted && !is_known) {
                return Err(RequestError::NotFound(format!("blob {digest}")));
            }
            if round == ROUNDS || !self.lock().peers.may_answer_soon(&silent) {
                break;
            }
            RT::sleep(PAUSE).await;
        }

        self.lock().peers.on_waited_in_vain();
        let nodes: Vec<String> = silent.iter().map(ToString::to_string).collect();
        Err(unavailable(digest, format!("no answer from {}, which may have it", nodes.join(", "))))
    }

    /// Resumes a transfer from `received`, which other peers may have filled. The buffer is
    /// retained if the peer stops responding.
    pub(super) async fn pull(
        &self,
        peer: NodeId,
        digest: Digest,
        received: &mut BytesMut,
    ) -> Pulled {
        let mut is_mixed = !received.is_empty();
        loop {
            let offset = to_u64(received.len());
            let request = |id| Frame::Get { id, digest, offset };
            let (total, bytes) = match self.request(peer, REQUEST_TIMEOUT, request).await {
                Some(Frame::Part { total, bytes, .. }) => (total, bytes),
                Some(other) => {
                    return Pulled::Absent { is_known: matches!(other, Frame::Refused { .. }) };
                }
                None => return Pulled::TimedOut,
            };
            if total > BLOB_BYTES_MAX || (bytes.is_empty() && offset < total) {
                return Pulled::Absent { is_known: true };
            }
            // Growing by steps would copy all earlier chunks at once.
            received.reserve(usize::try_from(total.saturating_sub(offset)).unwrap_or(0));
            received.extend_from_slice(&bytes);
            if to_u64(received.len()) < total {
                continue;
            }

            if let Ok(blob) = self.0.store.verify(digest, received.split().freeze()).await {
                return Pulled::Whole(blob);
            }
            if !std::mem::take(&mut is_mixed) {
                self.report_mismatch(peer, digest);
                return Pulled::Absent { is_known: true };
            }
        }
    }

    /// Every read of a lost blob meets the same corrupt copies, so each is logged once.
    fn report_mismatch(&self, peer: NodeId, digest: Digest) {
        let mismatches = &mut self.lock().mismatches;
        if mismatches.insert((peer, digest)) {
            tracing::warn!(%peer, %digest, "a peer sent a blob that does not match its digest");
        }
        if mismatches.len() > SUSPECTS_MAX {
            mismatches.pop_first();
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
