//! Serves repair requests from this node's log and snapshots.

use std::sync::{Arc, OnceLock};

use openraft_rt::{AsyncRuntime, Mutex};
use quorate_raft::log_vote;
use quorate_storage::{Log, Record, SnapshotMeta, Snapshots};
use quorate_types::{Disk, GroupId, Inbox, Index, Lane, Network, NetworkEvent, NodeId, Term};

use super::{CHUNK_BYTES, ClusterIdentity, Entry, LogStatus, RepairMessage, SnapshotChunk};
use crate::generation::LocalGeneration;
use crate::groups::Groups;

type CachedSnapshot = Option<(GroupId, SnapshotMeta, bytes::Bytes)>;

/// The operations that need running Raft groups.
pub trait Replicas: Send + Sync + 'static {
    /// Returns a group's voters.
    fn voters(&self, group: GroupId) -> Vec<NodeId>;

    /// Starts a snapshot if `index` is applied and the latest snapshot does not cover it.
    fn snapshot_upto(&self, group: GroupId, index: Index);
}

impl<RT: AsyncRuntime, D: Disk> Replicas for Groups<RT, D> {
    fn voters(&self, group: GroupId) -> Vec<NodeId> {
        self.get(group).map(|raft| raft.status().voters).unwrap_or_default()
    }

    fn snapshot_upto(&self, group: GroupId, index: Index) {
        if let Some(raft) = self.get(group) {
            raft.snapshot_upto(index);
        }
    }
}

struct ServerState<RT: AsyncRuntime, D: Disk, W> {
    cluster: String,
    generation: LocalGeneration,
    log: Log<RT, D>,
    network: OnceLock<W>,
    snapshots: Snapshots<D>,
    replicas: OnceLock<Box<dyn Replicas>>,
    /// The last requested snapshot, cached because its chunks are requested in sequence.
    read: RT::Mutex<CachedSnapshot>,
}

/// Serves repair requests. Clones share state.
pub struct RepairServer<RT: AsyncRuntime, D: Disk, W>(Arc<ServerState<RT, D, W>>);

impl<RT: AsyncRuntime, D: Disk, W> std::fmt::Debug for RepairServer<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RepairServer").finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W> Clone for RepairServer<RT, D, W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> RepairServer<RT, D, W> {
    /// Creates a server for the log of the given cluster and generation.
    pub fn new(
        (cluster, generation): (String, LocalGeneration),
        log: Log<RT, D>,
        snapshots: Snapshots<D>,
    ) -> Self {
        let (network, replicas, read) = (OnceLock::new(), OnceLock::new(), RT::Mutex::new(None));
        Self(Arc::new(ServerState { cluster, generation, log, network, snapshots, replicas, read }))
    }

    /// Starts serving once the groups run. Earlier requests go unanswered and are retried.
    pub fn open(&self, network: W, replicas: impl Replicas) {
        let fresh =
            self.0.network.set(network).is_ok() && self.0.replicas.set(Box::new(replicas)).is_ok();
        assert!(fresh, "the server is opened only once");
    }

    async fn serve(&self, from: NodeId, message: RepairMessage) {
        let Some(network) = self.0.network.get() else { return };
        if let Some(response) = self.respond_to(message).await
            && let Err(error) = network.send(from, Lane::Blob, response.write())
        {
            tracing::debug!(%from, %error, "cannot send a repair response");
        }
    }

    async fn respond_to(&self, message: RepairMessage) -> Option<RepairMessage> {
        let replicas = self.0.replicas.get()?.as_ref();
        match message {
            RepairMessage::StatusRequest => {
                let groups = self.0.log.groups().into_iter();
                // A council member's log is specific to that member and useless to others.
                let groups = groups.filter(|group| *group != GroupId::COUNCIL);
                let statuses = groups.map(|group| self.status(group, replicas)).collect();
                let (cluster, generation) = (self.0.cluster.clone(), self.0.generation.get());
                Some(RepairMessage::Status(ClusterIdentity { cluster, generation }, statuses))
            }
            RepairMessage::EntriesRequest { group, after } => {
                Some(RepairMessage::Entries { group, after, found: self.entries(group, after) })
            }
            RepairMessage::SnapshotRequest { group, offset } => {
                let found = self.chunk(group, offset).await;
                Some(RepairMessage::Snapshot { group, offset, found })
            }
            RepairMessage::TakeSnapshot { group, index } => {
                replicas.snapshot_upto(group, index);
                None
            }
            // Late responses to this node's own repair.
            RepairMessage::Status(..)
            | RepairMessage::Entries { .. }
            | RepairMessage::Snapshot { .. } => None,
        }
    }

    fn status(&self, group: GroupId, replicas: &dyn Replicas) -> LogStatus {
        let log = &self.0.log;
        let vote = log.vote(group).and_then(|vote| log_vote(&vote).ok());
        LogStatus {
            group,
            term: vote.map_or(Term(0), |(term, ..)| term),
            last: log.last(group),
            purged: log.purged(group),
            voters: replicas.voters(group),
        }
    }

    fn entries(&self, group: GroupId, after: Option<(Index, Term)>) -> Option<Vec<Entry>> {
        let log = &self.0.log;
        let from = match after {
            None if log.purged(group).is_some() => return None,
            None => Index(0),
            Some((index, term)) => {
                let here = log.read(group, index..Index(index.0 + 1));
                let here = here.first().map(|record| (record.index, record.term));
                if here.or_else(|| log.purged(group)) != Some((index, term)) {
                    return None;
                }
                Index(index.0 + 1)
            }
        };
        let mut bytes = 0;
        let records = log.read(group, from..Index(from.0.saturating_add(4_096)));
        let fits = |record: &Record| {
            let first = bytes == 0;
            bytes += record.payload.len() + 32;
            first || bytes <= CHUNK_BYTES
        };
        let entry = |Record { index, term, payload }| Entry { index, term, payload };
        Some(records.into_iter().take_while(fits).map(entry).collect())
    }

    async fn is_newest(&self, group: GroupId, meta: &SnapshotMeta) -> bool {
        let files = self.0.snapshots.list().await;
        files.is_ok_and(|files| {
            files.iter().all(|file| file.group != group || file.index <= meta.index)
        })
    }

    async fn chunk(&self, group: GroupId, offset: u64) -> Option<SnapshotChunk> {
        let mut read = self.0.read.lock().await;
        let is_read = match &*read {
            // The first chunk is requested repeatedly while a large snapshot is being read.
            Some((of, meta, _)) if *of == group => offset > 0 || self.is_newest(group, meta).await,
            Some(_) | None => false,
        };
        if !is_read {
            let latest = self.0.snapshots.latest(group).await;
            let latest =
                latest.map_err(|error| tracing::error!(%error, "cannot read a snapshot to serve"));
            *read = latest.ok().flatten().map(|(meta, body)| (group, meta, body));
        }
        let (_, meta, body) = read.as_ref()?;
        let at = usize::try_from(offset).unwrap_or(usize::MAX).min(body.len());
        let bytes = body.slice(at..body.len().min(at + CHUNK_BYTES));
        let chunk = SnapshotChunk {
            index: meta.index,
            term: meta.term,
            membership: meta.membership.clone(),
            total: u64::try_from(body.len()).unwrap_or(u64::MAX),
            offset,
            bytes,
        };
        if at + chunk.bytes.len() == body.len() {
            *read = None;
        }
        Some(chunk)
    }
}

/// Inbound filter that consumes repair messages.
#[derive(Debug)]
pub struct RepairFilter<I, RT: AsyncRuntime, D: Disk, W> {
    /// The receiver of repair messages.
    pub server: RepairServer<RT, D, W>,
    /// The receiver of all other events.
    pub inner: I,
}

impl<I: Inbox, RT: AsyncRuntime, D: Disk, W: Network> Inbox for RepairFilter<I, RT, D, W> {
    async fn deliver(&self, event: NetworkEvent) {
        if let NetworkEvent::Frame { from, lane: Lane::Blob, frame } = &event
            && let Some(message) = RepairMessage::read(frame)
        {
            // Boxed so that the future of every frame is not as large as that of a disk read.
            return Box::pin(self.server.serve(*from, message)).await;
        }
        self.inner.deliver(event).await;
    }
}
