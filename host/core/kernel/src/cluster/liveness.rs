//! Drives the gossip protocol, and answers which nodes are reachable and how loaded agents are.

use quorate_dispatch::Candidate;
use quorate_ledger::Agent;
use quorate_membership::{self as gossip, Membership, Status};
use quorate_types::{AgentId, DisconnectReason, Incarnation, Lane, LoadSample, NodeId};

use super::Cluster;
use crate::context::Ctx;
use crate::io::{Effect, KernelConfig, Now, WEIGHT_DEFAULT};
use crate::message::Message;

/// The load assumed for an agent without a sample: idle and healthy.
const IDLE: LoadSample =
    LoadSample { in_flight: 0, load: 0, latency_us: 0, success_ppm: 1_000_000 };

/// Gossip's incarnation is the wall clock at startup, so peers see a restart before the log does.
pub(super) fn new_gossip(config: &KernelConfig, now: Now, seed: u64) -> Membership {
    let members = config.members.keys().copied().collect();
    let local = gossip::Config::new(config.node, members, Incarnation(now.wall.0));
    Membership::new(if config.spans_sites { local.across_sites() } else { local }, seed)
}

impl Cluster {
    pub(crate) fn on_peer_up(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        self.balance.on_change(cx.now.mono);
        cx.post(Message::ReachabilityChanged);
        self.gossip.peer_up(cx.now.mono, peer);
    }

    pub(crate) fn on_peer_gone(&mut self, cx: &mut Ctx<'_>, peer: NodeId, how: DisconnectReason) {
        self.balance.on_change(cx.now.mono);
        cx.post(Message::ReachabilityChanged);
        self.gossip.peer_gone(cx.now.mono, peer, how);
        self.drain_gossip(cx);
    }

    pub(crate) fn on_gossip(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: &[u8]) {
        if let Err(error) = self.gossip.handle_frame(cx.now.mono, from, frame) {
            tracing::warn!(%from, %error, "dropping a malformed gossip frame");
        }
        self.drain_gossip(cx);
    }

    pub(crate) fn tick_gossip(&mut self, cx: &mut Ctx<'_>) {
        self.gossip.tick(cx.now.mono);
        self.drain_gossip(cx);
    }

    fn drain_gossip(&mut self, cx: &mut Ctx<'_>) {
        while let Some(effect) = self.gossip.poll_effect() {
            match effect {
                gossip::Effect::Send { to, frame } => {
                    cx.emit(Effect::Send(to, Lane::Gossip, frame))
                }
                gossip::Effect::StatusChanged { node, from, to, reason, .. } => {
                    tracing::info!(at = %cx.config.node, %node, ?from, ?to, %reason, "member status");
                    cx.post(Message::ReachabilityChanged);
                }
                gossip::Effect::ReadingChanged { agent, .. } => {
                    cx.post(Message::LoadChanged(agent))
                }
                gossip::Effect::WeightChanged(_agent) => cx.post(Message::ReachabilityChanged),
            }
        }
    }

    pub(super) fn publish_weight(&mut self, cx: &mut Ctx<'_>, agent: AgentId, weight: u32) {
        if weight != self.gossip.weight(cx.config.node, agent).unwrap_or(WEIGHT_DEFAULT) {
            self.gossip.publish_weight(agent, weight);
            cx.post(Message::ReachabilityChanged);
        }
    }

    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.gossip.status(node) == Some(Status::Down)
    }

    /// Whether a node should get new work: it is connected and not suspected.
    pub(crate) fn is_reachable(&self, cx: &Ctx<'_>, node: NodeId) -> bool {
        node == cx.config.node
            || cx.state.connected.contains(&node) && self.gossip.status(node) == Some(Status::Alive)
    }

    pub(super) fn load(&self, agent: AgentId) -> Option<LoadSample> {
        self.gossip.reading(agent).map(|(load, _received)| load)
    }

    pub(crate) fn load_or_idle(&self, agent: AgentId) -> LoadSample {
        self.load(agent).unwrap_or(IDLE)
    }

    pub(crate) fn candidate(&self, agent: &Agent) -> Candidate {
        Candidate {
            agent: agent.id,
            incarnation: agent.incarnation,
            node: agent.spec.node,
            capacity: agent.spec.slots,
            weight: self.gossip.weight(agent.spec.node, agent.id).unwrap_or(WEIGHT_DEFAULT),
            reading: self.load_or_idle(agent.id),
        }
    }
}
