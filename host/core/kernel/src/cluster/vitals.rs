//! The exchange of wall clocks and disk health between each member and the voters.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::doctor::DiskSpace;
use quorate_types::{GroupId, NodeId, Time};

use super::Cluster;
use crate::clock::ClockSample;
use crate::context::{Ctx, NodeState};
use crate::frame::{ControlFrame, VitalsFrame};
use crate::io::{DiskHealth, Now};
use crate::message::Message;

const INTERVAL: Duration = Duration::from_secs(1);
/// Worker nodes are many, lead nothing and have no log.
const WORKER_INTERVAL: Duration = Duration::from_secs(5);

/// The reports of a peer on its current connection.
#[derive(Debug, Default)]
struct Peer {
    clock: Option<ClockSample>,
    disk: DiskHealth,
    space: Option<DiskSpace>,
}

#[derive(Debug, Default)]
pub(super) struct Vitals {
    peers: BTreeMap<NodeId, Peer>,
    /// The latest sample of this node's disk, if the driver takes any.
    own_space: Option<DiskSpace>,
    /// `None` while no other voter is connected.
    probe_at: Option<Time>,
    /// Whether the samples or the voters have changed since the last `combine_vitals`.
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

    pub(super) const fn set_own_space(&mut self, space: Option<DiskSpace>) {
        self.own_space = space;
        self.has_changed = true;
    }

    /// The fullest disk of the majority that has the most space. Commits need no other voter, and a
    /// leader whose own disk fills up hands over.
    fn quorum_space(&self, voters: &[NodeId], state: &NodeState) -> Option<DiskSpace> {
        let mut spaces = Vec::new();
        for voter in voters {
            if *voter == state.config.node {
                spaces.push(self.own_space);
            } else if state.connected.contains(voter) {
                spaces.push(self.peers.get(voter).and_then(|peer| peer.space));
            }
        }

        // A voter that has reported nothing counts as having space.
        let reserves = |it: DiskSpace| it.free.saturating_mul(100) / it.log_reserve().max(1);
        spaces.sort_by_key(|space| Reverse(space.map_or(u64::MAX, reserves)));
        *spaces.get(voters.len() / 2)?
    }
}

impl Cluster {
    pub(crate) fn tick_vitals(&mut self, cx: &mut Ctx<'_>) {
        let now = cx.now.mono;
        if self.vitals.probe_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let is_voter = |node: &NodeId| {
            cx.config.layout.groups().any(|group| self.members.voters(group).contains(node))
        };
        let voters: Vec<_> = cx.state.connected.iter().copied().filter(is_voter).collect();
        let interval = if cx.is_worker() { WORKER_INTERVAL } else { INTERVAL };
        self.vitals.probe_at = (!voters.is_empty()).then_some(now + interval);
        let probe = ControlFrame::Vitals(VitalsFrame::Probe { sent: now, disk: cx.state.disk });
        for voter in voters {
            cx.send_control(voter, &probe);
        }
    }

    pub(crate) fn on_vitals(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: VitalsFrame) {
        let peer = self.vitals.peers.entry(from).or_default();
        let disk = match frame {
            VitalsFrame::Probe { sent, disk } => {
                let answer = VitalsFrame::Answer {
                    sent,
                    wall: cx.now.wall,
                    disk: cx.state.disk,
                    space: self.vitals.own_space,
                };
                cx.send_control(from, &ControlFrame::Vitals(answer));
                disk
            }
            // An answer from the future belongs to a probe of this node's previous run.
            VitalsFrame::Answer { sent, .. } if sent > cx.now.mono => return,
            VitalsFrame::Answer { sent, wall, disk, space } => {
                peer.space = space;
                peer.clock = Some(ClockSample::between(sent, cx.now.mono, wall));
                self.vitals.has_changed = true;
                disk
            }
        };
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
        state.is_elected(GroupId::SYSTEM) && !others.is_empty() && others.iter().all(is_full)
    }

    /// Computes the cluster's time and disk space again if a sample or this node's wall clock has
    /// changed.
    pub(crate) fn combine_vitals(&mut self, now: Now, state: &mut NodeState) {
        if !std::mem::take(&mut self.vitals.has_changed) && !state.clock.is_outdated(now) {
            return;
        }
        let voters = self.members.voters(GroupId::SYSTEM);
        state.disk_space = self.vitals.quorum_space(&voters, state);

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
