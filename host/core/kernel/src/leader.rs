//! The state and duties of a group's leader, all of which are dropped when it steps down.
//!
//! The system group's leader proposes that nodes are down. A shard's leader assigns tasks, expires
//! leases, fires schedules, and copies the system group's decisions into its shard ("adoption").
//!
//! Lease timers exist only in the leader's memory: heartbeats never enter the log, only expiries
//! do. A task with a start timeout has a second timer, from its lease until its agent reports the
//! start. An external worker's task has a third for its run timeout, which a node enforces itself
//! for hosted agents. Either timeout counts as a lost attempt, not as a failure. A new leader
//! restarts all timers in full, unless its predecessor hands them over. They are monotonic, so wall
//! clock jumps do not affect them.

mod archiver;
mod assign;
mod attempts;
mod candidates;
mod courier;
mod credits;
mod duties;
mod handover;
mod kv_leases;
mod placement;
mod results;
mod resumer;
mod round;
mod round_timers;
mod schedules;
mod thawer;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_dispatch::{PerScope, Recorder, Scopes, Versions};
use quorate_ledger::Adoptions;
use quorate_types::deadlines::Deadlines;
use quorate_types::kv::{LeaseId, group_of_lease};
use quorate_types::view::LeaseView;
use quorate_types::{
    AgentId, EventKind, GroupId, Incarnation, Index, NodeId, Reply, Request, RequestError, TaskId,
    TaskState, Term, Time, Token,
};

use self::archiver::Archivers;
use self::attempts::Plans;
use self::courier::Courier;
use self::credits::Offers;
use self::duties::Proposal;
use self::handover::{Inbox, Renewals, TRANSFER_MAX, shorten};
use self::kv_leases::KvLeases;
use self::placement::Placement;
use self::resumer::Resumer;
use self::round_timers::RoundTimers;
use self::schedules::Scheduler;
use self::thawer::Thawer;
use crate::cluster::Cluster;
use crate::context::{Ctx, lease_ended};
use crate::frame::{ControlFrame, LeaseTimes, Timer};
use crate::io::{KernelConfig, Ticket};
use crate::message::{PendingId, PlacementLoad, ToLeader};

/// An expiry or a node's failure is proposed again if it has not committed after this long.
const REPROPOSE_DELAY: Duration = Duration::from_millis(500);
/// The default run timeout of a task whose results are compared: ten minutes.
const COMPARED_RUN_MS: u64 = 600_000;

#[derive(Debug, Default)]
struct LedGroup {
    term: Term,
    lease_timers: Deadlines<(TaskId, Token)>,
    start_timers: Deadlines<(TaskId, Token)>,
    run_timers: Deadlines<(TaskId, Token)>,
    kv_leases: KvLeases,
    renewals: Renewals,
    /// A step-down before this time is the result of a planned transfer.
    transferring_until: Time,
    plans: Plans,
    proposals: BTreeMap<Ticket, Proposal>,
    adoptions: Adoptions,
    adopting: bool,
    /// Whether the system group may have decided something that this shard has not adopted.
    adoption_stale: bool,
    sweeping: bool,
    /// The time at which the next timer of a workflow is due.
    sweep_at: Option<Time>,
    setting_limits: bool,
    /// The commands in the log that tell the shard of the raise.
    announcing: usize,
    scheduler: Scheduler,
    archivers: Archivers,
    thawer: Thawer,
    courier: Courier,
    resumer: Resumer,
    /// The earliest time at which the removal of absent agents is proposed again.
    remove_agents_at: Time,
    /// Nodes proposed as down, and when to propose that again.
    declaring_down: BTreeMap<NodeId, Time>,
    paused_until: Option<Time>,
    /// Nodes already reported for a result that differs from the majority's.
    outvoted: BTreeSet<NodeId>,
}

impl LedGroup {
    fn poll_timeout(&self) -> Option<Time> {
        let timers =
            [&self.lease_timers, &self.start_timers, &self.run_timers].map(Deadlines::earliest);
        let others = [
            self.declaring_down.values().min().copied(),
            self.sweep_at,
            self.kv_leases.poll_timeout(),
            self.scheduler.poll_timeout(),
            self.courier.poll_timeout(),
            self.resumer.poll_timeout(),
            self.thawer.poll_timeout(),
        ];
        self.paused_until.or(timers.into_iter().chain(others).flatten().min())
    }

    fn renew(&mut self, cx: &Ctx<'_>, lease: &LeaseView) {
        self.renewals.note(cx.now.mono, Timer::Lease(lease.task, lease.token));
        self.restart_lease_timer(cx, lease);
    }

    fn restart_lease_timer(&mut self, cx: &Ctx<'_>, lease: &LeaseView) {
        let until = cx.now.mono + Duration::from_millis(lease.term_ms);
        self.lease_timers.set((lease.task, lease.token), until);
    }

    /// Tells all peers the time left on each timer. The caller must renew nothing afterwards.
    fn hand_over(&self, cx: &mut Ctx<'_>, group: GroupId) {
        let tasks = [
            (&self.lease_timers, Timer::Lease as fn(TaskId, Token) -> Timer),
            (&self.start_timers, Timer::Start),
            (&self.run_timers, Timer::Run),
        ];
        let tasks = tasks.into_iter().flat_map(|(timers, timer)| {
            timers.iter().map(move |((task, token), at)| (timer(task, token), at))
        });
        let keys = self.kv_leases.timers().map(|(lease, at)| (Timer::Key(lease), at));
        for times in LeaseTimes::of((group, self.term), cx.now.mono, tasks.chain(keys)) {
            let frame = ControlFrame::LeaseTimes(times);
            cx.state.connected.iter().for_each(|peer| cx.send_control(*peer, &frame));
        }
    }

    /// Continues the previous leader's timers.
    fn take_over(&mut self, now: Time, timers: Vec<(Timer, u64)>) {
        for (timer, left_ms) in timers {
            let (timers, lease) = match timer {
                _ if !self.renewals.is_untouched(now, timer) => continue,
                Timer::Lease(task, token) => (&mut self.lease_timers, (task, token)),
                Timer::Start(task, token) => (&mut self.start_timers, (task, token)),
                Timer::Run(task, token) => (&mut self.run_timers, (task, token)),
                Timer::Key(lease) => {
                    self.kv_leases.shorten(now, lease, left_ms);
                    continue;
                }
            };
            shorten(timers, lease, now, left_ms);
        }
    }

    fn start_timers(&mut self, cx: &Ctx<'_>, lease: &LeaseView) {
        self.restart_lease_timer(cx, lease);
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
    placement: Placement,
    round_timers: RoundTimers,
    offers: Offers,
    handovers: Inbox,
    /// Leases granted under this node's leadership since the node started.
    leases_granted: u64,
}

impl Leader {
    pub(crate) fn new(config: &KernelConfig, versions: &Versions) -> Self {
        Self {
            groups: BTreeMap::new(),
            placement: Placement::new(config, versions),
            round_timers: RoundTimers::default(),
            offers: Offers::default(),
            handovers: Inbox::default(),
            leases_granted: 0,
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let groups = self.groups.values().filter_map(LedGroup::poll_timeout);
        let others = [self.round_timers.poll_timeout(), self.placement.pools.poll_timeout()];
        groups.chain(others.into_iter().flatten()).min()
    }

    pub(crate) const fn leases_granted(&self) -> u64 {
        self.leases_granted
    }

    pub(crate) fn take_load(&mut self) -> PlacementLoad {
        self.placement.take_load()
    }

    pub(crate) fn erase_decisions(&mut self) {
        self.placement.recorder.values_mut().for_each(Recorder::clear);
    }

    pub(crate) fn recorder(&self) -> &PerScope<Recorder> {
        &self.placement.recorder
    }

    pub(crate) fn receive(&mut self, cx: &mut Ctx<'_>, cluster: &Cluster, message: ToLeader) {
        match message {
            ToLeader::RenewTask(id, group, task, token) => {
                self.renew_task(cx, id, group, task, token)
            }
            ToLeader::RenewKvLease(id, lease) => match (id, self.renew_kv_lease(cx, lease)) {
                (Some(id), Ok(ttl_ms)) => cx.reply(id, Reply::Renewed(ttl_ms)),
                (Some(id), Err(error)) => cx.reject(id, error),
                (None, _) => {}
            },
            ToLeader::EndAttempt(report) => self.end_attempt(cx, report),
            ToLeader::Delivered(shipment, is_committed) => {
                if let Some(led) = self.groups.get_mut(&shipment.from) {
                    led.courier.on_result(cx.now.mono, shipment, is_committed);
                }
            }
            ToLeader::FinishAttempts(request, namespace, attempts) => {
                self.finish_attempts(cx, request, namespace, attempts);
            }
            ToLeader::Register(id, registration) => {
                duties::register(cx, cluster, id, *registration);
            }
            ToLeader::Transferring(group) => {
                if let Some(led) = self.groups.get_mut(&group) {
                    led.transferring_until = cx.now.mono + TRANSFER_MAX;
                }
            }
        }
    }

    pub(crate) fn step_up(&mut self, cx: &Ctx<'_>, group: GroupId, term: Term) {
        tracing::info!(node = %cx.config.node, %group, %term, "became leader");
        let renewals = Renewals::starting(cx.now.mono);
        let mut led = LedGroup { term, renewals, adoption_stale: true, ..LedGroup::default() };
        if let Some(ledger) = cx.view.group(group) {
            led.kv_leases.sync(cx.now.mono, ledger);
            ledger.leases().for_each(|lease| led.start_timers(cx, &lease));
        }
        self.groups.insert(group, led);
        self.invalidate_placement();
    }

    pub(crate) fn step_down(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        tracing::info!(node = %cx.config.node, %group, "lost leadership");
        if let Some(led) = self.groups.remove(&group) {
            if cx.now.mono < led.transferring_until {
                led.hand_over(cx, group);
            }
            for proposal in led.proposals.into_values() {
                if let Proposal::Assign(batch) = proposal {
                    self.placement.on_assigned(cx, batch, &[]);
                }
            }
            self.placement.abandon(cx, group);
        }
        self.invalidate_placement();
        if self.groups.is_empty() {
            self.offers.clear();
            (self.round_timers, self.placement.vacancies) = Default::default();
            // The policy state would go stale while another node sees the outcomes.
            self.placement.pools.clear();
        }
    }

    /// Hands over the timers of every group, before the node stops and Raft transfers the groups.
    pub(crate) fn hand_over_all(&mut self, cx: &mut Ctx<'_>) {
        std::mem::take(&mut self.groups).iter().for_each(|(group, led)| led.hand_over(cx, *group));
    }

    pub(crate) fn on_lease_times(&mut self, cx: &Ctx<'_>, times: LeaseTimes) {
        if cx.view.group(times.group).is_some() {
            self.handovers.push(cx.now.mono, times);
        }
    }

    pub(crate) fn set_versions(&mut self, cx: &Ctx<'_>, versions: &Versions, scopes: &Scopes) {
        self.placement.set_versions(cx.now.mono, versions, scopes);
        self.invalidate_placement();
    }

    pub(crate) fn reopen_pools(&mut self, digest: quorate_types::Digest) {
        self.placement.pools.close_users_of(digest);
    }

    pub(crate) fn tick_pools(&mut self, cx: &Ctx<'_>) {
        let (source, seed) = (&cx.state.source, cx.config.seed);
        self.placement.pools.tick(cx.now.mono, |policy, state| source.open(policy, seed, state));
    }

    /// Makes the next tick look for assignable tasks.
    pub(crate) const fn invalidate_placement(&mut self) {
        self.round_timers.invalidate();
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
        if events.is_empty() {
            self.round_timers.retain_tasks(|task| cx.view.timeouts(task).is_some());
        }
        for event in events {
            let EventKind::Task { task, state, agent, .. } = event else { continue };
            if let (TaskState::Leased, Some(agent)) = (state, agent) {
                self.offers.on_granted(*agent, (group, index));
                if !self.groups.contains_key(&group) {
                    self.round_timers.on_claimed(*agent);
                }
            }
            self.round_timers.on_task_event(*task);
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
        led.plans.on_task_event(task);
        if state == TaskState::Leased {
            if let Some(lease) = cx.view.lease(task) {
                led.start_timers(cx, &lease);
            }
            self.leases_granted += 1;
        }
        let attested = cx.view.last_attested_token(task);
        self.placement.on_task_event(cx, (task, state), attested);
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
            self.placement.vacancies.reconsider(agent);
            self.invalidate_placement();
        }
    }

    /// Notes that a worker asks for no work, as while it drains, or that it asks again.
    pub(crate) fn on_worker_paused(&mut self, worker: (AgentId, Incarnation), is_paused: bool) {
        self.offers.set_paused(worker, is_paused);
        self.invalidate_placement();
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
            return cx.reject(id, lease_ended(task, token));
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
        led.renewals.note(cx.now.mono, Timer::Key(lease));
        if led.kv_leases.renew(cx.now.mono, lease, ttl_ms) { Ok(ttl_ms) } else { Err(gone()) }
    }

    /// The number of times that placement has computed an agent's capacity since the last call.
    #[cfg(test)]
    pub(crate) fn take_examined(&mut self) -> usize {
        std::mem::take(&mut self.placement.vacancies.examined)
    }

    #[cfg(test)]
    pub(crate) fn pools(&mut self) -> &mut quorate_dispatch::Pools {
        &mut self.placement.pools
    }
}
