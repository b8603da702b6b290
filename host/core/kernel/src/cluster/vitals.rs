//! The exchange of wall clocks and disk health between each member and the voters.
//!
//! Older binaries log the frames as malformed. Below their feature level, a node therefore asks a
//! voter for its status first, and probes it only if its binary is recent enough.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_ledger::FEATURE_LEVEL_CLOCK;
use quorate_types::{GroupId, NodeId, Reply, Request, Time};

use super::Cluster;
use crate::clock::ClockSample;
use crate::context::{Ctx, NodeState};
use crate::frame::{ControlFrame, OpResult, Response, VitalsFrame};
use crate::io::{DiskHealth, Now};
use crate::message::{Message, Purpose, Target};

const INTERVAL: Duration = Duration::from_secs(1);
/// Worker nodes are many, lead nothing and have no log.
const WORKER_INTERVAL: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Support {
    #[default]
    Unknown,
    /// The peer has not answered yet, or its binary is too old.
    Asked,
    Known,
}

/// The reports of a peer on its current connection.
#[derive(Debug, Default)]
struct Peer {
    support: Support,
    clock: Option<ClockSample>,
    disk: DiskHealth,
}

#[derive(Debug, Default)]
pub(super) struct Vitals {
    peers: BTreeMap<NodeId, Peer>,
    /// `None` while no other voter is connected.
    probe_at: Option<Time>,
    /// Whether the samples or the voters have changed since the cluster's time was computed.
    has_changed: bool,
}

impl Vitals {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.probe_at
    }

    /// Probes at the next tick, after a connection, the voters or this node's disk changed.
    pub(super) const fn invalidate(&mut self, now: Time) {
        (self.probe_at, self.has_changed) = (Some(now), true);
    }

    pub(super) fn on_status(&mut self, cx: &mut Ctx<'_>, node: NodeId, result: OpResult) {
        let peer = self.peers.get_mut(&node).filter(|peer| peer.support == Support::Asked);
        let Some(peer) = peer else { return };
        let Ok(Response::Api(reply)) = result else { return peer.support = Support::Unknown };
        if matches!(*reply, Reply::Node(view) if view.knows_level >= FEATURE_LEVEL_CLOCK) {
            peer.support = Support::Known;
            probe(cx, node);
        }
    }
}

fn probe(cx: &mut Ctx<'_>, voter: NodeId) {
    let frame = VitalsFrame::Probe { sent: cx.now.mono, disk: cx.state.disk };
    cx.send_control(voter, &ControlFrame::Vitals(frame));
}

impl Cluster {
    pub(crate) fn tick_vitals(&mut self, cx: &mut Ctx<'_>) {
        let now = cx.now.mono;
        if self.vitals.probe_at.take_if(|at| *at <= now).is_none()
            || cx.view.system().supported_level() < FEATURE_LEVEL_CLOCK
        {
            return;
        }
        let is_voter = |node: &NodeId| {
            cx.config.layout.groups().any(|group| self.members.voters(group).contains(node))
        };
        let voters: Vec<_> = cx.state.connected.iter().copied().filter(is_voter).collect();
        let interval = if cx.is_worker() { WORKER_INTERVAL } else { INTERVAL };
        self.vitals.probe_at = (!voters.is_empty()).then_some(now + interval);
        for voter in voters {
            let peer = self.vitals.peers.entry(voter).or_default();
            if peer.support == Support::Known || cx.supports(FEATURE_LEVEL_CLOCK) {
                probe(cx, voter);
            } else if peer.support == Support::Unknown {
                peer.support = Support::Asked;
                let (purpose, target) = (Purpose::VitalsSupport(voter), Target::Node(voter));
                cx.request(purpose, target, Request::NodeStatus, STATUS_TIMEOUT);
            }
        }
    }

    pub(crate) fn on_vitals(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: VitalsFrame) {
        let peer = self.vitals.peers.entry(from).or_default();
        let disk = match frame {
            VitalsFrame::Probe { sent, disk } => {
                let answer = VitalsFrame::Answer { sent, wall: cx.now.wall, disk: cx.state.disk };
                cx.send_control(from, &ControlFrame::Vitals(answer));
                disk
            }
            // An answer from the future belongs to a probe of this node's previous run.
            VitalsFrame::Answer { sent, .. } if sent > cx.now.mono => return,
            VitalsFrame::Answer { sent, wall, disk } => {
                peer.clock = Some(ClockSample::between(sent, cx.now.mono, wall));
                self.vitals.has_changed = true;
                disk
            }
        };
        peer.support = Support::Known;
        if std::mem::replace(&mut peer.disk, disk) != disk {
            cx.post(Message::ReachabilityChanged);
        }
    }

    /// Forgets a peer's reports when it connects or disconnects.
    pub(crate) fn reset_vitals(&mut self, now: Now, peer: NodeId) {
        self.vitals.peers.remove(&peer);
        self.vitals.invalidate(now.mono);
    }

    pub(crate) fn on_disk_changed(&mut self, cx: &mut Ctx<'_>) {
        self.vitals.invalidate(cx.now.mono);
        self.health.invalidate(cx.now.mono);
        cx.post(Message::ReachabilityChanged);
    }

    /// A server's disk as this node knows it. Only voters know those of all servers.
    pub(crate) fn disk_of(&self, cx: &Ctx<'_>, node: NodeId) -> DiskHealth {
        if node == cx.config.node {
            return cx.state.disk;
        }
        self.vitals.peers.get(&node).map(|peer| peer.disk).unwrap_or_default()
    }

    /// Whether this node leads and every other voter's disk is full. It then stays ready despite its
    /// own disk, or a load balancer would leave no node to serve reads.
    pub(crate) fn is_last_reader(&self, state: &NodeState) -> bool {
        let mut others = self.members.voters(GroupId::SYSTEM);
        others.retain(|voter| *voter != state.config.node);
        let is_full = |voter| self.vitals.peers.get(voter).is_some_and(|peer| peer.disk.full);
        state.leads(GroupId::SYSTEM) && !others.is_empty() && others.iter().all(is_full)
    }

    /// Computes the cluster's time again if a sample or this node's wall clock has changed.
    pub(crate) fn update_clock(&mut self, now: Now, state: &mut NodeState) {
        if !std::mem::take(&mut self.vitals.has_changed) && !state.clock.is_outdated(now) {
            return;
        }
        let voters = self.members.voters(GroupId::SYSTEM);
        let own = ClockSample::between(now.mono, now.mono, now.wall);
        let sample = |voter: &NodeId| {
            if *voter == state.config.node {
                Some(own)
            } else {
                self.vitals.peers.get(voter)?.clock
            }
        };
        let samples: Vec<_> = voters.iter().filter_map(sample).collect();
        let was_skewed = state.clock.is_skewed();
        state.clock.update(now, &samples, voters.len(), state.view.system().civil_time());
        match (was_skewed, state.clock.is_skewed()) {
            (false, true) => tracing::warn!(
                skew_ms = state.clock.skew_ms(),
                "this machine's clock differs from the majority of the voters, so the node uses \
                 their time; check its time synchronisation"
            ),
            (true, false) => tracing::info!("this machine's clock agrees with the voters again"),
            (false, false) | (true, true) => {}
        }
    }
}
