//! The proposals that a leader makes on its own at each tick, and their results.
//!
//! The reasons in these commands are replicated state, so their wording must not change.

use std::time::Duration;

use quorate_ledger::{
    Command, LostAttempt, NodeDown, Outcome, RetireAgent, ShardCommand, SystemCommand,
};
use quorate_types::agent::AGENT_RETENTION_MS;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::kv::LeaseId;
use quorate_types::recovery::Loss;
use quorate_types::service::StreamId;
use quorate_types::{AgentSpec, GroupId, GroupRole, NodeId, RequestError, TaskId};

use super::attempts::Ending;
use super::placement::{AssignBatch, Placement};
use super::{Leader, LedGroup, REPROPOSE_DELAY};
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::io::{PackSource, ProposalResult, Ticket};
use crate::message::{AttemptReport, PendingId, ToRequests};
use crate::routing::Routing;

/// The pause after a failed proposal. Without it, retries would spin while a log is reopening.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);
/// The leases that one step expires for each kind of timer.
const EXPIRE_BATCH: usize = 1024;
/// Lost attempts per entry. Each carries its own reason and plan.
const LOSE_BATCH: usize = 256;

#[derive(Debug)]
pub(super) enum Proposal {
    Assign(AssignBatch),
    Adopt,
    NodeDown(NodeId),
    Expire,
    Sweep,
    Schedules,
    Archive(PackSource),
    Thaw(StreamId),
    Resume,
    Delivered(GroupId),
    Limits,
    Raise,
    RemoveAgents,
    KvExpire(Vec<LeaseId>),
}

impl Leader {
    pub(crate) fn tick(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, routing: &mut Routing) {
        let now = cx.now.mono;
        self.offers.tick(now, &cx.state.applied);
        self.handovers.expire(now);
        let mut assigning = Vec::new();
        for (&group, led) in &mut self.groups {
            // The node may have been elected again without stepping down in between.
            led.term = cx.state.leadership.get(&group).map_or(led.term, |known| known.term);
            led.take_over(now, self.handovers.take(group, led.term));
            if led.paused_until.take_if(|until| *until <= now).is_some() {
                self.round_timers.invalidate();
            }
            if led.paused_until.is_some() {
                continue;
            }
            let role = cx.config.layout.role(group);
            if role != GroupRole::Shard {
                // Every change to a node's status or record also invalidates placement.
                if self.round_timers.is_stale() || !led.declaring_down.is_empty() {
                    led.declare_down(cx, group, cluster);
                }
                led.remove_absent_agents(cx, group);
            }
            if role == GroupRole::System {
                continue;
            }
            led.adopt(cx, group, &mut self.placement);
            led.expire(cx, group, cluster, &mut self.placement);
            led.announce_raise(cx, group);
            led.sweep(cx, group);
            led.set_limits(cx, group);
            if let Some(command) = led.scheduler.poll(cx, group) {
                led.propose(cx, group, command, Proposal::Schedules);
            }
            while let Some((source, command)) = led.archivers.poll(cx, group) {
                led.propose(cx, group, command, Proposal::Archive(source));
            }
            while let Some((owner, command)) = led.thawer.poll(cx, group) {
                led.propose(cx, group, command, Proposal::Thaw(owner));
            }
            if let Some(command) = led.resumer.poll(cx, group, &|it| self.offers.takes_work(it)) {
                led.propose(cx, group, command, Proposal::Resume);
            }
            for (to, through) in led.courier.poll(cx, group) {
                led.propose(
                    cx,
                    group,
                    ShardCommand::Delivered(to, through),
                    Proposal::Delivered(to),
                );
            }
            assigning.push(group);
        }
        self.assign(cx, cluster, routing, assigning);
    }

    pub(crate) fn on_proposed(&mut self, cx: &mut Ctx<'_>, ticket: Ticket, result: ProposalResult) {
        let found =
            self.groups.values_mut().find_map(|led| Some((led.proposals.remove(&ticket)?, led)));
        let Some((proposal, led)) = found else { return };
        if let Err(error) = &result {
            tracing::debug!(?proposal, ?error, "a leader's proposal failed");
            led.paused_until = Some(cx.now.mono + FAILURE_PAUSE);
        }
        match proposal {
            Proposal::Adopt => led.adopting = false,
            Proposal::Schedules => led.scheduler.on_result(cx.now.mono, &result),
            Proposal::Archive(source) => led.archivers.on_result(source),
            Proposal::Thaw(owner) => {
                let is_refused = matches!(result, Ok((_index, Outcome::Rejected(_))));
                led.thawer.on_result(cx.now.mono, owner, is_refused);
            }
            Proposal::Resume => led.resumer.on_result(),
            Proposal::Delivered(to) if result.is_err() => led.courier.on_removal_failed(to),
            Proposal::Sweep => led.sweeping = false,
            Proposal::Raise => led.announcing -= 1,
            Proposal::Limits => led.setting_limits = false,
            Proposal::NodeDown(node) => {
                // Raft may reject the first proposal of a new leader, which is often this one.
                let delay = if result.is_ok() { REPROPOSE_DELAY } else { Duration::ZERO };
                led.declaring_down.insert(node, cx.now.mono + delay);
            }
            Proposal::KvExpire(leases) if result.is_ok() => led.kv_leases.on_expired(&leases),
            // A failed KV expiry, or an earlier one, may still commit. So the leases stay closed to
            // keepalives, and the expiry is proposed until it is applied.
            Proposal::KvExpire(_)
            | Proposal::Expire
            | Proposal::RemoveAgents
            | Proposal::Delivered(_) => {}
            Proposal::Assign(batch) => {
                let tokens = match result {
                    Ok((_index, Outcome::Assigned(tokens))) => tokens,
                    Ok(_) | Err(_) => Vec::new(),
                };
                self.placement.on_assigned(cx, batch, &tokens);
                self.round_timers.invalidate();
            }
        }
    }

    /// Proposes the end of an attempt that its agent reported, with the failure policy's plan.
    pub(super) fn end_attempt(&mut self, cx: &mut Ctx<'_>, report: AttemptReport) {
        let AttemptReport { id, key, lease: lease @ (group, task, token), reason, retry, abort } =
            report;
        let ending = retry.map_or(Ending::Lost(Loss::Released), |_retry| Ending::Failed(abort));
        let led = self.groups.get_mut(&group);
        // A permanent error leaves nothing to decide, and is the task's fault, not the agent's.
        let led = led.filter(|_led| retry != Some(false));
        let plan = led.and_then(|led| led.plans.plan(cx, &mut self.placement, lease, ending));
        let command = match (retry, plan.map(|(plan, _wait)| plan)) {
            (Some(retry), Some(plan)) => {
                ShardCommand::FailPlanned { task, token, error: reason, retry, plan }
            }
            (Some(retry), None) => ShardCommand::Fail { task, token, error: reason, retry },
            (None, None) => ShardCommand::Expire { leases: vec![(task, token)], reason },
            (None, plan) => {
                let (loss, shared, spares_suspect) = (Loss::Released, false, false);
                let lost = LostAttempt { task, token, loss, reason, shared, spares_suspect, plan };
                ShardCommand::Lose(vec![lost])
            }
        };
        let ticket = cx.propose(group, Command::from(command).keyed(key));
        cx.post(ToRequests::Bind(ticket, id));
    }
}

impl LedGroup {
    pub(super) fn propose(
        &mut self,
        cx: &mut Ctx<'_>,
        group: GroupId,
        command: impl Into<Command>,
        proposal: Proposal,
    ) {
        self.proposals.insert(cx.propose(group, command), proposal);
    }

    /// Proposes the failure of nodes that gossip reports down and the ledger does not.
    fn declare_down(&mut self, cx: &mut Ctx<'_>, group: GroupId, cluster: &Cluster) {
        let up = cx.view.nodes().filter(|node| node.down.is_none() && node.id != cx.config.node);
        let down = up.filter(|node| cluster.is_down(node.id));
        let down: Vec<_> = down.map(|node| (node.id, node.incarnation)).collect();
        self.declaring_down.retain(|node, _at| down.iter().any(|(id, _)| id == node));
        for (node, incarnation) in down {
            if self.declaring_down.get(&node).is_none_or(|at| *at <= cx.now.mono) {
                self.declaring_down.insert(node, cx.now.mono + REPROPOSE_DELAY);
                let reason = format!("node {node} is down");
                let command = SystemCommand::NodeDown(NodeDown { node, incarnation, reason });
                self.propose(cx, group, command, Proposal::NodeDown(node));
            }
        }
    }

    /// Proposes to drop the records of agents that have been down or retired for a day.
    fn remove_absent_agents(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        if cx.now.mono < self.remove_agents_at {
            return;
        }
        self.remove_agents_at = cx.now.mono + REPROPOSE_DELAY;
        let (oldest, absent_ms) = (cx.view.system().oldest_absence(), AGENT_RETENTION_MS);
        if oldest.is_some_and(|at| at + Duration::from_millis(absent_ms) <= cx.ledger_time(group)) {
            let command = SystemCommand::RemoveAgents { absent_ms };
            self.propose(cx, group, command, Proposal::RemoveAgents);
        }
    }

    /// Proposes one adoption at a time. The next tick after its result finds the remaining ones.
    fn adopt(&mut self, cx: &mut Ctx<'_>, group: GroupId, placement: &mut Placement) {
        if self.adopting || !self.adoption_stale {
            return;
        }
        let Some(shard) = cx.view.group(group) else { return };
        // No task is placed while the scopes differ, so they must not wait for a stream of agents.
        let commands = self.adoptions.poll(cx.view.system(), shard).into_iter();
        let first = commands.min_by_key(|it| !matches!(it, ShardCommand::AdoptScopes { .. }));
        let Some(command) = first else {
            self.adoption_stale = false;
            return;
        };
        if let ShardCommand::AdoptAgents { agents, .. } = &command {
            // The adoption would end these leases too, but without the failure policy's plans.
            let mut lost = shard.fenced_by(agents);
            for attempt in &mut lost {
                let (lease, loss) = ((group, attempt.task, attempt.token), attempt.loss);
                let planned = self.plans.plan(cx, placement, lease, Ending::Lost(loss));
                attempt.plan = planned.map(|(plan, _wait)| plan);
                attempt.shared |= is_shared(cx, attempt.task);
                attempt.spares_suspect = true;
            }
            self.lose(cx, group, &lost);
        }
        self.adopting = true;
        self.propose(cx, group, command, Proposal::Adopt);
    }

    fn lose(&mut self, cx: &mut Ctx<'_>, group: GroupId, lost: &[LostAttempt]) {
        for batch in lost.chunks(LOSE_BATCH) {
            self.propose(cx, group, ShardCommand::Lose(batch.to_vec()), Proposal::Expire);
        }
    }

    fn expire(
        &mut self,
        cx: &mut Ctx<'_>,
        group: GroupId,
        cluster: &Cluster,
        placement: &mut Placement,
    ) {
        let now = cx.now.mono;
        let timers = [
            (&mut self.lease_timers, true, "no sign of life from its agent for the lease's term"),
            (&mut self.start_timers, false, "its agent did not start it within its start timeout"),
            (&mut self.run_timers, false, "the attempt ran longer than its run timeout"),
        ];
        let mut lost = Vec::new();
        for (timers, is_silence, reason) in timers {
            let leases = timers.rearm_expired(now, now + REPROPOSE_DELAY, EXPIRE_BATCH);
            for (task, token) in leases {
                let loss = if is_silence { silence(cx, cluster, task) } else { Loss::Timeout };
                let ending = if is_silence { Ending::Silent(loss) } else { Ending::Lost(loss) };
                match self.plans.plan(cx, placement, (group, task, token), ending) {
                    Some((_plan, wait)) if !wait.is_zero() => timers.set((task, token), now + wait),
                    planned => {
                        let (reason, plan) = (reason.to_owned(), planned.map(|(plan, _wait)| plan));
                        let shared = is_shared(cx, task);
                        lost.push(LostAttempt {
                            task,
                            token,
                            loss,
                            reason,
                            shared,
                            spares_suspect: true,
                            plan,
                        });
                    }
                }
            }
        }
        self.lose(cx, group, &lost);
        let Some(ledger) = cx.view.group(group) else { return };
        let leases = self.kv_leases.take_expired(now, ledger);
        if !leases.is_empty() {
            let command = ShardCommand::KvExpire(leases.clone());
            self.propose(cx, group, command, Proposal::KvExpire(leases));
        }
    }

    /// Proposes this node's limits on unfinished tasks, if the shard has others.
    fn set_limits(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        let logged = cx.view.group(group).map(|shard| shard.task_limits());
        if let Some(limits) = cx.config.task_limits.filter(|limits| Some(*limits) != logged)
            && !self.setting_limits
        {
            self.setting_limits = true;
            self.propose(cx, group, ShardCommand::SetLimits(limits), Proposal::Limits);
        }
    }

    /// Tells the shard of the raise, which it does not see. This precedes any sweep after the raise.
    fn announce_raise(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        if self.announcing > 0 || !cx.supports(FEATURE_LEVEL_SAFE_RUNS) {
            return;
        }

        let Some(shard) = cx.view.group(group) else { return };
        let commands = [
            (!shard.keeps_dead_letters()).then_some(ShardCommand::KeepDeadLetters),
            (!shard.keeps_events()).then_some(ShardCommand::KeepEvents),
        ];
        for command in commands.into_iter().flatten() {
            self.announcing += 1;
            self.propose(cx, group, command, Proposal::Raise);
        }
    }

    /// Proposes an entry that only advances ledger time, when a ledger deadline has passed.
    fn sweep(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        let Some(ledger) = cx.view.group(group) else { return };
        let now = cx.ledger_time(group);

        // A run waits for its timer. Other deadlines can wait for the next tick, and so share an entry.
        let timer = ledger.next_timer().filter(|due| *due > now);
        self.sweep_at = timer.map(|due| cx.now.mono + due.since(now));

        if !self.sweeping && ledger.next_due().is_some_and(|due| due <= now) {
            self.sweeping = true;
            self.propose(cx, group, ShardCommand::Sweep, Proposal::Sweep);
        }
    }
}

/// Proposes a registration. A worker that registers again counts as crashed, unless it has lost its
/// node. Its old incarnation is then retired first, so that its tasks are not charged for the
/// node's failure.
pub(super) fn register(
    cx: &mut Ctx<'_>,
    cluster: &Cluster,
    id: PendingId,
    (spec, command): (AgentSpec, Command),
) {
    // The log would answer with a conflict, which a worker takes as final.
    if !spec.hosted && cx.has_node_ended(spec.node, spec.node_incarnation) {
        let reason = format!("node {} was declared down, and is catching up; try again", spec.node);
        return cx.reject(id, RequestError::Unavailable(reason));
    }

    if let Some(before) = cx.view.system().agent_named(&spec.namespace, &spec.name)
        && !before.spec.hosted
        && before.retired.is_none()
        && (cx.view.system().is_detached(before)
            || before.spec.node != spec.node && !cluster.is_reachable(cx, before.spec.node))
    {
        let reason = format!("node {} is unreachable", before.spec.node);
        let retire = RetireAgent { agent: before.id, incarnation: before.incarnation, reason };
        cx.propose(GroupId::SYSTEM, SystemCommand::RetireAgent(retire));
    }
    cx.propose_for(id, command);
}

/// Attributes a silent lease to its worker, unless the heartbeats stopped because of a node.
fn silence(cx: &Ctx<'_>, cluster: &Cluster, task: TaskId) -> Loss {
    let agent = cx.view.lease(task).and_then(|lease| cx.view.agent(lease.agent));
    let is_worker = agent.is_some_and(|agent| {
        !agent.spec.hosted
            && !cx.view.system().is_detached(agent)
            && cluster.is_reachable(cx, agent.spec.node)
    });
    if is_worker { Loss::Worker } else { Loss::Node }
}

/// Whether a task's agent holds other leases, in any shard.
fn is_shared(cx: &Ctx<'_>, task: TaskId) -> bool {
    cx.view.lease(task).is_some_and(|lease| cx.view.leases_count(lease.agent) > 1)
}
