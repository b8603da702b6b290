//! A damaged log is fetched anew from the other voters, before this node takes part.
//!
//! `quorate_storage`'s `Salvage` says why that is sound, and what must be known
//! first: **every** other voter answers how it stands in each group; then the log of
//! the one that is furthest is copied, with its snapshot where it was cut, and the
//! vote is raised to the highest term that anyone knows. Until then this node has no
//! log, so it votes for nobody and acknowledges nothing.
//!
//! Each answer names the cluster and the era of who gives it. A voter that goes on in
//! another era has no log of this one any more, and what it had acknowledged here may
//! be missing with everybody else: to leave it out would be to mend by less than every
//! voter's word, and its new log would win over all others, since an era that was begun
//! anew counts from far behind. So the node ends there, and says why ([`Side`]).
//!
//! Everybody answers such questions at any time ([`Pharmacy`]). Frames have a head of
//! their own on the lane `Blob`, which carries bulk; a question without an answer is
//! asked again. Where a log changes while it is copied (its owner truncates), or its owner
//! falls silent, all are asked anew.
//!
//! A damaged snapshot beside a sound log needs less (`snapshot`).

#[cfg(test)]
mod compat_tests;
mod copy;
mod pharmacy;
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

use crate::era::are_apart;
use crate::queue::Queue;
use copy::Copying;
pub use pharmacy::{Counter, Pharmacy, Replicas};

/// Names frames of this room and their version.
const HEAD: [u8; 4] = *b"fix2";
/// Bytes of entries or of a snapshot in one answer: a quarter of a frame.
const PIECE_BYTES: usize = 1 << 20;
/// A question without an answer is asked again after so long.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// Between two copies of a log that changes: an election is over by then.
const ANEW_AFTER: Duration = Duration::from_millis(500);
/// How often whoever reads the log is told what this node waits for.
const TELL_EVERY: Duration = Duration::from_secs(5);
/// Answers that wait: one a peer and question, and a few that were asked for twice. Whatever is
/// beyond is lost, and asked for again.
const ANSWERS_MAX: usize = 64;

const _: () = assert!(4 * PIECE_BYTES <= FRAME_BYTES_MAX);

/// Why a log is not written anew.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The others cannot help, or there are none.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A call to the disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// What was fetched could not be kept.
    #[error(transparent)]
    Rewrite(#[from] RewriteError),
    /// A snapshot that was fetched could not be kept.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The log could not be fitted to a snapshot that was fetched.
    #[error("the log cannot go on from the snapshot that was fetched")]
    Fit(#[source] std::io::Error),
    /// A voter cannot say any more what it had in this log.
    #[error(
        "what is damaged stays so: it can be fetched anew only if other voters say what \
         they have of it, and node {peer} is of {theirs} now, while this data directory is of {own}. \
         Decide which of them counts; where that one has no quorum left, `quorate cluster recover` on \
         a sound member comes first. Then {JOIN_ANEW}"
    )]
    Elsewhere {
        /// That voter.
        peer: NodeId,
        /// Where this node is.
        own: Side,
        /// Where that one is.
        theirs: Side,
    },
}

/// Of which cluster a node is, and of which era of it; none where it joins and has learned none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    /// The cluster's id.
    pub cluster: String,
    /// The era.
    pub era: Option<Era>,
}

impl std::fmt::Display for Side {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "era {} of the cluster `{}`", self.era.unwrap_or_default(), self.cluster)
    }
}

impl Side {
    fn is_apart(&self, other: &Self) -> bool {
        self.cluster != other.cluster || are_apart(self.era, other.era)
    }
}

/// How a voter stands in a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Standing {
    group: GroupId,
    /// The term of its vote.
    term: Term,
    last: Option<(Index, Term)>,
    purged: Option<(Index, Term)>,
    /// Who votes, as it knows.
    voters: Vec<NodeId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    index: Index,
    term: Term,
    payload: Bytes,
}

/// A part of a snapshot.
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
    /// How do you stand?
    Ask,
    /// So, on this side.
    Stand(Side, Vec<Standing>),
    /// Your entries behind this one, please.
    WantEntries { group: GroupId, after: Option<(Index, Term)> },
    /// Some of them, none where there are no more; nothing where `after` is not in this log.
    Entries { group: GroupId, after: Option<(Index, Term)>, found: Option<Vec<Entry>> },
    /// Your newest snapshot from this byte on, please.
    WantSnapshot { group: GroupId, offset: u64 },
    /// A part of it; nothing where there is none.
    Snapshot { group: GroupId, offset: u64, found: Option<Piece> },
    /// Take a snapshot, please, if yours does not reach this entry.
    WantReach { group: GroupId, index: Index },
}

impl Word {
    fn write(&self) -> Bytes {
        [&HEAD[..], &cbor::encode(self)].concat().into()
    }

    fn read(frame: &[u8]) -> Option<Self> {
        cbor::decode(frame.strip_prefix(&HEAD)?, FRAME_BYTES_MAX).ok()
    }
}

/// Hears answers, for whoever was given a clone of it.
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
            tracing::debug!(%from, "an answer about the log was not taken");
        }
    }
}

/// A node whose log is damaged, asking.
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
    /// This node, on a wire that brings what arrives to `ear`.
    pub fn new(
        (node, side): (NodeId, Side),
        (disk, options, snapshots): (D, LogOptions, Snapshots<D>),
        (wire, ear): (W, Ear),
    ) -> Self {
        Self { node, side, disk, options, snapshots, wire, ear, runtime: PhantomData }
    }

    /// Writes the log anew, of which `salvage` is left. Asks those who are `listed` as members at
    /// that time, and all who vote as they say. Waits for as long as one of them does not answer.
    ///
    /// # Errors
    /// The damage itself, where there is nobody to ask.
    pub async fn repair(
        &self,
        salvage: Salvage,
        listed: impl Fn() -> BTreeSet<NodeId>,
    ) -> Result<(), RepairError> {
        loop {
            let answers = self.ask_all(&listed).await?;
            // It may have learned only now that it is alone.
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

    /// Every group as these answers have it; none where they hold no more.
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
        // The copy may reach into a term that began since.
        let last = anew.records.last().map_or(term_of(anew.purged), |record| record.term);
        let term = term.max(last);
        tracing::info!(%group, %term, from = ?best.map(|(node, _)| node), entries = anew.records.len(), "fetched anew");
        anew.vote = Some(vote_for_itself(term, self.node));
        Ok(Some(anew))
    }

    /// Asks until every other voter has answered: those who are listed, and those of whom the
    /// answers speak. Who has answered is asked again meanwhile: it may have been behind, and
    /// have spoken of voters that are long gone.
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
                    "waits for every other voter, to fetch a damaged log anew"
                );
            }
            if let Some((from, Word::Stand(_here, standings))) = self.hear(ask_at).await? {
                answers.insert(from, standings);
            }
        }
    }

    /// The next answer, if one comes in time.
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
            tracing::debug!(%to, %error, "a question was not taken");
        }
    }
}

/// Orders logs by their last entries.
fn recency(last: Option<(Index, Term)>) -> Option<(Term, Index)> {
    last.map(|(index, term)| (term, index))
}

fn term_of(place: Option<(Index, Term)>) -> Term {
    place.map_or(Term(0), |(_, term)| term)
}

#[cfg(test)]
mod tests;
