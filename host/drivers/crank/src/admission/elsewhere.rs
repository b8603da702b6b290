//! Who is elsewhere: of another cluster, or of another era of this one. Nothing is
//! shared with such a peer. Which of the two has to go is a matter of quorums, since a
//! single node that was restored, or recovered while it was cut off, must not end a
//! cluster that runs:
//!
//! * A node ends when so many of its voters are elsewhere that the rest is no quorum.
//!   That is one that was restored beside a running cluster, one that comes back when
//!   all others were restored, and one whose file has the wrong cluster.
//! * A node of a later era tells those of an earlier one so, as soon as it is one of a
//!   quorum, which a sole survivor is at once. Who is told ends, unless it has been one
//!   of a quorum of its own for a while ([`SETTLED`]): then that quorum was never lost,
//!   whatever somebody did elsewhere. It notes that for good, so that no restart puts it
//!   in doubt, and answers. Both go on then, each with what it has acknowledged, and say
//!   loudly that people must decide: no rule can tell which of the two is missed less.
//! * What one of an era has noted holds for all of it, so it tells them. One that was
//!   away at that time, or has just begun, cannot know: before it ends, it gives them a
//!   while to say so ([`VOUCHED_WITHIN`]), and nothing of the log comes to it or goes
//!   from it until then. So it acknowledges nothing if its cluster was given up.
//! * So survivors who were given up and come back, even if they are many, end when they
//!   meet what was begun without them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant, Mutex};
use quorate_storage::{DataDir, Life, Verdict, disown_era, disowned_eras};
use quorate_types::quorum::majority;
use quorate_types::{Disk, Era, NodeId, Wire};

use super::word::Word;
use super::{AdmissionError, Desk, Inner, lock};
use crate::era::OwnEra;

/// One of a quorum for so long, without a gap as long, has gone on with it. Whoever comes back meets
/// the others well within it.
pub(super) const SETTLED: Duration = Duration::from_secs(10);
/// Members that are up connect within two seconds, and speak at once.
pub(super) const VOUCHED_WITHIN: Duration = Duration::from_secs(5);

const _: () = assert!(VOUCHED_WITHIN.as_secs() < SETTLED.as_secs());

/// Where a peer is that is not here.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Elsewhere {
    Cluster(String),
    Era(Era),
}

/// A peer has said that this later era has a quorum, and nobody yet that this node's goes on.
#[derive(Clone, Copy)]
struct Doubt<I> {
    witness: NodeId,
    later: Era,
    until: I,
}

/// Where this node is, and those whom it has met elsewhere.
pub(super) struct Places<I> {
    era: OwnEra,
    others: BTreeMap<NodeId, Elsewhere>,
    /// Whom a node with a new directory begins among.
    founders: BTreeSet<NodeId>,
    /// Since when, and when last, this node was one of a quorum.
    quorum: Option<(I, I)>,
    /// Later eras that this one went on beside.
    disowned: BTreeSet<Era>,
    /// While there is one, nothing of the log passes.
    doubt: Option<Doubt<I>>,
    /// Peers of other eras that go on as this one does: people were told.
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

    /// This era goes on beside a later one.
    fn disown(&mut self, later: Era) {
        self.disowned.insert(later);
        self.doubt = self.doubt.filter(|doubt| doubt.later != later);
    }

    pub(super) fn begin_among(&mut self, voters: BTreeSet<NodeId>) {
        self.founders = voters;
    }

    pub(super) fn note_quorum(&mut self, now: I, is_of_one: bool) {
        // Who is in doubt does not settle meanwhile.
        if is_of_one && !self.is_in_doubt() {
            let since = self.quorum.filter(|(_, last)| now < *last + SETTLED);
            self.quorum = Some((since.map_or(now, |(since, _)| since), now));
        }
    }

    fn has_settled(&self, now: I) -> bool {
        self.quorum.is_some_and(|(since, last)| last >= since + SETTLED && now < last + SETTLED)
    }

    /// Notes a peer's era; where it is, if that is elsewhere, and whether that was not known.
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

    /// A peer is gone. It may come back with another directory, or with a damaged log: then it asks
    /// before it says where it is, and must be answered that it is elsewhere.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.others.remove(&peer);
    }

    /// Notes a peer's cluster; whether it is another one and that was not known.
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
    /// The era of this node's directory; the first where it has learned none yet.
    pub fn era(&self) -> Era {
        self.0.own.era.get().unwrap_or_default()
    }

    /// Takes note of those who belonged to the cluster before it was begun anew and do no more: they
    /// hear of that, and are no members for having the same era, as one has that came back and was
    /// removed again. It holds nothing else of the desk, which may end before it.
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

    /// A peer says which cluster it is of.
    pub(super) fn hear_cluster(&self, from: NodeId, theirs: &str) {
        lock(&self.0.unanswered).insert(from);
        let own = &self.0.own.cluster;
        if lock(&self.0.places).meet_cluster(from, own, theirs) {
            tracing::error!(
                peer = %from, %theirs, %own,
                "a peer is of another cluster by its file, and takes no part: correct `id` under \
                 [cluster] there"
            );
            lock(&self.0.accepted).remove(&from);
        }
    }

    /// Whether a peer that presents itself is here; one that must hear of this era is told.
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
                "a member goes on in another era that began from the same one: the cluster was \
                 begun anew twice. Decide which one counts, stop the nodes of the other for good"
            );
        } else if is_news {
            tracing::warn!(peer = %from, %theirs, %own, "a member is of another era of the cluster");
        }
        let outlives = theirs.number < own.number && self.0.is_of_quorum();
        if outlives || lock(&self.0.places).disowned.contains(&theirs) {
            let (boot, verdict) = (claim.boot, Verdict::OtherEra);
            self.0.say(from, Word::Heard { boot, verdict, known: claim });
        }
        false
    }

    /// Whether this node is of the era of one who has accepted it. One that joins learns it.
    pub(super) async fn learns(&self, era: Option<Era>) -> bool {
        let own = &self.0.own.era;
        match (own.get(), era) {
            (Some(own), Some(era)) => own == era,
            (Some(_), None) | (None, None) => true,
            (None, Some(era)) => {
                let directories = self.0.directories.lock().await;
                if let Err(error) = DataDir::learn_era(directories.disk(), era).await {
                    tracing::error!(%error, %era, "the cluster's era was not kept; it is asked again");
                    return false;
                }
                tracing::info!(%era, "this node joins the cluster in its era");
                own.learn(era);
                true
            }
        }
    }

    /// A peer says that its era has a quorum.
    pub(super) async fn meets_survivor(&self, witness: NodeId, era: Option<Era>) {
        let (Some(own), Some(theirs)) = (self.0.own.era.get(), era) else { return };
        if own.number < theirs.number && !self.goes_on_beside(theirs).await {
            return self.0.doubt(witness, theirs);
        }
        let is_news = own.number != theirs.number && lock(&self.0.places).surviving.insert(witness);
        if is_news && own.number < theirs.number {
            tracing::error!(
                peer = %witness, %theirs, %own,
                "a member was begun anew, though this cluster has not lost its quorum: there are two \
                 now, and this one goes on. Stop that node for good, copy its `data_dir` aside if what \
                 it took may be missed, and run `quorate cluster member replace` here"
            );
        } else if is_news {
            tracing::error!(
                peer = %witness, %theirs, %own,
                "the cluster that this node was begun anew from did not lose its quorum, and goes \
                 on: there are two now. Decide which one counts. To end this one, stop its nodes for \
                 good, copy their `data_dir` aside, and let them join the other with `quorate cluster \
                 member replace`"
            );
        }
    }

    /// Whether this node's era had its quorum when it met this later one, as far as is known here.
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

    /// A peer says that its era goes on beside a later one.
    pub(super) async fn is_told_to_go_on(&self, peer: NodeId, era: Option<Era>, later: Era) {
        let is_here = era.is_some() && era == self.0.own.era.get() && !self.is_elsewhere(peer);
        if is_here && !lock(&self.0.places).disowned.contains(&later) {
            self.disown(later).await;
        }
    }

    async fn disown(&self, later: Era) {
        if let Err(error) = disown_era(self.0.directories.lock().await.disk(), later).await {
            tracing::error!(%error, "that this era goes on was not kept; a restart may end it");
        }
        lock(&self.0.places).disown(later);
        self.0.ring();
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Inner<RT, D, W> {
    /// Takes up what was noted in an earlier life.
    pub(super) async fn recall(&self) {
        match disowned_eras(self.directories.lock().await.disk()).await {
            Ok(noted) => noted.into_iter().for_each(|later| lock(&self.places).disown(later)),
            Err(error) => {
                tracing::warn!(%error, "beside which eras this one went on was not read");
            }
        }
    }

    /// This node stands still until one of its era says that it goes on.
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
                "the cluster was begun anew without this node; it ends unless another member of its \
                 own era says that this one has not lost its quorum"
            );
        }
    }

    /// Nobody has said so in time.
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

    /// Whether this node is one of a quorum that has accepted it, or follows one.
    pub(super) fn is_of_quorum(&self) -> bool {
        let voters = self.voters();
        let accepted = lock(&self.accepted);
        let here = |voter: &&NodeId| **voter == self.own.node || accepted.contains(voter);
        voters.iter().filter(here).count() >= majority(voters.len())
    }

    /// Why this node must end, if so many of its voters are elsewhere that the rest is no quorum.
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
