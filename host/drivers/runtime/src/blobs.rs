//! Keeps blobs as durable as the log. Blobs are addressed by SHA-256 and verified on arrival.
//!
//! The invariant is that a majority of the system group's voters store every acknowledged blob.
//!
//! * `upload` writes a blob to all servers, and acknowledges it once a majority has synced it.
//! * `handover` makes the new voters copy every blob before the voters change.
//! * `keeper` fetches the referenced blobs that this server lacks, and replaces corrupt copies.
//! * `pull` reads one blob from the peers, and `copy` many. `server` answers the peers.
//! * `parts` streams a local copy to a client.
//! * `attachments` finds the references that are inside other blobs.
//! * `gc` deletes unreferenced blobs. `old_versions` finds those of sessions, which go sooner.
//! * `sweep` does so at once for a compaction, and respects `pending` uploads and `holds`.

mod attachments;
#[cfg(test)]
mod compat_tests;
mod copy;
mod frame;
mod gc;
mod handover;
mod holds;
mod keeper;
mod marks;
mod old_versions;
mod parts;
mod peers;
mod pending;
mod pull;
mod server;
mod steps;
mod sweep;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender};
use parking_lot::{Mutex, MutexGuard};
use quorate_ledger::AttachmentIndex;
use quorate_storage::{BlobError, Blobs, VerifiedBlob};
use quorate_types::doctor::DiskSpace;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Digest, Disk, Faults, Lane, Network, NodeId, RequestError, ShardLayout, cbor};

use self::attachments::IndexWriter;
pub(crate) use self::attachments::mentions_in;
pub(crate) use self::frame::FRAME_VERSION;
use self::frame::Frame;
pub(crate) use self::frame::{Step, StepStatus};
use self::gc::Candidates;
use self::handover::{Rounds, SyncRuns};
pub(crate) use self::holds::Hold;
use self::holds::Holds;
pub(crate) use self::keeper::{folder_range, keep};
use self::marks::Marks;
use self::old_versions::OldVersions;
use self::peers::Peers;
use self::pending::MarkingState;
use self::server::Load;
use self::steps::{STEP_REQUESTS_MAX, StepRequest};
pub(crate) use self::sweep::Sweep;
use self::upload::Uploads;
use crate::discovery::workers::WorkerRights;
use crate::groups::Groups;
use crate::queue::Queue;

/// A peer that does not answer a request within this time is skipped.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest blob that travels in one frame. A larger one is pulled in chunks, so that it neither
/// fills the lane nor delays the lane's other frames.
const WHOLE_BYTES_MAX: u64 = 256 << 10;
/// The digests in one log entry that records blobs, or forgets them (256 KiB).
pub(crate) const RECORDED_MAX: usize = 8192;
/// Limit on the suspect blobs between two steps of the keeper. Its periodic checks find the others.
const SUSPECTS_MAX: usize = 1024;

/// A peer's response, or `None` if the peer is disconnected or has not answered in time.
type Response = Option<Frame>;
type ResponseSender<RT> = <<RT as AsyncRuntime>::Oneshot as Oneshot>::Sender<Frame>;

struct ExchangeShared<RT: AsyncRuntime, D: Disk, W: Network> {
    node: NodeId,
    store: Blobs<D>,
    network: W,
    /// Wakes the keeper before its next step is due.
    wake: Queue<()>,
    step_requests: Queue<StepRequest>,
    /// At most one list of old versions, which waits to be deleted.
    excess_versions: Queue<Vec<Digest>>,
    /// Held while the saved ages of unreferenced blobs change.
    ages_writer: futures::lock::Mutex<()>,
    index_writer: futures::lock::Mutex<IndexWriter>,
    state: Mutex<ExchangeState<RT, D>>,
}

struct ExchangeState<RT: AsyncRuntime, D: Disk> {
    /// Set while the event loop runs.
    groups: Option<Groups<RT, D>>,
    faults: Faults,
    peers: Peers,
    /// The space that a majority of the voters had when the latest packs were due.
    quorum_space: Option<DiskSpace>,
    pending: BTreeMap<u64, (NodeId, ResponseSender<RT>)>,
    last_id: u64,
    load: Load,
    uploads: Uploads<RT::Instant>,
    rounds: Rounds<RT::Instant>,
    runs: SyncRuns,
    /// The numbers of the keeper's syncs that have begun and ended.
    syncs_begun: u64,
    syncs_ended: u64,
    candidates: Candidates<RT::Instant>,
    old_versions: OldVersions<RT::Instant>,
    marks: Marks<RT::Instant>,
    marking: MarkingState,
    /// Empty on a worker node, whose blobs are only copies.
    attachments: Arc<AttachmentIndex>,
    holds: Holds<RT::Instant>,
    /// The blobs that each running sweep may delete.
    selections: BTreeMap<u64, BTreeSet<Digest>>,
    /// The blobs whose local copies a read has failed on, for the keeper to check.
    suspects: BTreeSet<Digest>,
    /// The corrupt copies of peers that have been logged, up to [`SUSPECTS_MAX`].
    mismatches: BTreeSet<(NodeId, Digest)>,
    /// The blobs whose files are corrupt. A file stays until a valid copy replaces it.
    corrupt: BTreeSet<Digest>,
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

/// Lends the exchange the node's groups until it is dropped. The groups refer to the exchange too,
/// and that cycle would keep the data directory locked.
pub(crate) struct GroupsGuard<RT: AsyncRuntime, D: Disk, W: Network>(BlobExchange<RT, D, W>);

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for GroupsGuard<RT, D, W> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        let groups = state.groups.take();
        let pending = std::mem::take(&mut state.pending);
        state.peers.disconnect_all();
        drop(state);

        // Outside the lock, because their destructors wake other tasks.
        drop((groups, pending));
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Creates the exchange for a node that knows these servers, which may include itself.
    pub fn new(node: NodeId, servers: BTreeSet<NodeId>, store: Blobs<D>, network: W) -> Self {
        let state = ExchangeState {
            groups: None,
            faults: Faults::none(),
            peers: Peers::new(servers),
            quorum_space: None,
            pending: BTreeMap::new(),
            last_id: 0,
            load: Load::default(),
            uploads: Uploads::default(),
            rounds: Rounds::default(),
            runs: SyncRuns::default(),
            syncs_begun: 0,
            syncs_ended: 0,
            candidates: Candidates::new(&store.take_saved_ages()),
            old_versions: OldVersions::default(),
            marks: Marks::default(),
            marking: MarkingState::default(),
            attachments: Arc::new(AttachmentIndex::new(ShardLayout::ONE)),
            holds: Holds::default(),
            selections: BTreeMap::new(),
            suspects: BTreeSet::new(),
            mismatches: BTreeSet::new(),
            corrupt: BTreeSet::new(),
        };
        let wake = Queue::new(1);
        let step_requests = Queue::new(STEP_REQUESTS_MAX);
        let ages_writer = futures::lock::Mutex::new(());
        let state = Mutex::new(state);
        Self(Arc::new(ExchangeShared {
            node,
            store: store.hashing_on::<RT>(),
            network,
            wake,
            step_requests,
            excess_versions: Queue::new(1),
            ages_writer,
            index_writer: futures::lock::Mutex::default(),
            state,
        }))
    }

    /// Uploads are possible from this call until the result is dropped.
    pub(crate) fn attach(&self, groups: Groups<RT, D>) -> GroupsGuard<RT, D, W> {
        self.lock().attachments = Arc::new(AttachmentIndex::new(groups.views().layout()));
        self.lock().groups = Some(groups);
        GroupsGuard(self.clone())
    }

    /// Makes the ids of this process's uploads differ from those of all others.
    pub(crate) fn set_boot(&self, boot: u64) {
        self.lock().uploads.start_ids(boot);
    }

    pub(crate) fn inject(&self, faults: &Faults) {
        self.lock().faults = faults.clone();
    }

    pub(crate) fn set_members(&self, servers: BTreeSet<NodeId>, workers: BTreeSet<NodeId>) {
        self.lock().peers.set_members(servers, workers);
    }

    pub(crate) fn set_rights(&self, rights: Arc<WorkerRights>) {
        self.lock().peers.set_rights(rights);
    }

    /// Sets the system group's voters, as far as this node knows them.
    pub(crate) fn set_voters(&self, voters: BTreeSet<NodeId>) {
        self.lock().peers.set_voters(voters);
    }

    pub(crate) fn set_quorum_space(&self, space: Option<DiskSpace>) {
        self.lock().quorum_space = space;
    }

    /// Marks a peer as reachable.
    pub fn peer_up(&self, peer: NodeId) {
        if self.lock().peers.connect(peer) {
            // A compaction that could not reach this node may have deleted them.
            self.lock().uploads.forget_recent();
            self.wake_keeper();
        }
    }

    /// Marks a peer as unreachable and fails the requests pending on it.
    pub fn peer_gone(&self, peer: NodeId) {
        let mut state = self.lock();
        state.peers.disconnect(peer);
        let lost: Vec<_> = state.pending.extract_if(.., |_id, (to, _sender)| *to == peer).collect();
        drop(state);

        // A dropped sender ends its request.
        drop(lost);
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.node
    }

    /// Whether an upload of the blob may still await its reference. Only a copy comes with a mark.
    pub(crate) async fn may_be_pending(&self, digest: Digest) -> Result<bool, RequestError> {
        self.unmark_used();
        if self.has(digest).await {
            return Ok(self.is_marked(&digest));
        }
        Ok(!self.acknowledged([digest].into()).await?.is_empty())
    }

    /// Whether the blob is stored on this node.
    pub async fn has(&self, digest: Digest) -> bool {
        self.0.store.has(digest).await.unwrap_or(false)
    }

    /// Handles a frame of the blob lane. Responses are matched here; requests run in spawned tasks.
    pub fn deliver(&self, from: NodeId, frame: &[u8]) {
        match cbor::decode::<(u16, Frame)>(frame, FRAME_BYTES_MAX) {
            Ok((FRAME_VERSION, frame)) => self.handle(from, frame),
            Ok(_other) => tracing::warn!(%from, "dropped a blob frame of an unknown version"),
            Err(error) => tracing::warn!(%from, %error, "cannot decode a blob frame"),
        }
    }

    async fn request(
        &self,
        peer: NodeId,
        timeout: Duration,
        frame: impl FnOnce(u64) -> Frame,
    ) -> Response {
        let (sender, receiver) = <RT::Oneshot as Oneshot>::channel();
        let id = {
            let mut state = self.lock();
            if !state.peers.is_up(peer) {
                return None;
            }
            state.last_id += 1;
            let id = state.last_id;
            state.pending.insert(id, (peer, sender));
            id
        };
        let _entry = PendingEntry { exchange: self, id };

        if !self.send(peer, &frame(id)) {
            return None;
        }
        RT::timeout(timeout, receiver).await.ok()?.ok()
    }

    fn complete(&self, from: NodeId, id: u64, response: Frame) {
        let mut state = self.lock();
        let is_expected = state.pending.get(&id).is_some_and(|(to, _sender)| *to == from);
        let pending = if is_expected { state.pending.remove(&id) } else { None };
        drop(state);

        if let Some((_to, sender)) = pending {
            // The request may have just timed out.
            drop(sender.send(response));
        }
    }

    /// Returns whether the network has queued the frame.
    fn send(&self, to: NodeId, frame: &Frame) -> bool {
        let bytes = cbor::encode(&(FRAME_VERSION, frame));
        let sent = self.0.network.send(to, Lane::Blob, bytes.into());
        sent.inspect_err(|error| tracing::debug!(%to, %error, "cannot send a blob frame")).is_ok()
    }

    /// Reads and verifies the local copy. The keeper repairs a copy that fails.
    async fn read_local(&self, digest: Digest) -> Result<Option<VerifiedBlob>, BlobError> {
        self.0.store.get_verified(digest).await.inspect_err(|_error| self.suspect(digest))
    }

    /// Stores a blob durably on this node.
    async fn store_local(&self, blob: &VerifiedBlob) -> Result<(), BlobError> {
        self.write_local(blob).await?;
        self.0.store.sync_folder(blob.digest().0[0]).await
    }

    /// Like `store_local`, but leaves it to the caller to sync the blob's folder.
    async fn write_local(&self, blob: &VerifiedBlob) -> Result<(), BlobError> {
        self.clear(blob.digest()).await?;
        let is_new = self.0.store.write(blob).await?;

        let mut state = self.lock();
        let was_corrupt = state.corrupt.remove(&blob.digest());
        if !state.peers.is_worker(self.0.node) {
            let new_size = (is_new && !was_corrupt).then(|| blob.size());
            state.old_versions.on_stored(now::<RT>(), blob.digest(), new_size);
        }
        Ok(())
    }

    /// Has the keeper check the local copy of a blob.
    fn suspect(&self, digest: Digest) {
        let suspects = &mut self.lock().suspects;
        if suspects.len() < SUSPECTS_MAX {
            suspects.insert(digest);
        }
    }

    fn wake_keeper(&self) {
        // A full queue already holds a wake-up.
        self.0.wake.push(()).ok();
    }

    fn groups(&self) -> Option<Groups<RT, D>> {
        self.lock().groups.clone()
    }

    /// Whether a record in this node's state refers to the digest.
    pub(crate) fn is_referenced(&self, digest: &Digest) -> bool {
        self.groups().is_some_and(|groups| groups.views().refers_to(digest))
            || self.attachments().is_in_container(digest)
    }

    fn lock(&self) -> MutexGuard<'_, ExchangeState<RT, D>> {
        self.0.state.lock()
    }
}

/// Removes a request from the table of pending ones, also if its future is dropped.
struct PendingEntry<'a, RT: AsyncRuntime, D: Disk, W: Network> {
    exchange: &'a BlobExchange<RT, D, W>,
    id: u64,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for PendingEntry<'_, RT, D, W> {
    fn drop(&mut self) {
        let unanswered = self.exchange.lock().pending.remove(&self.id);
        drop(unanswered);
    }
}

fn now<RT: AsyncRuntime>() -> RT::Instant {
    <RT::Instant as Instant>::now()
}

fn unavailable(digest: Digest, cause: impl std::fmt::Display) -> RequestError {
    RequestError::Unavailable(format!("blob {}: {cause}", digest.short()))
}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}
