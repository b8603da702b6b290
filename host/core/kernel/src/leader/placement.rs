//! Task placement. The leader runs the policy before it proposes, and the log carries the decision,
//! so followers never run it.
//!
//! This file tracks assignments from the policy's pick until their leases end, for all shards that
//! this node leads. [`super::round`] decides which tasks are assigned, and in which order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_dispatch::{
    CachedPool, Candidate, Choice, ChoiceToken, PerScope, PolicyRef, Pool, PoolId, Pools, Recorder,
    ScopeId, Scopes, Versions, WorkItem,
};
use quorate_ledger::{AssignError, Assignment, Claims, Ledger, ReadyTask};
use quorate_policy::{Outcome, Snapshot};
use quorate_types::attestation::Attester;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::member::key_of_peer;
use quorate_types::replay::WorkKind;
use quorate_types::routing::hash_key;
use quorate_types::time::micros;
use quorate_types::{
    AgentId, GroupId, NodeId, Payload, Requirements, TaskId, TaskState, Time, Token,
};

use super::candidates::Vacancies;
use crate::context::Ctx;
use crate::io::KernelConfig;
use crate::message::PlacementLoad;
use crate::routing::Routing;

/// A task that is this old when it is assigned is part of a backlog.
const BACKLOG_AGE: Duration = Duration::from_millis(100);

/// A policy's choice whose outcome is not known yet.
#[derive(Debug)]
struct Pick {
    agent: AgentId,
    /// The slots that the task takes: all of the agent's if it runs alone, and otherwise one.
    slots: u32,
    /// Whether the attempt is a probe of a half-open breaker, whose result is still to be reported.
    probe: bool,
    /// The scope of the failure policy that knows the attempt.
    failure_scope: ScopeId,
    pool: PoolId,
    /// The scope of the balancer.
    scope: ScopeId,
    decided: ChoiceToken,
    /// The choice's number in the recorder, if it was recorded.
    recorded: Option<u64>,
}

/// The policy's answer for one task.
pub(super) enum Answer {
    Agent(Choice),
    /// The policy wants none of the agents for this task.
    Declined,
    /// The chosen agent, if any was shown, cannot take the task now.
    Unfit(Option<AgentId>),
}

/// The assignments of one log entry.
#[derive(Debug, Default)]
pub(super) struct AssignBatch {
    pub(super) assignments: Vec<Assignment>,
    picks: Vec<Pick>,
    /// The number of tasks that come from a backlog.
    backlogged: usize,
}

pub(super) struct Placement {
    policy: PolicyRef,
    pub(super) pools: Pools,
    pub(super) recorder: PerScope<Recorder>,
    pub(super) vacancies: Vacancies,
    /// Tasks whose assignment is proposed. The view still shows them as ready.
    in_flight: BTreeSet<TaskId>,
    /// Slots that the assignments in flight will take.
    reserved: BTreeMap<AgentId, u32>,
    /// Picks whose leases are running, with their start times.
    running: BTreeMap<TaskId, (Token, Pick, Time)>,
    load: PlacementLoad,
}

impl Placement {
    pub(super) fn new(config: &KernelConfig, versions: &Versions) -> Self {
        let mut recorder = Recorder::of(WorkKind::Task);
        if !config.records_decisions {
            recorder.disable();
        }
        Self {
            policy: versions.active.clone(),
            pools: versions.clone().into(),
            recorder: PerScope::new(recorder),
            vacancies: Vacancies::default(),
            in_flight: BTreeSet::new(),
            reserved: BTreeMap::new(),
            running: BTreeMap::new(),
            load: PlacementLoad::default(),
        }
    }

    pub(super) fn set_versions(&mut self, now: Time, versions: &Versions, scopes: &Scopes) {
        self.pools.set_versions(now, versions);
        self.pools.set_scopes(now, scopes);
        self.recorder.set_scopes(scopes);
        self.policy = versions.active.clone();
    }

    /// Whether both the shard and this node have adopted the active policies.
    pub(super) fn can_assign(&self, shard: &Ledger) -> bool {
        shard.assigns_under(self.policy.epoch)
            && shard.adopted_scopes().eq(self.pools.scopes().active())
    }

    pub(super) fn is_in_flight(&self, task: TaskId) -> bool {
        self.in_flight.contains(&task)
    }

    /// The claims of a shard's assignments in flight.
    pub(super) fn claims(&self, shard: &Ledger) -> Claims {
        shard.claims(self.in_flight.iter().copied())
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn take_load(&mut self) -> PlacementLoad {
        let load = PlacementLoad { leased: self.running.len(), ..self.load };
        (self.load.assigned, self.load.batches) = (0, 0);
        load
    }

    pub(super) fn reserved(&self, agent: AgentId) -> u32 {
        self.reserved.get(&agent).copied().unwrap_or(0)
    }

    /// Shows the policy these agents, each with its free slots, for the next `tasks` choices.
    pub(super) fn show(
        &mut self,
        cx: &Ctx<'_>,
        wanted: &Arc<Requirements>,
        agents: Vec<(Candidate, u32)>,
        tasks: usize,
    ) -> PoolId {
        let instance = |policy: &PolicyRef, state: Option<&Snapshot>| {
            cx.state.source.open(policy, cx.config.seed, state)
        };
        let create = |versions: &Versions| Pool::new(versions, 1, instance);
        let id = self.pools.find(wanted).unwrap_or_else(|| self.pools.create(wanted, create));
        let Some(CachedPool { pool, .. }) = self.pools.activate(id, instance) else { return id };
        for (candidate, free) in &agents {
            pool.set_in_flight(candidate.agent, candidate.capacity.saturating_sub(*free));
        }
        pool.set(agents.into_iter().map(|(candidate, _free)| candidate).collect());
        pool.expect(tasks);
        pool.retain_agents(|agent, _open| cx.view.agent(agent).is_some());
        id
    }

    /// Whether a pool's policy is one that can decline a task.
    pub(super) fn may_decline(&mut self, id: PoolId) -> bool {
        self.pools.of(id).is_some_and(|pool| pool.inputs_for(&WorkItem::default()).is_some())
    }

    /// Asks the policy for one of the agents last shown, which must still be one that `fits`.
    pub(super) fn choose(
        &mut self,
        id: PoolId,
        work: &WorkItem<'_>,
        fits: impl FnOnce(AgentId) -> bool,
    ) -> Answer {
        let Some(pool) = self.pools.of(id) else { return Answer::Unfit(None) };
        match pool.choose_for(work, 0) {
            Some(choice) if fits(choice.candidate.agent) => Answer::Agent(choice),
            Some(choice) => {
                pool.close(choice.decided, 0, Outcome::Unused);
                Answer::Unfit(Some(choice.candidate.agent))
            }
            None if pool.inputs_for(work).is_some() => Answer::Declined,
            None => Answer::Unfit(None),
        }
    }

    /// Adds the assignment of a choice to a shard's batch.
    pub(super) fn assign(
        &mut self,
        (cx, routing): (&mut Ctx<'_>, &mut Routing),
        (shard, task): (&Ledger, &ReadyTask),
        (wanted, id): (&Arc<Requirements>, PoolId),
        choice: &Choice,
        work: &WorkItem<'_>,
        batch: &mut AssignBatch,
    ) {
        let scope = self.pools.scopes().id_for(wanted);
        let Some(pool) = self.pools.of(id) else { return };
        let Candidate { agent, incarnation, node, capacity, .. } = choice.candidate;
        let is_compared = shard.is_compared(task.id);
        let attester = is_compared.then(|| attester(cx, node)).flatten();
        if is_compared && attester.is_none() {
            return pool.close(choice.decided, 0, Outcome::Unused);
        }
        let tie = shard.run_versions(task.id).tie;
        let profile = cx.view.agent(agent).map(|agent| &agent.profile);
        let handler = profile.map(|profile| profile.handler(wanted.capabilities.names(), tie));
        let handler = handler.unwrap_or_default();
        let assignment = Assignment {
            task: task.id,
            agent,
            incarnation,
            policy_epoch: choice.epoch,
            policy: pool.active().name.clone(),
            fallback: choice.fallback,
            candidates: choice.candidates,
            load: choice.reading,
            term_ms: lease_ttl_ms(shard, task.id, cx.config.lease_ttl),
            attester,
            version: handler.version.map(str::to_owned),
            pauses: handler.always_pauses,
            pauses_once_begun: cx.supports(FEATURE_LEVEL_SAFE_RUNS) && !handler.never_pauses,
            checks_replay: handler.checks_replay,
        };
        trace_assignment(cx, &assignment);
        let slots = if task.alone { capacity } else { 1 };
        self.in_flight.insert(task.id);
        *self.reserved.entry(agent).or_default() += slots;
        routing.count_choice(scope, choice);
        let recorder = self.recorder.get_mut(scope);
        let recorded = recorder.and_then(|recorder| recorder.decided(wanted, pool, choice, work));
        let failure_scope = cx.failures.scope_of(wanted);
        let probe = cx.failures.in_scope(failure_scope).started(cx.now.mono, agent);
        let decided = choice.decided;
        if task.created + BACKLOG_AGE <= cx.civil_time(shard.group()) {
            batch.backlogged += 1;
            self.load.assigning += 1;
        }
        batch.assignments.push(assignment);
        batch.picks.push(Pick {
            agent,
            slots,
            probe,
            failure_scope,
            pool: id,
            scope,
            decided,
            recorded,
        });
    }

    /// Handles the result of a proposed batch. `tokens` is empty if the proposal failed.
    pub(super) fn on_assigned(
        &mut self,
        cx: &mut Ctx<'_>,
        batch: AssignBatch,
        tokens: &[Result<Token, AssignError>],
    ) {
        self.load.assigning -= batch.backlogged;
        self.load.assigned += tokens.len();
        self.load.batches += usize::from(!tokens.is_empty());
        for (at, (assignment, pick)) in batch.assignments.iter().zip(batch.picks).enumerate() {
            let task = assignment.task;
            self.in_flight.remove(&task);
            self.vacancies.reconsider(pick.agent);
            if let Some(count) = self.reserved.get_mut(&pick.agent) {
                *count -= pick.slots;
                if *count == 0 {
                    self.reserved.remove(&pick.agent);
                }
            }
            // A later entry may already have ended the lease.
            match (tokens.get(at), cx.view.lease(task)) {
                (Some(Ok(token)), Some(lease)) if lease.token == *token => {
                    self.running.insert(task, (*token, pick, cx.now.mono));
                }
                _ => self.close(cx, pick, 0, Outcome::Unused),
            }
        }
    }

    /// The start of a task's attempt, unless an earlier leader assigned it.
    pub(super) fn started_at(&self, task: TaskId) -> Option<Time> {
        self.running.get(&task).map(|(_token, _pick, started)| *started)
    }

    /// The scope of the failure policy under which this leader started a task's attempt.
    pub(super) fn failure_scope(&self, task: TaskId) -> Option<ScopeId> {
        self.running.get(&task).map(|(_token, pick, _started)| pick.failure_scope)
    }

    /// Returns whether a task's attempt is a probe, whose result the caller must then report.
    pub(super) fn take_probe(&mut self, task: TaskId) -> bool {
        self.running.get_mut(&task).is_some_and(|(_, pick, _)| std::mem::take(&mut pick.probe))
    }

    /// Reports the end of a lease to the policies. For a task whose results are compared,
    /// `attested` is the latest lease that delivered a result.
    pub(super) fn on_task_event(
        &mut self,
        cx: &mut Ctx<'_>,
        (task, state): (TaskId, TaskState),
        attested: Option<Token>,
    ) {
        let outcome = match state {
            TaskState::Leased => return,
            TaskState::Completed => Outcome::Ok,
            TaskState::Retrying | TaskState::DeadLetter => Outcome::Error,
            TaskState::Queued => Outcome::Timeout,
            TaskState::Cancelled => Outcome::Unused,
        };
        if let Some((token, pick, started)) = self.running.remove(&task) {
            let has_suspended =
                || cx.view.shard_of(task).is_some_and(|it| it.was_suspended(task, token));
            let outcome = match outcome {
                _ if attested == Some(token) => Outcome::Ok,
                Outcome::Timeout if has_suspended() => Outcome::Ok,
                Outcome::Error if cx.view.was_deferred(task, token) => Outcome::Unused,
                Outcome::Ok
                | Outcome::Error
                | Outcome::Timeout
                | Outcome::Refused
                | Outcome::Unused => outcome,
            };
            self.close(cx, pick, micros(cx.now.mono.since(started)), outcome);
        }
    }

    /// Closes a shard's picks after losing its leadership: another node will see their outcomes.
    pub(super) fn abandon(&mut self, cx: &mut Ctx<'_>, group: GroupId) {
        let layout = cx.config.layout;
        let of_group =
            self.running.extract_if(.., |id, _| layout.group_of_task(*id) == Some(group));
        for (_task, (_token, pick, _started)) in of_group.collect::<Vec<_>>() {
            self.close(cx, pick, 0, Outcome::Unused);
        }
    }

    fn close(&mut self, cx: &mut Ctx<'_>, pick: Pick, took_us: u64, outcome: Outcome) {
        let failures = cx.failures.in_scope(pick.failure_scope);
        if outcome == Outcome::Ok {
            failures.succeeded(cx.now.mono, pick.agent, pick.probe);
        } else if pick.probe {
            failures.unused(cx.now.mono, pick.agent, true);
        }

        if let Some(recorder) = self.recorder.get_mut(pick.scope) {
            recorder.ended(pick.recorded, took_us, outcome, None);
        }
        if let Some(pool) = self.pools.of(pick.pool) {
            pool.close(pick.decided, took_us, outcome);
        }
    }
}

/// A ready task as its policy sees it. It has no rollout key, because only the active version
/// places tasks, never a canary. The shard enforces this.
pub(super) fn work_of<'a>(now: Time, shard: &'a Ledger, task: &ReadyTask) -> WorkItem<'a> {
    let plain =
        WorkItem { kind: WorkKind::Task, priority: task.priority, now, ..WorkItem::default() };
    let Some(routing) = shard.task_routing(task.id) else { return plain };

    let (input, size): (&[u8], _) = match routing.input {
        Payload::Inline(bytes) => (bytes, u64::try_from(bytes.len()).unwrap_or(u64::MAX)),
        Payload::Blob { size, .. } => (&[], *size),
    };
    WorkItem {
        key: routing.key().map(hash_key),
        cost: routing.cost(),
        size,
        attempt: routing.attempt,
        labels: routing.labels,
        fairness_key: routing.fairness_key,
        input,
        ..plain
    }
}

/// The key that signs a node's results. Every peer id in the member list contains its key.
fn attester(cx: &Ctx<'_>, node: NodeId) -> Option<Attester> {
    let member = cx.view.member_list().members().find(|member| member.id == node)?;
    key_of_peer(&member.peer).ok().map(|key| Attester { node, key })
}

fn lease_ttl_ms(shard: &Ledger, task: TaskId, default: Duration) -> u64 {
    let requested = shard.timeouts(task).and_then(|timeouts| timeouts.heartbeat_ms);
    requested.unwrap_or(u64::try_from(default.as_millis()).unwrap_or(u64::MAX)).max(1)
}

fn trace_assignment(cx: &Ctx<'_>, assignment: &Assignment) {
    tracing::debug!(
        node = %cx.config.node,
        trace = %cx.view.trace_of(assignment.task).unwrap_or_default(),
        task = %assignment.task,
        agent = %assignment.agent,
        candidates = assignment.candidates,
        policy = assignment.policy,
        policy_epoch = assignment.policy_epoch.0,
        fallback = assignment.fallback,
        "task placed"
    );
}
