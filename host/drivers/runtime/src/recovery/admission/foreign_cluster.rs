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
//!   for [`STABLE_AFTER`], which shows that the quorum was never lost. It then durably rejects the
//!   later generation, so that a restart does not reopen the question, and replies. Both sides
//!   continue and log an error, since only an operator can decide whose writes to discard.
//! * A rejection applies to the whole generation, so it is forwarded to all members. A node that
//!   was down or has just started may not know of it, and waits [`CHALLENGE_TIMEOUT`] for it before
//!   stopping. Raft frames are fenced meanwhile, so an abandoned cluster acknowledges nothing.
//! * Abandoned members that return thus stop on meeting the new generation, even as a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant, Mutex};
use quorate_storage::{ClaimVerdict, DataDir, VoterClaim, reject_generation, rejected_generations};
use quorate_types::quorum::majority;
use quorate_types::{Disk, Generation, Network, NodeId};

use super::message::Message;
use super::{Admission, AdmissionError, AdmissionState};
use crate::generation::LocalGeneration;

/// A quorum is stable after lasting this long without an equally long gap. A returning node meets
/// the others well within this time.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Running members connect within two seconds and send a heartbeat immediately.
pub(super) const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(5);

const _: () = assert!(CHALLENGE_TIMEOUT.as_secs() < STABLE_AFTER.as_secs());

#[derive(Clone, Debug, PartialEq, Eq)]
enum ForeignOrigin {
    Cluster(String),
    Generation(Generation),
}

/// A peer reported a quorum in a later generation, and no member has rejected that generation yet.
#[derive(Clone, Copy)]
struct Challenge<I> {
    witness: NodeId,
    later: Generation,
    until: I,
}

pub(super) struct ForeignPeers<I> {
    generation: LocalGeneration,
    others: BTreeMap<NodeId, ForeignOrigin>,
    /// The initial voters of a node with a new directory.
    initial_voters: BTreeSet<NodeId>,
    /// The first and the latest time at which this node was part of a quorum.
    quorum: Option<(I, I)>,
    /// Later generations that this one has rejected.
    rejected: BTreeSet<Generation>,
    /// Raft frames are fenced while this is set.
    challenge: Option<Challenge<I>>,
    /// Peers of surviving generations that have already been logged.
    surviving: BTreeSet<NodeId>,
}

impl<I: Instant> ForeignPeers<I> {
    pub(super) fn new(generation: LocalGeneration) -> Self {
        let (others, initial_voters) = (BTreeMap::new(), BTreeSet::new());
        let (rejected, surviving) = (BTreeSet::new(), BTreeSet::new());
        let (quorum, challenge) = (None, None);
        Self { generation, others, initial_voters, quorum, rejected, challenge, surviving }
    }

    pub(super) fn rejected(&self) -> BTreeSet<Generation> {
        self.rejected.clone()
    }

    pub(super) fn is_challenged(&self) -> bool {
        self.challenge.is_some()
    }

    /// Records that this generation continues beside a later one.
    fn reject(&mut self, later: Generation) {
        self.rejected.insert(later);
        self.challenge = self.challenge.filter(|challenge| challenge.later != later);
    }

    pub(super) fn set_initial_voters(&mut self, voters: BTreeSet<NodeId>) {
        self.initial_voters = voters;
    }

    pub(super) fn record_quorum(&mut self, now: I, has_quorum: bool) {
        // Time spent under a challenge does not count towards stability.
        if has_quorum && !self.is_challenged() {
            let since = self.quorum.filter(|(_, last)| now < *last + STABLE_AFTER);
            self.quorum = Some((since.map_or(now, |(since, _)| since), now));
        }
    }

    fn is_stable(&self, now: I) -> bool {
        self.quorum
            .is_some_and(|(since, last)| last >= since + STABLE_AFTER && now < last + STABLE_AFTER)
    }

    /// Records a peer's generation. For a foreign peer, returns its origin and whether that is new.
    fn observe(
        &mut self,
        peer: NodeId,
        theirs: Option<Generation>,
    ) -> Option<(ForeignOrigin, bool)> {
        let before = self.others.get(&peer).cloned();
        if let Some(ForeignOrigin::Cluster(_)) = before {
            return before.map(|origin| (origin, false));
        }
        let Some(theirs) = theirs.filter(|theirs| self.generation.is_foreign(Some(*theirs))) else {
            self.others.remove(&peer);
            return None;
        };
        let origin = ForeignOrigin::Generation(theirs);
        let is_new = before.as_ref() != Some(&origin);
        self.others.insert(peer, origin.clone());
        Some((origin, is_new))
    }

    /// Forgets a disconnected peer. It may return with another directory or a corrupt log; its
    /// repair requests then precede its claim, and must be answered to tell it that it is foreign.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.others.remove(&peer);
    }

    /// Records a peer's cluster id. Returns whether the peer is newly found to be foreign.
    fn record_cluster(&mut self, peer: NodeId, own: &str, theirs: &str) -> bool {
        if own != theirs {
            let origin = ForeignOrigin::Cluster(theirs.to_owned());
            let before = self.others.insert(peer, origin.clone());
            return before != Some(origin);
        }
        if let Some(ForeignOrigin::Cluster(_)) = self.others.get(&peer) {
            self.others.remove(&peer);
        }
        false
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Admission<RT, D, W> {
    /// Returns the directory's generation, or the first generation if none is known yet.
    pub fn generation(&self) -> Generation {
        self.0.own.generation.get().unwrap_or_default()
    }

    /// Returns a callback that sets the former members: nodes of an earlier generation that are not
    /// in this one. They are notified of the new generation but never accepted, even if theirs
    /// matches (after rejoining and being removed again). The callback may outlive `self`.
    pub fn former_members_callback(&self) -> Box<dyn Fn(BTreeSet<NodeId>) + Send + Sync> {
        let former = Arc::clone(&self.0.former);
        Box::new(move |newest| *former.lock() = newest)
    }

    pub(super) fn is_former(&self, peer: NodeId) -> bool {
        self.0.former.lock().contains(&peer)
    }

    pub(super) fn is_foreign(&self, peer: NodeId) -> bool {
        self.0.foreign.lock().others.contains_key(&peer)
    }

    pub(super) fn handle_cluster_id(&self, from: NodeId, theirs: &str) {
        self.0.unanswered.lock().insert(from);
        let own = &self.0.own.cluster;
        if self.0.foreign.lock().record_cluster(from, own, theirs) {
            tracing::error!(
                peer = %from, %theirs, %own,
                "ignoring a peer that is configured for another cluster; correct `id` under \
                 [cluster] in its config file"
            );
            self.0.accepted.lock().remove(&from);
        }
    }

    /// Returns whether a claim comes from this generation, and notifies a foreign peer if needed.
    pub(super) fn is_local(
        &self,
        from: NodeId,
        generation: Option<Generation>,
        claim: VoterClaim,
    ) -> bool {
        let own = self.generation();
        let Some((origin, is_new)) = self.0.foreign.lock().observe(from, generation) else {
            return !self.is_former(from);
        };
        self.0.accepted.lock().remove(&from);
        if let Some(error) = self.0.outnumbered() {
            self.0.fail(error);
            return false;
        }
        let ForeignOrigin::Generation(theirs) = origin else { return false };
        if is_new && theirs.number == own.number {
            tracing::error!(
                peer = %from, %theirs, %own,
                "a member is in a sibling generation: the cluster was restored or recovered \
                 twice. Choose one generation and permanently stop the nodes of the other"
            );
        } else if is_new {
            tracing::warn!(peer = %from, %theirs, %own, "a member belongs to another generation of the cluster");
        }
        let outlives = theirs.number < own.number && self.0.has_quorum();
        if outlives || self.0.foreign.lock().rejected.contains(&theirs) {
            let (boot, verdict) = (claim.boot_id, ClaimVerdict::OtherGeneration);
            self.0.send_to(from, Message::Response { boot, verdict, known: claim });
        }
        false
    }

    /// Returns whether an accepting peer shares this node's generation. A joining node adopts it.
    pub(super) async fn adopt_generation(&self, generation: Option<Generation>) -> bool {
        let own = &self.0.own.generation;
        match (own.get(), generation) {
            (Some(own), Some(generation)) => own == generation,
            (Some(_), None) | (None, None) => true,
            (None, Some(generation)) => {
                let directories = self.0.directories.lock().await;
                if let Err(error) = DataDir::set_generation(directories.disk(), generation).await {
                    tracing::error!(%error, %generation, "cannot persist the cluster generation; retrying");
                    return false;
                }
                tracing::info!(%generation, "adopted the cluster's generation");
                own.learn(generation);
                true
            }
        }
    }

    /// Handles a peer's report that its generation has a quorum.
    pub(super) async fn handle_survivor(&self, witness: NodeId, generation: Option<Generation>) {
        let (Some(own), Some(theirs)) = (self.0.own.generation.get(), generation) else { return };
        if own.number < theirs.number && !self.continues_beside(theirs).await {
            return self.0.challenge(witness, theirs);
        }
        let is_new = own.number != theirs.number && self.0.foreign.lock().surviving.insert(witness);
        if is_new && own.number < theirs.number {
            tracing::error!(
                peer = %witness, %theirs, %own,
                "split brain: a member was restored or recovered although this cluster kept its \
                 quorum. This cluster continues. Stop that node permanently, copy its `data_dir` \
                 aside if you need its writes, and run `quorate cluster member replace` here"
            );
        } else if is_new {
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
    async fn continues_beside(&self, later: Generation) -> bool {
        let (is_rejected, is_stable) = {
            let foreign = self.0.foreign.lock();
            (foreign.rejected.contains(&later), foreign.is_stable(RT::Instant::now()))
        };
        if !is_rejected && is_stable {
            self.reject(later).await;
        }
        is_rejected || is_stable
    }

    /// Handles a peer's report that its generation has rejected a later one.
    pub(super) async fn handle_continues(
        &self,
        peer: NodeId,
        generation: Option<Generation>,
        later: Generation,
    ) {
        let is_here = generation.is_some()
            && generation == self.0.own.generation.get()
            && !self.is_foreign(peer);
        if is_here && !self.0.foreign.lock().rejected.contains(&later) {
            self.reject(later).await;
        }
    }

    async fn reject(&self, later: Generation) {
        if let Err(error) = reject_generation(self.0.directories.lock().await.disk(), later).await {
            tracing::error!(%error, "cannot persist a rejected generation; a restart may stop this node");
        }
        self.0.foreign.lock().reject(later);
        self.0.notify();
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> AdmissionState<RT, D, W> {
    pub(super) async fn load_rejected(&self) {
        match rejected_generations(self.directories.lock().await.disk()).await {
            Ok(noted) => noted.into_iter().for_each(|later| self.foreign.lock().reject(later)),
            Err(error) => tracing::warn!(%error, "cannot read the rejected generations"),
        }
    }

    /// Fences this node until a member of its generation rejects the later one.
    fn challenge(&self, witness: NodeId, later: Generation) {
        let until = RT::Instant::now() + CHALLENGE_TIMEOUT;
        let is_new = {
            let mut foreign = self.foreign.lock();
            let is_new = !foreign.is_challenged();
            foreign.challenge.get_or_insert(Challenge { witness, later, until });
            is_new
        };
        if is_new {
            tracing::warn!(
                peer = %witness, %later,
                "the cluster was restored or recovered without this node; stopping unless a \
                 member of this generation confirms that it kept its quorum"
            );
        }
    }

    /// Stops this node if no member has rejected the later generation in time.
    pub(super) fn fail_if_challenge_expired(&self, now: RT::Instant) {
        let challenge = self.foreign.lock().challenge.filter(|challenge| now >= challenge.until);
        if let Some(Challenge { witness, later, .. }) = challenge {
            let (node, own) = (self.own.node, self.own.generation.get().unwrap_or_default());
            self.fail(AdmissionError::EarlierGeneration { node, witness, own, now: later });
        }
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        let known = (self.own.voters)();
        if known.is_empty() { self.foreign.lock().initial_voters.clone() } else { known }
    }

    /// Whether a quorum of voters, counting this node if it is one, has accepted this node.
    pub(super) fn has_quorum(&self) -> bool {
        let voters = self.voters();
        let accepted = self.accepted.lock();
        let here = |voter: &&NodeId| **voter == self.own.node || accepted.contains(voter);
        voters.iter().filter(here).count() >= majority(voters.len())
    }

    /// Returns an error if so many voters are foreign that the rest is no quorum.
    fn outnumbered(&self) -> Option<AdmissionError> {
        let (voters, up) = (self.voters(), self.up.lock().clone());
        let foreign = self.foreign.lock();
        let met = foreign.others.iter().map(|(peer, origin)| (*peer, origin));
        let foreign_voters: Vec<_> =
            met.filter(|(peer, _)| voters.contains(peer) && up.contains(peer)).collect();
        if foreign_voters.is_empty()
            || voters.len() - foreign_voters.len() >= majority(voters.len())
        {
            return None;
        }
        let (node, own) = (self.own.node, foreign.generation.get().unwrap_or_default());
        let mut others = Vec::new();
        for (witness, origin) in foreign_voters {
            match origin {
                ForeignOrigin::Generation(generation) => others.push((witness, *generation)),
                ForeignOrigin::Cluster(theirs) => {
                    let (own, theirs) = (self.own.cluster.clone(), theirs.clone());
                    return Some(AdmissionError::OtherCluster { node, witness, own, theirs });
                }
            }
        }
        match others.first().copied() {
            Some((witness, now)) if others.iter().all(|(_, it)| it.number > own.number) => {
                Some(AdmissionError::EarlierGeneration { node, witness, own, now })
            }
            Some(_) | None => Some(AdmissionError::Outnumbered { node, own, others }),
        }
    }
}
