//! One incarnation of a node, started as in `quorate-node`: open, repair, admit, run.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use parking_lot::Mutex;
use quorate_dispatch::NativeSource;
use quorate_kernel::{
    Kernel, KernelConfig, LEASE_TTL_DEFAULT, LocalAgent, MemberConfig, MemberInfo, WEIGHT_DEFAULT,
};
use quorate_ledger::Ledger;
use quorate_raft::{Observer, Profile, RaftOptions};
use quorate_runtime::boot::{Admitted, Connector, OnFormerMembers, OpenedDir};
use quorate_runtime::queue::Queue;
use quorate_runtime::{Contact, Dial, DiscoveryObserver, EventLoop, Parts};
use quorate_storage::{DirectoryId, Identity};
use quorate_types::member::{Labels, NodeRole};
use quorate_types::plugin::SignatureStatus;
use quorate_types::rng::Rng;
use quorate_types::routing::AgentProfile;
use quorate_types::service::{TypedRequest, op};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::text::error_chain;
use quorate_types::{
    CapabilitySet, EventKind, Faults, Generation, GroupId, Inbox, Index, NodeId, NodeService as _,
    Term,
};

use super::node::{
    CAPABILITY, ClusterEnv, Health, OpenedLog, SimHandle, ZONE, address_of, capability_of, peer_of,
    signer_of,
};
use crate::cluster::fake_agents::FakeAgents;
use crate::disk::SimDisk;
use crate::invariant::Invariant;
use crate::network::{SimRelay, SimTransport};
use crate::runtime::{self, SimRuntime};
use crate::world::World;

/// Small enough that a run rolls and recycles segments, but far larger than a record.
const SEGMENT_BYTES: u32 = 256 << 10;
const SLOTS: u32 = 8;
const READY_POLL: Duration = Duration::from_millis(50);
/// How often a running node is polled for rejection by a peer or a log failure.
const FAILURE_POLL: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(5);
const DRAIN_TIMEOUT_MS: u64 = 1_000;

pub(super) struct NodeIncarnation {
    pub(super) id: NodeId,
    pub(super) role: NodeRole,
    pub(super) env: ClusterEnv,
    pub(super) config_members: BTreeSet<NodeId>,
    pub(super) faults: Faults,
    pub(super) drained: Arc<AtomicBool>,
    pub(super) disk: SimDisk,
    pub(super) rng: Rng,
    pub(super) ended: Arc<AtomicBool>,
    pub(super) number: u64,
    /// Set if the disk has lost data. Cleared when a repair starts or the node is admitted anyway.
    pub(super) may_be_rejected: AtomicBool,
    /// Receives the request to shut down gracefully, and is closed when the shutdown is complete.
    pub(super) signal: Queue<()>,
    pub(super) log: OpenedLog,
    pub(super) health: Arc<Mutex<Health>>,
}

impl NodeIncarnation {
    /// Runs until the node exits by itself, which is a violation unless its disk is at fault.
    pub(super) async fn run_to_exit(mut self) {
        let Err(reason) = self.run().await;
        let (id, world) = (self.id, &self.env.world);
        world.set_stable(BTreeSet::new());
        if self.disk.has_failed() {
            *self.health.lock() = Health::Stopped;
        } else if self.may_be_rejected.load(Ordering::Relaxed) {
            world.fault(&format!("{id} is unrecoverable: {reason}"), 0);
            world.count(|stats| stats.rejected += 1);
            *self.health.lock() = Health::Unrecoverable;
        } else {
            world.report(Invariant::Recovery, format!("{id} exited unexpectedly: {reason}"));
        }
        self.ended.store(true, Ordering::Relaxed);
        self.env.end_process(id);
    }

    async fn run(&mut self) -> Result<Infallible, String> {
        let storage = self.open().await?;
        self.log.get_or_init(|| storage.log.clone());
        let boot = self.rng.next_u64();
        let admitted = storage.admit(self, boot).await.map_err(|error| error_chain(&error))?;
        self.may_be_rejected.store(false, Ordering::Relaxed);
        let before = std::mem::replace(&mut *self.health.lock(), Health::Healthy);
        let handle = self.start(&admitted).await?;
        self.env.world.count(|stats| stats.repaired += u64::from(before == Health::Repairing));
        self.env.all_handles.lock().insert(self.id, (self.number, handle.clone()));
        let check_running = || {
            let refused = admitted.admission.failure().map(|error| error_chain(error));
            let failure =
                refused.or_else(|| admitted.log.failure().map(|error| error_chain(&*error)));
            failure.map_or(Ok(()), Err)
        };
        // A load balancer checks readiness before it routes clients to a node.
        while self.joins() && handle.ready().is_err() {
            SimRuntime::sleep(READY_POLL).await;
            check_running()?;
        }
        if !self.drained.load(Ordering::Relaxed) {
            self.env.handles.lock().insert(self.id, (self.number, handle.clone()));
        }
        while SimRuntime::timeout(FAILURE_POLL, self.signal.pop()).await.is_err() {
            check_running()?;
        }
        self.env.world.set_stable(BTreeSet::new());
        *self.health.lock() = Health::Stopped;
        drop(self.env.handles.lock().remove(&self.id));
        SimRuntime::timeout(Duration::from_millis(DRAIN_TIMEOUT_MS), drain(&handle)).await.ok();
        handle.stop().await;
        admitted.log.close().await.map_err(|error| error_chain(&error))?;
        self.signal.close();
        std::future::pending().await
    }

    fn joins(&self) -> bool {
        !self.env.initial_voters.contains(&self.id)
    }

    async fn open(&mut self) -> Result<OpenedDir<SimRuntime, SimDisk>, String> {
        let identity = Identity {
            cluster: "sim".to_owned(),
            node: self.id,
            peer: peer_of(self.id),
            directory: DirectoryId(u128::from(self.rng.next_u64()).to_le_bytes()),
            generation: (!self.joins()).then_some(Generation::FIRST),
        };
        let dir = (self.disk.clone(), identity);
        let storage = OpenedDir::open(dir, SEGMENT_BYTES, &self.faults, &*self, |damage| {
            self.report_corruption(damage)
        });
        storage.await.map_err(|error| error_chain(&error))
    }

    /// Records corruption. If the node caused it, a repair must not hide the violation.
    fn report_corruption(&self, damage: &dyn std::error::Error) {
        let (message, world) = (format!("{} has corrupt data: {damage}", self.id), &self.env.world);
        if self.disk.is_corrupt() {
            world.fault(&message, 0);
        } else {
            world.report(Invariant::Recovery, message);
        }
        world.set_stable(BTreeSet::new());
        self.may_be_rejected.store(false, Ordering::Relaxed);
        *self.health.lock() = Health::Repairing;
    }

    async fn start(
        &mut self,
        admitted: &Admitted<SimRuntime, SimDisk, SimRelay>,
    ) -> Result<SimHandle, String> {
        let (id, world, knobs) = (self.id, self.env.world.clone(), self.env.knobs);
        if self.role.is_server() {
            world.opened(id, knobs.layout, &admitted.log);
        }
        let initial_voters =
            if self.joins() { BTreeSet::new() } else { self.env.initial_voters.clone() };
        let options = RaftOptions {
            layout: knobs.layout,
            profile: knobs.profile,
            compaction: knobs.compaction,
            log_size: knobs.log_size,
            changes_kept: knobs.changes_kept,
            faults: self.faults.clone(),
            ..RaftOptions::new(id, GroupId::SYSTEM, initial_voters)
        };
        let (ended, disk, health) =
            (Arc::clone(&self.ended), self.disk.clone(), Arc::clone(&self.health));
        let tap = |inner| CheckedObserver { inner, world: world.clone(), id, ended, disk, health };
        let groups = admitted.start(options, tap).await.map_err(|error| error_chain(&error))?;
        for raft in knobs.layout.groups().filter_map(|group| groups.get(group)) {
            let status = raft.status();
            world.started(id, status.group, status.term);
        }
        let (ended, blobs, seed) =
            (Arc::clone(&self.ended), admitted.blobs.clone(), self.rng.next_u64());
        let plugins = FakeAgents::new((id, world), ended, blobs.clone(), seed, knobs.fault_ppm);
        let plugins = Arc::new(plugins);
        let (mailbox, transport) = (admitted.mailbox.clone(), admitted.network.clone());
        let wall = Arc::new(move || runtime::wall(id));
        let parts = Parts { mailbox, groups, blobs, network: transport, plugins, wall };
        let config = self.kernel_config();
        let handle =
            EventLoop::start(parts, |now| Kernel::new(config, Box::new(NativeSource), now));
        // A small fanout makes even five nodes relay, and leaves some to anti-entropy.
        let (fanout, ttl) = [(8, 3), (2, 3), (1, 2)][usize::try_from(seed % 3).unwrap_or(0)];
        let settings = quorate_runtime::gossip::GossipConfig { fanout, ttl, ..Default::default() };
        let seed = self.rng.next_u64();
        let gossip = quorate_runtime::gossip::start(&handle, settings, id, seed, &self.faults);
        drop(SimRuntime::spawn(gossip));
        Ok(handle)
    }

    fn kernel_config(&mut self) -> KernelConfig {
        let member = |id: &NodeId| MemberInfo {
            name: format!("{id}"),
            peer: peer_of(*id),
            address: address_of(*id).to_string(),
        };
        let agent = LocalAgent {
            name: format!("worker-{}", self.id),
            namespace: NAMESPACE_DEFAULT.to_owned(),
            capabilities: CapabilitySet::from(vec![CAPABILITY.to_owned(), capability_of(self.id)]),
            slots: SLOTS,
            weight: WEIGHT_DEFAULT,
            plugin: "worker".to_owned(),
            signature: SignatureStatus::NotRequired,
            fixed_capabilities: false,
            standby_for: None,
            swarms: BTreeSet::new(),
            release: None,
            deployment: None,
            profile: AgentProfile::default(),
        };
        let mut labels = Labels::new();
        if self.role.is_worker() {
            labels.insert(ZONE.to_owned(), (self.id.0 % 2).to_string());
        }
        KernelConfig {
            node: self.id,
            layout: self.env.knobs.layout,
            members: self.config_members.iter().map(|id| (*id, member(id))).collect(),
            api: None,
            boot: self.rng.next_u64(),
            seed: self.rng.next_u64(),
            agents: vec![agent],
            supervisors: Vec::new(),
            lease_ttl: LEASE_TTL_DEFAULT,
            spans_sites: self.env.knobs.profile == Profile::Wan,
            balance_leaders: true,
            autopilot: quorate_kernel::Autopilot {
                voters: self.env.knobs.auto_voters,
                advertise: None,
            },
            member: MemberConfig {
                role: self.role,
                labels,
                remove_workers_after: self.env.knobs.remove_workers_after,
            },
            task_limits: Some(quorate_ledger::TaskLimits::DEFAULT),
            archive: self.env.knobs.archive,
            records_decisions: true,
            signer: signer_of(self.id),
            secret_keys: Default::default(),
            policy_state: Vec::new(),
            faults: self.faults.clone(),
        }
    }
}

/// Announces the node's stop, and waits for its running work.
async fn drain(handle: &SimHandle) {
    handle.begin_stop();

    loop {
        let TypedRequest { request, unwrap_reply } = op::examine(None);
        let facts = handle.request(request, DRAIN_TIMEOUT_MS).await.and_then(unwrap_reply);
        if let Some(left) = facts.ok().and_then(|facts| facts.drain)
            && !left.is_unannounced
            && left.calls + left.pinned_calls + left.tasks + left.deployments == 0
        {
            return;
        }
        SimRuntime::sleep(DRAIN_POLL).await;
    }
}

impl Connector for NodeIncarnation {
    type Network = SimTransport;
    type Error = Infallible;

    fn role(&self) -> NodeRole {
        self.role
    }

    fn configured_members(&self) -> BTreeMap<NodeId, Contact> {
        let contact = |id| Contact { peer: peer_of(id), address: address_of(id).to_string() };
        self.config_members.iter().map(|id| (*id, contact(*id))).collect()
    }

    async fn connect(
        &self,
        inbox: impl Inbox,
        _note_formers: OnFormerMembers,
    ) -> Result<(SimTransport, Dial), Infallible> {
        let (id, network) = (self.id, self.env.network.clone());
        let transport = network.transport(id);
        network.set_peers(id, self.config_members.clone());
        network.attach(id, inbox);
        Ok((transport, Box::new(move |list| network.set_peers(id, list.into_keys().collect()))))
    }

    async fn disconnect(&self, _transport: SimTransport) {
        self.env.network.detach(self.id);
    }
}

/// Copies Raft's notifications for the event loop to the checkers, until the incarnation ends.
struct CheckedObserver {
    inner: DiscoveryObserver<SimRelay>,
    world: World,
    id: NodeId,
    ended: Arc<AtomicBool>,
    disk: SimDisk,
    health: Arc<Mutex<Health>>,
}

impl CheckedObserver {
    fn is_over(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }
}

impl Observer for CheckedObserver {
    fn applied(&self, group: GroupId, index: Index, events: &Arc<[EventKind]>, view: &Arc<Ledger>) {
        if !self.is_over() {
            self.world.applied(self.id, (group, index), events, view);
            self.inner.applied(group, index, events, view);
        }
    }

    fn restored(&self, group: GroupId, index: Index, view: &Arc<Ledger>) {
        if !self.is_over() {
            self.world.restored(self.id, group, index, view);
            self.inner.restored(group, index, view);
        }
    }

    fn leadership(&self, group: GroupId, leader: Option<NodeId>, term: Term) {
        if !self.is_over() {
            // A failing disk may not have persisted this term, but then no peer has seen it.
            if !self.disk.has_failed() {
                self.world.leadership(self.id, group, leader, term);
            }
            self.inner.leadership(group, leader, term);
        }
    }

    fn membership(&self, group: GroupId, voters: &[NodeId], learners: &[NodeId]) {
        if !self.is_over() {
            let id = self.id;
            self.world.annotate(|| {
                format!("{id} of g{group} has voters {voters:?} and learners {learners:?}")
            });
            self.world
                .check(|checkers| checkers.workers.outside(group, voters.iter().chain(learners)));
            self.inner.membership(group, voters, learners);
        }
    }

    fn failed(&self, group: GroupId, reason: String) {
        if !self.is_over() {
            let message = format!("the log of {} stopped in group {group}: {reason}", self.id);
            if self.disk.has_failed() {
                self.world.fault(&message, 0);
            } else {
                self.world.report(Invariant::Stopped, message);
            }
            self.world.set_stable(BTreeSet::new());
            *self.health.lock() = Health::Stopped;
            self.inner.failed(group, reason);
        }
    }
}
