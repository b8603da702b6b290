//! The public handle to one Raft group on this node: startup, status and shutdown.

pub(crate) mod members;
pub(crate) mod propose;
mod purge;
pub(crate) mod reads;
pub(crate) mod transfer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender, Watch, WatchReceiver};
use parking_lot::Mutex;
use quorate_ledger::Ledger;
use quorate_storage::{Log, Snapshots};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{
    DisconnectReason, Disk, Faults, GroupId, Index, Lane, Network, NodeId, ShardLayout, Term,
};
use rand::Rng as _;

use crate::allow_list::AllowList;
use crate::apply::{Applier, ApplyThread, Offload};
use crate::inbound::Inbound;
use crate::instance::{Instance, InstanceFactory, InstanceSlot, OpenError};
use crate::leadership::fast_failover;
use crate::leadership::successor;
use crate::leadership::supervisor::Supervisor;
use crate::log::LogStore;
use crate::observer::Observer;
use crate::raft::reads::Reads;
use crate::rpc::client::CHUNK_BYTES;
use crate::rpc::outbox::Outbox;
use crate::settings::{Compaction, LogSize, Profile, SNAPSHOT_BYTES_PER_S, openraft_config};
use crate::snapshot::receive::SnapshotReceiver;
use crate::state_machine::SnapshotStore;
use crate::types::{OneshotTx, index_of, index_or_none, term_of};

const _: () = assert!(CHUNK_BYTES < FRAME_BYTES_MAX);

/// Configuration of a group on this node.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// This node.
    pub node: NodeId,
    /// The group.
    pub group: GroupId,
    /// The cluster's sharding layout.
    pub layout: ShardLayout,
    /// The initial voters, identical on all of them. Once initialized, a group uses its log's.
    pub voters: BTreeSet<NodeId>,
    /// Heartbeat and election timing.
    pub profile: Profile,
    /// Count-based log compaction.
    pub compaction: Compaction,
    /// Size-based log compaction.
    pub log_size: LogSize,
    /// Rate limit for sending snapshots, in bytes per second; at least 1.
    pub snapshot_bytes_per_s: u64,
    /// The permitted voters, shared by all local groups and updated by the system group.
    pub allow_list: AllowList,
    /// Overrides the number of key changes retained for watchers. The value affects the replicated
    /// state, so it must be the same on every node.
    pub changes_kept: Option<usize>,
    /// The thread for large batches. Without one, the group's own task applies every entry.
    pub apply_thread: Option<ApplyThread>,
    /// Injected bugs.
    pub faults: Faults,
}

impl RaftOptions {
    /// Default options for a cluster with a single group.
    pub fn new(node: NodeId, group: GroupId, voters: BTreeSet<NodeId>) -> Self {
        Self {
            node,
            group,
            layout: ShardLayout::ONE,
            voters,
            profile: Profile::default(),
            compaction: Compaction::default(),
            log_size: LogSize::default(),
            snapshot_bytes_per_s: SNAPSHOT_BYTES_PER_S,
            allow_list: AllowList::default(),
            changes_kept: None,
            apply_thread: None,
            faults: Faults::none(),
        }
    }
}

/// An error starting a group.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The timing or compaction settings are inconsistent.
    #[error("invalid raft settings: {0}")]
    Settings(String),
    /// The log, snapshot or state could not be opened.
    #[error("group {group} cannot be opened: {source}")]
    Open {
        /// The group.
        group: GroupId,
        /// The cause.
        source: OpenError,
    },
    /// The initial voter set could not be written.
    #[error("cannot initialize group {group}: {reason}")]
    Initialize {
        /// The group.
        group: GroupId,
        /// The cause.
        reason: String,
    },
}

/// The status of a group on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// The leader known to this node.
    pub leader: Option<NodeId>,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The term.
    pub term: Term,
    /// The last entry in the log.
    pub last_log: Index,
    /// The last entry known to be committed.
    pub committed: Index,
    /// The last entry applied.
    pub applied: Index,
    /// The last entry in the newest snapshot.
    pub snapshot: Index,
    /// The last entry purged from the log.
    pub purged: Index,
    /// The voters, including both sets during joint consensus.
    pub voters: Vec<NodeId>,
    /// The non-voting replicas.
    pub learners: Vec<NodeId>,
    /// Whether the group is in joint consensus.
    pub joint: bool,
    /// On a leader, how long ago a quorum last answered.
    pub quorum_ack_age: Option<Duration>,
}

/// A handle to a group on this node. The group stops when the last clone is dropped.
///
/// Call all methods from a task of the runtime `RT`.
pub struct Raft<RT: AsyncRuntime, D: Disk> {
    pub(crate) inner: Arc<Inner<RT, D>>,
}

pub(crate) struct Inner<RT: AsyncRuntime, D: Disk> {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) profile: Profile,
    pub(crate) slot: Arc<InstanceSlot<RT, D>>,
    applier: Arc<Applier>,
    pub(crate) outbox: Arc<Outbox<RT>>,
    inbound: Inbound<RT, D>,
    pub(crate) log: LogStore<RT, D>,
    /// Number of pending proposals and reads.
    pub(crate) waiting: Arc<AtomicUsize>,
    pub(crate) reads: Reads<RT>,
    pub(crate) allow_list: AllowList,
    /// Whether a membership change is in progress on this node.
    pub(crate) changing_members: Arc<AtomicBool>,
    pub(crate) faults: Faults,
    stop: Mutex<Option<OneshotTx<RT, ()>>>,
    /// The target of the latest leadership transfer, and the time at which that is given up.
    transfer: Mutex<Option<(NodeId, RT::Instant)>>,
    ended: <RT::Watch as Watch>::Receiver<bool>,
}

impl<RT: AsyncRuntime, D: Disk> Clone for Raft<RT, D> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<RT: AsyncRuntime, D: Disk> Raft<RT, D> {
    /// Restores the group's state, replays committed entries to the observer and joins elections.
    pub async fn start<W: Network>(
        options: RaftOptions,
        log: Log<RT, D>,
        snapshots: Snapshots<D>,
        network: W,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, StartError> {
        let RaftOptions { node, group, layout, voters, profile, compaction, faults, .. } = options;
        let RaftOptions { log_size, snapshot_bytes_per_s, allow_list, changes_kept, .. } = options;
        let config = openraft_config(format!("{group}"), profile, compaction)
            .map_err(|error| StartError::Settings(error.to_string()))?;
        let outbox = Outbox::new(group, network, RT::thread_rng().next_u64());
        let unconfirmed = faults.injected().read_unconfirmed;
        let applier_observer = Arc::clone(&observer);
        let mut empty = Ledger::for_group(layout, group, &faults);
        if let Some(changes_max) = changes_kept {
            empty = empty.with_change_log_limit(changes_max);
        }
        let log = LogStore::new(log, group).with_faults(&faults);
        let (admits, measured) = (allow_list.clone(), log.clone());
        let bytes_after = Box::new(move |index| measured.bytes_after(index));
        let offload = options.apply_thread.map(|thread| Offload { thread, bytes_after });
        let applier =
            Arc::new(Applier::new(empty, faults.clone(), applier_observer, admits, offload));
        let factory = InstanceFactory {
            node,
            config,
            compaction,
            log_size,
            snapshot_bytes_per_s: snapshot_bytes_per_s.max(1),
            timing: profile.timing(),
            outbox: Arc::clone(&outbox),
            log,
            applier: Arc::clone(&applier),
            store: Arc::new(SnapshotStore::new(group, snapshots)),
        };
        if faults.injected().leader_restore {
            let appended = factory.log.clone().append_in_old_term(node).await;
            appended.map_err(|error| StartError::Open { group, source: OpenError::Log(error) })?;
        }
        let opened = factory.open().await;
        let instance = opened.map_err(|source| StartError::Open { group, source })?;
        let initialized = initialize(&instance, node, &voters).await;
        initialized.map_err(|reason| StartError::Initialize { group, reason })?;

        let slot = Arc::new(InstanceSlot::new(instance));
        let log = factory.log.clone();
        let (out, admitted) = (Arc::clone(&outbox), allow_list.clone());
        let timing = profile.timing();
        let receiver = SnapshotReceiver::new(factory.applier.empty_ledger());
        let inbound = Inbound::new(Arc::clone(&slot), out, admitted, log.clone(), timing, receiver);
        let reads = Reads::start(Arc::clone(&slot), unconfirmed);
        let changing_members = Arc::<AtomicBool>::default();
        let (stop, stopped) = RT::Oneshot::channel();
        let (ended_tx, ended) = RT::Watch::channel(false);
        let supervisor = Supervisor::new(
            group,
            factory,
            Arc::clone(&slot),
            observer,
            Arc::clone(&changing_members),
        );
        drop(RT::spawn(supervisor.run(stopped, ended_tx)));
        let (waiting, stop) = (Arc::default(), Mutex::new(Some(stop)));
        let inner = Inner {
            node,
            group,
            profile,
            slot,
            applier,
            outbox,
            inbound,
            log,
            waiting,
            reads,
            allow_list,
            changing_members,
            faults,
            stop,
            transfer: Mutex::new(None),
            ended,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The newest applied state.
    pub fn view(&self) -> Arc<Ledger> {
        self.inner.applier.view()
    }

    /// The applied state, with the index and term of the last applied entry of any kind.
    pub fn image(&self) -> (Index, Term, Ledger) {
        let frozen = self.inner.applier.freeze();
        let last = frozen.meta.last_log_id;
        (index_or_none(last.as_ref()), last.as_ref().map_or(Term(0), term_of), frozen.ledger)
    }

    /// Triggers a snapshot if `index` is applied but not covered by the latest snapshot.
    pub fn snapshot_upto(&self, index: Index) {
        let GroupStatus { group, snapshot, applied, .. } = self.status();
        let is_due = snapshot < index && index <= applied;
        if let Some(instance) = self.inner.slot.current().filter(|_| is_due) {
            drop(RT::spawn(async move {
                if let Err(error) = instance.trigger().snapshot().await {
                    tracing::debug!(%group, %error, "snapshot skipped: raft has stopped");
                }
            }));
        }
    }

    /// Handles a frame from the append, vote or snapshot lane. Waits only while the append queue is
    /// full, which applies backpressure to that peer's lane.
    pub async fn deliver(&self, from: NodeId, lane: Lane, frame: Bytes) {
        if let Err(error) = self.inner.inbound.deliver(from, lane, &frame).await {
            tracing::warn!(group = %self.inner.group, %from, ?lane, %error, "dropped an invalid frame");
        }
    }

    /// Marks a peer as reachable and resumes replication to it at once.
    pub fn peer_up(&self, peer: NodeId) {
        self.inner.outbox.peer_up(peer);
        let Some(instance) = self.inner.slot.current() else { return };
        drop(RT::spawn(async move {
            if let Err(error) = instance.trigger().reset_backoff([peer.0]).await {
                tracing::debug!(%peer, %error, "peer connected after raft stopped");
            }
        }));
    }

    /// Marks a peer as disconnected and fails its pending requests. If the peer was the leader and
    /// its port refuses connections, another voter campaigns without waiting for a timeout.
    pub fn peer_gone(&self, peer: NodeId, gone: DisconnectReason) {
        self.inner.outbox.peer_gone(peer, gone);
        let Inner { node, group, slot, outbox, profile, .. } = &*self.inner;
        fast_failover::on_peer_gone(*node, *group, slot, outbox, profile.timing());
    }

    /// The group's current status on this node.
    pub fn status(&self) -> GroupStatus {
        let mut status = GroupStatus {
            group: self.inner.group,
            leader: None,
            is_leader: false,
            term: Term(0),
            last_log: Index(0),
            committed: Index(0),
            applied: self.inner.applier.applied_index(),
            snapshot: Index(0),
            purged: Index(0),
            voters: Vec::new(),
            learners: Vec::new(),
            joint: false,
            quorum_ack_age: None,
        };
        let Some(instance) = self.inner.slot.current() else { return status };
        let metrics = instance.metrics();
        let metrics = metrics.borrow_watched();
        status.leader = metrics.current_leader.map(NodeId);
        status.is_leader = metrics.state == ServerState::Leader;
        status.term = Term(metrics.current_term);
        status.last_log = metrics.last_log_index.map_or(Index(0), index_of);
        status.committed = index_or_none(metrics.local_committed.as_ref());
        status.snapshot = index_or_none(metrics.snapshot.as_ref());
        status.purged = index_or_none(metrics.purged.as_ref());
        let membership = metrics.membership_config.membership();
        status.voters = membership.voter_ids().map(NodeId).collect();
        status.learners = membership.non_write_voter_ids().map(NodeId).collect();
        status.joint = membership.get_joint_config().len() > 1;
        status.quorum_ack_age = metrics
            .last_quorum_acked
            .map(|acked| RT::Instant::now().saturating_duration_since(acked.into_inner()));
        status
    }

    /// Shuts down gracefully. A leader first tries to transfer leadership to the voter with the
    /// longest log. Returns once the group no longer accesses the log.
    pub async fn shutdown(&self) {
        let next = self.inner.slot.current();
        let (own, outbox) = (self.inner.node, &self.inner.outbox);
        let next = next.and_then(|instance| successor::best_successor(&instance, own, outbox));
        // A drain may just have begun a transfer. A second successor would depose the first.
        let begun = self.inner.transfer.lock().filter(|(_to, until)| RT::Instant::now() < *until);
        let next = next.map(|best| begun.map_or(best, |(to, _until)| to));

        if let Some(next) = next
            && let Err(error) = self.transfer_to(next).await
        {
            tracing::info!(group = %self.inner.group, %next, %error, "stopping without a leadership transfer");
        }
        let stop = self.inner.stop.lock().take();
        if stop.is_some_and(|stop| stop.send(()).is_err()) {
            tracing::debug!(group = %self.inner.group, "the group had already stopped");
        }
        let mut ended = self.inner.ended.clone();
        if ended.wait_until(|ended| *ended).await.is_err() {
            tracing::debug!(group = %self.inner.group, "the supervisor exited unexpectedly");
        }
    }
}

/// Writes the initial voter set, which every initial voter does identically. Does nothing on a node
/// that has a log or has voted.
async fn initialize<RT: AsyncRuntime, D: Disk>(
    instance: &Instance<RT, D>,
    node: NodeId,
    voters: &BTreeSet<NodeId>,
) -> Result<(), String> {
    let initialized = instance.is_initialized().await.map_err(|error| error.to_string())?;
    if initialized || !voters.contains(&node) {
        return Ok(());
    }
    let voters: BTreeSet<u64> = voters.iter().map(|voter| voter.0).collect();
    instance.initialize(voters).await.map_err(|error| error.to_string())
}
