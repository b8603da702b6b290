//! Exchanges blobs between nodes. Blobs are addressed by SHA-256 and verified on arrival.
//!
//! All content is pulled one chunk at a time (`pull`), so a transfer never blocks the connection's
//! other lanes. A writer stores a blob locally and offers it to a peer, which pulls it (small blobs
//! travel inside the offer), stores it durably and confirms (`server`). `put` returns only when two
//! servers hold the blob, or one if there is only one.
//!
//! `replication` replaces lost copies, and `gc` deletes unreferenced blobs.

#[cfg(test)]
mod compat_tests;
mod gc;
mod pull;
mod replication;
mod server;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Oneshot, OneshotSender};
use parking_lot::{Mutex, MutexGuard};
use quorate_storage::{BlobError, Blobs};
use quorate_types::limits::{BLOB_BYTES_MAX, BLOB_CHUNK_BYTES, FRAME_BYTES_MAX};
use quorate_types::{Digest, Disk, Lane, Network, NodeId, RequestError, cbor};
use serde::{Deserialize, Serialize};

use gc::Candidates;
use replication::Holders;

/// A peer that does not answer a chunk request or an offer within this time is skipped.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Copies of an acknowledged blob, if the cluster is large enough.
const COPIES: usize = 2;

#[derive(Debug, Serialize, Deserialize)]
enum Frame {
    /// Requests one chunk.
    Get { id: u64, digest: Digest, offset: u64 },
    /// A chunk, with the blob's total size.
    Part { id: u64, total: u64, bytes: Bytes },
    /// The sender does not have the blob.
    Absent { id: u64 },
    /// Asks the receiver to store a blob. It is inline if it fits a chunk, and pulled otherwise.
    Offer { id: u64, digest: Digest, total: u64, inline: Option<Bytes> },
    /// The offered blob is durable.
    Stored { id: u64 },
    /// The offered blob was not stored.
    Refused {
        id: u64,
        #[serde(rename = "why")]
        reason: String,
    },
}

/// The version at the start of every blob frame.
pub(crate) const FRAME_VERSION: u16 = 1;

/// The outcome of a request. `TimedOut` also covers a disconnected peer.
enum Outcome {
    TimedOut,
    Part { total: u64, bytes: Bytes },
    Absent,
    Stored,
    Refused(String),
}

struct ChunkRequest {
    from: NodeId,
    id: u64,
    digest: Digest,
    offset: u64,
}

type OutcomeSender<RT> = <<RT as AsyncRuntime>::Oneshot as Oneshot>::Sender<Outcome>;

struct ExchangeShared<RT: AsyncRuntime, D: Disk, W: Network> {
    node: NodeId,
    members: AtomicUsize,
    store: Blobs<D>,
    network: W,
    state: Mutex<ExchangeState<RT>>,
}

struct ExchangeState<RT: AsyncRuntime> {
    up: BTreeSet<NodeId>,
    /// The worker nodes, which only cache blobs: they are never asked for one, or counted.
    workers: BTreeSet<NodeId>,
    pending: BTreeMap<u64, (NodeId, OutcomeSender<RT>)>,
    next: u64,
    serving: usize,
    queued: VecDeque<ChunkRequest>,
    accepting: usize,
    candidates: Candidates<RT::Instant>,
    holders: Holders,
}

/// One node's access to the cluster's blobs. Clones share state.
pub struct BlobExchange<RT: AsyncRuntime, D: Disk, W: Network>(Arc<ExchangeShared<RT, D, W>>);

impl<RT: AsyncRuntime, D: Disk, W: Network> Clone for BlobExchange<RT, D, W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> std::fmt::Debug for BlobExchange<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlobExchange").field("node", &self.0.node).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Creates the exchange for a node in a cluster of `members` nodes.
    pub fn new(node: NodeId, members: usize, store: Blobs<D>, network: W) -> Self {
        let state = ExchangeState {
            up: BTreeSet::new(),
            workers: BTreeSet::new(),
            pending: BTreeMap::new(),
            next: 0,
            serving: 0,
            queued: VecDeque::new(),
            accepting: 0,
            candidates: Candidates::default(),
            holders: Holders::default(),
        };
        let members = AtomicUsize::new(members);
        Self(Arc::new(ExchangeShared { node, members, store, network, state: Mutex::new(state) }))
    }

    pub(crate) fn set_workers(&self, workers: BTreeSet<NodeId>) {
        self.lock().workers = workers;
    }

    fn is_worker(&self) -> bool {
        self.lock().workers.contains(&self.0.node)
    }

    fn reachable_servers(&self) -> Vec<NodeId> {
        let state = self.lock();
        state.up.difference(&state.workers).copied().collect()
    }

    /// Updates the number of servers.
    pub fn set_members(&self, members: usize) {
        self.0.members.store(members, Ordering::Relaxed);
    }

    /// The number of copies needed before a blob is acknowledged.
    fn copies_wanted(&self) -> usize {
        match self.lock().holders.nodes.len() {
            0 => COPIES.min(self.0.members.load(Ordering::Relaxed)),
            holders => COPIES.min(holders),
        }
    }

    /// Whether a copy on `node` counts towards the required number.
    fn is_holder(&self, node: NodeId) -> bool {
        let ExchangeState { holders, workers, .. } = &*self.lock();
        holders.nodes.is_empty() && !workers.contains(&node) || holders.nodes.contains(&node)
    }

    /// Marks a peer as reachable.
    pub fn peer_up(&self, peer: NodeId) {
        self.lock().up.insert(peer);
    }

    /// Marks a peer as unreachable and fails the requests pending on it.
    pub fn peer_gone(&self, peer: NodeId) {
        let lost = {
            let mut state = self.lock();
            state.up.remove(&peer);
            let pending = std::mem::take(&mut state.pending).into_iter();
            let (lost, rest): (BTreeMap<_, _>, _) = pending.partition(|(_, (to, _))| *to == peer);
            state.pending = rest;
            lost
        };
        for (_id, (_to, sender)) in lost {
            respond::<RT>(sender, Outcome::TimedOut);
        }
    }

    /// Stores a blob on this node and, if the cluster has more nodes, on one other.
    pub async fn put(&self, content: Bytes) -> Result<Digest, RequestError> {
        self.put_copies(content, || self.copies_wanted()).await
    }

    /// Like `put_for_agent`, on a majority of the voters, so that the blob is as durable as the log.
    pub(crate) async fn put_on_majority(&self, content: Bytes) -> Result<Digest, RequestError> {
        let available = self.0.store.check_space_for_agents(size_of(&content)).await;
        available.map_err(|error| self.write_error("this", &error))?;
        let majority = || self.lock().holders.nodes.len() / 2 + 1;
        self.put_copies(content, || self.copies_wanted().max(majority())).await
    }

    async fn put_copies(
        &self,
        content: Bytes,
        wanted: impl Fn() -> usize,
    ) -> Result<Digest, RequestError> {
        let size = size_of(&content);
        if size > BLOB_BYTES_MAX {
            let what = "the blob".to_owned();
            return Err(RequestError::TooLarge { what, got: size, limit: BLOB_BYTES_MAX });
        }
        let digest = Digest::of_yielding(&content).await;
        self.store_local(digest, content.clone()).await?;
        let mut copies = usize::from(self.is_holder(self.0.node));
        for peer in self.holders_for(digest) {
            if copies >= wanted() {
                break;
            }
            match self.offer(peer, digest, &content).await {
                Outcome::Stored => copies += 1,
                Outcome::Refused(reason) => {
                    tracing::warn!(%peer, %digest, reason, "a peer rejected a blob")
                }
                Outcome::TimedOut | Outcome::Absent | Outcome::Part { .. } => {
                    tracing::debug!(%peer, %digest, "a peer did not answer an offer");
                }
            }
        }
        if copies >= wanted() {
            Ok(digest)
        } else {
            Err(RequestError::Unavailable(format!(
                "blob {} was stored on {copies} node but needs {}",
                digest.short(),
                wanted()
            )))
        }
    }

    /// Like `put`, but fails before the disk is full, so that agents cannot exhaust it.
    pub async fn put_for_agent(&self, content: Bytes) -> Result<Digest, RequestError> {
        let available = self.0.store.check_space_for_agents(size_of(&content)).await;
        available.map_err(|error| self.write_error("this", &error))?;
        self.put(content).await
    }

    /// Returns a blob's size in bytes without fetching it. A peer's answer is not verified.
    pub async fn bytes(&self, digest: Digest) -> Result<u64, RequestError> {
        let local = self.0.store.part(digest, 0, 0).await;
        if let Some((total, _bytes)) = local.map_err(|error| read_error(&digest.short(), &error))? {
            return Ok(total);
        }
        for peer in self.peers_for(digest) {
            let request = |id| Frame::Get { id, digest, offset: replication::SIZE_ONLY };
            let pending = self.request(peer, REQUEST_TIMEOUT, request);
            if let Outcome::Part { total, .. } = pending.await {
                return Ok(total);
            }
        }
        // A full fetch retries, and can tell a missing blob from an unreachable one.
        self.get(digest).await.map(|content| size_of(&content))
    }

    /// Returns a blob, fetching it from a peer and storing it locally if needed.
    pub async fn get(&self, digest: Digest) -> Result<Bytes, RequestError> {
        let (content, is_fetched) = self.find(digest).await?;
        if is_fetched {
            self.store_local(digest, content.clone()).await?;
        }
        Ok(content)
    }

    /// Like `get`, but succeeds on a full disk, so that a component can still run. The component is
    /// then fetched again after a restart.
    pub async fn get_component(&self, digest: Digest) -> Result<Bytes, RequestError> {
        let (content, is_fetched) = self.find(digest).await?;
        let stored =
            if is_fetched { self.store_local(digest, content.clone()).await } else { Ok(()) };
        match stored {
            Ok(()) | Err(RequestError::Busy { .. }) => Ok(content),
            Err(error) => Err(error),
        }
    }

    /// Like `get`, but does not store a fetched blob. One without a valid copy is not found.
    pub async fn read(&self, digest: Digest) -> Result<Bytes, RequestError> {
        match self.read_local(digest).await {
            Ok(Some(content)) => Ok(content),
            Ok(None) | Err(_) => self.fetch(digest).await,
        }
    }

    /// Returns a blob that is known to exist, or `None` if every copy is missing or corrupt.
    pub(crate) async fn get_existing(&self, digest: Digest) -> Result<Option<Bytes>, RequestError> {
        if let Ok(Some(content)) = self.read_local(digest).await {
            return Ok(Some(content));
        }
        match self.fetch(digest).await {
            Ok(content) => {
                // A read needs no local copy, so it also succeeds on a full disk.
                self.store_local(digest, content.clone()).await.ok();
                Ok(Some(content))
            }
            Err(RequestError::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the local copy, or a peer's if that is missing or corrupt. The flag marks a peer's.
    async fn find(&self, digest: Digest) -> Result<(Bytes, bool), RequestError> {
        match self.read_local(digest).await {
            Ok(Some(content)) => Ok((content, false)),
            Ok(None) => Ok((self.fetch(digest).await?, true)),
            Err(error) => self.fetch(digest).await.map(|content| (content, true)).or(Err(error)),
        }
    }

    /// Whether the blob is stored on this node.
    pub async fn has(&self, digest: Digest) -> bool {
        self.0.store.has(digest).await.unwrap_or(false)
    }

    /// Handles a frame of the blob lane. Responses are matched here; requests run in spawned tasks.
    pub fn deliver(&self, from: NodeId, frame: &[u8]) {
        let decoded = cbor::decode::<(u16, Frame)>(frame, FRAME_BYTES_MAX);
        let (FRAME_VERSION, frame) = (match decoded {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(%from, %error, "cannot decode a blob frame");
                return;
            }
        }) else {
            tracing::warn!(%from, "dropped a blob frame of an unknown version");
            return;
        };
        match frame {
            Frame::Part { id, total, bytes } => {
                self.complete(from, id, Outcome::Part { total, bytes })
            }
            Frame::Absent { id } => self.complete(from, id, Outcome::Absent),
            Frame::Stored { id } => self.complete(from, id, Outcome::Stored),
            Frame::Refused { id, reason } => self.complete(from, id, Outcome::Refused(reason)),
            Frame::Get { id, digest, offset } => {
                self.serve(ChunkRequest { from, id, digest, offset });
            }
            Frame::Offer { id, digest, total, inline } => {
                self.handle_offer(from, id, digest, total, inline);
            }
        }
    }

    async fn offer(&self, peer: NodeId, digest: Digest, content: &Bytes) -> Outcome {
        let total = size_of(content);
        let inline = (content.len() <= BLOB_CHUNK_BYTES).then(|| content.clone());
        // The peer's pull takes longer for large blobs; the peer times out each chunk itself.
        let timeout = REQUEST_TIMEOUT * (1 + u32::try_from(total >> 22).unwrap_or(u32::MAX));
        self.request(peer, timeout, |id| Frame::Offer { id, digest, total, inline }).await
    }

    async fn request(
        &self,
        peer: NodeId,
        timeout: Duration,
        frame: impl FnOnce(u64) -> Frame,
    ) -> Outcome {
        let (sender, receiver) = <RT::Oneshot as Oneshot>::channel();
        let id = {
            let mut state = self.lock();
            state.next += 1;
            let id = state.next;
            state.pending.insert(id, (peer, sender));
            id
        };
        self.send(peer, &frame(id));
        let response = RT::timeout(timeout, receiver).await;
        self.lock().pending.remove(&id);
        match response {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => Outcome::TimedOut,
        }
    }

    fn complete(&self, from: NodeId, id: u64, response: Outcome) {
        let pending = {
            let mut state = self.lock();
            match state.pending.get(&id) {
                Some((to, _sender)) if *to == from => state.pending.remove(&id),
                Some(_) | None => None,
            }
        };
        if let Some((_to, sender)) = pending {
            respond::<RT>(sender, response);
        }
    }

    fn send(&self, to: NodeId, frame: &Frame) {
        let bytes = cbor::encode(&(FRAME_VERSION, frame));
        if let Err(error) = self.0.network.send(to, Lane::Blob, bytes.into()) {
            tracing::debug!(%to, %error, "cannot send a blob frame");
        }
    }

    async fn read_local(&self, digest: Digest) -> Result<Option<Bytes>, RequestError> {
        self.0.store.get(digest).await.map_err(|error| read_error(&digest.short(), &error))
    }

    async fn store_local(&self, digest: Digest, content: Bytes) -> Result<(), RequestError> {
        self.clear(digest).await;
        let stored = self.0.store.put(digest, content).await;
        stored.map_err(|error| self.write_error(&digest.short(), &error))
    }

    fn write_error(&self, blob: &str, error: &BlobError) -> RequestError {
        if error.is_full() {
            let what = format!("the disk of {}", self.0.node);
            return RequestError::Busy { what, retry_after_ms: 1_000 };
        }
        read_error(blob, error)
    }

    /// Returns the reachable servers, in an order that spreads blobs across them.
    fn peers_for(&self, digest: Digest) -> Vec<NodeId> {
        let mut peers = self.reachable_servers();
        if !peers.is_empty() {
            let first = usize::from(digest.0[0]) % peers.len();
            peers.rotate_left(first);
        }
        peers
    }

    fn holders_for(&self, digest: Digest) -> Vec<NodeId> {
        let mut peers = self.peers_for(digest);
        peers.retain(|peer| self.is_holder(*peer));
        peers
    }

    fn lock(&self) -> MutexGuard<'_, ExchangeState<RT>> {
        self.0.state.lock()
    }
}

fn read_error(blob: &str, error: &BlobError) -> RequestError {
    RequestError::Unavailable(format!("blob {blob}: {error}"))
}

fn respond<RT: AsyncRuntime>(sender: OutcomeSender<RT>, response: Outcome) {
    // The receiver is gone if the request has timed out.
    drop(sender.send(response));
}

fn size_of(content: &[u8]) -> u64 {
    u64::try_from(content.len()).unwrap_or(u64::MAX)
}
