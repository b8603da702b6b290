//! Admission control: decides whether this node may vote from its data directory.
//!
//! A voter whose directory was wiped, replaced or restored from a copy has forgotten its votes and
//! acknowledgements. A second vote in one term, or a missing acknowledged entry, loses committed
//! data, and the node cannot detect this alone. So every node records each peer's directory id,
//! boot count (incremented durably at each start) and log position ([`VoterDirectories`]), and
//! sends its own claim to its peers on connection and then every 200 ms.
//!
//! * A peer records a new directory durably. It rejects any later directory under the same node id.
//! * A peer also rejects a lower boot count, a shorter log, and a second process with the same boot
//!   count. These reveal copied directories and disks that lost synced data. A higher boot count is
//!   accepted once the previous process is silent, and rejected while both are sending.
//! * A node with a new directory votes only after enough peers have recorded it that each of its
//!   quorums includes one of them. A previously admitted directory does not wait, but exchanges
//!   Raft frames only with peers that have accepted this incarnation (`fence`).
//! * A peer of another cluster, or of another generation (the cluster was since restored or
//!   recovered), is ignored. Quorums decide which side must stop (`foreign_cluster`). A joining
//!   node learns its generation from the first peer that accepts it.
//! * A rejection ends the process, at startup or later.
//!
//! Limit: a copy goes undetected if it meets only peers that the original has not met since the
//! copy was made. Two of three nodes would have to be replaced or partitioned for that.

#[cfg(test)]
mod compat_tests;
mod error;
mod fence;
mod foreign_cluster;
mod message;
#[cfg(test)]
mod tests;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Mutex, Select2};
use parking_lot::Mutex as BlockingMutex;
use quorate_storage::{ClaimVerdict, DirectoryId, VoterClaim, VoterDirectories};
use quorate_types::member::NodeRole;
use quorate_types::quorum::majority;
use quorate_types::{DisconnectReason, Disk, Lane, Network, NodeId};

use crate::discovery::Listing;
use crate::generation::LocalGeneration;
use crate::queue::Queue;
pub use error::AdmissionError;
pub use fence::{AdmissionFilter, Fence};
use foreign_cluster::ForeignPeers;
pub(crate) use message::is_harmless;
use message::{Envelope, Message};

/// Retry interval for claims that a peer has not answered.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which every peer is sent this node's claim.
const HEARTBEAT: Duration = Duration::from_millis(200);
/// A process that is silent for this long (three lost heartbeats) is considered dead.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(650);
/// Two incarnations overlap if the old one sends this many messages after the new one's first. A
/// single message may have been in flight.
const OVERLAP_MESSAGES: u32 = 2;
/// Minimum interval between writes of the peers' log positions.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);
/// Time that a previously admitted node gives its peers to reject it before it starts.
const REJECTION_WINDOW: Duration = Duration::from_secs(1);
/// Interval between log messages about what this node is waiting for.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Returns how many other voters must record a voter's directory before it votes, so that each of
/// its quorums includes at least one of them.
const fn witnesses(voters: usize) -> usize {
    // A sole voter is its own quorum and has no peer to record it.
    if voters <= 1 { 0 } else { voters + 1 - majority(voters) }
}

/// Whether enough listed members have accepted this node. An unlisted peer does not count: it may
/// have been removed and missed everything since.
fn has_enough_witnesses(accepted: &BTreeSet<NodeId>, listing: &Listing) -> bool {
    let Listing::Among(members) = listing else { return false };
    // A list that names only this node came from a peer, so it must be outdated.
    accepted.intersection(members).count() >= witnesses(members.len()).max(1)
}

/// The identity and state that this node presents to its peers.
pub struct LocalNode {
    /// The node's id.
    pub node: NodeId,
    /// The cluster id.
    pub cluster: String,
    /// The id of the data directory.
    pub directory: DirectoryId,
    /// The number of times the directory has been started.
    pub boot_count: u64,
    /// Random id of this process.
    pub boot: u64,
    /// The directory's generation. A joining node learns it during admission.
    pub generation: LocalGeneration,
    /// Returns the durable log position.
    pub position: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Returns the system group's voters, or an empty set before the log has reported them.
    pub voters: Box<dyn Fn() -> BTreeSet<NodeId> + Send + Sync>,
}

impl LocalNode {
    fn claim(&self) -> VoterClaim {
        let position = (self.position)();
        let Self { directory, boot_count, boot: boot_id, .. } = *self;
        VoterClaim { directory, boot_count, boot_id, position }
    }
}

struct LastHeartbeat<I> {
    boot: u64,
    at: I,
    /// The boot id of a newer incarnation, and the messages from this one since that appeared.
    next: Option<(u64, u32)>,
}

/// Checks the peers' claims and sends this node's own. Clones share state.
pub struct Admission<RT: AsyncRuntime, D: Disk, W>(Arc<AdmissionState<RT, D, W>>);

struct AdmissionState<RT: AsyncRuntime, D: Disk, W> {
    own: LocalNode,
    directories: RT::Mutex<VoterDirectories<D>>,
    network: OnceLock<W>,
    /// Peers that have accepted this incarnation.
    accepted: BlockingMutex<BTreeSet<NodeId>>,
    /// Connected peers that sent a blob frame before they had accepted this incarnation.
    early_senders: BlockingMutex<BTreeSet<NodeId>>,
    /// Wakes [`Admission::admit`] to check its condition again.
    changed: Queue<()>,
    rejection: OnceLock<AdmissionError>,
    up: BlockingMutex<BTreeSet<NodeId>>,
    /// Peers that are waiting to be accepted. Only those send their cluster id.
    unanswered: BlockingMutex<BTreeSet<NodeId>>,
    heartbeats: BlockingMutex<BTreeMap<NodeId, LastHeartbeat<RT::Instant>>>,
    foreign: BlockingMutex<ForeignPeers<RT::Instant>>,
    /// Former members, which may connect only to learn of the new generation.
    former: Arc<BlockingMutex<BTreeSet<NodeId>>>,
    roles: OnceLock<(NodeRole, workers::Workers)>,
    worker_boots: BlockingMutex<workers::Boots>,
}

impl<RT: AsyncRuntime, D: Disk, W> Clone for Admission<RT, D, W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime, D: Disk, W> std::fmt::Debug for Admission<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admission").field("node", &self.0.own.node).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Admission<RT, D, W> {
    /// Creates the admission state from this node's identity and its records of the peers.
    pub fn new(own: LocalNode, directories: VoterDirectories<D>) -> Self {
        let foreign = BlockingMutex::new(ForeignPeers::new(own.generation.clone()));
        Self(Arc::new(AdmissionState {
            own,
            directories: RT::Mutex::new(directories),
            network: OnceLock::new(),
            accepted: BlockingMutex::default(),
            early_senders: BlockingMutex::default(),
            changed: Queue::new(1),
            rejection: OnceLock::new(),
            up: BlockingMutex::default(),
            unanswered: BlockingMutex::default(),
            heartbeats: BlockingMutex::default(),
            foreign,
            former: Arc::default(),
            roles: OnceLock::new(),
            worker_boots: BlockingMutex::default(),
        }))
    }

    /// Attaches the network and spawns the heartbeat task, which ends with the last clone. Earlier
    /// claims go unanswered and are retried by their senders.
    pub fn open(&self, network: W) {
        assert!(self.0.network.set(network).is_ok(), "the network is attached only once");
        drop(RT::spawn(send_heartbeats(Arc::downgrade(&self.0))));
    }

    /// Returns the rejection that requires this node to stop, if any.
    pub fn failure(&self) -> Option<&AdmissionError> {
        self.0.rejection.get()
    }

    fn is_accepted_by(&self, peer: NodeId) -> bool {
        !self.0.foreign.lock().is_challenged() && self.0.accepted.lock().contains(&peer)
    }

    /// Waits until this node may vote. `voters` are the members in its config file. A new directory
    /// waits for enough of those, or of the members in `listing`, since some may have been removed
    /// after the file was written. `report` receives what the node waits for.
    pub async fn admit(
        &self,
        voters: &BTreeSet<NodeId>,
        listing: impl Fn() -> Listing,
        report: impl Fn(String),
    ) -> Result<(), AdmissionError> {
        let (node, own) = (self.0.own.node, self.0.own.claim());
        let before = self.0.directories.lock().await.get(node);
        let is_known = before.is_some_and(|before| before.directory == own.directory);
        if !is_known {
            // Only a new directory trusts the config file; otherwise the voters may have changed.
            self.0.foreign.lock().set_initial_voters(voters.clone());
        }
        // A quorum, counting this node, is all that it ever needs.
        let quorum = majority(voters.len().max(1)) - 1;
        let needed = if is_known { quorum } else { witnesses(voters.len()) };
        let needed = if self.0.is_worker() { 1 } else { needed };
        let started = RT::Instant::now();
        let mut log_at = started + LOG_INTERVAL;
        loop {
            if let Some(rejection) = self.failure() {
                return Err(rejection.clone());
            }
            let now = RT::Instant::now();
            let listed = listing();
            let is_challenged = self.0.foreign.lock().is_challenged();
            let missing: Vec<NodeId> = {
                let workers = self.0.workers();
                let accepted = &*self.0.accepted.lock() - &*workers;
                let enough = accepted.len() >= needed || has_enough_witnesses(&accepted, &listed);
                if !is_challenged && (enough || (is_known && now >= started + REJECTION_WINDOW)) {
                    break;
                }
                let missing = voters.iter().filter(|voter| !accepted.contains(voter));
                missing.filter(|voter| **voter != node).copied().collect()
            };
            missing.iter().for_each(|voter| self.0.send_claim(*voter));
            let names: Vec<String> = missing.iter().map(ToString::to_string).collect();
            report(match is_challenged {
                true => "waiting to learn whether another generation of the cluster has replaced this one".to_owned(),
                false => format!(
                    "waiting for {needed} other members to accept this node's data directory; no answer from {}",
                    names.join(", ")
                ),
            });
            if now >= log_at {
                log_at = now + LOG_INTERVAL;
                tracing::info!(
                    %node, directory = %own.directory, ?missing, needed,
                    "waiting for other members before voting from a new data directory; start \
                     them, or run `quorate cluster member remove` for those that will not return"
                );
            }
            match RT::select2(self.0.changed.pop(), RT::sleep(RETRY_INTERVAL)).await {
                Select2::First(_) | Select2::Second(()) => {}
            }
        }
        self.0.check_role(&listing())?;
        if !is_known {
            // Peers identify a node by its key alone, and send their member list before accepting.
            if let Listing::As(listed) = listing() {
                return Err(AdmissionError::OtherId { node, listed });
            }
            let settled = self.0.directories.lock().await.check_and_record(node, own).await;
            settled.map_err(|error| AdmissionError::Disk(Arc::new(error)))?;
        }
        tracing::info!(%node, directory = %own.directory, boot_count = own.boot_count, "admitted to vote");
        Ok(())
    }

    fn peer_up(&self, peer: NodeId) {
        self.0.up.lock().insert(peer);
        self.0.send_claim(peer);
    }

    /// A starting node keeps a peer's blob requests until that peer disconnects, so it must hear of
    /// the disconnect even if it never saw the peer come up.
    fn on_blob_frame(&self, peer: NodeId) {
        if !self.0.accepted.lock().contains(&peer) && !self.is_foreign(peer) {
            self.0.early_senders.lock().insert(peer);
        }
    }

    /// Handles a disconnect. Returns whether the next inbox knows of the peer.
    fn peer_gone(&self, peer: NodeId, gone: DisconnectReason) -> bool {
        self.0.up.lock().remove(&peer);
        self.0.foreign.lock().forget(peer);
        if gone == DisconnectReason::Refused {
            // The process is known to be dead, so its successor need not wait.
            self.0.heartbeats.lock().remove(&peer);
        }

        let had_sent = self.0.early_senders.lock().remove(&peer);
        self.0.accepted.lock().remove(&peer) || had_sent
    }

    /// Handles a message. Returns whether its sender has just accepted this node.
    async fn handle_message(
        &self,
        from: NodeId,
        Envelope { generation, message }: Envelope,
    ) -> bool {
        match message {
            Message::Claim(claim) => {
                if !self.is_local(from, generation, claim) {
                    return false;
                }
                if let Some((verdict, known)) = self.0.check_claim(from, claim).await
                    && (self.0.unanswered.lock().remove(&from) || verdict != ClaimVerdict::Valid)
                {
                    self.0.send_to(from, Message::Response { boot: claim.boot_id, verdict, known });
                }
                false
            }
            // Addressed to another process with the same key.
            Message::Response { boot, .. } if boot != self.0.own.boot => false,
            Message::Response { verdict: ClaimVerdict::Valid, .. } => {
                !self.is_former(from)
                    && self.adopt_generation(generation).await
                    && self.0.record_acceptance(from)
            }
            Message::Response { verdict: ClaimVerdict::OtherGeneration, .. } => {
                self.handle_survivor(from, generation).await;
                false
            }
            Message::Response { verdict, known, .. } => {
                // A foreign peer's record of this node id describes a different directory.
                if !self.is_foreign(from) && !self.0.own.generation.is_foreign(generation) {
                    self.0.fail_with_verdict(from, verdict, known);
                }
                false
            }
            Message::Continues { beside } => {
                self.handle_continues(from, generation, beside).await;
                false
            }
        }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> AdmissionState<RT, D, W> {
    /// Checks a claim. Returns `None` while two incarnations may overlap, or if persisting fails.
    async fn check_claim(
        &self,
        from: NodeId,
        claim: VoterClaim,
    ) -> Option<(ClaimVerdict, VoterClaim)> {
        if let Some(verdict) = self.worker_verdict(from, &claim) {
            return Some((verdict, claim));
        }
        let mut directories = self.directories.lock().await;
        let known = directories.get(from);
        if let Some(known) =
            known.filter(|_| directories.check(from, &claim) == ClaimVerdict::Valid)
            && let Some(outcome) = self.overlap(from, &known, &claim)
        {
            return outcome.map(|verdict| (verdict, known));
        }
        match directories.check_and_record(from, claim).await {
            Ok(ClaimVerdict::Valid) => Some((ClaimVerdict::Valid, claim)),
            Ok(verdict) => {
                let known = known.unwrap_or(claim);
                tracing::warn!(node = %from, ?verdict, ?known, ?claim, "rejected a member's data directory");
                Some((verdict, known))
            }
            Err(error) => {
                tracing::error!(%error, "cannot record a voter's data directory; the voter will retry");
                None
            }
        }
    }

    /// Records a heartbeat and detects overlapping incarnations. Returns `None` if there is no
    /// overlap, and `Some(None)` while that is undecided.
    fn overlap(
        &self,
        from: NodeId,
        known: &VoterClaim,
        claim: &VoterClaim,
    ) -> Option<Option<ClaimVerdict>> {
        let now = RT::Instant::now();
        let mut heartbeats = self.heartbeats.lock();
        if claim.boot_id == known.boot_id {
            let next = heartbeats.get(&from).and_then(|last| last.next);
            let next = next.map(|(boot, count)| (boot, count + 1));
            heartbeats.insert(from, LastHeartbeat { boot: claim.boot_id, at: now, next });
            return None;
        }
        let former = heartbeats.get_mut(&from).filter(|last| last.boot == known.boot_id)?;
        if now >= former.at + HEARTBEAT_TIMEOUT {
            heartbeats.remove(&from);
            return None;
        }
        let next = former.next.filter(|(boot, _)| *boot == claim.boot_id);
        let (_, count) = *former.next.insert(next.unwrap_or((claim.boot_id, 0)));
        Some((count >= OVERLAP_MESSAGES).then_some(ClaimVerdict::Duplicate))
    }

    fn fail_with_verdict(&self, witness: NodeId, verdict: ClaimVerdict, known: VoterClaim) {
        let (node, own) = (self.own.node, self.own.claim());
        self.fail(match verdict {
            ClaimVerdict::Valid | ClaimVerdict::OtherGeneration => return,
            ClaimVerdict::OtherDirectory => {
                let (known, own) = (known.directory, own.directory);
                AdmissionError::OtherDirectory { node, witness, known, own }
            }
            ClaimVerdict::Stale => {
                let (known, own) = (Box::new(known), Box::new(own));
                AdmissionError::Behind { node, witness, known, own }
            }
            ClaimVerdict::Duplicate if self.is_worker() => {
                let evidence = format!("according to node {witness}");
                AdmissionError::CopiedWorker { node, evidence }
            }
            ClaimVerdict::Duplicate => AdmissionError::DuplicateProcess { node, witness },
        });
    }

    /// Records an acceptance unless this node was rejected. Returns whether it is new.
    fn record_acceptance(&self, peer: NodeId) -> bool {
        let is_new = {
            let mut accepted = self.accepted.lock();
            self.rejection.get().is_none() && accepted.insert(peer)
        };
        self.notify();
        is_new
    }

    fn fail(&self, error: AdmissionError) {
        if self.rejection.set(error).is_ok() {
            // Fences off all Raft frames.
            self.accepted.lock().clear();
            self.notify();
        }
    }

    fn notify(&self) {
        // The push fails if a wake-up is already pending.
        self.changed.push(()).ok();
    }

    /// Sends this node's claim, preceded by the cluster id if the peer has not accepted it yet.
    fn send_claim(&self, peer: NodeId) {
        let is_accepted = self.accepted.lock().contains(&peer);
        if !is_accepted {
            self.send(peer, message::encode_cluster(&self.own.cluster));
        }
        self.send_to(peer, Message::Claim(self.own.claim()));
        let rejected = self.foreign.lock().rejected();
        rejected.into_iter().for_each(|beside| self.send_to(peer, Message::Continues { beside }));
    }

    fn send_to(&self, to: NodeId, message: Message) {
        self.send(to, Envelope { generation: self.own.generation.get(), message }.write());
    }

    fn send(&self, to: NodeId, frame: Bytes) {
        if let Some(network) = self.network.get()
            && let Err(error) = network.send(to, Lane::Control, frame)
        {
            tracing::trace!(%to, %error, "cannot send an admission message");
        }
    }
}

/// Sends this node's claim to its peers until the admission state is dropped.
async fn send_heartbeats<RT: AsyncRuntime, D: Disk, W: Network>(
    admission: Weak<AdmissionState<RT, D, W>>,
) {
    let mut flushed_at = RT::Instant::now();
    if let Some(admission) = admission.upgrade() {
        admission.load_rejected().await;
    }
    for round in 0.. {
        RT::sleep(HEARTBEAT).await;
        let Some(admission) = admission.upgrade() else { return };
        let now = RT::Instant::now();
        let has_quorum = admission.has_quorum();
        admission.foreign.lock().record_quorum(now, has_quorum);
        admission.fail_if_challenge_expired(now);
        admission.heartbeat_peers(round).into_iter().for_each(|peer| admission.send_claim(peer));
        if now >= flushed_at + FLUSH_INTERVAL {
            flushed_at = now;
            if let Err(error) = admission.directories.lock().await.flush().await {
                tracing::warn!(%error, "cannot persist the voters' log positions");
            }
        }
    }
}
