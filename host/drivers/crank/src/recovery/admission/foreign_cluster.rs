//! Handles foreign peers: nodes of another cluster, or of another generation of this one.
//!
//! Nothing is shared with a foreign peer. Quorums decide which side stops, because a single node
//! that was restored, or recovered during a partition, must not stop a running cluster.
//!
//! * A node stops when so many of its voters are foreign that the rest is no quorum. This covers a
//!   node restored beside a running cluster, one that returns after all others were restored, and
//!   one with the wrong cluster id in its config file.
//! * A node of a later generation notifies earlier ones once it is part of a quorum, which a sole
//!   survivor is immediately. The notified node stops, unless it has been in a quorum of its own
//!   for [`SETTLED`], which shows that the quorum was never lost. It then durably rejects the later
//!   generation, so that a restart does not reopen the question, and replies. Both sides continue
//!   and log an error, since only an operator can decide whose writes to discard.
//! * A rejection applies to the whole generation, so it is forwarded to all members. A node that
//!   was down or has just started may not know of it, and waits [`VOUCHED_WITHIN`] for it before
//!   stopping. Raft frames are fenced meanwhile, so an abandoned cluster acknowledges nothing.
//! * Abandoned members that return therefore stop when they meet the new generation, even as a
//!   majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant, Mutex};
use quorate_storage::{DataDir, Life, Verdict, disown_era, disowned_eras};
use quorate_types::quorum::majority;
use quorate_types::{Disk, Era, NodeId, Wire};

use super::message::Word;
use super::{AdmissionError, Desk, Inner, lock};
use crate::generation::OwnEra;

/// A quorum is stable after lasting this long without an equally long gap. A returning node meets
/// the others well within this time.
pub(super) const SETTLED: Duration = Duration::from_secs(10);
/// Running members connect within two seconds and send a heartbeat immediately.
pub(super) const VOUCHED_WITHIN: Duration = Duration::from_secs(5);

const _: () = assert!(VOUCHED_WITHIN.as_secs() < SETTLED.as_secs());

/// The cluster or generation of a foreign peer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Elsewhere {
    Cluster(String),
    Era(Era),
}

/// A peer reported a quorum in a later generation, and no member has rejected that generation yet.
#[derive(Clone, Copy)]
struct Doubt<I> {
    witness: NodeId,
    later: Era,
    until: I,
}

/// This node's generation and the foreign peers that it has met.
pub(super) struct Places<I> {
    era: OwnEra,
    others: BTreeMap<NodeId, Elsewhere>,
    /// The initial voters of a node with a new directory.
    founders: BTreeSet<NodeId>,
    /// The first and the latest time at which this node was part of a quorum.
    quorum: Option<(I, I)>,
    /// Later generations that this one has rejected.
    disowned: BTreeSet<Era>,
    /// Raft frames are fenced while this is set.
    doubt: Option<Doubt<I>>,
    /// Peers of surviving generations that have already been logged.
    surviving: BTreeSet<NodeId>,
}

impl<I: Instant> Places<I> {
    pub(super) fn new(era: OwnEra) -> Self {
        let (others, founders) = (BTreeMap::new(), BTreeSet::new());
        let (disowned, surviving) = (BTreeSet::new(), BTreeSet::new());
        Self { era, others, founders, quorum: None, disowned, doubt: None, surviving }
    }

    pub(super) fn disowned(&self) -> BTreeSet<Era> {
        self.disowned.clone()
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// Records that this generation continues beside a later one.
    fn disown(&mut self, later: Era) {
        self.disowned.insert(later);
        self.doubt = self.doubt.filter(|doubt| doubt.later != later);
    }

    pub(super) fn begin_among(&mut self, voters: BTreeSet<NodeId>) {
        self.founders = voters;
    }

    pub(super) fn note_quorum(&mut self, now: I, is_of_one: bool) {
        // Time spent under a challenge does not count towards stability.
        if is_of_one && !self.is_in_doubt() {
            let since = self.quorum.filter(|(_, last)| now < *last + SETTLED);
            self.quorum = Some((since.map_or(now, |(since, _)| since), now));
        }
    }

    fn has_settled(&self, now: I) -> bool {
        self.quorum.is_some_and(|(since, last)| last >= since + SETTLED && now < last + SETTLED)
    }

    /// Records a peer's generation. For a foreign peer, returns its origin and whether that is new.
    fn meet(&mut self, peer: NodeId, theirs: Option<Era>) -> Option<(Elsewhere, bool)> {
        let before = self.others.get(&peer).cloned();
        if let Some(Elsewhere::Cluster(_)) = before {
            return before.map(|place| (place, false));
        }
        let Some(theirs) = theirs.filter(|theirs| self.era.is_apart(Some(*theirs))) else {
            self.others.remove(&peer);
            return None;
        };
        let place = Elsewhere::Era(theirs);
        let is_news = before.as_ref() != Some(&place);
        self.others.insert(peer, place.clone());
        Some((place, is_news))
    }

    /// Forgets a disconnected peer. It may return with another directory or a corrupt log. Its
    /// repair requests then precede its claim, and must be answered so that it learns that it is
    /// foreign.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.others.remove(&peer);
    }

    /// Records a peer's cluster id. Returns whether the peer is newly found to be foreign.
    fn meet_cluster(&mut self, peer: NodeId, own: &str, theirs: &str) -> bool {
        if own != theirs {
            let place = Elsewhere::Cluster(theirs.to_owned());
            let before = self.others.insert(peer, place.clone());
            return before != Some(place);
        }
        if let Some(Elsewhere::Cluster(_)) = self.others.get(&peer) {
            self.others.remove(&peer);
        }
        false
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Desk<RT, D, W> {
    /// Returns the directory's generation, or the first generation if none is known yet.
    pub fn era(&self) -> Era {
        self.0.own.era.get().unwrap_or_default()
    }

    /// Returns a callback that sets the former members: nodes of an earlier generation that are not
    /// in this one. They are notified of the new generation but never accepted, even with a
    /// matching generation (after rejoining and being removed again). The callback may outlive
    /// `self`.
    pub fn note_formers(&self) -> Box<dyn Fn(BTreeSet<NodeId>) + Send + Sync> {
        let formers = Arc::clone(&self.0.formers);
        Box::new(move |newest| *lock(&formers) = newest)
    }

    pub(super) fn is_former(&self, peer: NodeId) -> bool {
        lock(&self.0.formers).contains(&peer)
    }

    pub(super) fn is_elsewhere(&self, peer: NodeId) -> bool {
        lock(&self.0.places).others.contains_key(&peer)
    }

    /// Handles a peer's cluster id.
    pub(super) fn hear_cluster(&self, from: NodeId, theirs: &str) {
        lock(&self.0.unanswered).insert(from);
        let own = &self.0.own.cluster;
        if lock(&self.0.places).meet_cluster(from, own, theirs) {
            tracing::error!(
                peer = %from, %theirs, %own,
                "ignoring a peer that is configured for another cluster; correct `id` under \
                 [cluster] in its config file"
            );
            lock(&self.0.accepted).remove(&from);
        }
    }

    /// Returns whether a claim comes from this generation, and notifies a foreign peer if needed.
    pub(super) fn meets(&self, from: NodeId, era: Option<Era>, claim: Life) -> bool {
        let own = self.era();
        let Some((place, is_news)) = lock(&self.0.places).meet(from, era) else {
            return !self.is_former(from);
        };
        lock(&self.0.accepted).remove(&from);
        if let Some(error) = self.0.outnumbered() {
            self.0.end(error);
            return false;
        }
        let Elsewhere::Era(theirs) = place else { return false };
        if is_news && theirs.number == own.number {
            tracing::error!(
                peer = %from, %theirs, %own,
                "a member is in a sibling generation: the cluster was restored or recovered \
                 twice. Choose one generation and permanently stop the nodes of the other"
            );
        } else if is_news {
            tracing::warn!(peer = %from, %theirs, %own, "a member belongs to another generation of the cluster");
        }
        let outlives = theirs.number < own.number && self.0.is_of_quorum();
        if outlives || lock(&self.0.places).disowned.contains(&theirs) {
            let (boot, verdict) = (claim.boot, Verdict::OtherEra);
            self.0.say(from, Word::Heard { boot, verdict, known: claim });
        }
        false
    }

    /// Returns whether an accepting peer shares this node's generation. A joining node adopts it.
    pub(super) async fn learns(&self, era: Option<Era>) -> bool {
        let own = &self.0.own.era;
        match (own.get(), era) {
            (Some(own), Some(era)) => own == era,
            (Some(_), None) | (None, None) => true,
            (None, Some(era)) => {
                let directories = self.0.directories.lock().await;
                if let Err(error) = DataDir::learn_era(directories.disk(), era).await {
                    tracing::error!(%error, %era, "cannot persist the cluster generation; retrying");
                    return false;
                }
                tracing::info!(%era, "adopted the cluster's generation");
                own.learn(era);
                true
            }
        }
    }

    /// Handles a peer's report that its generation has a quorum.
    pub(super) async fn meets_survivor(&self, witness: NodeId, era: Option<Era>) {
        let (Some(own), Some(theirs)) = (self.0.own.era.get(), era) else { return };
        if own.number < theirs.number && !self.goes_on_beside(theirs).await {
            return self.0.doubt(witness, theirs);
        }
        let is_news = own.number != theirs.number && lock(&self.0.places).surviving.insert(witness);
        if is_news && own.number < theirs.number {
            tracing::error!(
                peer = %witness, %theirs, %own,
                "split brain: a member was restored or recovered although this cluster kept its \
                 quorum. This cluster continues. Stop that node permanently, copy its `data_dir` \
                 aside if you need its writes, and run `quorate cluster member replace` here"
            );
        } else if is_news {
            tracing::error!(
                peer = %witness, %theirs, %own,
                "split brain: the cluster that this node was restored or recovered from kept its \
                 quorum and continues. Choose one of the two. To retire this one, stop its nodes, \
                 copy their `data_dir` aside, and join them to the other with `quorate cluster \
                 member replace`"
            );
        }
    }

    /// Whether this generation is known to have had a quorum when it met the later one.
    async fn goes_on_beside(&self, later: Era) -> bool {
        let (is_noted, has_settled) = {
            let places = lock(&self.0.places);
            (places.disowned.contains(&later), places.has_settled(RT::Instant::now()))
        };
        if !is_noted && has_settled {
            self.disown(later).await;
        }
        is_noted || has_settled
    }

    /// Handles a peer's report that its generation has rejected a later one.
    pub(super) async fn is_told_to_go_on(&self, peer: NodeId, era: Option<Era>, later: Era) {
        let is_here = era.is_some() && era == self.0.own.era.get() && !self.is_elsewhere(peer);
        if is_here && !lock(&self.0.places).disowned.contains(&later) {
            self.disown(later).await;
        }
    }

    async fn disown(&self, later: Era) {
        if let Err(error) = disown_era(self.0.directories.lock().await.disk(), later).await {
            tracing::error!(%error, "cannot persist a rejected generation; a restart may stop this node");
        }
        lock(&self.0.places).disown(later);
        self.0.ring();
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Inner<RT, D, W> {
    /// Loads the generations that earlier incarnations rejected.
    pub(super) async fn recall(&self) {
        match disowned_eras(self.directories.lock().await.disk()).await {
            Ok(noted) => noted.into_iter().for_each(|later| lock(&self.places).disown(later)),
            Err(error) => {
                tracing::warn!(%error, "cannot read the rejected generations");
            }
        }
    }

    /// Fences this node until a member of its generation rejects the later one.
    fn doubt(&self, witness: NodeId, later: Era) {
        let until = RT::Instant::now() + VOUCHED_WITHIN;
        let is_news = {
            let mut places = lock(&self.places);
            let is_news = !places.is_in_doubt();
            places.doubt.get_or_insert(Doubt { witness, later, until });
            is_news
        };
        if is_news {
            tracing::warn!(
                peer = %witness, %later,
                "the cluster was restored or recovered without this node; stopping unless a \
                 member of this generation confirms that it kept its quorum"
            );
        }
    }

    /// Stops this node if no member has rejected the later generation in time.
    pub(super) fn end_if_nobody_goes_on(&self, now: RT::Instant) {
        let doubt = lock(&self.places).doubt.filter(|doubt| now >= doubt.until);
        if let Some(Doubt { witness, later, .. }) = doubt {
            let (node, own) = (self.own.node, self.own.era.get().unwrap_or_default());
            self.end(AdmissionError::EarlierEra { node, witness, own, now: later });
        }
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        let known = (self.own.voters)();
        if known.is_empty() { lock(&self.places).founders.clone() } else { known }
    }

    /// Whether a quorum of voters, counting this node if it is one, has accepted this node.
    pub(super) fn is_of_quorum(&self) -> bool {
        let voters = self.voters();
        let accepted = lock(&self.accepted);
        let here = |voter: &&NodeId| **voter == self.own.node || accepted.contains(voter);
        voters.iter().filter(here).count() >= majority(voters.len())
    }

    /// Returns an error if so many voters are foreign that the rest is no quorum.
    fn outnumbered(&self) -> Option<AdmissionError> {
        let (voters, up) = (self.voters(), lock(&self.up).clone());
        let places = lock(&self.places);
        let met = places.others.iter().map(|(peer, place)| (*peer, place));
        let away: Vec<_> =
            met.filter(|(peer, _)| voters.contains(peer) && up.contains(peer)).collect();
        if away.is_empty() || voters.len() - away.len() >= majority(voters.len()) {
            return None;
        }
        let (node, own) = (self.own.node, places.era.get().unwrap_or_default());
        let mut others = Vec::new();
        for (witness, place) in away {
            match place {
                Elsewhere::Era(era) => others.push((witness, *era)),
                Elsewhere::Cluster(theirs) => {
                    let (own, theirs) = (self.own.cluster.clone(), theirs.clone());
                    return Some(AdmissionError::OtherCluster { node, witness, own, theirs });
                }
            }
        }
        match others.first().copied() {
            Some((witness, now)) if others.iter().all(|(_, era)| era.number > own.number) => {
                Some(AdmissionError::EarlierEra { node, witness, own, now })
            }
            Some(_) | None => Some(AdmissionError::Outnumbered { node, own, others }),
        }
    }
}
