//! Drives the gossip protocol, and answers which nodes are reachable and how loaded agents are.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_dispatch::{Candidate, FailureEvent};
use quorate_ledger::Agent;
use quorate_membership::{self as gossip, Membership, PublishError, Reason, Silence, Status};
use quorate_policy::failure::guard::Verdict;
use quorate_policy::failure::{HeartbeatStats, Peer};
use quorate_types::health::ClusterEventKind;
use quorate_types::routing::EndpointDetails;
use quorate_types::{AgentId, DisconnectReason, Incarnation, Lane, LoadSample, NodeId, Time};

use super::Cluster;
use crate::context::Ctx;
use crate::io::{Effect, KernelConfig, Now, WEIGHT_DEFAULT};
use crate::message::Message;
use crate::screen;

/// The load assumed for an agent without a sample: idle and healthy.
const IDLE: LoadSample =
    LoadSample { in_flight: 0, load: 0, latency_us: 0, success_ppm: 1_000_000 };

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The search for gossip records of removed agents. It runs at the first tick after `due`.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    due: Time,
    missing: BTreeSet<AgentId>,
}

/// Gossip's incarnation is the wall clock at startup, so peers see a restart before the log does.
pub(super) fn new_gossip(config: &KernelConfig, now: Now, seed: u64) -> Membership {
    let members = config.members.keys().copied().collect();
    let local = gossip::Config::new(config.node, members, Incarnation(now.wall.0));
    let mut gossip =
        Membership::new(if config.spans_sites { local.across_sites() } else { local }, seed);
    gossip.set_workers(config.member.role.is_worker().then_some(config.node).into_iter().collect());
    gossip
}

/// Asks the failure policy about silent nodes.
fn assess(cx: &mut Ctx<'_>, silent: &[Silence]) -> Vec<Status> {
    let millis = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
    let stats = silent.iter().map(|silence| HeartbeatStats {
        peer: Peer::Node,
        silent_ms: millis(silence.elapsed),
        mean_ms: millis(silence.mean),
        deviation_ms: millis(silence.deviation),
    });
    let verdicts = cx.failures.cluster_mut().assess(cx.now.mono, &stats.collect::<Vec<_>>());
    let status = |verdict| match verdict {
        Verdict::Up => Status::Alive,
        Verdict::Suspect => Status::Suspect,
        Verdict::Down => Status::Down,
    };
    verdicts.into_iter().map(status).collect()
}

impl Cluster {
    pub(crate) fn on_peer_up(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        if !cx.view.member_list().is_worker(peer) {
            self.balance.on_change(cx.now.mono);
        }
        cx.post(Message::ReachabilityChanged);
        self.health.invalidate(cx.now.mono);
        self.gossip.peer_up(cx.now.mono, peer);
        self.revocations.on_peer_up(cx, peer);
    }

    pub(crate) fn on_peer_gone(&mut self, cx: &mut Ctx<'_>, peer: NodeId, how: DisconnectReason) {
        if !cx.view.member_list().is_worker(peer) {
            self.balance.on_change(cx.now.mono);
        }
        self.feed.on_peer_gone(peer);
        self.revocations.on_peer_gone(peer);
        self.mirror.iter_mut().for_each(|mirror| mirror.on_peer_gone(peer));
        cx.post(Message::ReachabilityChanged);
        self.health.invalidate(cx.now.mono);
        self.gossip.peer_gone(cx.now.mono, peer, how);
        self.drain_gossip(cx);
    }

    pub(crate) fn set_restricted(&mut self, nodes: BTreeSet<NodeId>) {
        self.gossip.set_restricted(nodes);
    }

    pub(crate) fn on_relayed(&mut self, now: Now, peer: NodeId, is_relayed: bool) {
        self.gossip.set_relayed(now.mono, peer, is_relayed);
        self.health.invalidate(now.mono);
    }

    /// A worker node probes another one sooner if the two exchange calls.
    pub(crate) fn observe(&mut self, effect: &Effect) {
        if let (Effect::Send(to, Lane::Call, _frame), Some(_worker)) = (effect, &self.mirror) {
            self.gossip.expect_frame(*to);
        }
    }

    pub(crate) fn on_gossip(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: &[u8]) {
        // A node can connect to a new member before it has applied that member's admission.
        if !cx.config.members.contains_key(&from) {
            return;
        }
        if let Err(error) = self.gossip.handle_frame(cx.now.mono, from, frame) {
            tracing::warn!(%from, %error, "dropping a malformed gossip frame");
        }
        self.drain_gossip(cx);
    }

    pub(crate) fn tick_gossip(&mut self, cx: &mut Ctx<'_>) {
        self.gossip.tick_with(cx.now.mono, |silent| assess(cx, silent));
        self.drain_gossip(cx);
        self.tick_health(cx);
        self.tick_workers(cx);
        self.revocations.tick(cx);
        self.sweep_records(cx);
    }

    /// Deletes this node's gossip records of agents that are retired or unknown. An agent must be
    /// missing twice, because this node may not have applied its registration yet.
    fn sweep_records(&mut self, cx: &Ctx<'_>) {
        if cx.now.mono < self.sweep.due {
            return;
        }
        let published = self.gossip.published_agents();
        let is_gone = |id: &AgentId| cx.view.agent(*id).is_none_or(|one| one.retired.is_some());
        let missing: BTreeSet<_> = published.filter(is_gone).collect();
        let missing_before = std::mem::take(&mut self.sweep.missing);
        missing.intersection(&missing_before).for_each(|agent| self.retract(*agent));
        self.sweep = Sweep { due: cx.now.mono + SWEEP_INTERVAL, missing };
    }

    /// Deletes the load sample, the weight and the metrics that this node publishes for an agent.
    pub(super) fn retract(&mut self, agent: AgentId) {
        self.gossip.retract(agent);
        self.metric_shares.remove(agent);
    }

    pub(super) fn drain_gossip(&mut self, cx: &mut Ctx<'_>) {
        while let Some(effect) = self.gossip.poll_effect() {
            match effect {
                gossip::Effect::Send { to, frame } => {
                    cx.emit(Effect::Send(to, Lane::Gossip, frame))
                }
                gossip::Effect::StatusChanged { node, from, to, reason, .. } => {
                    tracing::info!(at = %cx.config.node, %node, ?from, ?to, %reason, "member status");
                    cx.post(Message::ReachabilityChanged);
                    if to == Status::Down {
                        self.down.insert(node);
                    } else {
                        self.down.remove(&node);
                    }
                    self.report_status(cx, node, to, reason);
                }
                gossip::Effect::LinkChanged(_node) => self.health.invalidate(cx.now.mono),
                gossip::Effect::Relay { node, via } => {
                    if !cx.config.faults.injected().link_not_relayed {
                        cx.emit(Effect::Relay(node, via));
                    }
                }
                gossip::Effect::ReadingChanged { agent, node } => {
                    if cx.restriction(node).is_some_and(|it| !screen::allows_agent(cx, it, agent)) {
                        self.gossip.discard_reading(agent, node);
                    }
                    cx.post(Message::LoadChanged(agent))
                }
                gossip::Effect::MetricsChanged { agent, node } => {
                    cx.post(Message::MetricsChanged(node, agent));
                }
                gossip::Effect::WeightChanged(agent) => cx.post(Message::WeightChanged(agent)),
            }
        }
    }

    fn report_status(&mut self, cx: &mut Ctx<'_>, node: NodeId, status: Status, reason: Reason) {
        let reason = reason.to_string();
        let event = match status {
            // The first contact with a member is no recovery.
            Status::Alive if !self.reported_failed.remove(&node) => return,
            Status::Alive => ClusterEventKind::NodeUp { node, reason },
            Status::Suspect => ClusterEventKind::NodeSuspect { node, reason },
            Status::Down => ClusterEventKind::NodeDown { node, reason },
        };
        cx.emit(Effect::ClusterEvent(event));
        if status != Status::Alive {
            self.reported_failed.insert(node);
            if cx.state.connected.contains(&node) {
                cx.post(Message::NodeSuspected(node));
            }
        }
    }

    /// Reports what the failure policy did, and tells the peers which agents this node has ejected.
    pub(crate) fn on_failure_event(&mut self, cx: &mut Ctx<'_>, event: &FailureEvent) {
        let ejected: BTreeSet<AgentId> = cx.failures.ejected().collect();
        for agent in ejected.symmetric_difference(&self.ejected) {
            self.gossip.publish_ejection(*agent, ejected.contains(agent));
        }
        self.ejected = ejected;
        cx.emit(Effect::ClusterEvent(match event.clone() {
            FailureEvent::BreakerOpened { agent, duration_ms, policy, .. } => {
                ClusterEventKind::BreakerOpened { agent, duration_ms: duration_ms.into(), policy }
            }
            FailureEvent::BreakerHalfOpen { agent } => ClusterEventKind::BreakerHalfOpen { agent },
            FailureEvent::BreakerClosed { agent } => ClusterEventKind::BreakerClosed { agent },
            FailureEvent::NodeIsolated { node, duration_ms, policy, .. } => {
                ClusterEventKind::NodeIsolated { node, duration_ms: duration_ms.into(), policy }
            }
            FailureEvent::PolicyFault { policy, reason, .. } => {
                ClusterEventKind::PolicyFault { policy, reason }
            }
            // A promotion is reported when it is committed.
            FailureEvent::NodeRestored { .. } | FailureEvent::Promote { .. } => return,
        }));
    }

    /// Whether this node or a live peer keeps work from an agent.
    pub(crate) fn is_ejected(
        &self,
        cx: &Ctx<'_>,
        agent: AgentId,
        spec: &quorate_types::AgentSpec,
    ) -> bool {
        cx.failures.is_ejected(cx.now.mono, agent, spec) || self.gossip.is_ejected(agent)
    }

    pub(super) fn publish_weight(&mut self, cx: &mut Ctx<'_>, agent: AgentId, weight: u32) {
        // The agent has registered, although this node's view may still show it as retired.
        self.sweep.missing.remove(&agent);
        if weight != self.gossip.weight(cx.config.node, agent).unwrap_or(WEIGHT_DEFAULT) {
            self.gossip.publish_weight(agent, weight);
            cx.post(Message::WeightChanged(agent));
        }
    }

    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node) && self.gossip.status(node) == Some(Status::Down)
    }

    /// Whether a node should get new work: it is connected and not suspected.
    pub(crate) fn is_reachable(&self, cx: &Ctx<'_>, node: NodeId) -> bool {
        node == cx.config.node
            || cx.state.connected.contains(&node) && self.gossip.status(node) == Some(Status::Alive)
    }

    pub(crate) fn load(&self, agent: AgentId) -> Option<LoadSample> {
        self.gossip.reading(agent).map(|(load, _received)| load)
    }

    /// An agent's latest load sample, and the time at which this node received it.
    pub(crate) fn load_with_time(&self, agent: AgentId) -> Option<(LoadSample, Time)> {
        self.gossip.reading(agent)
    }

    pub(crate) fn load_or_idle(&self, agent: AgentId) -> LoadSample {
        self.load(agent).unwrap_or(IDLE)
    }

    /// An agent's weight, from its registration or else from its node.
    pub(crate) fn weight(&self, agent: &Agent) -> u32 {
        let published = || self.gossip.weight(agent.spec.node, agent.id);
        agent.profile.weight.or_else(published).unwrap_or(WEIGHT_DEFAULT)
    }

    /// The encoded metrics of an agent that a node has published.
    pub(crate) fn metrics(&self, node: NodeId, agent: AgentId) -> Option<&[u8]> {
        self.gossip.metrics(node, agent)
    }

    /// Publishes an agent's metrics, if necessary in place of some of a namespace that has more.
    pub(crate) fn publish_metrics(
        &mut self,
        namespace: &str,
        agent: AgentId,
        body: &[u8],
    ) -> Result<(), PublishError> {
        self.sweep.missing.remove(&agent);

        while let Err(error) = self.gossip.set_metrics(agent, Some(body)) {
            if !matches!(error, PublishError::NoSpaceForMetrics) {
                return Err(error);
            }
            let displaced = self.metric_shares.displaced_by(namespace, body.len()).ok_or(error)?;
            self.metric_shares.remove(displaced);
            self.gossip.set_metrics(displaced, None)?;
        }
        self.metric_shares.insert(namespace, agent, body.len());
        Ok(())
    }

    pub(crate) fn candidate(&self, agent: &Agent, details: EndpointDetails) -> Candidate {
        Candidate {
            agent: agent.id,
            incarnation: agent.incarnation,
            node: agent.spec.node,
            capacity: agent.spec.slots,
            weight: self.weight(agent),
            reading: self.load_or_idle(agent.id),
            details,
        }
    }
}
