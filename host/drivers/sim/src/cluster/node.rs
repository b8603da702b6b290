//! A simulated node, which can be started, killed and powered off. Each start is an incarnation.
//!
//! An incarnation starts as a task of its node, so power can fail during startup. Every task that
//! it spawns uses the node's clock and ends with the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_runtime::Handle;
use quorate_runtime::queue::Queue;
use quorate_signing::council::Signer;
use quorate_types::member::{NodeRole, peer_of_key};
use quorate_types::rng::Rng;
use quorate_types::{Digest, Faults, GroupId, NodeId};

use super::incarnation::NodeIncarnation;
use crate::checkers::{GroupLog, LogView as _};
use crate::config::Knobs;
use crate::disk::{SimDisk, SimLog};
use crate::network::{SimNetwork, SimRelay};
use crate::runtime::{self, SimRuntime};
use crate::world::World;

pub(crate) type SimHandle = Handle<SimRuntime, SimDisk, SimRelay>;

/// The incarnation number and handle of each running node. Clones share the map.
pub(crate) type Handles = Arc<Mutex<BTreeMap<NodeId, (u64, SimHandle)>>>;

/// An incarnation's log, set once it is open.
pub(super) type OpenedLog = Arc<OnceLock<SimLog>>;

/// The label of every worker node, whose value is `0` or `1`.
pub(crate) const ZONE: &str = "zone";

/// The capability of the agent in every node's config.
pub(crate) const CAPABILITY: &str = "work";

/// A further capability of that agent, which no other node's agent has.
pub(crate) fn capability_of(node: NodeId) -> String {
    format!("on-{node}")
}

/// The environment that a cluster's nodes share.
#[derive(Clone)]
pub(crate) struct ClusterEnv {
    pub(crate) world: World,
    pub(crate) network: SimNetwork,
    pub(crate) handles: Handles,
    /// Like `handles`, but includes the nodes that clients are not routed to.
    pub(crate) all_handles: Handles,
    pub(crate) faults: Faults,
    pub(crate) knobs: Knobs,
    pub(crate) initial_voters: BTreeSet<NodeId>,
}

impl ClusterEnv {
    /// Ends the node's tasks and disconnects it from the network and the checkers.
    pub(super) fn end_process(&self, id: NodeId) {
        let handles = [&self.handles, &self.all_handles].map(|handles| handles.lock().remove(&id));
        self.network.detach(id);
        self.world.stopped(id);
        runtime::kill(id);
        drop(handles);
    }
}

/// A node, across all its incarnations.
pub(crate) struct SimNode {
    pub(crate) id: NodeId,
    role: NodeRole,
    env: ClusterEnv,
    /// The members in the node's config file, including itself.
    config_members: BTreeSet<NodeId>,
    /// The members in the node's log when its last incarnation ended.
    logged: BTreeSet<NodeId>,
    /// The highest feature level that the node's binary supports, or `None` for the newest.
    feature_level: Option<u32>,
    disk: SimDisk,
    rng: Rng,
    /// A flag that is set when the current incarnation ends. `None` while the node is powered off.
    incarnation: Option<Arc<AtomicBool>>,
    boots: u64,
    /// The shutdown signal of the current incarnation.
    signal: Queue<()>,
    log: OpenedLog,
    /// Whether clients are routed away from the node.
    drained: Arc<AtomicBool>,
    health: Arc<Mutex<Health>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// The data directory is new, and admission needs replies from more than a quorum.
    New,
    /// The node is waiting for peers to repair its data.
    Repairing,
    Healthy,
    /// The node failed to start or its log stopped, after a disk error or a shutdown request.
    Stopped,
    /// The node's data is corrupt, and the node or its peers reject it.
    Unrecoverable,
}

impl SimNode {
    pub(crate) fn new(env: ClusterEnv, id: NodeId, rng: Rng) -> Self {
        let config_members = env.initial_voters.clone();
        Self::with_members(env, id, rng, config_members)
    }

    /// Creates a node that joins a cluster with these `members`.
    pub(crate) fn joining(
        env: ClusterEnv,
        id: NodeId,
        mut rng: Rng,
        mut members: BTreeSet<NodeId>,
    ) -> Self {
        runtime::set_clock(id, env.knobs.clock(&mut rng));
        members.insert(id);
        Self::with_members(env, id, rng, members)
    }

    pub(crate) fn with_role(self, role: NodeRole) -> Self {
        Self { role, ..self }
    }

    pub(crate) fn is_worker(&self) -> bool {
        self.role.is_worker()
    }

    /// Whether the running node's log has ever held an entry of any group.
    pub(crate) fn has_log_entries(&self) -> bool {
        let Some(log) = self.log.get() else { return false };
        let mut groups = self.env.knobs.layout.groups();
        groups.any(|group| GroupLog { group, log: log.clone() }.last().is_some())
    }

    fn with_members(env: ClusterEnv, id: NodeId, mut rng: Rng, peers: BTreeSet<NodeId>) -> Self {
        let (world, sync_us_max) = (env.world.clone(), env.knobs.sync_us_max);
        let observer = Arc::new(move |kind: &str, sizes| {
            world.note(id, kind, sizes);
            world.check_log(id);
        });
        let disk = SimDisk::new(observer, rng.next_u64(), sync_us_max, &env.faults);
        env.world.update(|checkers| checkers.blobs.add_disk(id, disk.blob_probe()));
        let health = Arc::new(Mutex::new(Health::New));
        Self {
            id,
            role: NodeRole::Server,
            env,
            config_members: peers,
            logged: BTreeSet::new(),
            feature_level: None,
            disk,
            rng,
            incarnation: None,
            boots: 0,
            signal: Queue::new(1),
            log: Arc::default(),
            drained: Arc::default(),
            health,
        }
    }

    /// Whether the node has power. Its API becomes available a little later.
    pub(crate) fn is_running(&self) -> bool {
        self.incarnation.is_some()
    }

    /// Sets the highest feature level that the node supports from its next start.
    pub(crate) fn set_binary(&mut self, feature_level: Option<u32>) {
        self.feature_level = feature_level;
    }

    pub(crate) fn is_older(&self) -> bool {
        self.feature_level.is_some()
    }

    /// The members that the node knows from its log or its config file.
    pub(crate) fn known_members(&self) -> BTreeSet<NodeId> {
        self.config_members.union(&self.logged()).copied().collect()
    }

    /// The members in the node's log, or the last known ones if it has no member list yet.
    fn logged(&self) -> BTreeSet<NodeId> {
        let views = self.handle().map(|handle| handle.views());
        let named = views.filter(|views| views.member_list().is_seeded());
        let ids =
            named.map(|views| views.member_list().members().map(|member| member.id).collect());
        ids.unwrap_or_else(|| self.logged.clone())
    }

    /// Adds members to the config file for the next start.
    pub(crate) fn add_to_config(&mut self, members: BTreeSet<NodeId>) {
        self.config_members.extend(members);
    }

    pub(crate) fn disk(&self) -> &SimDisk {
        &self.disk
    }

    pub(crate) fn handle(&self) -> Option<SimHandle> {
        self.env.all_handles.lock().get(&self.id).map(|(_, handle)| handle.clone())
    }

    pub(crate) fn leads(&self, group: GroupId) -> bool {
        let leads =
            |handle: SimHandle| handle.groups().get(group)?.status().is_leader.then_some(());
        self.handle().and_then(leads).is_some()
    }

    pub(crate) fn has_stopped(&self) -> bool {
        *self.health.lock() == Health::Stopped || self.log.get().and_then(SimLog::failure).is_some()
    }

    /// Whether the node cannot start because its data is corrupt.
    pub(crate) fn is_unrecoverable(&self) -> bool {
        *self.health.lock() == Health::Unrecoverable
    }

    /// Whether the node takes part in the cluster, or soon will without help.
    pub(crate) fn is_healthy(&self) -> bool {
        self.is_running() && *self.health.lock() == Health::Healthy
    }

    /// Whether the node needs replies from more than a quorum before it can start.
    pub(crate) fn awaits_admission(&self) -> bool {
        matches!(*self.health.lock(), Health::New | Health::Repairing)
    }

    /// Erases the disk of a powered-off node. It restarts under the same id and must be rejected.
    pub(crate) fn wipe(&mut self) {
        self.disk.wipe();
        self.logged.clear();
        *self.health.lock() = Health::New;
    }

    /// Whether the node has, or may have, permanently lost data.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.is_unrecoverable() || self.disk.is_tainted()
    }

    pub(crate) fn drain(&mut self) {
        self.drained.store(true, Ordering::Relaxed);
        drop(self.env.handles.lock().remove(&self.id));
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.drained.load(Ordering::Relaxed)
    }

    pub(crate) fn undrain(&mut self) {
        if self.drained.swap(false, Ordering::Relaxed)
            && let Some((incarnation, handle)) = self.env.all_handles.lock().get(&self.id)
        {
            self.env.handles.lock().insert(self.id, (*incarnation, handle.clone()));
        }
    }

    /// Starts a new incarnation from the contents of the disk.
    pub(crate) fn boot(&mut self) {
        let ended = Arc::new(AtomicBool::new(false));
        self.incarnation = Some(Arc::clone(&ended));
        self.boots += 1;
        self.signal = Queue::new(1);
        let level = self.feature_level.or(self.env.faults.injected().feature_level_known);
        let incarnation = NodeIncarnation {
            id: self.id,
            role: self.role,
            env: self.env.clone(),
            config_members: self.config_members.clone(),
            faults: self.env.faults.clone().with(|bugs| bugs.feature_level_known = level),
            drained: Arc::clone(&self.drained),
            disk: self.disk.clone(),
            rng: self.rng.fork(),
            ended,
            number: self.boots,
            may_be_rejected: self.disk.is_corrupt().into(),
            signal: self.signal.clone(),
            log: Arc::clone(&self.log),
            health: Arc::clone(&self.health),
        };
        if self.has_stopped() {
            // The previous incarnation may have stopped before it was admitted.
            *self.health.lock() = Health::New;
        }
        drop(runtime::spawn_at(self.id, incarnation.run_to_exit()));
    }

    /// Starts a graceful shutdown, as on SIGTERM: the node drains, transfers its leaderships and
    /// closes its log. The returned closure tells whether it has finished.
    pub(crate) fn terminate(&mut self) -> impl Fn() -> bool + use<> {
        let signal = self.signal.clone();
        signal.push_always(());
        move || signal.is_closed()
    }

    /// Simulates a power loss. The incarnation can no longer reach the disk, network or checkers.
    pub(crate) fn crash(&mut self) {
        self.end(SimDisk::crash);
    }

    /// Kills the process. The machine keeps running, so unsynced writes stay readable.
    pub(crate) fn kill(&mut self) {
        self.end(SimDisk::kill);
    }

    fn end(&mut self, next_disk: fn(&SimDisk) -> SimDisk) {
        let Some(ended) = self.incarnation.take() else { return };
        self.logged = self.logged();
        ended.store(true, Ordering::Relaxed);
        self.disk = next_disk(&self.disk);
        self.env.end_process(self.id);
        self.log = Arc::default();
    }
}

pub(crate) fn peer_of(id: NodeId) -> String {
    peer_of_key(&Digest(signer_of(id).key().0))
}

/// The node's signer. Keys are the same in every seed, so they are cached.
pub(super) fn signer_of(id: NodeId) -> Signer {
    static KNOWN: Mutex<BTreeMap<NodeId, Signer>> = Mutex::new(BTreeMap::new());
    let make = || Signer::from_seed(Digest::of(&id.0.to_be_bytes()).0);
    KNOWN.lock().entry(id).or_insert_with(make).clone()
}

/// The node's listen address, which is never dialled.
pub(crate) fn address_of(id: NodeId) -> SocketAddr {
    let [.., high, low] = id.0.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 4_000))
}
