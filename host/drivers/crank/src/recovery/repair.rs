//! Repairs a corrupt log from the other voters before this node takes part.
//!
//! `quorate_storage::Salvage` explains why this is safe. First, **every** other voter reports its
//! status in each group. The most up-to-date log is then copied, with its snapshot if it was
//! purged, and the vote is raised to the highest known term. Until then this node has no log, so it
//! neither votes nor acknowledges anything.
//!
//! Each status names the sender's cluster and generation ([`Side`]). A foreign voter fails the
//! repair. It cannot be skipped, because it may have held the only other copy of an acknowledged
//! entry, and it cannot be used, because a new generation's far higher indexes would always win.
//!
//! Every running node serves repair requests ([`Pharmacy`]). Frames use the bulk `Blob` lane with
//! their own magic prefix, and unanswered requests are retried. If the source truncates its log or
//! stops responding during a copy, the repair restarts.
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
use quorate_raft::{log_vote, vote_for_itself};
use quorate_storage::{
    Anew, DiskError, JOIN_ANEW, LogOptions, OpenError, RewriteError, Salvage, SnapshotError,
    Snapshots,
};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Disk, Era, GroupId, Inbox, Index, Lane, NodeId, Term, Wire, WireEvent, cbor};
use serde::{Deserialize, Serialize};

use crate::generation::are_apart;
use crate::queue::Queue;
use copy::Copying;
pub use server::{Counter, Pharmacy, Replicas};

/// Magic prefix and version.
const HEAD: [u8; 4] = *b"fix2";
/// Bytes of entries or snapshot data per response: a quarter of a frame.
const PIECE_BYTES: usize = 1 << 20;
/// Retry interval for unanswered requests.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// Pause before a repair restarts, long enough for an election to finish.
const ANEW_AFTER: Duration = Duration::from_millis(500);
/// Interval between log messages about what this node is waiting for.
const TELL_EVERY: Duration = Duration::from_secs(5);
/// Limit on queued responses: one per peer and request, plus a few duplicates. Further responses
/// are dropped and requested again.
const ANSWERS_MAX: usize = 64;

const _: () = assert!(4 * PIECE_BYTES <= FRAME_BYTES_MAX);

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
    Fit(#[source] std::io::Error),
    /// A voter is in another cluster or generation, and no longer has this log.
    #[error(
        "cannot repair the data directory: a repair needs the other voters' copies, but node \
         {peer} now belongs to {theirs}, while this directory belongs to {own}. Choose which to \
         keep; if it has lost its quorum, first run `quorate cluster recover` on an intact \
         member. Then {JOIN_ANEW}"
    )]
    Elsewhere {
        /// The foreign voter.
        peer: NodeId,
        /// This node's cluster and generation.
        own: Side,
        /// The voter's cluster and generation.
        theirs: Side,
    },
}

/// The cluster and generation that a node belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    /// The cluster's id.
    pub cluster: String,
    /// The generation, which a joining node may not know yet.
    pub era: Option<Era>,
}

impl std::fmt::Display for Side {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "generation {} of cluster `{}`", self.era.unwrap_or_default(), self.cluster)
    }
}

impl Side {
    fn is_apart(&self, other: &Self) -> bool {
        self.cluster != other.cluster || are_apart(self.era, other.era)
    }
}

/// A voter's log status in one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Standing {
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
struct Piece {
    index: Index,
    term: Term,
    membership: Bytes,
    total: u64,
    offset: u64,
    bytes: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Word {
    Ask,
    /// The sender's cluster, and its status in each group.
    Stand(Side, Vec<Standing>),
    /// Requests the entries that follow `after`.
    WantEntries {
        group: GroupId,
        after: Option<(Index, Term)>,
    },
    /// A batch of entries: empty at the end of the log, and `None` if `after` is not in the log.
    Entries {
        group: GroupId,
        after: Option<(Index, Term)>,
        found: Option<Vec<Entry>>,
    },
    /// Requests the latest snapshot, starting at a byte offset.
    WantSnapshot {
        group: GroupId,
        offset: u64,
    },
    /// A snapshot chunk, or `None` if there is no snapshot.
    Snapshot {
        group: GroupId,
        offset: u64,
        found: Option<Piece>,
    },
    /// Asks the receiver to take a snapshot unless its latest one covers `index`.
    WantReach {
        group: GroupId,
        index: Index,
    },
}

impl Word {
    fn write(&self) -> Bytes {
        [&HEAD[..], &cbor::encode(self)].concat().into()
    }

    fn read(frame: &[u8]) -> Option<Self> {
        cbor::decode(frame.strip_prefix(&HEAD)?, FRAME_BYTES_MAX).ok()
    }
}

/// Collects repair responses for a [`Patient`]. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Ear(Queue<(NodeId, Word)>);

impl Default for Ear {
    fn default() -> Self {
        Self(Queue::new(ANSWERS_MAX))
    }
}

impl Inbox for Ear {
    async fn deliver(&self, event: WireEvent) {
        if let WireEvent::Frame { from, lane: Lane::Blob, frame } = event
            && let Some(word) = Word::read(&frame)
            && self.0.push((from, word)).is_err()
        {
            tracing::debug!(%from, "dropped a repair response: the queue is full");
        }
    }
}

/// Fetches replacements for this node's corrupt log or snapshot.
pub struct Patient<RT, D, W> {
    node: NodeId,
    side: Side,
    disk: D,
    options: LogOptions,
    snapshots: Snapshots<D>,
    wire: W,
    ear: Ear,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT, D, W> std::fmt::Debug for Patient<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Patient").field("node", &self.node).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Patient<RT, D, W> {
    /// Creates a client. The network must deliver its events to `ear`.
    pub fn new(
        (node, side): (NodeId, Side),
        (disk, options, snapshots): (D, LogOptions, Snapshots<D>),
        (wire, ear): (W, Ear),
    ) -> Self {
        Self { node, side, disk, options, snapshots, wire, ear, runtime: PhantomData }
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
            let answers = self.ask_all(&listed).await?;
            // The member list may have just shrunk to this node.
            if answers.is_empty() || self.others(listed()).is_empty() {
                return Err(salvage.damage.into());
            }
            if let Some(anew) = self.copy_all(&salvage, &answers).await? {
                return Ok(salvage
                    .rewrite(PhantomData::<RT>, &self.disk, &self.options, anew)
                    .await?);
            }
            RT::sleep(ANEW_AFTER).await;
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
        answers: &BTreeMap<NodeId, Vec<Standing>>,
    ) -> Result<Option<BTreeMap<GroupId, Anew>>, RepairError> {
        let of_others = answers.values().flatten().map(|standing| standing.group);
        let groups: BTreeSet<GroupId> = of_others.chain(salvage.groups.keys().copied()).collect();
        let mut all = BTreeMap::new();
        for group in groups {
            let Some(anew) = self.group(salvage, answers, group).await? else { return Ok(None) };
            all.insert(group, anew);
        }
        Ok(Some(all))
    }

    async fn group(
        &self,
        salvage: &Salvage,
        answers: &BTreeMap<NodeId, Vec<Standing>>,
        group: GroupId,
    ) -> Result<Option<Anew>, RepairError> {
        let standings = || {
            answers.iter().flat_map(|(node, standings)| {
                standings.iter().filter(|one| one.group == group).map(|one| (*node, one))
            })
        };
        let remains = salvage.groups.get(&group).cloned().unwrap_or_default();
        let own =
            remains.votes.iter().filter_map(|vote| log_vote(vote).ok().map(|(term, ..)| term));
        let known = standings().map(|(_, one)| one.term.max(term_of(one.last)));
        let term = known.chain(own).fold(remains.term, Term::max);
        let best = standings().max_by_key(|(_, one)| recency(one.last));
        let copied = match best {
            Some((from, stood)) => Copying { patient: self, from, group }.run(stood.last).await?,
            None => Some(Anew::default()),
        };
        let Some(mut anew) = copied else { return Ok(None) };
        // The copy may include a term that started after the status was sent.
        let last = anew.records.last().map_or(term_of(anew.purged), |record| record.term);
        let term = term.max(last);
        tracing::info!(%group, %term, from = ?best.map(|(node, _)| node), entries = anew.records.len(), "fetched a replacement log");
        anew.vote = Some(vote_for_itself(term, self.node));
        Ok(Some(anew))
    }

    /// Collects the status of every listed member and every voter that they name. Peers that have
    /// responded are polled again, since a lagging one may have named voters that are long gone.
    async fn ask_all(
        &self,
        listed: impl Fn() -> BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, Vec<Standing>>, RepairError> {
        let mut answers: BTreeMap<NodeId, Vec<Standing>> = BTreeMap::new();
        let mut ask_at = RT::Instant::now();
        let mut tell_at = ask_at;
        loop {
            let voters = answers.values().flatten().flat_map(|one| one.voters.iter().copied());
            let mut missing: BTreeSet<NodeId> = listed().into_iter().chain(voters).collect();
            missing.retain(|voter| *voter != self.node && !answers.contains_key(voter));
            if missing.is_empty() {
                return Ok(answers);
            }
            let now = RT::Instant::now();
            if now >= ask_at {
                ask_at = now + ASK_EVERY;
                missing.iter().chain(answers.keys()).for_each(|voter| self.say(*voter, &Word::Ask));
            }
            if now >= tell_at {
                tell_at = now + TELL_EVERY;
                tracing::warn!(
                    node = %self.node, ?missing,
                    "waiting for every other voter in order to repair the corrupt log; start the \
                     missing nodes"
                );
            }
            if let Some((from, Word::Stand(_here, standings))) = self.hear(ask_at).await? {
                answers.insert(from, standings);
            }
        }
    }

    /// Returns the next response, or `None` at the deadline.
    async fn hear(&self, until: RT::Instant) -> Result<Option<(NodeId, Word)>, RepairError> {
        match RT::select2(self.ear.0.pop(), RT::sleep_until(until)).await {
            Select2::First(Some((peer, Word::Stand(theirs, _)))) if self.side.is_apart(&theirs) => {
                Err(RepairError::Elsewhere { peer, own: self.side.clone(), theirs })
            }
            Select2::First(answer) => Ok(answer),
            Select2::Second(()) => Ok(None),
        }
    }

    fn say(&self, to: NodeId, word: &Word) {
        if let Err(error) = self.wire.send(to, Lane::Blob, word.write()) {
            tracing::debug!(%to, %error, "cannot send a repair request");
        }
    }
}

/// The sort key that orders logs by how up to date they are.
fn recency(last: Option<(Index, Term)>) -> Option<(Term, Index)> {
    last.map(|(index, term)| (term, index))
}

fn term_of(place: Option<(Index, Term)>) -> Term {
    place.map_or(Term(0), |(_, term)| term)
}

#[cfg(test)]
mod tests;
