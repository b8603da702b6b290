//! The failure detector: SWIM (Das et al. 2002) with Lifeguard (Dadgar et al. 2018).
//!
//! A peer that is silent for one period is pinged. Without an ack, `k` relays ping it. If they fail
//! too, the peer is suspect, and down when the suspicion times out. A refused connection marks it
//! down at once. Any frame from a connected peer counts as an ack, so busy clusters send no pings.
//!
//! The failure policy must agree to both steps. It is asked only about peers whose probes failed,
//! and a peer is not down before Lifeguard's timeout, so no policy adds false positives.
//!
//! Probes between a server and a worker are slower. A worker probes the other workers in turn, one
//! a second, and sooner if it waits for one or a server accuses one. Only servers relay probes,
//! because only they can carry a vote.
//!
//! Timeouts change a status only in `tick`. A late tick probes again first, because half of all
//! false positives come from the observer's own stall.

mod detour;
mod relays;
mod timing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_types::rng::Rng;
use quorate_types::{DisconnectReason, NodeId, Time};

pub(crate) use self::detour::Detour;
use crate::config::{Config, Detection};
use crate::frame::{Message, Nonce, PingReq};
use crate::health::Health;
use crate::indirect_probe::RelayedProbes;
use crate::io::{Link, Reason, Silence, Status};
use crate::probe::{Peer, Probe, Suspicion};
use crate::record::Version;
use crate::suspicion::{self, Accusations};

/// Maximum pings per `probe_every`: one per member of a full mesh.
const PINGS_MAX: usize = 64;

/// The interval at which the policy is asked again about a silent peer.
const ASSESS_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
#[must_use]
pub(crate) enum Action {
    Send(NodeId, Message<'static>),
    /// A peer's status changed; `at` is the peer's version that the change applies to.
    StatusChanged {
        node: NodeId,
        from: Status,
        to: Status,
        at: Version,
        reason: Reason,
    },
    LinkChanged(NodeId, Link),
    /// A peer needs this relay, or none any more.
    Relay(NodeId, Option<NodeId>),
}

/// The local view of every other member's status.
#[derive(Debug)]
pub(crate) struct Detector {
    me: NodeId,
    timing: Detection,
    period: Duration,
    peers: BTreeMap<NodeId, Peer>,
    workers: BTreeSet<NodeId>,
    /// The peers whose connection passes through a relay, which carries no probes.
    relayed: BTreeSet<NodeId>,
    accusations: Accusations,
    relayed_probes: RelayedProbes,
    health: Health,
    last_nonce: u64,
    rng: Rng,
    actions: VecDeque<Action>,
}

impl Detector {
    pub(crate) fn new(config: &Config, workers: BTreeSet<NodeId>, now: Time, mut rng: Rng) -> Self {
        let timing = config.detection;
        let last_nonce = rng.next_u64() >> 1;
        let mut detector = Self {
            me: config.node,
            timing,
            period: Duration::ZERO,
            peers: BTreeMap::new(),
            workers,
            relayed: BTreeSet::new(),
            accusations: Accusations::default(),
            relayed_probes: RelayedProbes::default(),
            health: Health::default(),
            last_nonce,
            rng,
            actions: VecDeque::new(),
        };
        detector.set_members(&config.members, now);
        detector
    }

    pub(crate) fn set_members(&mut self, members: &BTreeSet<NodeId>, now: Time) {
        let rounds =
            members.difference(&self.workers).count().saturating_sub(1).div_ceil(PINGS_MAX).max(1);
        let rounds = u32::try_from(rounds).unwrap_or(u32::MAX);
        self.period = self.timing.probe_every.saturating_mul(rounds);
        let micros = quorate_types::time::micros(self.period).max(1);
        let removed = self.peers.keys().filter(|node| !members.contains(node));
        for node in removed.copied().collect::<Vec<_>>() {
            self.end_detour(node);
            self.peers.remove(&node);
        }
        for node in members.iter().filter(|node| **node != self.me) {
            if !self.peers.contains_key(node) {
                let probe_at = now + Duration::from_micros(self.rng.below(micros));
                let down_at = now + self.timing.suspicion_max;
                let peer = Peer::initial(now, down_at, probe_at, self.paced(*node, self.period));
                self.peers.insert(*node, peer);
            }
        }
        self.accusations.retain(|node| members.contains(&node));
    }

    pub(crate) fn status(&self, node: NodeId) -> Option<Status> {
        if node == self.me {
            return Some(Status::Alive);
        }
        self.peers.get(&node).map(|peer| peer.status)
    }

    pub(crate) fn link(&self, node: NodeId) -> Option<Link> {
        self.peers.get(&node).map(|peer| peer.link)
    }

    /// The local health score, from 0 (healthy) to 8.
    pub(crate) fn health(&self) -> u32 {
        self.health.score()
    }

    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let peers = self.peers.values().filter_map(Peer::deadline);
        peers.chain(self.relayed_probes.deadline()).min()
    }

    pub(crate) fn peer_up(&mut self, now: Time, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.connected = true;
        peer.probe = Probe::Idle(Some(now));
        self.set_link(node, if self.is_relayed(node) { Link::Relayed } else { Link::Direct });
    }

    pub(crate) fn peer_gone(&mut self, now: Time, node: NodeId, gone: DisconnectReason) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.connected = false;
        match gone {
            DisconnectReason::Refused => {
                peer.probe = Probe::Idle(None);
                if peer.status != Status::Down {
                    self.set_status(node, Status::Down, Reason::Refused);
                }
                self.set_link(node, Link::Absent);
            }
            // Treated as a failed ping: the next tick starts indirect probes.
            DisconnectReason::Timeout | DisconnectReason::Closed if peer.status != Status::Down => {
                peer.probe = Probe::Idle(Some(now));
            }
            DisconnectReason::Timeout | DisconnectReason::Closed => {
                peer.probe = Probe::Idle(None);
                self.degrade_link(node, Link::Cut);
            }
        }
    }

    /// Records a frame from this peer. Frames of a disconnected peer may be stale and are ignored.
    pub(crate) fn on_frame(&mut self, now: Time, node: NodeId) {
        let next = Some(now + self.silence(node));
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.connected) else { return };
        peer.last_frame_at = Some(now);
        peer.stall_excused = false;
        if peer.probe.in_flight() {
            peer.probe = Probe::Idle(next);
        }
        self.set_link(node, Link::Direct);
        self.on_alive(now, node, Reason::FrameReceived);
    }

    pub(crate) fn ping(&mut self, from: NodeId, nonce: u64) {
        self.actions.push_back(Action::Send(from, Message::Ack(Nonce { nonce })));
    }

    /// Handles an ack. Must be called before `on_frame`, which ends the probe.
    pub(crate) fn ack(&mut self, now: Time, from: NodeId, nonce: u64) {
        let Some(peer) = self.peers.get(&from) else { return };
        match &peer.probe {
            Probe::Direct { nonce: sent, .. } if *sent == nonce => self.health.improve(now),
            Probe::Idle(_) | Probe::Direct { .. } | Probe::Indirect { .. } => {}
        }
        if let Some(relayed) = self.relayed_probes.complete(nonce, from) {
            self.report(&relayed, true);
        }
    }

    /// Handles a newer presence record of this peer, received directly or relayed.
    pub(crate) fn on_presence(&mut self, now: Time, node: NodeId, version: Version) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if version <= peer.version {
            return;
        }
        peer.version = version;
        let accused = peer.suspicion.and_then(|suspicion| suspicion.accused);
        if accused.is_some_and(|accused| version > accused) {
            self.on_alive(now, node, Reason::Refuted);
        } else if peer.status != Status::Alive {
            // A record sent before a crash can arrive after it, so probe the peer.
            peer.probe_soon(now);
        }
    }

    /// Handles another node's accusation of this peer, or its withdrawal.
    pub(crate) fn accused(&mut self, now: Time, by: NodeId, node: NodeId, at: Option<Version>) {
        self.accusations.set(by, node, at);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if at.is_none_or(|at| at < peer.version) {
            return;
        }
        if peer.status == Status::Alive {
            peer.probe_soon(now);
        }
        let wait = self.suspicion_timeout(node);
        let peer = self.peers.get_mut(&node);
        if let Some(suspicion) = peer.and_then(|peer| peer.suspicion.as_mut()) {
            suspicion.down_at = suspicion.down_at.min(suspicion.started + wait);
            // A timeout that moves into the past must not look like a late tick.
            suspicion.assess_at = suspicion.assess_at.max(now);
        }
    }

    /// Handles an accusation of this node, which may itself be slow.
    pub(crate) fn on_self_accused(&mut self, now: Time) {
        self.health.worsen(now);
    }

    /// Fires expired timers. Call after all pending inputs.
    pub(crate) fn tick(&mut self, now: Time, policy: impl FnOnce(&[Silence]) -> Vec<Status>) {
        // The node ticks on every input, and most inputs do not concern membership.
        if self.deadline().is_none_or(|at| at > now) {
            return self.health.settle(now);
        }
        self.excuse_stall(now);
        let due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        let probes = self.peers.iter().filter(|(_, peer)| due(peer.probe.deadline()));
        let probes: Vec<NodeId> = probes.map(|(node, _)| *node).collect();
        for node in probes {
            self.probe(now, node);
        }
        let silent = self.peers.iter().filter(|(_, peer)| due(peer.assess_at()));
        let (nodes, silences): (Vec<NodeId>, Vec<Silence>) =
            silent.map(|(node, peer)| (*node, peer.heartbeats.silence(now))).unzip();
        if !nodes.is_empty() {
            let verdicts = policy(&silences).into_iter().chain(std::iter::repeat(Status::Down));
            for (node, verdict) in nodes.into_iter().zip(verdicts) {
                self.on_verdict(now, node, verdict);
            }
        }
        for relayed in self.relayed_probes.expire(now) {
            self.report(&relayed, false);
        }
    }

    fn on_verdict(&mut self, now: Time, node: NodeId, verdict: Status) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let Some(suspicion) = &mut peer.suspicion else { return };
        suspicion.assess_at = now + ASSESS_INTERVAL;
        let has_expired = suspicion.down_at <= now;
        if peer.status == Status::Alive && verdict != Status::Alive {
            self.set_status(node, Status::Suspect, Reason::ProbesFailed);
        }
        if has_expired && verdict == Status::Down {
            self.set_status(node, Status::Down, Reason::SuspicionExpired);
        }
    }

    /// Records a heartbeat, which ends any suspicion.
    fn on_alive(&mut self, now: Time, node: NodeId, reason: Reason) {
        let (period, is_passive) = (self.paced(node, self.period), self.is_passive(node));
        let Some(peer) = self.peers.get_mut(&node) else { return };
        // The pauses of a peer that is not probed say nothing about its health.
        if peer.suspicion.take().is_none() && peer.status == Status::Alive && !is_passive {
            return peer.heartbeats.record(now, period);
        }
        peer.heartbeats.resume(now);
        if peer.status != Status::Alive {
            self.set_status(node, Status::Alive, reason);
        }
    }

    /// After a late tick, retries overdue probes once instead of treating them as failed.
    fn excuse_stall(&mut self, now: Time) {
        let earliest = self.peers.values().filter_map(Peer::deadline).min();
        let late = earliest.is_some_and(|at| at + self.timing.late_after < now);
        if !late {
            self.health.settle(now);
            return;
        }
        self.health.worsen(now);
        let grace = now + self.health.stretch(self.timing.ping_timeout);
        for peer in self.peers.values_mut().filter(|peer| !peer.stall_excused && peer.overdue(now))
        {
            peer.stall_excused = true;
            peer.probe = Probe::Idle(Some(now));
            if let Some(suspicion) = &mut peer.suspicion {
                suspicion.down_at = suspicion.down_at.max(grace);
                suspicion.assess_at = grace;
            }
        }
    }

    /// The transition table of one peer's probe.
    fn probe(&mut self, now: Time, node: NodeId) {
        let silence = if self.is_passive(node) { Duration::ZERO } else { self.silence(node) };
        let Some(peer) = self.peers.get_mut(&node) else { return };
        match &peer.probe {
            // SWIM 3.1: the periodic ping, skipped if a frame arrived within the period.
            Probe::Idle(_) if peer.connected => {
                let next = peer.last_frame_at.map(|at| at + silence).filter(|at| *at > now);
                if next.is_some() {
                    peer.probe = Probe::Idle(next);
                    return;
                }
                let nonce = self.next_nonce();
                let until = now + self.timeout(node, self.timing.ping_timeout);
                self.actions.push_back(Action::Send(node, Message::Ping(Nonce { nonce })));
                self.set_probe(node, Probe::Direct { nonce, until });
            }
            // SWIM 3.1: ping-req to k members.
            Probe::Idle(_) | Probe::Direct { .. } => self.probe_indirectly(now, node),
            // SWIM 4.2: suspect the peer. Lifeguard: missing nacks worsen local health.
            Probe::Indirect { relays, .. } => {
                if !relays.is_empty() {
                    self.health.worsen(now);
                }
                if self.distrust_relay(node) {
                    self.probe_indirectly(now, node);
                } else {
                    self.failed(now, node);
                }
            }
        }
    }

    fn probe_indirectly(&mut self, now: Time, node: NodeId) {
        let relays = self.choose_relays(node);
        if relays.is_empty() {
            self.failed(now, node);
            return;
        }
        let nonce = self.next_nonce();
        let until = now + self.timeout(node, self.timing.indirect_timeout);
        for other in &relays {
            let request = Message::PingReq(PingReq { nonce, target: node.0 });
            self.actions.push_back(Action::Send(*other, request));
        }
        self.set_probe(node, Probe::Indirect { nonce, relays, until });
    }

    fn failed(&mut self, now: Time, node: NodeId) {
        let (down_at, period) = (now + self.suspicion_timeout(node), self.paced(node, self.period));
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let abandoned = peer.status == Status::Down && !peer.connected;
        peer.probe = Probe::Idle((!abandoned).then(|| now + period));
        if peer.status == Status::Alive && peer.suspicion.is_none() {
            let accused = Some(peer.version);
            peer.suspicion = Some(Suspicion { accused, started: now, down_at, assess_at: now });
        }
        self.degrade_link(node, Link::Cut);
    }

    fn set_link(&mut self, node: NodeId, link: Link) {
        if matches!(link, Link::Direct | Link::Absent) {
            self.end_detour(node);
        }
        if let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.link != link) {
            peer.link = link;
            self.actions.push_back(Action::LinkChanged(node, link));
        }
    }

    /// Records a failed direct probe. An absent peer stays absent until it connects.
    fn degrade_link(&mut self, node: NodeId, link: Link) {
        if self.link(node) != Some(Link::Absent) {
            self.set_link(node, link);
        }
    }

    fn set_status(&mut self, node: NodeId, to: Status, reason: Reason) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let from = std::mem::replace(&mut peer.status, to);
        assert_ne!(from, to, "the status must change");
        let at = peer.suspicion.and_then(|suspicion| suspicion.accused).unwrap_or(peer.version);
        if to != Status::Suspect {
            peer.suspicion = None;
        }
        if to == Status::Down && !peer.connected {
            peer.probe = Probe::Idle(None);
        }
        self.actions.push_back(Action::StatusChanged { node, from, to, at, reason });
        if to == Status::Down {
            self.end_detour(node);
        }
    }

    fn suspicion_timeout(&self, node: NodeId) -> Duration {
        let version = self.peers.get(&node).map(|peer| peer.version).unwrap_or_default();
        let is_up = |by: &NodeId| self.status(*by).is_some_and(|status| status != Status::Down);
        let confirmed = self.accusations.since(node, version).filter(is_up).count();
        let Detection { suspicion_min, suspicion_max, .. } = self.timing;
        // Only servers confirm the suspicion of a worker.
        let others =
            self.peers.keys().filter(|peer| **peer == node || !self.workers.contains(peer));
        suspicion::timeout(others.count() + 1, confirmed, suspicion_min, suspicion_max)
    }

    fn set_probe(&mut self, node: NodeId, probe: Probe) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.probe = probe;
        }
    }

    fn next_nonce(&mut self) -> u64 {
        self.last_nonce += 1;
        self.last_nonce
    }
}
