//! Serves repair requests from this node's log and snapshots.

use std::sync::{Arc, OnceLock};

use openraft_rt::{AsyncRuntime, Mutex};
use quorate_raft::log_vote;
use quorate_storage::{Log, SnapshotMeta, Snapshots};
use quorate_types::{Disk, GroupId, Inbox, Index, Lane, NodeId, Term, Wire, WireEvent};

use super::{Entry, PIECE_BYTES, Piece, Side, Standing, Word};
use crate::generation::OwnEra;
use crate::groups::Groups;

type Read = Option<(GroupId, SnapshotMeta, bytes::Bytes)>;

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

struct Inner<RT: AsyncRuntime, D: Disk, W> {
    cluster: String,
    era: OwnEra,
    log: Log<RT, D>,
    wire: OnceLock<W>,
    snapshots: Snapshots<D>,
    replicas: OnceLock<Box<dyn Replicas>>,
    /// The last requested snapshot, cached because its chunks are requested in sequence.
    read: RT::Mutex<Read>,
}

/// Serves repair requests. Clones share state.
pub struct Pharmacy<RT: AsyncRuntime, D: Disk, W>(Arc<Inner<RT, D, W>>);

impl<RT: AsyncRuntime, D: Disk, W> std::fmt::Debug for Pharmacy<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pharmacy").finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W> Clone for Pharmacy<RT, D, W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Pharmacy<RT, D, W> {
    /// Creates a server for the log of the given cluster and generation.
    pub fn new((cluster, era): (String, OwnEra), log: Log<RT, D>, snapshots: Snapshots<D>) -> Self {
        let (wire, replicas, read) = (OnceLock::new(), OnceLock::new(), RT::Mutex::new(None));
        Self(Arc::new(Inner { cluster, era, log, wire, snapshots, replicas, read }))
    }

    /// Starts serving once the groups run. Earlier requests go unanswered and are retried.
    pub fn open(&self, wire: W, replicas: impl Replicas) {
        let fresh =
            self.0.wire.set(wire).is_ok() && self.0.replicas.set(Box::new(replicas)).is_ok();
        assert!(fresh, "the server is opened only once");
    }

    async fn serve(&self, from: NodeId, word: Word) {
        let Some(wire) = self.0.wire.get() else { return };
        if let Some(answer) = self.answer(word).await
            && let Err(error) = wire.send(from, Lane::Blob, answer.write())
        {
            tracing::debug!(%from, %error, "cannot send a repair response");
        }
    }

    async fn answer(&self, word: Word) -> Option<Word> {
        let replicas = self.0.replicas.get()?.as_ref();
        match word {
            Word::Ask => {
                let groups = self.0.log.groups().into_iter();
                // A council member's log is specific to that member and useless to others.
                let groups = groups.filter(|group| *group != GroupId::COUNCIL);
                let standings = groups.map(|group| self.standing(group, replicas)).collect();
                let side = Side { cluster: self.0.cluster.clone(), era: self.0.era.get() };
                Some(Word::Stand(side, standings))
            }
            Word::WantEntries { group, after } => {
                Some(Word::Entries { group, after, found: self.entries(group, after) })
            }
            Word::WantSnapshot { group, offset } => {
                Some(Word::Snapshot { group, offset, found: self.piece(group, offset).await })
            }
            Word::WantReach { group, index } => {
                replicas.snapshot_upto(group, index);
                None
            }
            // Late responses to this node's own repair.
            Word::Stand(..) | Word::Entries { .. } | Word::Snapshot { .. } => None,
        }
    }

    fn standing(&self, group: GroupId, replicas: &dyn Replicas) -> Standing {
        let log = &self.0.log;
        let vote = log.vote(group).and_then(|vote| log_vote(&vote).ok());
        Standing {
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
        let fits = |record: &quorate_storage::Record| {
            let first = bytes == 0;
            bytes += record.payload.len() + 32;
            first || bytes <= PIECE_BYTES
        };
        let entry = |record: quorate_storage::Record| Entry {
            index: record.index,
            term: record.term,
            payload: record.payload,
        };
        Some(records.into_iter().take_while(fits).map(entry).collect())
    }

    async fn is_newest(&self, group: GroupId, meta: &SnapshotMeta) -> bool {
        let files = self.0.snapshots.list().await;
        files.is_ok_and(|files| {
            files.iter().all(|file| file.group != group || file.index <= meta.index)
        })
    }

    async fn piece(&self, group: GroupId, offset: u64) -> Option<Piece> {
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
        let bytes = body.slice(at..body.len().min(at + PIECE_BYTES));
        let piece = Piece {
            index: meta.index,
            term: meta.term,
            membership: meta.membership.clone(),
            total: u64::try_from(body.len()).unwrap_or(u64::MAX),
            offset,
            bytes,
        };
        if at + piece.bytes.len() == body.len() {
            // Release the cache after the last chunk.
            *read = None;
        }
        Some(piece)
    }
}

/// Inbound filter that consumes repair messages.
#[derive(Debug)]
pub struct Counter<I, RT: AsyncRuntime, D: Disk, W> {
    /// The receiver of repair messages.
    pub pharmacy: Pharmacy<RT, D, W>,
    /// The receiver of all other events.
    pub inside: I,
}

impl<I: Inbox, RT: AsyncRuntime, D: Disk, W: Wire> Inbox for Counter<I, RT, D, W> {
    async fn deliver(&self, event: WireEvent) {
        if let WireEvent::Frame { from, lane: Lane::Blob, frame } = &event
            && let Some(word) = Word::read(frame)
        {
            // Boxed so that the future of every frame is not as large as that of a disk read.
            return Box::pin(self.pharmacy.serve(*from, word)).await;
        }
        self.inside.deliver(event).await;
    }
}
