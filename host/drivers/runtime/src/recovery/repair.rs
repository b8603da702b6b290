//! Repairs a corrupt log from the other voters before this node takes part.
//!
//! `quorate_storage::Salvage` explains why this is safe. First, **every** other voter reports its
//! status in each group. The most up-to-date log is then copied, with its snapshot if it was
//! purged, and the vote is raised to the highest known term. Until then this node has no log, so it
//! neither votes nor acknowledges anything.
//!
//! Each status names the sender's cluster and generation ([`ClusterIdentity`]). A foreign voter
//! fails the repair. It cannot be skipped, as it may have held the only other copy of an
//! acknowledged entry, or used, as a new generation's far higher indexes would always win.
//!
//! Every running node serves repair requests ([`RepairServer`]). Frames use the bulk `Blob` lane
//! with their own magic prefix, and unanswered requests are retried. If the source truncates its
//! log or stops responding during a copy, the repair restarts.
//!
//! A corrupt snapshot beside a valid log needs only one peer (`snapshot`).

#[cfg(test)]
mod compat_tests;
mod copy;
mod server;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Select2};
use quorate_raft::{log_vote, self_vote};
use quorate_storage::{
    DiskError, GroupContents, LogOptions, OpenError, REJOIN_HINT, RewriteError, Salvage,
    SnapshotError, Snapshots,
};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{
    Disk, Generation, GroupId, Inbox, Index, Lane, Network, NetworkEvent, NodeId, Term, cbor,
};
use serde::{Deserialize, Serialize};

use crate::generation::differ;
use crate::queue::Queue;
use copy::Transfer;
pub use server::{RepairFilter, RepairServer, Replicas};

/// Magic prefix and version.
const MAGIC: [u8; 4] = *b"fix2";

/// Whether a frame of the blob lane is a repair message.
pub(crate) fn is_frame(frame: &[u8]) -> bool {
    frame.starts_with(&MAGIC)
}
/// Bytes of entries or snapshot data per response: a quarter of a frame.
const CHUNK_BYTES: usize = 1 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Pause before a repair restarts, long enough for an election to finish.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// Interval between log messages about what this node is waiting for.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Limit on queued responses: one per peer and request, plus a few duplicates. Further responses
/// are dropped and requested again.
const RESPONSES_MAX: usize = 64;

const _: () = assert!(4 * CHUNK_BYTES <= FRAME_BYTES_MAX);

/// A failure to repair a log or snapshot.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The original corruption, when no peer exists or can help.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The fetched log could not be written.
    #[error(transparent)]
    Rewrite(#[from] RewriteError),
    /// The fetched snapshot could not be written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The log could not be aligned with the fetched snapshot.
    #[error("cannot align the log with the fetched snapshot")]
    Align(#[source] std::io::Error),
    /// A voter is in another cluster or generation, and no longer has this log.
    #[error(
        "cannot repair the data directory: a repair needs the other voters' copies, but node \
         {peer} now belongs to {theirs}, while this directory belongs to {own}. Choose which to \
         keep; if it has lost its quorum, first run `quorate cluster recover` on an intact \
         member. Then {REJOIN_HINT}"
    )]
    Foreign {
        /// The foreign voter.
        peer: NodeId,
        /// This node's cluster and generation.
        own: ClusterIdentity,
        /// The voter's cluster and generation.
        theirs: ClusterIdentity,
    },
}

/// The cluster and generation that a node belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// The cluster's id.
    pub cluster: String,
    /// The generation, which a joining node may not know yet.
    #[serde(rename = "era")]
    pub generation: Option<Generation>,
}

impl std::fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let generation = self.generation.unwrap_or_default();
        write!(f, "generation {generation} of cluster `{}`", self.cluster)
    }
}

impl ClusterIdentity {
    fn is_foreign(&self, other: &Self) -> bool {
        self.cluster != other.cluster || differ(self.generation, other.generation)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct LogStatus {
    group: GroupId,
    /// The term of the voter's last vote.
    term: Term,
    last: Option<(Index, Term)>,
    purged: Option<(Index, Term)>,
    /// The group's voters, as the sender knows them.
    voters: Vec<NodeId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    index: Index,
    term: Term,
    payload: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SnapshotChunk {
    index: Index,
    term: Term,
    membership: Bytes,
    total: u64,
    offset: u64,
    bytes: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum RepairMessage {
    #[serde(rename = "Ask")]
    StatusRequest,
    /// The sender's cluster, and its status in each group.
    #[serde(rename = "Stand")]
    Status(ClusterIdentity, Vec<LogStatus>),
    /// Requests the entries that follow `after`.
    #[serde(rename = "WantEntries")]
    EntriesRequest { group: GroupId, after: Option<(Index, Term)> },
    /// A batch of entries: empty at the end of the log, and `None` if `after` is not in the log.
    Entries { group: GroupId, after: Option<(Index, Term)>, found: Option<Vec<Entry>> },
    /// Requests the latest snapshot, starting at a byte offset.
    #[serde(rename = "WantSnapshot")]
    SnapshotRequest { group: GroupId, offset: u64 },
    /// A snapshot chunk, or `None` if there is no snapshot.
    Snapshot { group: GroupId, offset: u64, found: Option<SnapshotChunk> },
    /// Asks the receiver to take a snapshot unless its latest one covers `index`.
    #[serde(rename = "WantReach")]
    TakeSnapshot { group: GroupId, index: Index },
}

impl RepairMessage {
    fn write(&self) -> Bytes {
        [&MAGIC[..], &cbor::encode(self)].concat().into()
    }

    fn read(frame: &[u8]) -> Option<Self> {
        cbor::decode(frame.strip_prefix(&MAGIC)?, FRAME_BYTES_MAX).ok()
    }
}

/// Collects repair responses for a [`RepairClient`]. Clones share the queue.
#[derive(Clone, Debug)]
pub struct RepairInbox(Queue<(NodeId, RepairMessage)>);

impl Default for RepairInbox {
    fn default() -> Self {
        Self(Queue::new(RESPONSES_MAX))
    }
}

impl Inbox for RepairInbox {
    async fn deliver(&self, event: NetworkEvent) {
        if let NetworkEvent::Frame { from, lane: Lane::Blob, frame } = event
            && let Some(message) = RepairMessage::read(&frame)
            && self.0.push((from, message)).is_err()
        {
            tracing::debug!(%from, "dropped a repair response: the queue is full");
        }
    }
}

/// Fetches replacements for this node's corrupt log or snapshot.
pub struct RepairClient<RT, D, W> {
    node: NodeId,
    origin: ClusterIdentity,
    disk: D,
    options: LogOptions,
    snapshots: Snapshots<D>,
    network: W,
    inbox: RepairInbox,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT, D, W> std::fmt::Debug for RepairClient<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RepairClient").field("node", &self.node).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> RepairClient<RT, D, W> {
    /// Creates a client. The network must deliver its events to `inbox`.
    pub fn new(
        (node, origin): (NodeId, ClusterIdentity),
        (disk, options, snapshots): (D, LogOptions, Snapshots<D>),
        (network, inbox): (W, RepairInbox),
    ) -> Self {
        Self { node, origin, disk, options, snapshots, network, inbox, runtime: PhantomData }
    }

    /// Rewrites the log of which `salvage` remains. Waits indefinitely for all currently `listed`
    /// members and for every voter that they name.
    ///
    /// # Errors
    /// Returns the original corruption if there is no peer to ask.
    pub async fn repair(
        &self,
        salvage: Salvage,
        listed: impl Fn() -> BTreeSet<NodeId>,
    ) -> Result<(), RepairError> {
        loop {
            let responses = self.collect_statuses(&listed).await?;
            // The member list may have just shrunk to this node.
            if responses.is_empty() || self.others(listed()).is_empty() {
                return Err(salvage.error.into());
            }
            if let Some(contents) = self.copy_all(&salvage, &responses).await? {
                let rewrite =
                    salvage.rewrite(PhantomData::<RT>, &self.disk, &self.options, contents);
                return Ok(rewrite.await?);
            }
            RT::sleep(RESTART_DELAY).await;
        }
    }

    fn others(&self, mut members: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        members.remove(&self.node);
        members
    }

    /// Copies every group. Returns `None` if the statuses have become outdated.
    async fn copy_all(
        &self,
        salvage: &Salvage,
        responses: &BTreeMap<NodeId, Vec<LogStatus>>,
    ) -> Result<Option<BTreeMap<GroupId, GroupContents>>, RepairError> {
        let of_others = responses.values().flatten().map(|status| status.group);
        let groups: BTreeSet<GroupId> = of_others.chain(salvage.groups.keys().copied()).collect();
        let mut all = BTreeMap::new();
        for group in groups {
            let Some(contents) = self.group(salvage, responses, group).await? else {
                return Ok(None);
            };
            all.insert(group, contents);
        }
        Ok(Some(all))
    }

    async fn group(
        &self,
        salvage: &Salvage,
        responses: &BTreeMap<NodeId, Vec<LogStatus>>,
        group: GroupId,
    ) -> Result<Option<GroupContents>, RepairError> {
        let statuses = || {
            responses.iter().flat_map(|(node, statuses)| {
                statuses.iter().filter(|one| one.group == group).map(|one| (*node, one))
            })
        };
        let remains = salvage.groups.get(&group).cloned().unwrap_or_default();
        let own =
            remains.votes.iter().filter_map(|vote| log_vote(vote).ok().map(|(term, ..)| term));
        let known = statuses().map(|(_, one)| one.term.max(term_of(one.last)));
        let term = known.chain(own).fold(remains.term, Term::max);
        let best = statuses().max_by_key(|(_, one)| recency(one.last));
        let copied = match best {
            Some((from, status)) => Transfer { client: self, from, group }.run(status.last).await?,
            None => Some(GroupContents::default()),
        };
        let Some(mut contents) = copied else { return Ok(None) };
        // The copy may include a term that started after the status was sent.
        let last = contents.records.last().map_or(term_of(contents.purged), |record| record.term);
        let term = term.max(last);
        tracing::info!(%group, %term, from = ?best.map(|(node, _)| node), entries = contents.records.len(), "fetched a replacement log");
        contents.vote = Some(self_vote(term, self.node));
        Ok(Some(contents))
    }

    /// Collects the status of every listed member and every voter that they name. Peers that have
    /// responded are polled again, since a lagging one may have named voters that are long gone.
    async fn collect_statuses(
        &self,
        listed: impl Fn() -> BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, Vec<LogStatus>>, RepairError> {
        let mut responses: BTreeMap<NodeId, Vec<LogStatus>> = BTreeMap::new();
        let mut retry_at = RT::Instant::now();
        let mut log_at = retry_at;
        loop {
            let voters = responses.values().flatten().flat_map(|one| one.voters.iter().copied());
            let mut missing: BTreeSet<NodeId> = listed().into_iter().chain(voters).collect();
            missing.retain(|voter| *voter != self.node && !responses.contains_key(voter));
            if missing.is_empty() {
                return Ok(responses);
            }
            let now = RT::Instant::now();
            if now >= retry_at {
                retry_at = now + RETRY_INTERVAL;
                let voters = missing.iter().chain(responses.keys());
                voters.for_each(|voter| self.send(*voter, &RepairMessage::StatusRequest));
            }
            if now >= log_at {
                log_at = now + LOG_INTERVAL;
                tracing::warn!(
                    node = %self.node, ?missing,
                    "waiting for every other voter in order to repair the corrupt log; start the \
                     missing nodes"
                );
            }
            if let Some((from, RepairMessage::Status(_cluster, statuses))) =
                self.receive(retry_at).await?
            {
                responses.insert(from, statuses);
            }
        }
    }

    /// Returns the next response, or `None` at the deadline.
    async fn receive(
        &self,
        until: RT::Instant,
    ) -> Result<Option<(NodeId, RepairMessage)>, RepairError> {
        match RT::select2(self.inbox.0.pop(), RT::sleep_until(until)).await {
            Select2::First(Some((peer, RepairMessage::Status(theirs, _))))
                if self.origin.is_foreign(&theirs) =>
            {
                Err(RepairError::Foreign { peer, own: self.origin.clone(), theirs })
            }
            Select2::First(response) => Ok(response),
            Select2::Second(()) => Ok(None),
        }
    }

    fn send(&self, to: NodeId, message: &RepairMessage) {
        if let Err(error) = self.network.send(to, Lane::Blob, message.write()) {
            tracing::debug!(%to, %error, "cannot send a repair request");
        }
    }
}

/// The sort key that orders logs by how up to date they are.
fn recency(last: Option<(Index, Term)>) -> Option<(Term, Index)> {
    last.map(|(index, term)| (term, index))
}

fn term_of(position: Option<(Index, Term)>) -> Term {
    position.map_or(Term(0), |(_, term)| term)
}

#[cfg(test)]
mod tests;
