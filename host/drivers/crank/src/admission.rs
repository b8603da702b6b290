//! Whether this node may take part from its data directory.
//!
//! A voter whose directory was emptied, swapped for a new one, or put back from a
//! copy has forgotten what it voted and acknowledged, and a second vote in one
//! term, or a missing entry behind an acknowledgement, loses what others were
//! promised. It cannot know that by itself. So each node remembers of every other
//! one which directory it votes from, in which *life* (counted durably at each
//! start) and how far its log was ([`Directories`]), and every node says *here I
//! am* to its peers, at once and then every 200 ms:
//!
//! * A directory that is new to a peer is entered durably. One that is not the
//!   first that came under this node id is refused.
//! * So is an older life, a log that ends before where it once ended, and another
//!   process of the same life: copies of a directory, whichever comes later, and
//!   disks that lost what they had synced. A newer life is accepted when the former
//!   has fallen silent, and refused while both speak.
//! * A node with a new directory begins to vote when enough others hold it: so many
//!   that every quorum it ever stood in has one of them. With a directory that was
//!   admitted before it waits for nobody, but frames of its log go to and come from
//!   those alone who have accepted this life (`fence`).
//! * A peer of another *cluster*, or of another *era* of this one, which was begun anew
//!   since from a backup or from a survivor, is not answered at all. Which of the two
//!   has to go is decided by quorums (`elsewhere`). A node that joins learns the era
//!   from the first that accepts it.
//! * A refusal ends the process, at its start or later.
//!
//! What this cannot see: a copy that meets only peers which the original did not
//! meet since the copy was made. Two of three nodes would have to be replaced or
//! cut off for that.

#[cfg(test)]
mod compat_tests;
mod elsewhere;
mod fence;
mod refusal;
#[cfg(test)]
mod tests;
mod word;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex as Table, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Mutex, Select2};
use quorate_storage::{Directories, DirectoryId, Life, Verdict};
use quorate_types::quorum::majority;
use quorate_types::{Disk, Gone, Lane, NodeId, Wire};

use crate::contacts::Listing;
use crate::era::OwnEra;
use crate::queue::Queue;
use elsewhere::Places;
pub use fence::{Fence, Porch};
pub use refusal::AdmissionError;
use word::{Said, Word};

/// How often a peer that has not answered is told.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// How often all are told where this node's log ends.
const SAY_EVERY: Duration = Duration::from_millis(200);
/// A process that was not heard for so long is gone: three words lost in a row.
const SILENT_AFTER: Duration = Duration::from_millis(650);
/// So many words of the former life after the first of the next: they overlap. One may have been
/// on its way.
const OVERLAPPING_WORDS: u32 = 2;
/// How often positions of others are written, at most.
const KEEP_EVERY: Duration = Duration::from_secs(10);
/// A node that was admitted before gives others so long to refuse it before it starts.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// How often whoever reads the log is told what this node waits for.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// How many other voters must hold a voter's directory before it votes: all but a majority less
/// one, so that each quorum which it stands in has one of them besides itself.
const fn witnesses(voters: usize) -> usize {
    // Alone it is its own quorum, and nobody remembers it.
    if voters <= 1 { 0 } else { voters + 1 - majority(voters) }
}

/// Whether enough members of a list have accepted this node. Who is not on it may have been removed,
/// and knows nothing of what happened since.
fn are_witnesses(accepted: &BTreeSet<NodeId>, listing: &Listing) -> bool {
    let Listing::Among(members) = listing else { return false };
    // A list that names nobody else came from somebody, and so is of the past.
    accepted.intersection(members).count() >= witnesses(members.len()).max(1)
}

/// This node, as it presents itself.
pub struct Presence {
    /// Its number.
    pub node: NodeId,
    /// Its cluster's id.
    pub cluster: String,
    /// What it votes from.
    pub directory: DirectoryId,
    /// Which of the directory's lives this is.
    pub life: u64,
    /// Drawn at this start.
    pub boot: u64,
    /// Its directory's. Where it joins, it is learned here.
    pub era: OwnEra,
    /// Up to where its log is durable.
    pub position: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Who votes in the system group, as its log says; nobody before that is known.
    pub voters: Box<dyn Fn() -> BTreeSet<NodeId> + Send + Sync>,
}

impl Presence {
    fn life(&self) -> Life {
        let position = (self.position)();
        Life { directory: self.directory, life: self.life, boot: self.boot, position }
    }
}

/// What was heard of a node.
struct Spoken<I> {
    boot: u64,
    at: I,
    /// The boot of the next life that has presented itself, and words of this one since.
    next: Option<(u64, u32)>,
}

/// Answers others, and presents this node to them. Clones share it.
pub struct Desk<RT: AsyncRuntime, D: Disk, W>(Arc<Inner<RT, D, W>>);

struct Inner<RT: AsyncRuntime, D: Disk, W> {
    own: Presence,
    directories: RT::Mutex<Directories<D>>,
    wire: OnceLock<W>,
    /// Those who have accepted this life.
    accepted: Table<BTreeSet<NodeId>>,
    /// Wakes whoever waits to be admitted; it looks then.
    changed: Queue<()>,
    refused: OnceLock<AdmissionError>,
    /// Peers that are connected.
    up: Table<BTreeSet<NodeId>>,
    /// Peers that wait to hear that they are accepted: only those name their cluster.
    unanswered: Table<BTreeSet<NodeId>>,
    spoken: Table<BTreeMap<NodeId, Spoken<RT::Instant>>>,
    places: Table<Places<RT::Instant>>,
    /// Peers that may connect only to hear that the cluster was begun anew.
    formers: Arc<Table<BTreeSet<NodeId>>>,
}

impl<RT: AsyncRuntime, D: Disk, W> Clone for Desk<RT, D, W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime, D: Disk, W> std::fmt::Debug for Desk<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Desk").field("node", &self.0.own.node).finish_non_exhaustive()
    }
}

fn lock<T>(table: &Table<T>) -> MutexGuard<'_, T> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Desk<RT, D, W> {
    /// A desk of this node, which remembers these of others.
    pub fn new(own: Presence, directories: Directories<D>) -> Self {
        let places = Table::new(Places::new(own.era.clone()));
        Self(Arc::new(Inner {
            own,
            directories: RT::Mutex::new(directories),
            wire: OnceLock::new(),
            accepted: Table::default(),
            changed: Queue::new(1),
            refused: OnceLock::new(),
            up: Table::default(),
            unanswered: Table::default(),
            spoken: Table::default(),
            places,
            formers: Arc::default(),
        }))
    }

    /// The wire is there. Until then nobody is answered, and asks again. Called inside a task; what
    /// is begun ends with the last clone.
    pub fn open(&self, wire: W) {
        assert!(self.0.wire.set(wire).is_ok(), "a node has one wire");
        drop(RT::spawn(present(Arc::downgrade(&self.0))));
    }

    /// Why this node must end, if a peer has refused it.
    pub fn failure(&self) -> Option<&AdmissionError> {
        self.0.refused.get()
    }

    fn is_accepted_by(&self, peer: NodeId) -> bool {
        !lock(&self.0.places).is_in_doubt() && lock(&self.0.accepted).contains(&peer)
    }

    /// Returns once this node may vote from its directory: `voters` are those of its file. A new
    /// directory waits for as long as too few others answer, of those or of the members that
    /// `listing` names: some may have been removed since the file was written.
    pub async fn admit(
        &self,
        voters: &BTreeSet<NodeId>,
        listing: impl Fn() -> Listing,
    ) -> Result<(), AdmissionError> {
        let (node, own) = (self.0.own.node, self.0.own.life());
        let before = self.0.directories.lock().await.of(node);
        let is_known = before.is_some_and(|before| before.directory == own.directory);
        if !is_known {
            // One that has begun before may have others by now than its file names.
            lock(&self.0.places).begin_among(voters.clone());
        }
        // With a quorum less itself it can do all that it ever will.
        let quorum = majority(voters.len().max(1)) - 1;
        let needed = if is_known { quorum } else { witnesses(voters.len()) };
        let begun = RT::Instant::now();
        let mut tell_at = begun + TELL_EVERY;
        loop {
            if let Some(refused) = self.failure() {
                return Err(refused.clone());
            }
            let now = RT::Instant::now();
            let listed = listing();
            let is_in_doubt = lock(&self.0.places).is_in_doubt();
            let missing: Vec<NodeId> = {
                let accepted = lock(&self.0.accepted);
                let enough = accepted.len() >= needed || are_witnesses(&accepted, &listed);
                if !is_in_doubt && (enough || (is_known && now >= begun + ANSWER_WITHIN)) {
                    break;
                }
                let missing = voters.iter().filter(|voter| !accepted.contains(voter));
                missing.filter(|voter| **voter != node).copied().collect()
            };
            missing.iter().for_each(|voter| self.0.present_to(*voter));
            if now >= tell_at {
                tell_at = now + TELL_EVERY;
                tracing::info!(
                    %node, directory = %own.directory, ?missing, needed,
                    "waits for other members before it votes from a new data directory: start \
                     them, or `quorate cluster member remove` those that will not come"
                );
            }
            match RT::select2(self.0.changed.pop(), RT::sleep(ASK_EVERY)).await {
                Select2::First(_) | Select2::Second(()) => {}
            }
        }
        if !is_known {
            // Peers know a node by its key alone. Whoever has accepted it has given its list before.
            if let Listing::As(listed) = listing() {
                return Err(AdmissionError::OtherId { node, listed });
            }
            let settled = self.0.directories.lock().await.settle(node, own).await;
            settled.map_err(|error| AdmissionError::Disk(Arc::new(error)))?;
        }
        tracing::info!(%node, directory = %own.directory, life = own.life, "may vote from its data directory");
        Ok(())
    }

    fn peer_up(&self, peer: NodeId) {
        lock(&self.0.up).insert(peer);
        self.0.present_to(peer);
    }

    /// A peer went; whether it had accepted this node.
    fn peer_gone(&self, peer: NodeId, gone: Gone) -> bool {
        lock(&self.0.up).remove(&peer);
        lock(&self.0.places).forget(peer);
        if gone == Gone::Refused {
            // Its process is not there any more, so its next one need not wait.
            lock(&self.0.spoken).remove(&peer);
        }
        lock(&self.0.accepted).remove(&peer)
    }

    /// Takes a word; whether its sender has accepted this node just now.
    async fn hear(&self, from: NodeId, Said { era, word }: Said) -> bool {
        match word {
            Word::Here(claim) => {
                if !self.meets(from, era, claim) {
                    return false;
                }
                if let Some((verdict, known)) = self.0.judge(from, claim).await
                    && (lock(&self.0.unanswered).remove(&from) || verdict != Verdict::Sound)
                {
                    self.0.say(from, Word::Heard { boot: claim.boot, verdict, known });
                }
                false
            }
            // Meant for another process under the same key.
            Word::Heard { boot, .. } if boot != self.0.own.boot => false,
            Word::Heard { verdict: Verdict::Sound, .. } => {
                !self.is_former(from) && self.learns(era).await && self.0.is_accepted_newly_by(from)
            }
            Word::Heard { verdict: Verdict::OtherEra, .. } => {
                self.meets_survivor(from, era).await;
                false
            }
            Word::Heard { verdict, known, .. } => {
                // What a peer elsewhere remembers of this number is not about this directory.
                if !self.is_elsewhere(from) && !self.0.own.era.is_apart(era) {
                    self.0.refuse(from, verdict, known);
                }
                false
            }
            Word::GoesOn { beside } => {
                self.is_told_to_go_on(from, era, beside).await;
                false
            }
        }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Inner<RT, D, W> {
    /// What to say to a claim; nothing while it is not clear which of two lives goes on, or when
    /// it cannot be kept.
    async fn judge(&self, from: NodeId, claim: Life) -> Option<(Verdict, Life)> {
        let mut directories = self.directories.lock().await;
        let known = directories.of(from);
        if let Some(known) = known.filter(|_| directories.judge(from, &claim) == Verdict::Sound)
            && let Some(said) = self.overlap(from, &known, &claim)
        {
            return said.map(|verdict| (verdict, known));
        }
        match directories.settle(from, claim).await {
            Ok(Verdict::Sound) => Some((Verdict::Sound, claim)),
            Ok(verdict) => {
                let known = known.unwrap_or(claim);
                tracing::warn!(node = %from, ?verdict, ?known, ?claim, "a member must not vote");
                Some((verdict, known))
            }
            Err(error) => {
                tracing::error!(%error, "a voter's directory was not kept; it asks again");
                None
            }
        }
    }

    /// Notes who speaks. Where the next life presents itself: nothing if the former is silent, else
    /// what to say, which may be nothing yet.
    fn overlap(&self, from: NodeId, known: &Life, claim: &Life) -> Option<Option<Verdict>> {
        let now = RT::Instant::now();
        let mut spoken = lock(&self.spoken);
        if claim.boot == known.boot {
            let next = spoken.get(&from).and_then(|spoken| spoken.next);
            let next = next.map(|(boot, words)| (boot, words + 1));
            spoken.insert(from, Spoken { boot: claim.boot, at: now, next });
            return None;
        }
        let former = spoken.get_mut(&from).filter(|spoken| spoken.boot == known.boot)?;
        if now >= former.at + SILENT_AFTER {
            spoken.remove(&from);
            return None;
        }
        let next = former.next.filter(|(boot, _)| *boot == claim.boot);
        let (_, words) = *former.next.insert(next.unwrap_or((claim.boot, 0)));
        Some((words >= OVERLAPPING_WORDS).then_some(Verdict::Elsewhere))
    }

    fn refuse(&self, witness: NodeId, verdict: Verdict, known: Life) {
        let (node, own) = (self.own.node, self.own.life());
        self.end(match verdict {
            Verdict::Sound | Verdict::OtherEra => return,
            Verdict::OtherDirectory => {
                let (known, own) = (known.directory, own.directory);
                AdmissionError::VotedElsewhere { node, witness, known, own }
            }
            Verdict::Behind => {
                let (known, own) = (Box::new(known), Box::new(own));
                AdmissionError::Behind { node, witness, known, own }
            }
            Verdict::Elsewhere => AdmissionError::Elsewhere { node, witness },
        });
    }

    /// Notes who has accepted this node, while it may go on; whether that is new.
    fn is_accepted_newly_by(&self, peer: NodeId) -> bool {
        let is_news = {
            let mut accepted = lock(&self.accepted);
            self.refused.get().is_none() && accepted.insert(peer)
        };
        self.ring();
        is_news
    }

    /// This process must not go on.
    fn end(&self, error: AdmissionError) {
        if self.refused.set(error).is_ok() {
            // Nothing of the log passes any more.
            lock(&self.accepted).clear();
            self.ring();
        }
    }

    fn ring(&self) {
        // Refused where it has rung already and nobody has looked yet.
        self.changed.push(()).ok();
    }

    /// Says what this node votes from. Who has not accepted it hears of its cluster first.
    fn present_to(&self, peer: NodeId) {
        let is_accepted = lock(&self.accepted).contains(&peer);
        if !is_accepted {
            self.send(peer, word::write_cluster(&self.own.cluster));
        }
        self.say(peer, Word::Here(self.own.life()));
        let disowned = lock(&self.places).disowned();
        disowned.into_iter().for_each(|beside| self.say(peer, Word::GoesOn { beside }));
    }

    fn say(&self, to: NodeId, word: Word) {
        self.send(to, Said { era: self.own.era.get(), word }.write());
    }

    fn send(&self, to: NodeId, frame: Bytes) {
        if let Some(wire) = self.wire.get()
            && let Err(error) = wire.send(to, Lane::Control, frame)
        {
            tracing::trace!(%to, %error, "a word about directories was not taken");
        }
    }
}

/// Presents this node to its peers for as long as there is a desk.
async fn present<RT: AsyncRuntime, D: Disk, W: Wire>(desk: Weak<Inner<RT, D, W>>) {
    let mut kept = RT::Instant::now();
    if let Some(desk) = desk.upgrade() {
        desk.recall().await;
    }
    loop {
        RT::sleep(SAY_EVERY).await;
        let Some(desk) = desk.upgrade() else { return };
        let now = RT::Instant::now();
        let is_of_quorum = desk.is_of_quorum();
        lock(&desk.places).note_quorum(now, is_of_quorum);
        desk.end_if_nobody_goes_on(now);
        let peers: Vec<NodeId> = lock(&desk.up).iter().copied().collect();
        peers.into_iter().for_each(|peer| desk.present_to(peer));
        if now >= kept + KEEP_EVERY {
            kept = now;
            if let Err(error) = desk.directories.lock().await.keep().await {
                tracing::warn!(%error, "where voters' logs end was not kept");
            }
        }
    }
}
