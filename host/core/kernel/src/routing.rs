//! Call routing: the calls made at this node, and the registry of agents that can serve them.
//!
//! The registry joins the ledger's agent records with reachability and load from gossip.

mod details;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_dispatch::{
    CallCtx, CallEffect, Calls, Candidate, Choice, Delivery, Entry, ParsedBody, PerScope, Recorder,
    Registry, ScopeId, Scopes, Versions,
};
use quorate_ledger::{Agent, AgentFeed, Tag};
use quorate_policy::Snapshot;
use quorate_types::replay::DetailedDecision;
use quorate_types::routing::{AgentRouting, Metrics};
use quorate_types::service::NodePhase;
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, CallId, Digest, Incarnation, NodeId, RequestError, Time};

use self::details::Details;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::io::{Effect, KernelConfig};

/// The time from startup after which a node without a quorum routes by the policies that it has.
const LOG_WAIT_MAX: Duration = Duration::from_secs(10);

/// Equals gossip's flush interval, by which a load sample is already late.
const LOAD_INTERVAL: Duration = Duration::from_millis(10);

type Attempt = (CallId, u32);

pub(crate) struct Routing {
    calls: Calls,
    registry: Registry,
    /// Whether the agent records or the nodes may have changed since the last refresh.
    stale: bool,
    agents: AgentFeed,
    /// The reachable nodes at the last refresh, each with its phase.
    nodes: BTreeSet<(NodeId, NodePhase)>,
    /// The external workers that ask for no work.
    paused: BTreeSet<(AgentId, Incarnation)>,
    /// Agents whose entries the next refresh recomputes.
    outdated: BTreeSet<AgentId>,
    /// Agents with a load sample that the registry lacks; merged at `merge_load_at`.
    load_changed: BTreeSet<AgentId>,
    merge_load_at: Time,
    details: Details,
    /// Like `load_changed`, for metrics.
    metrics_changed: BTreeSet<AgentId>,
}

impl Routing {
    pub(crate) fn new(config: &KernelConfig, versions: &Versions, seed: u64, saved: &[u8]) -> Self {
        let mut calls = Calls::new(versions.active.clone(), seed).on_node(config.node);
        if !saved.is_empty()
            && let Err(error) = calls.restore_state(saved)
        {
            tracing::warn!(%error, "cannot decode the saved policy state; starting without it");
        }
        if !config.records_decisions {
            calls.recorder.cluster.disable();
        }
        Self {
            calls,
            registry: Registry::default(),
            stale: true,
            agents: AgentFeed::default(),
            nodes: BTreeSet::new(),
            paused: BTreeSet::new(),
            outdated: BTreeSet::new(),
            load_changed: BTreeSet::new(),
            merge_load_at: Time::ZERO,
            details: Details::default(),
            metrics_changed: BTreeSet::new(),
        }
    }

    pub(crate) fn calls(&self) -> &Calls {
        &self.calls
    }

    /// The calls that started no later than `until`, and whether each has an agent: it runs on one,
    /// or waits for a slot on a node that keeps running.
    pub(crate) fn started_by(
        &self,
        cx: &Ctx<'_>,
        until: Time,
    ) -> impl Iterator<Item = (CallId, bool)> {
        let stays = move |agent: &Candidate| {
            agent.node != cx.config.node
                && cx.view.system().phase(agent.node) != NodePhase::Stopping
        };
        self.calls.started_by(until).map(move |(call, awaited)| {
            (call, awaited.is_none_or(|wanted| self.registry.eligible(wanted).any(stays)))
        })
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.calls.poll_timeout()
    }

    pub(crate) fn poll_effect(&mut self) -> Option<CallEffect> {
        self.calls.poll_effect()
    }

    pub(crate) fn start(&mut self, cx: &mut Ctx<'_>, id: CallId, spec: CallSpec) {
        self.calls.start(cx.now.mono, id, spec, &mut call_ctx(cx, &self.registry));
    }

    /// Holds calls while a starting node replays the log, which may have a policy that the node
    /// does not know yet.
    pub(crate) fn await_log(&mut self, has_applied_start: bool) {
        let wait = if has_applied_start { Duration::ZERO } else { LOG_WAIT_MAX };
        self.calls.hold_until(Time::ZERO + wait);
    }

    pub(crate) fn on_parsed(&mut self, cx: &mut Ctx<'_>, id: CallId, body: ParsedBody) {
        self.calls.on_parsed(cx.now.mono, id, body, &mut call_ctx(cx, &self.registry));
    }

    pub(crate) fn cancel(&mut self, cx: &mut Ctx<'_>, id: CallId) {
        self.calls.cancel(cx.now.mono, id, cx.failures);
    }

    pub(crate) fn deliver(&mut self, cx: &mut Ctx<'_>, from: NodeId, id: Attempt, item: Delivery) {
        self.calls.deliver(cx.now.mono, from, id, item, &mut call_ctx(cx, &self.registry));
    }

    pub(crate) fn on_read(&mut self, id: CallId, bytes: u64) {
        self.calls.on_read(id, bytes);
    }

    pub(crate) fn on_peer_gone(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        self.calls.lost_node(cx.now.mono, peer, &mut call_ctx(cx, &self.registry));
    }

    /// A node that has disconnected is not only suspected: `on_peer_gone` ends its attempts.
    pub(crate) fn on_node_suspected(&mut self, cx: &mut Ctx<'_>, node: NodeId) {
        if cx.state.connected.contains(&node) {
            self.calls.suspect_node(cx.now.mono, node, &mut call_ctx(cx, &self.registry));
        }
    }

    /// Runs due timers, and returns whether that opened a policy instance.
    pub(crate) fn tick(&mut self, cx: &mut Ctx<'_>) -> bool {
        self.calls.tick(cx.now.mono, &mut call_ctx(cx, &self.registry))
    }

    pub(crate) fn set_versions(&mut self, cx: &Ctx<'_>, versions: &Versions, scopes: &Scopes) {
        self.calls.set_versions(cx.now.mono, versions);
        self.calls.set_scopes(cx.now.mono, scopes);
    }

    pub(crate) fn reopen_pools(&mut self, digest: Digest) {
        self.calls.reopen(digest);
    }

    pub(crate) fn latest_policy_state(&mut self, scope: ScopeId) -> Option<Snapshot> {
        self.calls.save_active_state(scope)
    }

    pub(crate) fn save_policy_state(&mut self, cx: &mut Ctx<'_>) {
        if let Some(state) = self.calls.poll_saved_state(cx.now.mono) {
            cx.emit(Effect::SavePolicyState(state.into()));
        }
    }

    pub(crate) fn count_choice(&mut self, scope: ScopeId, choice: &Choice) {
        if let Some(stats) = self.calls.version_stats.get_mut(scope) {
            stats.record_choice(choice);
        }
    }

    pub(crate) fn erase_decisions(&mut self) {
        self.calls.recorder.values_mut().for_each(Recorder::clear);
    }

    /// Returns a scope's last `limit` decisions for calls and `tasks` together, oldest first.
    pub(crate) fn decisions(
        &self,
        cx: &Ctx<'_>,
        tasks: &PerScope<Recorder>,
        scope: ScopeId,
        limit: usize,
    ) -> Vec<DetailedDecision> {
        let both = [&self.calls.recorder, tasks].into_iter().filter_map(|all| all.get(scope));
        let mut recent: Vec<_> = both.flat_map(|one| one.newest(cx.now.mono, limit)).collect();
        recent.sort_by_key(|detailed| Reverse(detailed.decision.ago_ms));
        recent.drain(..recent.len().saturating_sub(limit));
        recent
    }

    /// An agent with all that a policy may ask about it.
    pub(crate) fn candidate(&self, cx: &Ctx<'_>, cluster: &Cluster, agent: &Agent) -> Candidate {
        cluster.candidate(agent, self.details.of(cx.view.system(), agent))
    }

    /// The routing inputs of those of these agents that have any.
    pub(crate) fn describe(
        &self,
        cx: &Ctx<'_>,
        cluster: &Cluster,
        agents: &[AgentId],
    ) -> BTreeMap<AgentId, AgentRouting> {
        let agents = agents.iter().filter_map(|id| cx.view.agent(*id));
        let described = agents.map(|agent| {
            let mut routing = self.details.describe(cx, cluster, agent);
            routing.paused = self.paused.contains(&(agent.id, agent.incarnation));
            (agent.id, routing)
        });
        described.filter(|(_agent, routing)| *routing != AgentRouting::default()).collect()
    }

    pub(crate) fn publish_metrics(
        &mut self,
        cx: &Ctx<'_>,
        cluster: &mut Cluster,
        agent: (AgentId, Incarnation),
        metrics: Metrics,
    ) -> Result<(), RequestError> {
        self.details.publish(cx, cluster, agent, metrics)?;
        self.metrics_changed.insert(agent.0);
        Ok(())
    }

    pub(crate) fn on_metrics_changed(
        &mut self,
        cx: &Ctx<'_>,
        cluster: &Cluster,
        node: NodeId,
        agent: AgentId,
    ) {
        self.details.on_gossip(cx, cluster, node, agent);
        self.metrics_changed.insert(agent);
    }

    /// Follows the labels of nodes and deployments, which change without their agents' records.
    pub(crate) fn on_system_applied(&mut self, cx: &Ctx<'_>) {
        let system = cx.view.system();
        if !self.details.has_inherited_changes(system) {
            return;
        }

        self.registry.set_own_labels(system.member_list().labels(cx.config.node));
        for agent in system.agents() {
            self.details.on_record_changed(system, agent.id);
            self.outdated.insert(agent.id);
        }
    }

    pub(crate) fn invalidate(&mut self) {
        self.stale = true;
    }

    pub(crate) fn on_load_changed(&mut self, agent: AgentId) {
        if self.registry.contains(agent) {
            self.load_changed.insert(agent);
        }
    }

    /// Updates an agent's entry at the next refresh, because its weight has changed.
    pub(crate) fn on_weight_changed(&mut self, agent: AgentId) {
        self.outdated.insert(agent);
    }

    pub(crate) fn on_worker_paused(&mut self, worker: (AgentId, Incarnation)) {
        self.paused.insert(worker);
        self.outdated.insert(worker.0);
    }

    pub(crate) fn on_worker_resumed(&mut self, worker: (AgentId, Incarnation)) {
        self.paused.remove(&worker);
        self.outdated.insert(worker.0);
    }

    /// Updates the entries of the agents that have changed, and merges load samples. Merging is
    /// rate-limited because each sample voids the picks that the agent's pools have leased.
    pub(crate) fn refresh(&mut self, cx: &Ctx<'_>, cluster: &Cluster) {
        let system = cx.view.system();
        if std::mem::take(&mut self.stale) {
            let nodes = cx.state.connected.iter().copied().chain([cx.config.node]);
            let reachable = nodes.filter(|node| cluster.is_reachable(cx, *node));
            let nodes: BTreeSet<_> = reachable.map(|node| (node, system.phase(node))).collect();
            for (node, _phase) in nodes.symmetric_difference(&self.nodes) {
                let agents = system.find_agents(&[Tag::Node(*node), Tag::Callable]);
                self.outdated.extend(agents.map(|agent| agent.id));
            }
            self.nodes = nodes;
            for change in self.agents.poll(system) {
                self.details.on_record_changed(system, change.id);
                self.outdated.insert(change.id);
            }
        }

        self.details.expire(cx.now.mono, &mut self.metrics_changed);
        let may_merge = self.merge_load_at <= cx.now.mono;
        if may_merge && !self.metrics_changed.is_empty() {
            self.merge_load_at = cx.now.mono + LOAD_INTERVAL;
            self.outdated.append(&mut self.metrics_changed);
        }

        while let Some(id) = self.outdated.pop_first() {
            let usable = system.agent(id).filter(|agent| {
                agent.takes_calls()
                    && agent.is_active()
                    && (agent.spec.hosted || system.phase(agent.spec.node) != NodePhase::Stopping)
                    && !self.paused.contains(&(id, agent.incarnation))
                    && cluster.is_reachable(cx, agent.spec.node)
            });
            match usable {
                Some(agent) => self.registry.insert(Entry {
                    namespace: agent.spec.namespace.clone(),
                    capabilities: agent.spec.capabilities.clone(),
                    passthrough: system.profile_of(agent).passthrough,
                    is_last_resort: system.is_draining(agent),
                    candidate: self.candidate(cx, cluster, agent),
                }),
                None => self.registry.remove(id),
            }
        }

        if may_merge && !self.load_changed.is_empty() {
            self.merge_load_at = cx.now.mono + LOAD_INTERVAL;
            let changed = std::mem::take(&mut self.load_changed).into_iter();
            self.registry.set_readings(changed.map(|agent| (agent, cluster.load_or_idle(agent))));
        }
    }
}

fn call_ctx<'a>(cx: &'a mut Ctx<'_>, registry: &'a Registry) -> CallCtx<'a> {
    CallCtx { registry, source: &*cx.state.source, failures: cx.failures }
}
