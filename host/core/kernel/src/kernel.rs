//! The kernel: owns the subsystems, and routes inputs and messages to them.
//!
//! This file alone decides the order in which subsystems run. That order determines the order of
//! effects, so changing it changes the run that a simulator seed produces.

mod clocks;
mod deliver;
mod subsystems;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_dispatch::{FailureControl, Failures, PolicySource};
use quorate_ledger::{ClockOffset, Ledger, Views};
use quorate_types::access::ValidTokens;
use quorate_types::doctor::DiskSpace;
use quorate_types::policy_slot::PolicyKind;
use quorate_types::rng::Rng;
use quorate_types::service::NodePhase;
use quorate_types::{DisconnectReason, EventKind, GroupId, Index, NetworkEvent, NodeId, Time};

use self::deliver::{
    deliver, forget_departed_agents, on_call, on_call_effect, on_failure_event, on_frame,
    on_proposed, on_request, record_blobs,
};
use self::subsystems::Subsystems;
use crate::agents::Agents;
use crate::clock::{ClusterClock, LedgerClock};
use crate::cluster::Cluster;
use crate::context::{Ctx, Leadership, NodeState, Outbox};
use crate::io::{DiskHealth, Effect, Input, KernelConfig, Now};
use crate::leader::Leader;
use crate::metrics::KernelMetrics;
use crate::plugins::Plugins;
use crate::request::Requests;
use crate::routing::Routing;
use crate::streams::Streams;
use crate::swarms::Swarms;

/// The state machine of one node.
pub struct Kernel {
    state: NodeState,
    failures: Failures,
    outbox: Outbox,
    subsystems: Subsystems,
}

impl std::fmt::Debug for Kernel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kernel")
            .field("node", &self.state.config.node)
            .field("applied", &self.state.applied)
            .field("leadership", &self.state.leadership)
            .finish_non_exhaustive()
    }
}

impl Kernel {
    /// Creates the kernel of a starting node, which registers as soon as it knows a leader.
    pub fn new(mut config: KernelConfig, source: Box<dyn PolicySource>, now: Now) -> Self {
        let mut rng = Rng::new(config.seed);
        let policy_state = std::mem::take(&mut config.policy_state);
        let plugins = Plugins::new();
        let failure_policy = plugins.versions(PolicyKind::Failure).active.clone();
        let failures = FailureControl::new(failure_policy, config.seed, &*source).into();
        let balancer = plugins.versions(PolicyKind::Balancer);
        let subsystems = Subsystems {
            requests: Requests::new(config.boot),
            streams: Streams::new(config.boot),
            swarms: Swarms::new(config.boot),
            cluster: Cluster::new(&config, now, rng.next_u64()),
            routing: Routing::new(&config, balancer, rng.next_u64(), &policy_state),
            leader: Leader::new(&config, balancer),
            agents: Agents::new(&config, rng),
            plugins,
        };
        let state = NodeState {
            view: Views::with_faults(config.layout, &config.faults),
            config,
            source,
            applied: BTreeMap::new(),
            leadership: BTreeMap::new(),
            ledger_clocks: BTreeMap::new(),
            clock: ClusterClock::default(),
            disk: DiskHealth::default(),
            disk_space: None,
            is_stopping: false,
            connected: BTreeSet::new(),
            restrictions: Arc::default(),
        };
        let mut kernel = Self { state, failures, outbox: Outbox::default(), subsystems };
        kernel.run(now, |s, cx| s.agents.register_node(cx));
        kernel
    }

    /// Processes one input.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.update_clocks(now);
        match input {
            Input::Request { id, request, timeout } => {
                self.run(now, |s, cx| on_request(s, cx, id, request, timeout));
            }
            Input::Restrictions(restrictions) => {
                self.subsystems.cluster.set_restricted(restrictions.keys().copied().collect());
                self.state.restrictions = restrictions;
            }
            Input::CancelRequest(id) => self.run(now, |s, cx| {
                s.swarms.cancel(cx, id);
                s.requests.cancel(cx, id);
            }),
            Input::Call { id, spec } => self.run(now, |s, cx| on_call(s, cx, id, *spec)),
            Input::CancelCall(id) => self.run(now, |s, cx| s.routing.cancel(cx, id)),
            Input::BodyParsed(id, body) => self.run(now, |s, cx| s.routing.on_parsed(cx, id, body)),
            Input::CallRead(id, bytes) => self.subsystems.routing.on_read(id, bytes),
            Input::Subscribe { id, topic, timeout } => {
                self.run(now, |s, cx| s.streams.subscribe(cx, id, *topic, timeout));
            }
            Input::Unsubscribe(id) => self.run(now, |s, cx| s.streams.unsubscribe(cx, id)),
            Input::PagesRead(id, total) => self.run(now, |s, cx| s.streams.on_read(cx, id, total)),
            Input::Network(NetworkEvent::PeerUp(peer)) => self.on_peer_up(now, peer),
            Input::Network(NetworkEvent::PeerDown(peer, how)) => self.on_peer_gone(now, peer, how),
            Input::Network(NetworkEvent::Frame { from, lane, frame }) => {
                self.run(now, |s, cx| on_frame(s, cx, from, lane, &frame));
            }
            Input::Relayed(peer, is_relayed) => {
                self.subsystems.cluster.on_relayed(now, peer, is_relayed);
            }
            Input::Applied { group, index, events, view } => {
                self.on_applied(now, group, index, &events, view);
            }
            Input::Leadership { group, leader, term } => {
                self.on_leadership(now, group, Leadership { leader, term });
            }
            Input::Proposed(ticket, result) => {
                // If the entry has failed, placement has run on a prediction that did not come true.
                if result.is_err() {
                    self.subsystems.leader.invalidate_placement();
                }
                for (ticket, result) in self.outbox.proposals.split(now.mono, ticket, result) {
                    self.run(now, |s, cx| on_proposed(s, cx, ticket, result));
                }
            }
            Input::Barrier(ticket, result) => {
                self.run(now, |s, cx| s.requests.on_barrier(cx, ticket, result));
            }
            Input::GroupChanged(ticket, result) => {
                self.run(now, |s, cx| match s.requests.unbind(ticket) {
                    Some(id) => s.cluster.on_requested_change(cx, &s.requests, id, result),
                    None => s.cluster.on_own_change(cx, ticket, result),
                })
            }
            Input::GroupMembers { group, voters, learners } => {
                self.subsystems.cluster.on_group_members(now, group, voters, learners);
            }
            Input::Disk(disk) => {
                self.state.disk = disk;
                self.run(now, |s, cx| s.cluster.on_disk_changed(cx));
            }
            Input::Stopping => {
                self.state.is_stopping = true;
                self.run(now, |s, cx| s.agents.announce_stop(cx));
            }
            Input::UnreadablePacks(packs) => self.subsystems.cluster.on_unreadable_packs(packs),
            Input::Resources(resources) => self.subsystems.cluster.on_resources(resources),
            Input::Secrets(keys, report) => {
                self.state.config.secret_keys = keys;
                self.subsystems.cluster.on_secret_report(*report);
            }
            Input::WorkUpdate(work, update) => {
                self.run(now, |s, cx| s.agents.on_work_update(cx, work, update));
            }
            Input::WorkEffects(work, effects) => {
                self.subsystems.agents.hosted.on_work_effects(work, effects);
            }
            Input::WorkEnded(work, result) => {
                self.run(now, |s, cx| s.agents.hosted.on_work_finished(cx, work, result));
            }
            Input::Prepared(ticket, digest, result) => {
                self.run(now, |s, cx| s.plugins.on_prepared(cx, &s.agents, ticket, digest, result));
            }
            Input::Logs(ticket, lines) => {
                self.run(now, |s, cx| s.agents.deployments.on_logs(cx, ticket, lines))
            }
            Input::PacksStored(ticket, result) => {
                self.subsystems.leader.on_packs_stored(now.mono, ticket, result)
            }
            Input::ArchiveRead(ticket, result) => {
                self.run(now, |s, cx| s.requests.on_archive_read(cx, ticket, result))
            }
            Input::SessionRead(ticket, result) => {
                self.run(now, |s, cx| deliver::on_session_read(s, cx, ticket, result));
            }
            Input::UnusedBlobs(blobs) => self.run(now, |s, cx| s.requests.check_unused(cx, blobs)),
            Input::FoundBlobs(group, blobs) => {
                self.run(now, |_s, cx| record_blobs(cx, group, blobs));
            }
            Input::Attachments(group, change) => {
                self.run(now, |_s, cx| deliver::change_attachments(cx, group, change));
            }
            Input::EraseDecisions => deliver::erase_decisions(&mut self.subsystems),
            Input::BlobFacts(facts) => self.subsystems.cluster.on_blob_facts(*facts),
        }
    }

    /// Runs due timers and flushes batches. Call it after the inputs of each step.
    ///
    /// A producer runs before its consumer, or its work would wait for the next step. The comments
    /// name these pairs. Any other order is arbitrary, but is part of the run that a seed produces.
    pub fn tick(&mut self, now: Now) {
        // On a worker node, a server's updates take the place of Raft's notifications. They
        // come first, because everything below reads the view.
        while let Some(input) = self.run(now, |s, cx| s.cluster.poll_input(cx)) {
            self.handle(now, input);
        }
        // Before any timer proposes a command, which is stamped with the ledger's clock.
        self.update_clocks(now);
        self.step_clocks(now);
        // Before routing and placement, which must see the ejections that have ended.
        self.failures.tick(now.mono);
        self.drain_failure_events(now);
        self.run(now, |s, cx| {
            s.routing.refresh(cx, &s.cluster);
            // Opening a policy instance delays the log, so each step opens at most one.
            if !s.routing.tick(cx) {
                s.leader.tick_pools(cx);
            }
        });
        // Retries and swarms queue reads, which then share one read index per group.
        while self.run(now, |s, cx| s.requests.handle_next_due(cx)) {}
        self.run(now, |s, cx| s.swarms.tick(cx, &s.cluster, &mut s.agents));
        self.run(now, |s, cx| s.requests.request_read_indexes(cx));
        // Polls are answered before their free slots are offered. Offers and heartbeats precede
        // `leader.tick`, so that a leader on this node has them when it assigns and expires leases.
        self.run(now, |s, cx| s.agents.tick(cx));
        self.run(now, |s, cx| s.agents.send_updates(cx));
        self.run(now, |s, cx| s.plugins.tick_fetch(cx, &s.agents));
        self.run(now, |s, cx| s.plugins.tick_rollout(cx, &s.routing));
        self.run(now, |s, cx| s.plugins.tick_review(cx, &s.agents));
        // After the retries, whose KV writes join the batch.
        self.run(now, |s, cx| s.requests.flush_kv(cx));
        self.run(now, |s, cx| s.cluster.tick_initial_raise(cx, s.agents.has_applied_start(cx)));
        self.run(now, |s, cx| s.cluster.tick_vitals(cx));
        self.run(now, |s, cx| s.cluster.tick_clock_repair(cx));
        self.run(now, |s, cx| s.cluster.reconcile(cx));
        self.run(now, |s, cx| s.cluster.tick_autopilot(cx));
        self.run(now, |s, cx| s.cluster.tick_drain(cx, &s.requests));
        // Assignments enter the log ahead of new submissions, which are paced by placement's load.
        self.run(now, |s, cx| s.leader.tick(cx, &s.cluster, &mut s.routing));
        self.run(now, |s, cx| s.requests.admit_submissions(cx, s.leader.take_load()));
        self.run(now, |s, cx| s.cluster.balance_leaders(cx));
        self.run(now, |s, cx| s.cluster.tick_gossip(cx));
        // After gossip, because a suspected node's calls are routed again.
        while let Some(effect) = self.subsystems.routing.poll_effect() {
            self.run(now, |s, cx| on_call_effect(s, cx, effect));
        }
        self.run(now, |s, cx| s.agents.hosted.tick_calls(cx));
        // After all calls on agents, so that a step's replies share one frame per node.
        self.run(now, |s, cx| s.swarms.flush(cx));
        // After the retries, which may have published events or opened subscriptions.
        self.run(now, |s, cx| s.streams.flush(cx));
        self.run(now, |s, cx| s.routing.save_policy_state(cx));
        // Routing, placement and gossip have consulted the failure policy since the first drain.
        self.drain_failure_events(now);
        // Last, so that the task commands of a step share one entry per shard.
        self.run(now, |_s, cx| cx.flush_proposals());
    }

    fn drain_failure_events(&mut self, now: Now) {
        while let Some(event) = self.failures.poll_event() {
            self.run(now, |s, cx| on_failure_event(s, cx, &event));
        }
    }

    /// Hands the lease timers over before a graceful shutdown. Only `poll_effect` may follow.
    pub fn stop(&mut self, now: Now) {
        self.run(now, |s, cx| s.leader.hand_over_all(cx));
    }

    /// Returns the next effect to execute.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.outbox.next_effect().inspect(|effect| self.subsystems.cluster.observe(effect))
    }

    /// Returns the time of the next `tick` if no input arrives before it.
    pub fn poll_timeout(&self) -> Option<Time> {
        let s = &self.subsystems;
        let timeouts = [
            s.requests.poll_timeout(),
            s.agents.poll_timeout(),
            s.leader.poll_timeout(),
            s.cluster.poll_timeout(),
            s.plugins.poll_timeout(),
            s.routing.poll_timeout(),
            s.streams.poll_timeout(),
            s.swarms.poll_timeout(),
            self.failures.poll_timeout(),
            self.outbox.proposals.poll_timeout(),
        ];
        timeouts.into_iter().flatten().min()
    }

    /// The servers as a worker node knows them, or `None` on a server.
    pub fn upstream(&self) -> Option<&crate::Upstream> {
        self.subsystems.cluster.upstream()
    }

    /// The tokens that remain after the latest revocation that this node has heard of.
    pub fn valid_tokens(&self) -> Option<&Arc<ValidTokens>> {
        self.subsystems.cluster.revocations.valid_tokens()
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.state.config.node
    }

    /// The replicated state that this node has applied.
    pub fn view(&self) -> &Views {
        &self.state.view
    }

    /// The offset from this node's wall clock to the time that the voters agree on.
    pub fn clock_correction(&self) -> ClockOffset {
        self.state.clock.correction()
    }

    /// The disk space that a majority of the voters have at least, if they have reported it.
    pub const fn quorum_space(&self) -> Option<DiskSpace> {
        self.state.disk_space
    }

    /// Takes a snapshot of the kernel's metrics.
    pub fn metrics(&self) -> KernelMetrics {
        let s = &self.subsystems;
        let epoch = s.plugins.versions(PolicyKind::Balancer).active.epoch;
        let swarms = s.swarms.counts(&s.agents);
        KernelMetrics::collect(&self.state, &s.routing, &s.leader, &self.failures, swarms, epoch)
    }

    /// The gauges of this node's health.
    pub fn health(&self) -> Arc<crate::HealthGauges> {
        self.subsystems.cluster.gauges()
    }

    /// Checks that this node can serve requests: every group has a known leader, the node is
    /// registered, and it routes with the same policy as its peers. The error gives the reason.
    pub fn ready(&self) -> Result<(), String> {
        self.subsystems.ready(&self.state)
    }

    /// Whether this node is drained or stopping.
    pub fn phase(&self) -> NodePhase {
        self.state.phase()
    }

    /// Calls into the subsystems, then delivers every message that results.
    fn run<T>(&mut self, now: Now, step: impl FnOnce(&mut Subsystems, &mut Ctx<'_>) -> T) -> T {
        let Self { state, failures, outbox, subsystems } = self;
        let result = step(subsystems, &mut Ctx::new(now, state, failures, outbox));
        while let Some(message) = outbox.next_message() {
            deliver(subsystems, &mut Ctx::new(now, state, failures, outbox), message);
        }
        result
    }

    fn on_applied(
        &mut self,
        now: Now,
        group: GroupId,
        index: Index,
        events: &[EventKind],
        view: Arc<Ledger>,
    ) {
        let previous = self.state.applied.insert(group, index).unwrap_or(Index(0));
        assert!(index >= previous, "entries must be applied in order");
        let same_plugins = self.state.view.group(group).is_some_and(|it| it.has_plugins_of(&view));
        let same_slots = self.state.view.group(group).is_some_and(|old| old.has_slots_of(&view));
        let same_agents = self.state.view.group(group).is_some_and(|old| old.has_agents_of(&view));
        if self.state.view.group(group).is_some_and(|old| old.clock_offset() != view.clock_offset())
        {
            self.subsystems.leader.invalidate_placement();
        }
        let needed_raise = self.state.view.system().needs_initial_raise();
        self.run(now, |s, cx| s.cluster.before_applied(cx, &view));
        self.state.view.set(group, view);
        let needs_raise = self.state.view.system().needs_initial_raise();
        let is_just_raised = needed_raise && !needs_raise;
        self.update_clocks(now);
        self.run(now, |s, cx| s.cluster.on_applied(cx, events));
        let agents_changed = !same_agents;
        if agents_changed {
            self.subsystems.routing.invalidate();
            self.run(now, |_s, cx| forget_departed_agents(cx));
        }
        if group == GroupId::SYSTEM {
            if let Some(members) = self.run(now, |s, cx| s.cluster.sync_members(cx)) {
                self.state.config.members = members;
            }
            // Before the raise, the log may have no trusted publishers to check a component against.
            if is_just_raised || !needs_raise && !same_plugins {
                self.run(now, |s, cx| s.agents.hosted.sync_versions(cx));
            }
            if is_just_raised || !needs_raise && !same_slots {
                self.run(now, |s, cx| s.plugins.sync_policy(cx, &s.agents));
            }
            self.run(now, |s, cx| s.routing.on_system_applied(cx));
            self.run(now, |s, cx| s.routing.await_log(s.agents.has_applied_start(cx)));
        }
        self.run(now, |s, cx| s.plugins.finish_activations(cx));
        self.run(now, |s, cx| s.leader.on_applied(cx, (group, index), events, agents_changed));
        self.run(now, |s, cx| s.streams.on_applied(cx, group, events));
        self.run(now, |s, cx| s.agents.on_applied(cx, group, events));
        self.run(now, |s, cx| s.requests.serve_reads(cx, group));
        if is_just_raised {
            self.start_serving(now);
        }
    }

    /// Takes up the duties and the requests that have waited for the initial raise.
    fn start_serving(&mut self, now: Now) {
        for (group, leadership) in self.state.leadership.clone() {
            if self.state.leads(group) {
                self.run(now, |s, cx| s.leader.step_up(cx, group, leadership.term));
            }
        }
        self.run(now, |s, cx| s.requests.release_after_raise(cx));
    }

    fn on_leadership(&mut self, now: Now, group: GroupId, leadership: Leadership) {
        let was_leader = self.state.is_elected(group);
        let previous = self.state.leadership.insert(group, leadership);
        if previous == Some(leadership) {
            return;
        }
        if let Some(leader) = previous.and_then(|previous| previous.leader) {
            self.run(now, |s, cx| s.streams.on_leader_gone(cx, group, leader));
        }
        self.run(now, |s, cx| s.cluster.on_leader_changed(cx, group));
        if self.state.is_elected(group) && !was_leader {
            self.state.ledger_clocks.insert(group, LedgerClock::default());
            self.update_clocks(now);
            if self.state.leads(group) {
                self.run(now, |s, cx| s.leader.step_up(cx, group, leadership.term));
            }
        } else if was_leader && !self.state.is_elected(group) {
            self.state.ledger_clocks.remove(&group);
            self.run(now, |s, cx| s.leader.step_down(cx, group));
            if group == GroupId::SYSTEM {
                self.run(now, |s, cx| s.plugins.step_down(cx));
            }
        }
        self.redirect_requests(now);
        self.subsystems.agents.resend_updates();
    }

    fn redirect_requests(&mut self, now: Now) {
        for id in self.subsystems.requests.prepare_redirect(&self.state) {
            self.run(now, |s, cx| s.requests.dispatch(cx, id));
        }
    }

    fn on_peer_up(&mut self, now: Now, peer: NodeId) {
        self.state.connected.insert(peer);
        self.subsystems.cluster.reset_vitals(now, peer);
        self.run(now, |s, cx| s.cluster.on_peer_up(cx, peer));
        self.redirect_requests(now);
        self.subsystems.plugins.on_peer_up(now);
        self.subsystems.streams.on_peer_up(now.mono, peer);
        if self.state.leadership.values().any(|known| known.leader == Some(peer)) {
            self.subsystems.agents.resend_updates();
        }
    }

    fn on_peer_gone(&mut self, now: Now, peer: NodeId, how: DisconnectReason) {
        tracing::info!(node = %self.state.config.node, %peer, ?how, "peer disconnected");
        self.state.connected.remove(&peer);
        self.subsystems.cluster.reset_vitals(now, peer);
        self.run(now, |s, cx| s.cluster.on_peer_gone(cx, peer, how));
        self.run(now, |s, cx| {
            s.routing.refresh(cx, &s.cluster);
            s.agents.cancel_calls_from(cx, peer);
            s.routing.on_peer_gone(cx, peer);
            s.streams.on_peer_gone(cx, peer);
            s.swarms.on_peer_gone(cx, peer);
        });
        for id in self.subsystems.requests.sent_to(peer) {
            self.run(now, |s, cx| s.requests.on_target_gone(cx, id, peer));
        }
        self.run(now, |s, cx| s.requests.cancel_from(cx, peer));
    }
}
