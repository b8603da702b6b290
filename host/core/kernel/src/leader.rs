//! The state and duties of a group's leader, all of which are dropped when it steps down.
//!
//! The system group's leader proposes that nodes are down. A shard's leader assigns tasks, expires
//! leases, and copies the system group's decisions into its shard ("adoption").
//!
//! Lease timers exist only in the leader's memory: heartbeats never enter the log, only expiries
//! do. A task with a start timeout has a second timer, from its lease until its agent reports the
//! start. An external worker's task has a third for its run timeout, which a node enforces itself
//! for hosted agents. Either timeout counts as a lost attempt, not as a failure. A new leader
//! restarts all timers in full. They are monotonic, so wall clock jumps do not affect them.

mod credits;
mod duties;
mod kv_leases;
mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_dispatch::{PolicyRef, Recorder, Versions};
use quorate_types::deadlines::Deadlines;
use quorate_types::kv::{LeaseId, group_of_lease};
use quorate_types::view::LeaseView;
use quorate_types::{
    AgentId, EventKind, GroupId, Incarnation, Index, NodeId, Reply, Request, RequestError, TaskId,
    TaskState, Term, Time, Token,
};

use self::credits::Offers;
use self::duties::Proposal;
use self::kv_leases::KvLeases;
use self::placement::{Placement, TaskBalancer};
use crate::context::Ctx;
use crate::io::{KernelConfig, Ticket};
use crate::message::{PendingId, ToLeader};

/// An expiry or a node's failure is proposed again if it has not committed after this long.
const REPROPOSE_DELAY: Duration = Duration::from_millis(500);
/// The default run timeout of a task whose results are compared: ten minutes.
const COMPARED_RUN_MS: u64 = 600_000;

#[derive(Debug, Default)]
struct LedGroup {
    lease_timers: Deadlines<(TaskId, Token)>,
    start_timers: Deadlines<(TaskId, Token)>,
    run_timers: Deadlines<(TaskId, Token)>,
    kv_leases: KvLeases,
    placement: Placement,
    proposals: BTreeMap<Ticket, Proposal>,
    adopting: bool,
    /// Whether the system group may have decided something that this shard has not adopted.
    adoption_stale: bool,
    sweeping: bool,
    /// Nodes proposed as down, and when to propose that again.
    declaring_down: BTreeMap<NodeId, Time>,
    paused_until: Option<Time>,
    leases_granted: u64,
    /// Nodes already reported for a result that differs from the majority's.
    outvoted: BTreeSet<NodeId>,
}

impl LedGroup {
    fn poll_timeout(&self) -> Option<Time> {
        let timers =
            [&self.lease_timers, &self.start_timers, &self.run_timers].map(Deadlines::earliest);
        let down = self.declaring_down.values().min().copied();
        let others = [down, self.placement.poll_timeout(), self.kv_leases.poll_timeout()];
        self.paused_until.or(timers.into_iter().chain(others).flatten().min())
    }

    fn renew(&mut self, cx: &Ctx<'_>, lease: &LeaseView) {
        let until = cx.now.mono + Duration::from_millis(lease.term_ms);
        self.lease_timers.set((lease.task, lease.token), until);
    }

    fn start_timers(&mut self, cx: &Ctx<'_>, lease: &LeaseView) {
        self.renew(cx, lease);
        let Some(timeouts) = cx.view.timeouts(lease.task) else { return };
        let after = |ms: u64| cx.now.mono + Duration::from_millis(ms);
        if let Some(ms) = timeouts.start_ms {
            self.start_timers.set((lease.task, lease.token), after(ms));
        }
        // An agent that this node's view lacks is treated as external. A compared task is always
        // timed here, because a Byzantine node could hold its lease forever.
        let external = cx.view.agent(lease.agent).is_none_or(|agent| !agent.spec.hosted);
        let compared = cx.view.is_compared(lease.task);
        let run_ms = timeouts.run_ms.or(compared.then_some(COMPARED_RUN_MS));
        if let Some(ms) = run_ms.filter(|_ms| external || compared) {
            self.run_timers.set((lease.task, lease.token), after(ms));
        }
    }

    /// Audits each node whose result differs from the accepted one, once per leadership.
    fn report_outvoted(&mut self, cx: &mut Ctx<'_>, task: TaskId) {
        let Some(record) = cx.view.task(task) else { return };
        let outvoted = record.found.iter().filter(|result| record.is_outvoted(result));
        for node in outvoted.map(|result| result.witness.node) {
            if self.outvoted.insert(node) {
                // This text is replicated in the audit log.
                let reason = format!(
                    "it has signed another result for a deterministic task than the nodes that agree; see: \
                     quorate task get {task}"
                );
                tracing::warn!(%node, %task, "a node's task result differs from the majority's");
                cx.report(Request::AuditDenial { subject: node.to_string(), reason });
            }
        }
    }
}

pub(crate) struct Leader {
    groups: BTreeMap<GroupId, LedGroup>,
    policy: PolicyRef,
    balancer: TaskBalancer,
    offers: Offers,
}

impl Leader {
    pub(crate) fn new(config: &KernelConfig, versions: &Versions) -> Self {
        let (policy, balancer) = (versions.active.clone(), TaskBalancer::new(config, versions));
        Self { groups: BTreeMap::new(), policy, balancer, offers: Offers::default() }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let groups = self.groups.values().filter_map(LedGroup::poll_timeout);
        groups.chain(self.balancer.pools.poll_timeout()).min()
    }

    pub(crate) fn leases_granted(&self) -> u64 {
        self.groups.values().map(|led| led.leases_granted).sum()
    }

    pub(crate) fn recorder(&self) -> &Recorder {
        &self.balancer.recorder
    }

    pub(crate) fn receive(&mut self, cx: &mut Ctx<'_>, message: ToLeader) {
        match message {
            ToLeader::RenewTask(id, group, task, token) => {
                self.renew_task(cx, id, group, task, token)
            }
            ToLeader::RenewKvLease(id, lease) => match (id, self.renew_kv_lease(cx, lease)) {
                (Some(id), Ok(ttl_ms)) => cx.reply(id, Reply::Renewed(ttl_ms)),
                (Some(id), Err(error)) => cx.reject(id, error),
                (None, _) => {}
            },
        }
    }

    pub(crate) fn step_up(&mut self, cx: &Ctx<'_>, group: GroupId, term: Term) {
        tracing::info!(node = %cx.config.node, %group, %term, "became leader");
        let mut led = LedGroup { adoption_stale: true, ..LedGroup::default() };
        led.placement.invalidate();
        if let Some(ledger) = cx.view.group(group) {
            led.kv_leases.sync(cx.now.mono, ledger);
            ledger.leases().for_each(|lease| led.start_timers(cx, &lease));
        }
        self.groups.insert(group, led);
    }

    pub(crate) fn step_down(&mut self, cx: &Ctx<'_>, group: GroupId) {
        tracing::info!(node = %cx.config.node, %group, "lost leadership");
        if let Some(led) = self.groups.remove(&group) {
            led.placement.abandon(&mut self.balancer);
            for proposal in led.proposals.into_values() {
                if let Proposal::Assign(batch) = proposal {
                    batch.abandon(&mut self.balancer);
                }
            }
        }
        if self.groups.is_empty() {
            self.offers = Offers::default();
            // The policy state would go stale while another node sees the outcomes.
            self.reopen_pools();
        }
    }

    pub(crate) fn set_versions(&mut self, cx: &Ctx<'_>, versions: &Versions) {
        self.balancer.pools.set_versions(cx.now.mono, versions);
        self.policy = versions.active.clone();
        self.invalidate_placement();
    }

    pub(crate) fn reopen_pools(&mut self) {
        self.balancer.pools.clear();
    }

    pub(crate) fn tick_pools(&mut self, cx: &Ctx<'_>) {
        let (source, seed) = (&cx.state.source, cx.config.seed);
        self.balancer.pools.tick(cx.now.mono, |policy, state| source.open(policy, seed, state));
    }

    /// Makes every shard look for assignable tasks at the next tick.
    pub(crate) fn invalidate_placement(&mut self) {
        self.groups.values_mut().for_each(|led| led.placement.invalidate());
    }

    /// Tracks the leases that the entries of any group granted or ended.
    pub(crate) fn on_applied(
        &mut self,
        cx: &mut Ctx<'_>,
        (group, index): (GroupId, Index),
        events: &[EventKind],
        agents_changed: bool,
    ) {
        if self.groups.is_empty() {
            return;
        }
        // Any entry may free a slot, or change what another shard has ready.
        self.invalidate_placement();
        let is_policy = |event: &EventKind| matches!(event, EventKind::Policy { .. });
        let may_need_adoption = agents_changed || events.is_empty() || events.iter().any(is_policy);
        if may_need_adoption && group == GroupId::SYSTEM {
            self.groups.values_mut().for_each(|led| led.adoption_stale = true);
        }
        for event in events {
            let EventKind::Task { task, state, agent, .. } = event else { continue };
            if let (TaskState::Leased, Some(agent)) = (state, agent) {
                self.offers.on_granted(*agent, (group, index));
            }
            self.on_task_event(cx, group, *task, *state);
        }
        if let (Some(led), Some(ledger)) = (self.groups.get_mut(&group), cx.view.group(group)) {
            led.kv_leases.sync(cx.now.mono, ledger);
        }
    }

    fn on_task_event(&mut self, cx: &mut Ctx<'_>, group: GroupId, task: TaskId, state: TaskState) {
        let Some(led) = self.groups.get_mut(&group) else { return };
        for timers in [&mut led.lease_timers, &mut led.start_timers, &mut led.run_timers] {
            timers.cancel_range((task, Token(0))..=(task, Token(u64::MAX)));
        }
        if state == TaskState::Leased {
            if let Some(lease) = cx.view.lease(task) {
                led.start_timers(cx, &lease);
            }
            led.leases_granted += 1;
        }
        let attested = cx.view.last_attested_token(task);
        led.placement.on_task_event(&mut self.balancer, cx.now.mono, (task, state), attested);
        if state == TaskState::Completed && attested.is_some() {
            led.report_outvoted(cx, task);
        }
    }

    /// Renews all task leases of these agents.
    pub(crate) fn on_heartbeat(&mut self, cx: &Ctx<'_>, agents: &[(AgentId, Incarnation)]) {
        for (group, led) in &mut self.groups {
            let Some(ledger) = cx.view.group(*group) else { continue };
            for (agent, incarnation) in agents {
                let held = ledger.leases_of(*agent).filter(|one| one.incarnation == *incarnation);
                held.for_each(|lease| led.renew(cx, &lease));
            }
        }
    }

    pub(crate) fn on_started(&mut self, cx: &Ctx<'_>, leases: &[(TaskId, Token)]) {
        for lease in leases {
            let group = cx.config.layout.group_of_task(lease.0);
            if let Some(led) = group.and_then(|group| self.groups.get_mut(&group)) {
                led.start_timers.cancel(*lease);
            }
        }
    }

    pub(crate) fn on_offer(
        &mut self,
        cx: &Ctx<'_>,
        agent: AgentId,
        offer: (Incarnation, u32),
        as_of: &[(GroupId, Index)],
    ) {
        if !self.groups.is_empty() {
            self.offers.replace(cx.now.mono, agent, offer, as_of);
            self.invalidate_placement();
        }
    }

    fn renew_task(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        group: GroupId,
        task: TaskId,
        token: Token,
    ) {
        let Some(lease) = cx.view.lease(task).filter(|lease| lease.token == token) else {
            let reason = format!("lease {token} of task {task} has ended; poll for a new lease");
            return cx.reject(id, RequestError::Conflict(reason));
        };
        if let Some(led) = self.groups.get_mut(&group) {
            led.renew(cx, &lease);
            // A renewal shows that the agent has started.
            led.start_timers.cancel((task, token));
        }
        cx.reply(id, Reply::Renewed(lease.term_ms));
    }

    fn renew_kv_lease(&mut self, cx: &Ctx<'_>, lease: LeaseId) -> Result<u64, RequestError> {
        let gone = || RequestError::NotFound(format!("lease {lease} (expired or revoked)"));
        let group = group_of_lease(cx.config.layout, lease);
        let ledger = cx.view.group(group).ok_or_else(gone)?;
        let ttl_ms = ledger.kv_lease_ttl(lease).ok_or_else(gone)?;
        let Some(led) = self.groups.get_mut(&group) else {
            return Err(RequestError::Unavailable("the leader changed".to_owned()));
        };
        led.kv_leases.sync(cx.now.mono, ledger);
        if led.kv_leases.renew(cx.now.mono, lease, ttl_ms) { Ok(ttl_ms) } else { Err(gone()) }
    }

    #[cfg(test)]
    pub(crate) fn pools(&mut self) -> &mut quorate_dispatch::Pools {
        &mut self.balancer.pools
    }
}
