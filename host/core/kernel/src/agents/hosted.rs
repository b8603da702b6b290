//! Hosted agents: the components from the config file, and the replicas of deployments.
//!
//! Each has an index: its position in `KernelConfig::agents`, or a later one that is never reused.

mod calls;
mod lifecycle;
mod metrics;
mod plugin_versions;
mod running_tasks;
mod sources;
mod supervision;
mod table;
mod tasks;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::REPLICA_STOPPED;
use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::progress::{AgentUpdate, Progress};
use quorate_types::routing::Metrics;
use quorate_types::session::Effects;
use quorate_types::text::clipped;
use quorate_types::{AgentId, Digest, Incarnation, Request, TaskId, Time};

use self::calls::HostedCalls;
use self::lifecycle::Lifecycle;
use self::metrics::MetricReports;
use self::running_tasks::RunningTasks;
use self::table::AgentTable;
use self::versions::AgentVersions;
use super::{LeaseKey, Starts, send_to_shard_leaders};
use crate::context::Ctx;
use crate::frame::ControlFrame;
use crate::hosting::Hosting;
use crate::io::{Effect, KernelConfig, LocalAgent, WorkFailure, WorkId, WorkResult};
use crate::message::{Message, ToCluster};

/// The time that a stopping replica stays for work that was already on its way.
const STOP_DELAY: Duration = Duration::from_millis(250);
/// The interval at which a stopping replica is checked for work.
const STOP_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct HostedAgents {
    /// The incarnation under which the agents register, once the log has assigned one.
    node_incarnation: Option<Incarnation>,
    table: AgentTable,
    lifecycle: Lifecycle,
    versions: AgentVersions,
    tasks: RunningTasks,
    calls: HostedCalls,
    metrics: MetricReports,
    last_work: u64,
    replicas: BTreeMap<usize, LocalAgent>,
    /// Replicas whose swarms have changed since they registered, until the log knows.
    unreported_swarms: BTreeSet<usize>,
    /// Replicas that get no new work, and the time from which each may stop.
    stopping: BTreeMap<usize, Time>,
    /// Replicas that register again with another `standby_for` once they are idle, because a new
    /// incarnation would end their running attempts.
    changing_role: BTreeSet<usize>,
    /// The time of the next check whether those two kinds of replica are idle.
    stop_at: Option<Time>,
}

impl HostedAgents {
    pub(super) fn new(config: &KernelConfig) -> Self {
        let mut table = AgentTable::default();
        config.agents.iter().enumerate().for_each(|(index, agent)| table.add(index, agent.slots));
        let (lifecycle, versions) = (Lifecycle::new(config), AgentVersions::new(config));
        Self { table, lifecycle, versions, ..Self::default() }
    }

    pub(super) fn node_incarnation(&self) -> Option<Incarnation> {
        self.node_incarnation
    }

    pub(crate) fn versions(&self) -> &AgentVersions {
        &self.versions
    }

    pub(super) fn versions_mut(&mut self) -> &mut AgentVersions {
        &mut self.versions
    }

    pub(super) fn index_of(&self, agent: AgentId, incarnation: Incarnation) -> Option<usize> {
        self.table.index_of(agent, incarnation)
    }

    pub(super) fn task_count(&self) -> usize {
        self.tasks.leases().count()
    }

    pub(super) fn progress(&self, task: TaskId) -> Option<Progress> {
        self.tasks.progress(task)
    }

    /// The settings of an agent from the config file, or of a replica.
    fn local<'a>(&'a self, config: &'a KernelConfig, index: usize) -> Option<&'a LocalAgent> {
        config.agents.get(index).or_else(|| self.replicas.get(&index))
    }

    fn next_work_id(&mut self) -> WorkId {
        self.last_work += 1;
        WorkId(self.last_work)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.stop_at,
            self.lifecycle.poll_timeout(),
            self.versions.poll_timeout(),
            self.tasks.next_due(),
            self.calls.poll_timeout(),
        ];
        timeouts.into_iter().flatten().min()
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        if self.stop_at.take_if(|at| *at <= cx.now.mono).is_some() {
            self.stop_idle_replicas(cx);
            self.change_idle_roles(cx);
        }
        self.tick_lifecycle(cx);
        self.tick_tasks(cx);
    }

    pub(super) fn on_node_registered(&mut self, cx: &mut Ctx<'_>, incarnation: Incarnation) {
        if self.node_incarnation.replace(incarnation) != Some(incarnation) {
            tracing::info!(node = %cx.config.node, %incarnation, "node registered");
            (0..cx.config.agents.len()).for_each(|index| self.register(cx, index));
        }
    }

    /// Drops all tasks, replicas and registrations.
    pub(super) fn on_fenced(&mut self, cx: &mut Ctx<'_>) {
        let running: Vec<WorkId> = self.tasks.leases().map(|(_lease, work)| work).collect();
        running.into_iter().for_each(|work| self.drop_task(cx, work));
        while let Some(&index) = self.replicas.keys().next() {
            self.remove_replica(cx, index);
        }
        self.table.unregister_all();
        self.lifecycle.cancel_registrations();
        self.node_incarnation = None;
    }

    pub(super) fn on_record_changed(&mut self, cx: &mut Ctx<'_>, agent: AgentId) {
        self.table.find(agent).into_iter().for_each(|index| self.sync_agent(cx, index));
    }

    pub(super) fn on_lease_ended(&mut self, cx: &mut Ctx<'_>, lease: LeaseKey) {
        self.tasks.of_lease(lease).into_iter().for_each(|work| self.drop_task(cx, work));
    }

    pub(super) fn on_work_update(
        &mut self,
        cx: &mut Ctx<'_>,
        starts: &mut Starts,
        work: WorkId,
        update: AgentUpdate,
    ) {
        match update {
            AgentUpdate::Started => {
                if !self.calls.mark_started(cx, work) {
                    self.on_task_started(cx, starts, work);
                }
            }
            AgentUpdate::Progress(progress) => self.tasks.set_progress(work, progress),
            AgentUpdate::Chunk(chunk) => self.calls.send_chunk(cx, work, chunk),
            AgentUpdate::Part(part) => self.calls.send_part(cx, work, part),
            AgentUpdate::Head(head) => self.calls.send_head(cx, work, head),
            AgentUpdate::Metrics(metrics) => self.on_metrics(cx, work, metrics),
        }
    }

    fn on_metrics(&mut self, cx: &mut Ctx<'_>, work: WorkId, metrics: Metrics) {
        let task = self.tasks.get(work).map(|task| task.agent);
        let Some(index) = task.or_else(|| self.calls.agent_of(work)) else { return };
        let Some(agent) = self.table.registration(index) else { return };

        let reporter = (agent, self.versions.current(index));
        if let Some(metrics) = self.metrics.record(cx.now.mono, index, reporter, metrics) {
            cx.post(Message::MetricsReported(None, agent, metrics));
        }
    }

    pub(crate) fn on_work_effects(&mut self, work: WorkId, effects: Box<Effects>) {
        self.tasks.set_effects(work, effects);
    }

    /// Sends a task's result to the log, or a call's result to its caller.
    pub(crate) fn on_work_finished(&mut self, cx: &mut Ctx<'_>, work: WorkId, result: WorkResult) {
        // An agent's error message could otherwise exceed a frame and never be delivered.
        let result = result.map_err(|fault| WorkFailure {
            message: clipped(fault.message, REASON_BYTES_MAX),
            ..fault
        });
        if self.tasks.get(work).is_some() {
            self.on_task_finished(cx, work, result);
        } else {
            self.on_call_finished(cx, work, result);
        }
    }

    /// Renews the agents' leases, and repeats the starts of their tasks, their metrics, and any version
    /// that the log lacks.
    pub(super) fn send_heartbeat(&mut self, cx: &mut Ctx<'_>, starts: &mut Starts) {
        let busy = self.table.with_tasks();
        if !busy.is_empty() {
            send_to_shard_leaders(cx, &ControlFrame::Alive(busy));
        }
        starts.queue(cx, self.tasks.started());

        let reporter =
            |index| Some((self.table.registration(index)?, self.versions.current(index)));
        for (agent, metrics) in self.metrics.take_due(cx.now.mono, reporter) {
            cx.post(Message::MetricsReported(None, agent, metrics));
        }

        for (index, _registration) in self.table.registered() {
            self.report_plugin_version(cx, index);
        }
    }

    pub(super) fn publish_loads(&mut self, cx: &mut Ctx<'_>) {
        for (agent, load) in self.table.take_load_changes() {
            cx.post(ToCluster::PublishLoad(agent, load));
            cx.post(Message::LoadChanged(agent));
        }
    }

    pub(super) fn add_replica(
        &mut self,
        cx: &mut Ctx<'_>,
        index: usize,
        local: LocalAgent,
        version: Digest,
    ) {
        self.table.add(index, local.slots);
        self.lifecycle.add(index);
        self.versions.set(cx.config, index, version, local.capabilities.clone());
        self.replicas.insert(index, local);
        self.register(cx, index);
    }

    /// Whether a replica exists and is not stopping.
    pub(super) fn runs_replica(&self, index: usize) -> bool {
        self.replicas.contains_key(&index) && !self.stopping.contains_key(&index)
    }

    /// Moves a replica to another revision of its deployment. The replica keeps its incarnation, and
    /// with it its leases: the node reports new slots and swarms to the log.
    pub(super) fn update_replica(
        &mut self,
        cx: &mut Ctx<'_>,
        index: usize,
        local: LocalAgent,
        version: Digest,
    ) {
        if let Some(old) = self.replicas.get(&index) {
            if old.swarms != local.swarms {
                self.unreported_swarms.insert(index);
            }
            if old.standby_for != local.standby_for {
                self.changing_role.insert(index);
            }
        }

        let weight = local.weight;
        let previous = self.versions.set(cx.config, index, version, local.capabilities.clone());
        self.table.set_slots(index, local.slots);
        self.replicas.insert(index, local);
        self.change_idle_roles(cx);

        // The new revision may fix the crashes, so a suspension ends.
        if self.lifecycle.resume(index) {
            self.table.unregister(index);
            self.register(cx, index);
        } else if let Some((agent, _incarnation)) = self.table.registration(index) {
            self.report_capabilities(cx, index, &previous);
            cx.post(ToCluster::PublishWeight(agent, weight));
        }
    }

    /// Removes a replica once it is idle.
    pub(super) fn stop_replica(&mut self, cx: &mut Ctx<'_>, index: usize) {
        if !self.replicas.contains_key(&index) {
            return;
        }
        if self.runs_replica(index) && self.is_from_source(index) {
            cx.emit(Effect::Host(Hosting::Drain(index)));
        }

        let from = cx.now.mono + STOP_DELAY;
        self.stopping.entry(index).or_insert(from);
        self.stop_at.get_or_insert(from);
    }

    /// Forgets a replica. Its calls finish, and its tasks end with their leases.
    pub(super) fn remove_replica(&mut self, cx: &mut Ctx<'_>, index: usize) {
        if self.replicas.remove(&index).is_some() {
            self.stopping.remove(&index);
            self.changing_role.remove(&index);
            self.unreported_swarms.remove(&index);
            self.table.remove(index);
            self.lifecycle.remove(index);
            self.versions.remove(index);
            cx.emit(Effect::Host(Hosting::Remove(index)));
        }
    }

    fn stop_idle_replicas(&mut self, cx: &mut Ctx<'_>) {
        let (stopping, now) = (self.stopping.iter(), cx.now.mono);
        let idle = stopping.filter(|(index, from)| **from <= now && self.table.is_idle(**index));
        for index in idle.map(|(index, _from)| *index).collect::<Vec<_>>() {
            // If the stop has overtaken a new registration, the log still has the previous one.
            let previous = || {
                let local = self.replicas.get(&index)?;
                let record = cx.view.system().agent_named(&local.namespace, &local.name)?;
                let is_live = record.spec.node == cx.config.node && record.retired.is_none();
                is_live.then_some((record.id, record.incarnation))
            };
            if let Some((agent, incarnation)) = self.table.registration(index).or_else(previous) {
                let reason = REPLICA_STOPPED.to_owned();
                cx.report(Request::Retire { agent, incarnation, reason });
            }
            self.remove_replica(cx, index);
        }
        self.stop_at = (!self.stopping.is_empty()).then(|| now + STOP_INTERVAL);
    }

    fn change_idle_roles(&mut self, cx: &mut Ctx<'_>) {
        let idle = self.changing_role.extract_if(.., |index| self.table.is_idle(*index));
        for index in idle.collect::<Vec<_>>() {
            if self.runs_replica(index) {
                self.table.unregister(index);
                self.register(cx, index);
            }
        }

        if !self.changing_role.is_empty() {
            self.stop_at.get_or_insert(cx.now.mono + STOP_INTERVAL);
        }
    }
}

/// The agent's id and the owner of its durable keys, if it shares a role with other agents.
fn role_of(cx: &Ctx<'_>, agent: AgentId) -> Option<(AgentId, String)> {
    let record = cx.view.agent(agent).filter(|record| record.role.is_some())?;
    Some((agent, record.key_owner().to_owned()))
}
