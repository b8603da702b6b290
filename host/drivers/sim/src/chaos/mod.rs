//! The fault injector: applies each fault of a schedule when it is due, and undoes it later.
//!
//! A node hit by bit rot or a misdirected write is repaired by its peers, or refuses to start and
//! stays down. A minority may stop answering, but must never answer wrongly.

pub(crate) mod schedule;

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::quorum::majority;
use quorate_types::{GroupId, NodeId, NodeService as _, Request};

use crate::chaos::schedule::{Fault, FaultKind, Shape, Target};
use crate::cluster::Cluster;
use crate::cluster::node::{ClusterEnv, SimNode};
use crate::disk::DiskFault;
use crate::runtime::{self, SimRuntime, elapsed};

/// The longest wait for an unsynced write. An idle node has none.
const UNSYNCED_WAIT: Duration = Duration::from_millis(300);
const UNSYNCED_POLL: Duration = Duration::from_micros(100);
/// A node that was partitioned hears from its peers within this time.
const TRUNCATION_WAIT: Duration = Duration::from_millis(800);
const TRUNCATION_POLL: Duration = Duration::from_micros(500);
const BOOT_DELAY: Duration = Duration::from_millis(5);

const TRANSFER_TIMEOUT_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Undo {
    Boot(NodeId),
    Heal,
    Thaw(NodeId),
    RestoreLatency,
    /// Takes back a jump of this many microseconds.
    RestoreClock(NodeId, i64),
    /// Repairs the disk, and restarts the node if the failure stopped it.
    RepairDisk(NodeId),
}

pub(crate) struct FaultInjector {
    env: ClusterEnv,
    cluster: Cluster,
    due: Vec<(Duration, Undo)>,
    /// The schedule index of the current fault.
    fault_index: usize,
}

impl FaultInjector {
    pub(crate) fn new(env: ClusterEnv, cluster: Cluster) -> Self {
        Self { env, cluster, due: Vec::new(), fault_index: 0 }
    }

    /// Injects `faults` until virtual time `until` or the first violation.
    pub(crate) async fn run(&mut self, planned: &[(usize, Fault)], until: Duration) {
        let mut planned = planned.iter().copied().peekable();
        loop {
            let undo = self.due.iter().map(|(at, _)| *at).min();
            let next = planned.peek().map(|(_, fault)| fault.at);
            let wake = [undo, next].into_iter().flatten().min().unwrap_or(until).min(until);
            runtime::sleep_until(wake).await;
            if wake >= until || self.env.world.has_violations() {
                return;
            }
            self.undo_due();
            while let Some((index, fault)) = planned.next_if(|(_, fault)| fault.at <= elapsed()) {
                self.fault_index = index;
                self.env.world.set_stable(BTreeSet::new());
                self.inject(fault).await;
            }
            self.env.world.set_stable(self.available_nodes());
        }
    }

    /// The nodes that must serve requests soon. Each is healthy, reaches a quorum of every group
    /// and reaches every node that its peers reach, so it reaches the leader. Empty during a disk
    /// fault or a slow link, because the leader may be affected and still keep its leadership.
    fn available_nodes(&self) -> BTreeSet<NodeId> {
        let is_degraded = |(_, undo): &(Duration, Undo)| {
            matches!(undo, Undo::RepairDisk(_) | Undo::RestoreLatency)
        };
        if self.due.iter().any(is_degraded) {
            return BTreeSet::new();
        }
        let (healthy, voters) =
            (self.cluster.ids_where(SimNode::is_healthy), self.env.world.voters());
        let reachable = |id: NodeId| -> BTreeSet<NodeId> {
            let is_reachable =
                |other: &&NodeId| **other == id || self.env.network.is_healthy((id, **other));
            healthy.iter().filter(is_reachable).copied().collect()
        };
        let is_served = |id: &&NodeId| {
            let own = reachable(**id);
            let has_quorum =
                |set: &BTreeSet<NodeId>| set.intersection(&own).count() >= majority(set.len());
            voters.iter().all(has_quorum)
                && own.iter().all(|other| reachable(*other).is_subset(&own))
        };
        let drained = self.cluster.ids_where(SimNode::is_drained);
        healthy.difference(&drained).filter(is_served).copied().collect()
    }

    pub(crate) fn heal(&mut self) {
        for (_at, undo) in std::mem::take(&mut self.due) {
            if matches!(undo, Undo::RestoreClock(..)) {
                self.undo(undo);
            }
        }
        self.env.world.set_stable(BTreeSet::new());
        self.env.network.stop_faults();
        self.env.network.heal();
        for node in self.cluster.ids() {
            self.undo(Undo::Thaw(node));
            self.undo(Undo::RepairDisk(node));
            self.undo(Undo::Boot(node));
        }
    }

    pub(crate) fn end(&mut self) {
        self.cluster.each(SimNode::crash);
    }

    fn undo_due(&mut self) {
        let now = elapsed();
        while let Some(at) = self.due.iter().position(|(at, _)| *at <= now) {
            let (_, undo) = self.due.remove(at);
            self.undo(undo);
        }
    }

    fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::Heal if self.env.faults.injected().redialled_late => self.env.network.heal_late(),
            Undo::Heal => {
                self.env.network.heal();
                let is_lost = |node: &SimNode| node.is_running() && self.has_only_stale_peers(node);
                for lost in self.cluster.ids_where(is_lost) {
                    self.undo(Undo::Boot(lost));
                }
            }
            Undo::RestoreLatency => self.env.network.restore_latency(),
            Undo::RestoreClock(id, by_us) => runtime::jump(id, -by_us),
            Undo::Boot(id) => {
                self.cluster.on(id, |node| {
                    if self.has_only_stale_peers(node) {
                        let text =
                            format!("the config file of {id} is updated with the current voters");
                        self.env.world.fault(&text, 0);
                        node.kill();
                        node.add_to_config(self.voters());
                    }
                    if !node.is_running() && !node.is_unrecoverable() {
                        node.boot();
                    }
                });
            }
            Undo::Thaw(id) => {
                runtime::thaw(id);
                self.env.network.release(id);
            }
            Undo::RepairDisk(id) => {
                // An operator may have to reboot the machine before restarting the node.
                let end =
                    if self.fault_index.is_multiple_of(2) { SimNode::kill } else { SimNode::crash };
                let stopped = self.cluster.on(id, |node| {
                    node.disk().repair();
                    let stopped = node.is_running() && node.has_stopped();
                    if stopped {
                        end(node);
                    }
                    stopped
                });
                if stopped == Some(true) {
                    self.due.push((elapsed() + BOOT_DELAY, Undo::Boot(id)));
                }
            }
        }
    }

    /// Whether every peer that the node knows was replaced while it was away. An operator then has
    /// to list the current members in its config file.
    fn has_only_stale_peers(&self, node: &SimNode) -> bool {
        let mut others = self.voters();
        others.remove(&node.id);
        !others.is_empty() && others.is_disjoint(&node.known_members())
    }

    /// The current and incoming voters of all groups.
    fn voters(&self) -> BTreeSet<NodeId> {
        self.env.world.voters().into_iter().flatten().collect()
    }

    /// The group that the current fault targets. Successive faults cycle through the groups.
    fn group(&self) -> GroupId {
        let mut groups = self.env.knobs.layout.groups().cycle();
        groups.nth(self.fault_index).unwrap_or(GroupId::SYSTEM)
    }

    pub(crate) fn target(&self, target: Target) -> NodeId {
        let (index, ids) = match target {
            Target::Index(index) | Target::Leader(index) => (index, self.cluster.ids()),
            Target::Worker(index) => (index, Vec::from_iter(self.cluster.workers())),
        };
        let drawn = ids.get(index % ids.len().max(1)).copied().unwrap_or(NodeId(0));
        let leaders = || self.cluster.ids_where(|node| node.leads(self.group()));
        match target {
            Target::Index(_) | Target::Worker(_) => drawn,
            Target::Leader(_) => leaders().first().copied().unwrap_or(drawn),
        }
    }

    async fn inject(&mut self, fault: Fault) {
        let Fault { kind, duration, .. } = fault;
        if matches!(kind.target(), Some(Target::Worker(_))) && self.cluster.workers().is_empty() {
            return;
        }
        match kind {
            FaultKind::Crash { target, after_write } => {
                let node = self.target(target);
                if let Some(moment) = after_write {
                    self.after_write(node, moment).await;
                }
                self.crash(node, &fault);
            }
            FaultKind::CrashOnRejoin { target, cut, after } => {
                let node = self.target(target);
                self.env.network.cut(&self.cut_links(node, Shape::Isolated));
                SimRuntime::sleep(cut).await;
                self.undo(Undo::Heal);
                self.await_truncation(node).await;
                SimRuntime::sleep(after).await;
                self.crash(node, &fault);
            }
            FaultKind::Blackout { after_write } => {
                let leader = self.target(Target::Leader(0));
                self.after_write(leader, after_write).await;
                for node in self.cluster.ids() {
                    self.crash(node, &fault);
                }
            }
            FaultKind::Cut(target, shape) => {
                let node = self.target(target);
                let links = self.cut_links(node, shape);
                self.note(&fault, node);
                // A worker node pings so rarely that its connections outlast most cuts.
                if links.len() <= 2 && self.fault_index % 2 == 1 && self.env.knobs.workers > 0 {
                    self.env.network.cut_silently(&links);
                } else {
                    self.env.network.cut(&links);
                }
                self.due.push((elapsed() + duration, Undo::Heal));
            }
            FaultKind::Freeze(target) => {
                let node = self.target(target);
                self.note(&fault, node);
                runtime::freeze(node);
                self.env.network.hold(node);
                self.due.push((elapsed() + duration, Undo::Thaw(node)));
            }
            FaultKind::Slow(target, by) => {
                let node = self.target(target);
                let links = self.cut_links(node, Shape::Isolated);
                self.note(&fault, node);
                self.env.network.slow(&links, by);
                self.due.push((elapsed() + duration, Undo::RestoreLatency));
            }
            FaultKind::ClockJump(target, by_ms) => {
                let node = self.target(target);
                self.note(&fault, node);
                runtime::jump(node, by_ms.saturating_mul(1_000));
            }
            FaultKind::WrongClocks { nodes, by_ms } => {
                let ids = (0..u64::BITS).zip(self.cluster.ids());
                for (_bit, node) in ids.filter(|(bit, _node)| nodes >> bit & 1 == 1) {
                    self.note(&fault, node);
                    runtime::jump(node, by_ms * 1_000);
                    self.due.push((elapsed() + duration, Undo::RestoreClock(node, by_ms * 1_000)));
                }
            }
            FaultKind::TransferLeader { target, to } => {
                self.transfer_leader(self.target(target), to, &fault)
            }
            FaultKind::Disk(target, how) => self.fail_disk(self.target(target), how, &fault),
            FaultKind::Misdirect(target, draw) => {
                let node = self.target(target);
                if self.cluster.may_lose_data(node) {
                    self.note(&fault, node);
                    self.cluster.on(node, |node| node.disk().misdirect(draw));
                }
            }
            FaultKind::Wipe(target) => {
                let node = self.target(target);
                if self.cluster.may_lose_data(node) {
                    self.crash(node, &fault);
                    self.cluster.on(node, SimNode::wipe);
                }
            }
            FaultKind::Rot(target, draw) => {
                let node = self.target(target);
                if self.cluster.may_lose_data(node) {
                    self.crash(node, &fault);
                    self.cluster.on(node, |node| node.disk().rot(draw));
                }
            }
        }
    }

    fn note(&self, fault: &Fault, node: NodeId) {
        self.env.world.fault(&format!("fault {} at {node}: {fault}", self.fault_index), 1);
    }

    /// Requests a leadership transfer through `node`. The transfer may fail.
    fn transfer_leader(&self, node: NodeId, to: Option<usize>, fault: &Fault) {
        let Some(handle) = self.cluster.on(node, |node| node.handle()).flatten() else { return };
        self.note(fault, node);
        let to = to.map(|to| self.target(Target::Index(to)));
        let lead = MemberRequest::Lead(NewLeader { group: self.group(), to });
        let pending = handle.request(Request::Membership(lead), TRANSFER_TIMEOUT_MS);
        drop(runtime::spawn_at(node, pending));
    }

    fn fail_disk(&mut self, node: NodeId, how: DiskFault, fault: &Fault) {
        self.note(fault, node);
        self.cluster.on(node, |node| node.disk().fail(how));
        if let DiskFault::Read(_) = how {
            self.cluster.on(node, SimNode::crash);
            self.due.push((elapsed() + BOOT_DELAY, Undo::Boot(node)));
        }
        self.due.push((elapsed() + fault.duration, Undo::RepairDisk(node)));
    }

    /// Waits until the node has an unsynced write, and then for `moment`.
    async fn after_write(&self, node: NodeId, moment: Duration) {
        let end = elapsed() + UNSYNCED_WAIT;
        while self.cluster.on(node, |node| node.disk().is_unsynced()) == Some(false) {
            if elapsed() >= end {
                return;
            }
            SimRuntime::sleep(UNSYNCED_POLL).await;
        }
        SimRuntime::sleep(moment).await;
    }

    /// Waits until the node's log is truncated, which happens after only a few partitions.
    async fn await_truncation(&self, node: NodeId) {
        let (group, end) = (self.group(), elapsed() + TRUNCATION_WAIT);
        let mut furthest = None;
        while elapsed() < end {
            let last = self.env.world.last_entry(node, group);
            if last < furthest {
                return;
            }
            furthest = last;
            SimRuntime::sleep(TRUNCATION_POLL).await;
        }
    }

    fn crash(&mut self, node: NodeId, fault: &Fault) {
        if self.cluster.on(node, |node| node.is_running()) != Some(true) {
            return;
        }
        self.note(fault, node);
        self.cluster.on(node, SimNode::crash);
        self.due.push((elapsed() + fault.duration, Undo::Boot(node)));
    }

    /// The directed links that a partition of this shape around `node` cuts.
    pub(crate) fn cut_links(&self, node: NodeId, shape: Shape) -> Vec<(NodeId, NodeId)> {
        let ids = self.cluster.ids();
        let Some(index) = ids.iter().position(|id| *id == node) else { return Vec::new() };
        let next = ids.get((index + 1) % ids.len()).copied().unwrap_or(node);
        let others: Vec<NodeId> = ids.into_iter().filter(|id| *id != node).collect();
        let half: BTreeSet<NodeId> = others.iter().copied().take(others.len() / 2).collect();
        let all = |(from, to): (NodeId, NodeId)| match shape {
            Shape::Isolated => from == node || to == node,
            Shape::Deaf => to == node,
            Shape::Mute => from == node,
            Shape::Pair => (from, to) == (node, next) || (from, to) == (next, node),
            Shape::Bridge => {
                from != node && to != node && half.contains(&from) != half.contains(&to)
            }
            Shape::Star => from != node && to != node,
            Shape::Link(peer) => [(from, to), (to, from)].contains(&(node, self.target(peer))),
            Shape::LinkTo(peer) => (from, to) == (node, self.target(peer)),
            Shape::LinkFrom(peer) => (from, to) == (self.target(peer), node),
        };
        let ids: Vec<NodeId> = others.into_iter().chain([node]).collect();
        let pairs = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| from != to).filter(|link| all(*link)).collect()
    }
}
