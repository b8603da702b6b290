//! The agents on this node: hosted components, and external workers that poll its API.
//!
//! The ledger assigns leases. This subsystem starts the work, sends heartbeats and records results.
//!
//! The log also assigns the node an incarnation. When the log ends that incarnation, because peers
//! declared the node down, everything here is fenced: the node drops its tasks and registers again.

mod call_polls;
mod calls;
mod deployments;
mod external;
mod hosted;
mod lifecycle;
mod liveness;
mod replicas;
mod running_tasks;
mod standby;
mod supervision;
mod tasks;
mod versions;
mod worker_calls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{AgentFeed, Ledger};
use quorate_types::agent_log::LogLine;
use quorate_types::progress::AgentUpdate;
use quorate_types::rng::Rng;
use quorate_types::{
    EventKind, GroupId, Incarnation, Index, NodeId, Reply, RequestError, TaskState, Time,
};

pub(crate) use self::calls::CallKey;
use self::calls::HostedCalls;
use self::deployments::Deployments;
use self::external::Workers;
use self::hosted::HostedAgents;
use self::lifecycle::Lifecycle;
use self::liveness::Liveness;
use self::replicas::Replicas;
use self::running_tasks::{LeaseKey, RunningTasks};
use self::versions::AgentVersions;
use self::worker_calls::WorkerCalls;
use crate::cluster::Cluster;
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{
    ControlFrame, OpResult, Operation, OperationError, Response, Sighting, unexpected,
};
use crate::io::{Effect, KernelConfig, Ticket, WorkId, WorkResult};
use crate::message::{Message, PendingId, Purpose, Target, ToAgents, ToCluster};

/// The pause before a failed registration or report is retried: about one election. Without it, an
/// immediate rejection would cause a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The minimum delay before work is redelivered to an agent, also to prevent a busy loop.
const REDELIVERY_DELAY_MIN: Duration = Duration::from_millis(20);
/// A tenth of the default lease TTL.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Started tasks per frame. At about 20 B each, a frame stays below 128 KiB.
const STARTS_BATCH: usize = 4096;

pub(crate) struct Agents {
    node_incarnation: Option<Incarnation>,
    boot: u64,
    /// The source of a new `boot` id after this node is fenced.
    rng: Rng,
    register_node_at: Option<Time>,
    hosted: HostedAgents,
    lifecycle: Lifecycle,
    versions: AgentVersions,
    replicas: Replicas,
    deployments: Deployments,
    records: AgentFeed,
    /// The previous state of each group.
    applied: BTreeMap<GroupId, Arc<Ledger>>,
    tasks: RunningTasks,
    calls: HostedCalls,
    workers: Workers,
    worker_calls: WorkerCalls,
    liveness: Liveness,
    /// The system group's index up to which promotions were reported, once this node is in the log.
    promotions_seen: Option<Index>,
    /// Hosted agents that have sent their plugin's name after they registered.
    plugin_reported: BTreeMap<usize, Incarnation>,
    last_work: u64,
    heartbeat_at: Time,
    /// Started tasks with a start timeout, still to be reported to the leaders.
    started: Vec<LeaseKey>,
}

impl Agents {
    pub(crate) fn new(config: &KernelConfig, rng: Rng) -> Self {
        Self {
            node_incarnation: None,
            boot: config.boot,
            rng,
            register_node_at: None,
            hosted: HostedAgents::new(config.agents.iter().map(|agent| agent.slots)),
            lifecycle: Lifecycle::new(config),
            versions: AgentVersions::new(config),
            replicas: Replicas::default(),
            deployments: Deployments::default(),
            records: AgentFeed::default(),
            applied: BTreeMap::new(),
            tasks: RunningTasks::default(),
            calls: HostedCalls::default(),
            workers: Workers::default(),
            worker_calls: WorkerCalls::default(),
            liveness: Liveness::default(),
            promotions_seen: None,
            plugin_reported: BTreeMap::new(),
            last_work: 0,
            heartbeat_at: Time::ZERO,
            started: Vec::new(),
        }
    }

    pub(crate) fn node_incarnation(&self) -> Option<Incarnation> {
        self.node_incarnation
    }

    pub(crate) fn versions(&self) -> &AgentVersions {
        &self.versions
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.register_node_at,
            self.lifecycle.poll_timeout(),
            self.versions.poll_timeout(),
            self.replicas.poll_timeout(),
            self.deployments.poll_timeout(),
            self.tasks.next_due(),
            self.calls.poll_timeout(),
            self.workers.poll_timeout(),
            self.worker_calls.poll_timeout(),
            self.liveness.poll_timeout(),
        ];
        timeouts.into_iter().flatten().chain([self.heartbeat_at]).min()
    }

    pub(crate) fn receive(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, message: ToAgents) {
        match message {
            ToAgents::Poll(poll) => self.on_poll(cx, poll),
            ToAgents::PollCaughtUp(id) => self.workers.on_caught_up(id),
            ToAgents::EndWait(id) => self.workers.end_wait(cx.now.mono, id),
            ToAgents::Replies(id, replies) => self.on_replies(cx, id, replies),
            ToAgents::CallReport(id, call, report) => self.on_call_report(cx, id, call, report),
            ToAgents::PublishWorkerLoads => self.worker_calls.publish_loads(cx, cluster),
            ToAgents::Progress(id, task) => {
                cx.reply(id, Reply::Progress(self.tasks.progress(task)))
            }
            ToAgents::Find(id, query) => {
                let mut page = cx.view.agent_page(&query);
                page.agents.iter_mut().for_each(|agent| self.liveness.describe(cx, cluster, agent));
                cx.reply(id, Reply::AgentPage(page));
            }
            ToAgents::List(id, filter) => {
                let mut agents = cx.view.agent_details(&filter);
                agents.iter_mut().for_each(|agent| self.liveness.describe(cx, cluster, agent));
                cx.reply(id, Reply::AgentDetails(agents));
            }
            ToAgents::Describe(id, agent) => match cx.view.agent_detail(agent) {
                Some(mut detail) => {
                    self.liveness.describe(cx, cluster, &mut detail);
                    cx.reply(id, Reply::Agent(Box::new(detail)));
                }
                None => cx.reject(id, RequestError::NotFound(format!("agent {agent}"))),
            },
            ToAgents::PromoteStandby(agent, reason) => standby::replace(cx, agent, reason),
            ToAgents::ComponentReady(slot, digest, capabilities) => {
                self.versions.add_prepared((slot, digest), capabilities);
            }
            ToAgents::VersionPrepared(digest, result) => {
                if let Err(error) = result {
                    self.versions.on_fetch_failed(cx, digest, &error);
                }
                self.sync_versions(cx);
            }
            ToAgents::Deployment(id, request) => self.deployments.serve(cx, id, request),
            ToAgents::DeploymentPrepared(ticket, result) if self.deployments.owns(ticket) => {
                self.deployments.on_checked(cx, ticket, result);
            }
            ToAgents::DeploymentPrepared(ticket, result) => self.on_loaded(cx, ticket, result),
            ToAgents::NodeRegistered(result) => self.on_node_registered(cx, result),
            ToAgents::Registered(index, sent, result) => {
                self.on_registered(cx, index, &sent, result)
            }
            ToAgents::Reported(sent, result) => self.on_reported(cx, sent, result),
            ToAgents::ResultRecorded(work, result) => self.on_result_recorded(cx, work, result),
        }
    }

    pub(crate) fn on_request_closed(&mut self, cx: &Ctx<'_>, id: PendingId) {
        self.deployments.on_request_closed(id);
        if let Some((agent, incarnation)) = self.workers.close_poll(id) {
            self.liveness.on_contact(cx, agent, incarnation);
        }
    }

    pub(crate) fn on_seen(&mut self, cx: &Ctx<'_>, from: NodeId, workers: &[Sighting]) {
        self.liveness.on_seen(cx, from, workers);
    }

    pub(crate) fn on_logs(&mut self, cx: &mut Ctx<'_>, ticket: Ticket, lines: Vec<LogLine>) {
        self.deployments.on_logs(cx, ticket, lines);
    }

    fn next_work_id(&mut self) -> WorkId {
        self.last_work += 1;
        WorkId(self.last_work)
    }

    pub(crate) fn register_node(&self, cx: &mut Ctx<'_>) {
        let (api, shards) = (cx.config.api.clone(), cx.config.layout.shard_count());
        let operation = Operation::NodeUp { api, shards, boot: self.boot };
        cx.request(Purpose::RegisterNode, Target::SYSTEM, operation, INTERNAL_TIMEOUT);
    }

    fn on_node_registered(&mut self, cx: &mut Ctx<'_>, result: OpResult) {
        let error = match result {
            Ok(Response::NodeUp(incarnation)) => {
                if self.node_incarnation.replace(incarnation) != Some(incarnation) {
                    tracing::info!(node = %cx.config.node, %incarnation, "node registered");
                    (0..cx.config.agents.len()).for_each(|index| self.register(cx, index));
                }
                return;
            }
            Ok(other) => OperationError::Refused(unexpected(&other)),
            Err(error) => error,
        };
        if let Some(reason) = permanent(&error) {
            // An unregistered node can serve nothing, and a retry cannot help.
            return cx.emit(Effect::Stop(format!("node registration was rejected: {reason}")));
        }
        tracing::debug!(?error, "node registration failed; retrying");
        self.register_node_at = Some(cx.now.mono + RETRY_DELAY);
    }

    fn is_fenced(&self, cx: &Ctx<'_>) -> bool {
        let Some(own) = self.node_incarnation else { return false };
        cx.view.node(cx.config.node).is_some_and(|node| {
            node.incarnation > own || node.incarnation == own && node.down.is_some()
        })
    }

    fn on_fenced(&mut self, cx: &mut Ctx<'_>) {
        tracing::warn!(node = %cx.config.node, "this node was declared down; registering again");
        let running: Vec<WorkId> = self.tasks.leases().map(|(_lease, work)| work).collect();
        running.into_iter().for_each(|work| self.drop_task(cx, work));
        self.reset_replicas(cx);
        self.hosted.unregister_all();
        self.lifecycle.cancel_registrations();
        self.node_incarnation = None;
        self.boot = self.rng.next_u64();
        self.register_node(cx);
    }

    /// Starts and stops work according to the entries that a group applied.
    pub(crate) fn on_applied(&mut self, cx: &mut Ctx<'_>, group: GroupId, events: &[EventKind]) {
        if group == GroupId::SYSTEM && self.is_fenced(cx) {
            self.on_fenced(cx);
        }
        let is_replay = self.promotions_seen.is_none();
        let is_task = |event: &EventKind| matches!(event, EventKind::Task { .. });
        let Some(ledger) = cx.view.group(group) else { return };
        let before = self.applied.insert(group, Arc::clone(ledger));
        if group == GroupId::SYSTEM {
            let mut changed: Vec<_> = self.records.poll(ledger).iter().map(|it| it.id).collect();
            if before.as_ref().is_none_or(|it| it.feature_level() != ledger.feature_level()) {
                changed.extend(self.hosted.registered().iter().map(|(_index, (agent, _))| *agent));
            }
            for agent in changed {
                self.hosted.find(agent).into_iter().for_each(|index| self.sync_agent(cx, index));
                self.reject_ended_polls(cx, agent);
            }
        }
        if events.is_empty() {
            // A snapshot may have replaced the entries.
            if before.is_none_or(|before| !before.has_leases_of(ledger)) {
                self.reconcile_leases(cx);
                self.reconcile_workers(cx);
            }
        }
        if group == GroupId::SYSTEM && (events.is_empty() || !events.iter().all(is_task)) {
            self.report_promotions(cx);
        }
        for event in events {
            if let (EventKind::AgentUp { agent, incarnation, .. }, false) = (event, is_replay) {
                self.liveness.on_registered(cx, *agent, *incarnation);
            }
            let EventKind::Task { task, state, agent: Some(agent), token: Some(token), .. } = event
            else {
                continue;
            };
            let lease = (*task, *token);
            if *state == TaskState::Leased {
                self.on_lease_granted(cx, *agent, lease);
            } else {
                self.workers.on_lease_ended(*agent, lease);
                if let Some(work) = self.tasks.of_lease(lease) {
                    self.drop_task(cx, work);
                }
            }
        }
    }

    pub(crate) fn on_work_update(&mut self, cx: &mut Ctx<'_>, work: WorkId, update: AgentUpdate) {
        match update {
            AgentUpdate::Started => {
                if !self.calls.mark_started(cx, work) {
                    self.on_task_started(cx, work);
                }
            }
            AgentUpdate::Progress(progress) => self.tasks.set_progress(work, progress),
            AgentUpdate::Chunk(chunk) => self.calls.send_chunk(cx, work, chunk),
        }
    }

    /// Sends a task's result to the log, or a call's result to its caller.
    pub(crate) fn on_work_finished(&mut self, cx: &mut Ctx<'_>, work: WorkId, result: WorkResult) {
        let result = result.map_err(tasks::truncate_message);
        if self.tasks.get(work).is_some() {
            self.on_task_finished(cx, work, result);
        } else {
            self.on_call_finished(cx, work, result);
        }
    }

    pub(crate) fn tick(&mut self, cx: &mut Ctx<'_>) {
        if self.register_node_at.take_if(|at| *at <= cx.now.mono).is_some() {
            self.register_node(cx);
        }
        self.deployments.tick(cx);
        self.tick_replicas(cx);
        self.tick_lifecycle(cx);
        self.tick_tasks(cx);
        self.tick_polls(cx);
        self.tick_worker_calls(cx);
        self.liveness.tick(cx, self.workers.polling());
    }

    /// Makes heartbeats and offers due now, because a new leader knows neither.
    pub(crate) fn resend_updates(&mut self) {
        self.heartbeat_at = Time::ZERO;
        self.workers.resend_offers();
    }

    /// Sends heartbeats, task starts and offers to the shard leaders, and load samples to gossip.
    pub(crate) fn send_updates(&mut self, cx: &mut Ctx<'_>) {
        if self.heartbeat_at <= cx.now.mono {
            self.heartbeat_at = cx.now.mono + HEARTBEAT_INTERVAL;
            let busy = self.hosted.with_tasks();
            if !busy.is_empty() {
                send_to_shard_leaders(cx, &ControlFrame::Alive(busy));
            }
            let held: Vec<_> = self.tasks.started().chain(self.workers.delivered()).collect();
            self.queue_starts(cx, &held);
        }
        for batch in std::mem::take(&mut self.started).chunks(STARTS_BATCH) {
            send_to_shard_leaders(cx, &ControlFrame::Started(batch.to_vec()));
        }
        self.send_offers(cx);
        for (agent, load) in self.hosted.take_load_changes() {
            cx.post(ToCluster::PublishLoad(agent, load));
            cx.post(Message::LoadChanged(agent));
        }
    }

    fn queue_starts(&mut self, cx: &Ctx<'_>, leases: &[LeaseKey]) {
        self.started.extend(leases.iter().filter(|(task, _token)| {
            cx.view.timeouts(*task).is_some_and(|timeouts| timeouts.start_ms.is_some())
        }));
    }

    #[cfg(test)]
    pub(crate) fn forget_workers(&mut self) {
        self.workers = Workers::default();
    }
}

/// Skips shards without a known leader; the frame is sent again when they get one.
fn send_to_shard_leaders(cx: &mut Ctx<'_>, frame: &ControlFrame) {
    let shards = cx.config.layout.shards();
    let leaders: BTreeSet<NodeId> = shards.filter_map(|shard| cx.state.leader(shard)).collect();
    leaders.into_iter().for_each(|node| cx.send_control(node, frame));
}

/// Returns the error if a retry would not change it.
fn permanent(error: &OperationError) -> Option<&RequestError> {
    let OperationError::Refused(error) = error else { return None };
    match error {
        RequestError::Invalid(_)
        | RequestError::Across(_)
        | RequestError::Denied(_)
        | RequestError::Conflict(_)
        | RequestError::Full { .. }
        | RequestError::TooLarge { .. } => Some(error),
        RequestError::NotFound(_)
        | RequestError::Busy { .. }
        | RequestError::Unavailable(_)
        | RequestError::Timeout(_)
        | RequestError::Agent(_)
        | RequestError::Compacted(_) => None,
    }
}
