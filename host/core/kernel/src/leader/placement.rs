//! Task placement. The leader runs the policy before it proposes, and the log carries the decision,
//! so followers never run it.
//!
//! An agent is a candidate while it has a free slot. A hosted agent always offers all of its slots,
//! and an external worker offers as many as it polls for. Committed leases and assignments in
//! flight each take one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_dispatch::{
    Candidate, Choice, ChoiceToken, PolicyRef, Pool, PoolId, Pools, Recorder, Versions,
};
use quorate_ledger::{Agent, AssignError, Assignment, Ledger};
use quorate_policy::{Outcome, Snapshot};
use quorate_types::attestation::Attester;
use quorate_types::member::key_of_peer;
use quorate_types::replay::WorkKind;
use quorate_types::time::micros;
use quorate_types::{AgentId, GroupId, NodeId, Requirements, TaskId, TaskState, Time, Token};

use super::Leader;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::io::KernelConfig;
use crate::routing::Routing;

/// Assignments per entry. At about 100 B each, an entry stays below 64 KiB.
const ASSIGN_BATCH: usize = 256;
/// Assignments in flight per shard. Beyond this, the log is the bottleneck and tasks stay queued.
const IN_FLIGHT_MAX: usize = 1024;
/// A shard with waiting tasks leaves free slots to other shards for at most this long.
const YIELD_MAX: Duration = Duration::from_millis(50);
const WAKE_DELAY_MIN: Duration = Duration::from_millis(1);

/// The policy instances and the decision record, shared by all shards that this node leads.
pub(super) struct TaskBalancer {
    pub(super) pools: Pools,
    pub(super) recorder: Recorder,
}

impl TaskBalancer {
    pub(super) fn new(config: &KernelConfig, versions: &Versions) -> Self {
        let mut recorder = Recorder::of(WorkKind::Task);
        if !config.records_decisions {
            recorder.disable();
        }
        Self { pools: versions.clone().into(), recorder }
    }

    /// Reports the outcome of a pick to the record, and to its pool if that is still open.
    fn close(&mut self, pick: Pick, took_us: u64, outcome: Outcome) {
        self.recorder.ended(pick.recorded, took_us, outcome);
        if let Some(pool) = self.pools.of(&pick.wanted, pick.pool) {
            pool.close(pick.decided, took_us, outcome);
        }
    }
}

/// A policy's choice whose outcome is not known yet.
#[derive(Debug)]
struct Pick {
    wanted: Arc<Requirements>,
    pool: PoolId,
    decided: ChoiceToken,
    /// The choice's number in the recorder, if it was recorded.
    recorded: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct AssignBatch {
    pub(super) assignments: Vec<Assignment>,
    picks: Vec<Pick>,
}

impl AssignBatch {
    pub(super) fn abandon(self, balancer: &mut TaskBalancer) {
        self.picks.into_iter().for_each(|pick| balancer.close(pick, 0, Outcome::Unused));
    }
}

#[derive(Debug, Default)]
pub(super) struct Placement {
    in_flight: BTreeSet<TaskId>,
    /// Slots that the assignments in flight will take.
    reserved: BTreeMap<AgentId, u32>,
    /// Picks whose leases are running, with their start times.
    running: BTreeMap<TaskId, (Token, Pick, Time)>,
    wake_at: Option<Time>,
    /// Set while tasks wait because the free slots are left to other shards.
    yielding_since: Option<Time>,
    /// Whether anything changed since the last round that could make a task assignable.
    stale: bool,
}

impl Placement {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.wake_at
    }

    pub(super) fn invalidate(&mut self) {
        self.stale = true;
    }

    /// Handles the result of a proposed batch. `tokens` is empty if the proposal failed.
    pub(super) fn on_assigned(
        &mut self,
        balancer: &mut TaskBalancer,
        now: Time,
        batch: AssignBatch,
        tokens: &[Result<Token, AssignError>],
    ) {
        self.stale = true;
        for (at, (assignment, pick)) in batch.assignments.iter().zip(batch.picks).enumerate() {
            self.in_flight.remove(&assignment.task);
            if let Some(count) = self.reserved.get_mut(&assignment.agent) {
                *count -= 1;
                if *count == 0 {
                    self.reserved.remove(&assignment.agent);
                }
            }
            match tokens.get(at) {
                Some(Ok(token)) => _ = self.running.insert(assignment.task, (*token, pick, now)),
                Some(Err(_)) | None => balancer.close(pick, 0, Outcome::Unused),
            }
        }
    }

    /// Reports the end of a lease to the policy that chose it. For a task whose results are
    /// compared, `attested` is the latest lease that delivered a result.
    pub(super) fn on_task_event(
        &mut self,
        balancer: &mut TaskBalancer,
        now: Time,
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
            let outcome = if attested == Some(token) { Outcome::Ok } else { outcome };
            balancer.close(pick, micros(now.since(started)), outcome);
        }
    }

    /// Closes all picks after losing leadership, since another node will see their outcomes.
    pub(super) fn abandon(self, balancer: &mut TaskBalancer) {
        self.running
            .into_values()
            .for_each(|(_, pick, _)| balancer.close(pick, 0, Outcome::Unused));
    }

    /// Schedules another round soon after one that only yielded: the other shard may not know of
    /// the free slots, or may have no leader.
    fn set_yielding(&mut self, now: Time, yielding: bool) {
        self.yielding_since = yielding.then(|| self.yielding_since.unwrap_or(now));
        if let Some(since) = self.yielding_since {
            let retry_at = (since + YIELD_MAX).max(now + WAKE_DELAY_MIN);
            self.wake_at = Some(self.wake_at.map_or(retry_at, |at| at.min(retry_at)));
        }
    }
}

/// The candidates for one kind of task, with the free slots of each.
#[derive(Debug, Default)]
struct FreeSlots {
    agents: BTreeMap<AgentId, (Candidate, u32)>,
    /// The number of agents that still have a free slot.
    open: u32,
    slots: usize,
}

impl FreeSlots {
    fn add(&mut self, candidate: Candidate, slots: u32) {
        self.open += 1;
        self.slots = self.slots.saturating_add(usize::try_from(slots).unwrap_or(usize::MAX));
        self.agents.insert(candidate.agent, (candidate, slots));
    }

    fn take(&mut self, agent: AgentId) -> bool {
        let Some((_candidate, slots @ 1..)) = self.agents.get_mut(&agent) else { return false };
        *slots -= 1;
        self.open -= u32::from(*slots == 0);
        true
    }

    fn candidates(&self) -> Vec<Candidate> {
        let open = self.agents.values().filter(|(_candidate, slots)| *slots > 0);
        open.map(|(candidate, _slots)| candidate.clone()).collect()
    }
}

/// Prepares a pool for `tasks` choices, which share one table and one set of in-flight counts.
fn start_round(pool: &mut Pool, free: &FreeSlots, tasks: usize) {
    for (candidate, slots) in free.agents.values() {
        pool.set_in_flight(candidate.agent, candidate.capacity.saturating_sub(*slots));
    }
    pool.set(free.candidates());
    pool.expect(tasks);
}

/// Asks the policy for an agent with a free slot, for the first of `left` tasks.
fn choose(pool: &mut Pool, free: &mut FreeSlots, left: usize) -> Option<Choice> {
    loop {
        // Only the active version places tasks, never a canary. The shard enforces this.
        let choice = pool.choose(None, 0)?;
        let candidates = free.open;
        if free.take(choice.candidate.agent) {
            return Some(Choice { candidates, ..choice });
        }
        // The agent filled up during this round, so rebuild the table without full agents.
        pool.close(choice.decided, 0, Outcome::Unused);
        pool.set(free.candidates());
        pool.expect(left);
    }
}

/// One pass over the ready tasks of a shard.
struct Round<'a> {
    cluster: &'a Cluster,
    group: GroupId,
    shard: &'a Ledger,
    ledger_time: Time,
    /// The kinds of task that other shards have ready.
    rivals: Vec<(GroupId, Vec<Arc<Requirements>>)>,
    yielded: bool,
}

impl Round<'_> {
    /// This shard's share of an agent's free slots.
    ///
    /// Shard leaders do not coordinate before they take a slot. But each sees the leases of all
    /// shards with a short lag, so they go round-robin by the number of leases that the agent was
    /// ever granted. If the lag makes them disagree, the agent gets one lease too many, or a slot
    /// stays free until the next round.
    fn share(&self, cx: &Ctx<'_>, agent: &Agent, slots: u32) -> u32 {
        let serves =
            |kinds: &[Arc<Requirements>]| kinds.iter().any(|wanted| agent.spec.satisfies(wanted));
        let rivals = self.rivals.iter().filter(|(_group, kinds)| serves(kinds));
        let (shards, own) = rivals.fold((1, 0), |(shards, own), (group, _kinds)| {
            (shards + 1, own + u64::from(*group < self.group))
        });
        if shards == 1 || slots == 0 {
            return slots;
        }
        let first = agent.id.0.wrapping_add(cx.view.leases_granted(agent.id));
        slots_for_shard(first, u64::from(slots), own, shards)
    }
}

/// Counts the slots j in `0..slots` for which `(first + j) % shards == own`.
fn slots_for_shard(first: u64, slots: u64, own: u64, shards: u64) -> u32 {
    let until_own = (own + shards - first % shards) % shards;
    let count = (slots + shards - 1).saturating_sub(until_own) / shards;
    u32::try_from(count).unwrap_or(u32::MAX)
}

impl Leader {
    /// Chooses an agent for every task of a shard that can be assigned now.
    pub(super) fn place_ready(
        &mut self,
        cx: &Ctx<'_>,
        cluster: &Cluster,
        routing: &mut Routing,
        group: GroupId,
    ) -> Vec<AssignBatch> {
        let (Some(shard), Some(led)) = (cx.view.group(group), self.groups.get_mut(&group)) else {
            return Vec::new();
        };
        let (now, ledger_time, placement) =
            (cx.now.mono, cx.ledger_time(group), &mut led.placement);
        placement.stale |= placement.wake_at.is_some_and(|at| at <= now);
        if !placement.stale {
            return Vec::new();
        }
        // Reset before any return: a wake time in the past would make the event loop spin.
        let next_ready = shard.next_ready(ledger_time);
        placement.wake_at = next_ready.map(|at| now + at.since(ledger_time).max(WAKE_DELAY_MIN));
        if !shard.assigns_under(self.policy.epoch) {
            // The shard or this node has not adopted the active policy yet, so tasks wait.
            return Vec::new();
        }
        placement.stale = false;
        let ready = |shard: &Ledger| shard.ready_queues(ledger_time).cloned().collect::<Vec<_>>();
        let mut rivals = Vec::new();
        if placement.yielding_since.is_none_or(|since| now < since + YIELD_MAX) {
            let others = cx.view.shards().filter(|other| other.group() != group);
            rivals.extend(others.map(|other| (other.group(), ready(other))));
        }
        let mut kinds = ready(shard);
        // Tasks that some nodes have already run go first, or new tasks would starve them.
        kinds.sort_by_key(|wanted| Reverse(wanted.excluded_nodes.len()));
        let mut round = Round { cluster, group, shard, ledger_time, rivals, yielded: false };
        let place = |wanted| self.place_kind(cx, routing, &mut round, wanted);
        let batches: Vec<AssignBatch> = kinds.into_iter().filter_map(place).collect();
        if let Some(led) = self.groups.get_mut(&group) {
            led.placement.set_yielding(now, round.yielded && batches.is_empty());
        }
        batches
    }

    fn place_kind(
        &mut self,
        cx: &Ctx<'_>,
        routing: &mut Routing,
        round: &mut Round<'_>,
        mut wanted: Arc<Requirements>,
    ) -> Option<AssignBatch> {
        let mut free = self.free_slots(cx, round, &wanted);
        if free.slots == 0 {
            return None;
        }
        let placement = &mut self.groups.get_mut(&round.group)?.placement;
        let in_flight = placement.in_flight.len();
        let limit = ASSIGN_BATCH.min(IN_FLIGHT_MAX.saturating_sub(in_flight)).min(free.slots);
        // The view still shows tasks in flight as ready, so read past them.
        let ready = round.shard.ready_tasks(&wanted, round.ledger_time, limit + in_flight);
        let ready = ready.into_iter().map(|(task, _priority)| task);
        let tasks: Vec<_> =
            ready.filter(|task| !placement.in_flight.contains(task)).take(limit).collect();
        if tasks.is_empty() {
            return None;
        }
        // All tasks of a kind share one pool and its state, whichever nodes they exclude.
        if !wanted.excluded_nodes.is_empty() {
            let excluded_nodes = Vec::new();
            wanted = Arc::new(Requirements { excluded_nodes, ..Requirements::clone(&wanted) });
        }
        let instance = |policy: &PolicyRef, state: Option<&Snapshot>| {
            cx.state.source.open(policy, cx.config.seed, state)
        };
        let TaskBalancer { pools, recorder } = &mut self.balancer;
        pools.switch_if_outdated(&wanted, instance);
        // Every round rebuilds the table, so its revision and its last shard do not matter.
        let (id, pool) =
            pools.open(&wanted, 0, |versions: &Versions| Pool::new(versions, 1, instance));
        start_round(pool, &free, tasks.len());
        pool.retain_agents(|agent, _open| cx.view.agent(agent).is_some());
        let mut batch = AssignBatch::default();
        for (at, task) in tasks.iter().copied().enumerate() {
            let Some(choice) = choose(pool, &mut free, tasks.len() - at) else { break };
            let is_compared = round.shard.is_compared(task);
            let attester = is_compared.then(|| attester(cx, choice.candidate.node)).flatten();
            if is_compared && attester.is_none() {
                pool.close(choice.decided, 0, Outcome::Unused);
                continue;
            }
            let assignment = Assignment {
                task,
                agent: choice.candidate.agent,
                incarnation: choice.candidate.incarnation,
                policy_epoch: choice.epoch,
                policy: self.policy.name.clone(),
                fallback: choice.fallback,
                candidates: choice.candidates,
                load: choice.reading,
                term_ms: lease_ttl_ms(round.shard, task, cx.config.lease_ttl),
                attester,
            };
            trace_assignment(cx, &assignment);
            placement.in_flight.insert(task);
            *placement.reserved.entry(assignment.agent).or_default() += 1;
            routing.count_choice(&choice);
            let recorded = recorder.decided(cx.now.mono, &wanted, pool, &choice);
            batch.assignments.push(assignment);
            let decided = choice.decided;
            batch.picks.push(Pick { wanted: wanted.clone(), pool: id, decided, recorded });
        }
        (!batch.assignments.is_empty()).then_some(batch)
    }

    fn free_slots(&self, cx: &Ctx<'_>, round: &mut Round<'_>, wanted: &Requirements) -> FreeSlots {
        let mut free = FreeSlots::default();
        for agent in cx.view.agents_for(wanted) {
            let is_current = round.shard.assignable(agent.id) == Some(agent.incarnation);
            if !is_current || !round.cluster.is_reachable(cx, agent.spec.node) {
                continue;
            }
            let held = u32::try_from(cx.view.leases_count(agent.id)).unwrap_or(u32::MAX);
            let open = if agent.spec.hosted {
                agent.spec.slots.saturating_sub(held)
            } else {
                self.offers.remaining(agent.id, agent.incarnation)
            };
            let reserved =
                self.groups.values().filter_map(|led| led.placement.reserved.get(&agent.id));
            let slots = open.saturating_sub(reserved.sum());
            let share = round.share(cx, agent, slots);
            round.yielded |= share < slots;
            if share > 0 {
                free.add(round.cluster.candidate(agent), share);
            }
        }
        free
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

#[cfg(test)]
mod tests {
    use quorate_dispatch::{NativeSource, PolicySource as _};
    use quorate_types::{Incarnation, LoadSample};

    use super::*;

    fn free(slots: &[u32]) -> FreeSlots {
        let mut free = FreeSlots::default();
        for (agent, slots) in (1..).zip(slots) {
            let candidate = Candidate {
                agent: AgentId(agent),
                incarnation: Incarnation(1),
                node: NodeId(1),
                capacity: 10,
                weight: 1,
                reading: LoadSample::default(),
            };
            free.add(candidate, *slots);
        }
        free
    }

    fn pool(policy: &str) -> Pool {
        let policy = PolicyRef { name: policy.to_owned(), ..PolicyRef::default() };
        Pool::new(&policy.into(), 1, |policy, state| NativeSource.open(policy, 7, state))
    }

    fn round(pool: &mut Pool, mut free: FreeSlots) -> Vec<AgentId> {
        let tasks = free.slots;
        start_round(pool, &free, tasks);
        let chosen = (0..tasks).map(|at| choose(pool, &mut free, tasks - at));
        chosen.map(|choice| choice.expect("a slot is free").candidate.agent).collect()
    }

    #[test]
    fn round_fills_every_slot_with_few_table_rebuilds() {
        for (policy, tables) in [("round-robin", 1), ("least-used", 1), ("peak-ewma", 8)] {
            let mut pool = pool(policy);
            let mut chosen = round(&mut pool, free(&[5; 8]));
            chosen.sort_unstable();
            let expected: Vec<_> = (1..=8).flat_map(|agent| [AgentId(agent); 5]).collect();
            assert_eq!(chosen, expected, "{policy}");
            assert!(pool.revision() <= tables, "{policy} was shown {} tables", pool.revision());
        }
    }

    #[test]
    fn full_agent_stops_being_a_candidate() {
        let mut pool = pool("round-robin");
        let mut free = free(&[1, 3]);
        start_round(&mut pool, &free, 4);
        let mut next = |left| {
            let choice = choose(&mut pool, &mut free, left)?;
            Some((choice.candidate.agent.0, choice.candidates))
        };
        let chosen: Vec<_> = [4, 3, 2, 1, 1].into_iter().filter_map(&mut next).collect();
        assert_eq!(chosen, [(1, 2), (2, 1), (2, 1), (2, 1)], "then no slot is left");
    }

    #[test]
    fn round_uses_in_flight_counts_from_the_ledger() {
        let mut pool = pool("least-used");
        let chosen = round(&mut pool, free(&[2, 4]));
        let agents: Vec<_> = chosen.iter().map(|agent| agent.0).collect();
        assert_eq!(agents, [2, 2, 1, 2, 1, 2], "8 and 6 in flight, the emptier first");
        let again: Vec<_> = round(&mut pool, free(&[3, 2])).iter().map(|agent| agent.0).collect();
        assert_eq!(again, [1, 1, 2, 1, 2], "7 and 8 in the next round");
    }

    #[test]
    fn each_slot_belongs_to_exactly_one_shard() {
        for (shards, slots, first) in [(2, 1, 0), (2, 1, 1), (3, 7, 5), (4, 3, 9), (2, 6, 3)] {
            let each: Vec<u32> =
                (0..shards).map(|own| slots_for_shard(first, slots, own, shards)).collect();
            let counted = (0..shards).map(|own| {
                u32::try_from((0..slots).filter(|j| (first + j) % shards == own).count())
            });
            assert_eq!(Ok(each), counted.collect(), "{shards} shards, {slots} slots, {first}");
        }
    }
}
