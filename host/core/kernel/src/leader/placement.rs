//! Which agent gets which task. The leader asks the policy, here and now, and the
//! log carries the decision; a follower never asks.
//!
//! An agent can be chosen while it has a free slot: a hosted agent offers all its
//! slots all the time, an outside one as many as it waits with. Leases of record
//! and assignments on their way to the log both take a slot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_dispatch::{
    Candidate, Choice, Decided, PolicyRef, Pool, PoolId, Pools, Recorder, Versions,
};
use quorate_ledger::{Agent, Assignment, Ledger, Unassigned};
use quorate_policy::{Outcome, Snapshot};
use quorate_types::finding::Witness;
use quorate_types::member::key_of_peer;
use quorate_types::replay::Recorded;
use quorate_types::time::micros;
use quorate_types::{AgentId, GroupId, TaskId, TaskState, Time, Token, Wanted};

use crate::io::Now;
use crate::kernel::Kernel;

/// Assignments in one entry. At about 100 B each an entry stays below 64 KiB.
const ASSIGN_BATCH: usize = 256;
/// Assignments on their way to the log; beyond it the log, not the policy, is what tasks wait for.
const UNDER_WAY_MAX: usize = 1024;

/// Free slots are left to another shard's turn for so long, while work waits here.
const YIELD_FOR: Duration = Duration::from_millis(50);

/// A decision on its way to the log.
#[derive(Debug)]
pub(crate) struct Placed {
    pub(crate) assignments: Vec<Assignment>,
    wanted: Arc<Wanted>,
    pool: PoolId,
    picks: Vec<Picked>,
}

/// A choice, with its number where it is recorded.
#[derive(Debug)]
struct Picked {
    decided: Decided,
    recorded: Option<u64>,
}

/// Who is told how tasks end: the policy, and the record of what it decided.
pub(crate) type Told<'a> = (&'a mut Pools, &'a mut Recorder);

#[derive(Debug)]
struct Open {
    wanted: Arc<Wanted>,
    pool: PoolId,
    pick: Picked,
    begun: Time,
}

/// What a shard's leader has decided that the log has not yet said. Its pools are those of all shards that
/// this node leads.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    under_way: BTreeSet<TaskId>,
    promised: BTreeMap<AgentId, u32>,
    /// Picks whose leases run, to be observed when they end.
    open: BTreeMap<TaskId, (Token, Open)>,
    wake: Option<Time>,
    /// Since when tasks wait although slots are free that are another shard's turn.
    yielding: Option<Time>,
    /// Something was applied, offered or reached since the last round: what it left may go now.
    pub(crate) stale: bool,
}

/// Agents that could be given work of one kind, and how many slots each has free.
#[derive(Debug, Default)]
struct Free {
    agents: BTreeMap<AgentId, (Candidate, u32)>,
    /// Agents with a slot free.
    open: u32,
    slots: usize,
}

impl Free {
    fn add(&mut self, candidate: Candidate, slots: u32) {
        self.open += 1;
        self.slots = self.slots.saturating_add(usize::try_from(slots).unwrap_or(usize::MAX));
        self.agents.insert(candidate.agent, (candidate, slots));
    }

    /// Takes one of an agent's slots; false where it has none.
    fn take(&mut self, agent: AgentId) -> bool {
        let Some((_candidate, slots)) = self.agents.get_mut(&agent) else { return false };
        if *slots == 0 {
            return false;
        }
        *slots -= 1;
        self.open -= u32::from(*slots == 0);
        true
    }

    fn candidates(&self) -> Vec<Candidate> {
        let open = self.agents.values().filter(|(_candidate, slots)| *slots > 0);
        open.map(|(candidate, _slots)| candidate.clone()).collect()
    }
}

/// Begins a round of `tasks` choices: one table and one count of each agent for all of them.
fn begin_round(pool: &mut Pool, free: &Free, tasks: usize) {
    for (candidate, slots) in free.agents.values() {
        pool.set_in_flight(candidate.agent, candidate.capacity.saturating_sub(*slots));
    }
    pool.set(free.candidates());
    pool.expect(tasks);
}

/// Asks the policy over the agents that have a slot free, for the first of `left` tasks.
fn choose(pool: &mut Pool, free: &mut Free, left: usize) -> Option<Choice> {
    loop {
        // Tasks are decided by what is in the slot alone, as their shards see to.
        let choice = pool.choose(None, 0)?;
        let candidates = free.open;
        if free.take(choice.candidate.agent) {
            return Some(Choice { candidates, ..choice });
        }
        // It has become full since the table was made: the next one leaves out all that have.
        pool.close(choice.decided, 0, Outcome::Unused);
        pool.set(free.candidates());
        pool.expect(left);
    }
}

impl Placement {
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.wake
    }

    fn promise(&mut self, agent: AgentId) {
        *self.promised.entry(agent).or_insert(0) += 1;
    }

    fn release(&mut self, agent: AgentId) {
        if let Some(count) = self.promised.get_mut(&agent) {
            *count -= 1;
            if *count == 0 {
                self.promised.remove(&agent);
            }
        }
    }

    /// The log has said what became of a decision.
    pub(crate) fn placed(
        &mut self,
        mut told: Told<'_>,
        now: Now,
        placed: Placed,
        tokens: &[Result<Token, Unassigned>],
    ) {
        self.stale = true;
        for (at, (assignment, pick)) in placed.assignments.iter().zip(placed.picks).enumerate() {
            self.under_way.remove(&assignment.task);
            self.release(assignment.agent);
            match tokens.get(at) {
                Some(Ok(token)) => {
                    let open = Open {
                        wanted: placed.wanted.clone(),
                        pool: placed.pool,
                        pick,
                        begun: now.mono,
                    };
                    self.open.insert(assignment.task, (*token, open));
                }
                Some(Err(_)) | None => {
                    close(&mut told, (&placed.wanted, placed.pool), pick, (0, Outcome::Unused));
                }
            }
        }
    }

    /// A task entered a state: if its lease was ours to observe, it has ended.
    /// `found` is the lease under which it was worked on well, where results are compared.
    pub(crate) fn observe(
        &mut self,
        mut told: Told<'_>,
        now: Now,
        (task, state): (TaskId, TaskState),
        found: Option<Token>,
    ) {
        let outcome = match state {
            TaskState::Leased => return,
            TaskState::Completed => Outcome::Ok,
            TaskState::Retrying | TaskState::DeadLetter => Outcome::Error,
            TaskState::Queued => Outcome::Timeout,
            TaskState::Cancelled => Outcome::Unused,
        };
        if let Some((token, open)) = self.open.remove(&task) {
            let outcome = if found == Some(token) { Outcome::Ok } else { outcome };
            let took_us = micros(now.mono.since(open.begun));
            close(&mut told, (&open.wanted, open.pool), open.pick, (took_us, outcome));
        }
    }

    /// This node leads the shard no more: how its tasks end is for another to see.
    pub(crate) fn leave(self, mut told: Told<'_>) {
        for (_token, open) in self.open.into_values() {
            close(&mut told, (&open.wanted, open.pool), open.pick, (0, Outcome::Unused));
        }
    }
}

impl Placed {
    /// Nobody will say what became of it.
    pub(crate) fn leave(self, mut told: Told<'_>) {
        for pick in self.picks {
            close(&mut told, (&self.wanted, self.pool), pick, (0, Outcome::Unused));
        }
    }
}

/// Ends a choice, after so many microseconds.
fn close(
    (pools, recorder): &mut Told<'_>,
    (wanted, pool): (&Wanted, PoolId),
    pick: Picked,
    (took_us, outcome): (u64, Outcome),
) {
    recorder.ended(pick.recorded, took_us, outcome);
    // A choice of a pool that was closed has none to learn from it.
    if let Some(pool) = pools.of(wanted, pool) {
        pool.close(pick.decided, took_us, outcome);
    }
}

impl Kernel {
    /// Decides for every task of a shard that can be given away now.
    pub(crate) fn place_ready(&mut self, now: Now, group: GroupId) -> Vec<Placed> {
        let Some(shard) = self.view.group(group).cloned() else { return Vec::new() };
        let Some(leading) = self.leading.get_mut(&group) else { return Vec::new() };
        let placement = &mut leading.placement;
        placement.stale |= placement.wake.is_some_and(|wake| wake <= now.mono);
        if !placement.stale {
            return Vec::new();
        }
        // Before any return: a time that has come and stays would have the node asked for ever.
        placement.wake = shard
            .next_ready(now.wall)
            .map(|at| now.mono + at.since(now.wall).max(Duration::from_millis(1)));
        if !shard.assigns_under(self.versions.active.epoch) {
            // The shard has not adopted what the system activated, or this node not yet followed.
            // What is ready stays so until then.
            return Vec::new();
        }
        placement.stale = false;
        let impatient = placement.yielding.is_some_and(|since| since + YIELD_FOR <= now.mono);
        let turns = if impatient { Turns::default() } else { self.turns(now, group) };
        let mut waiting: Vec<Arc<Wanted>> = shard.wanted(now.wall).cloned().collect();
        // What some nodes have done already goes first, or new work would keep it waiting for ever.
        waiting.sort_by_key(|wanted| Reverse(wanted.elsewhere.len()));
        let mut round = Round { now, group, shard, turns, yielded: false };
        let placed: Vec<Placed> =
            waiting.into_iter().filter_map(|wanted| self.place_set(&mut round, wanted)).collect();
        self.note_yield(&round, placed.is_empty());
        placed
    }

    /// Work waits although another shard's turn leaves slots free: looked at again before long, for
    /// that shard may not know of them, or have nobody who leads it.
    fn note_yield(&mut self, round: &Round, idle: bool) {
        let Some(leading) = self.leading.get_mut(&round.group) else { return };
        let placement = &mut leading.placement;
        if !(round.yielded && idle) {
            placement.yielding = None;
            return;
        }
        let since = *placement.yielding.get_or_insert(round.now.mono);
        let again = (since + YIELD_FOR).max(round.now.mono + Duration::from_millis(1));
        placement.wake = Some(placement.wake.map_or(again, |wake| wake.min(again)));
    }

    /// What the other shards have ready.
    fn turns(&self, now: Now, group: GroupId) -> Turns {
        let others = self.view.shards().filter(|shard| shard.group() != group);
        let ready = others.map(|shard| {
            let wanted: Vec<Arc<Wanted>> = shard.wanted(now.wall).cloned().collect();
            (shard.group(), wanted)
        });
        Turns { group, others: ready.filter(|(_group, wanted)| !wanted.is_empty()).collect() }
    }

    fn place_set(&mut self, round: &mut Round, wanted: Arc<Wanted>) -> Option<Placed> {
        let now = round.now;
        let mut free = self.free_slots(round, &wanted);
        if free.slots == 0 {
            return None;
        }
        let leading = self.leading.get_mut(&round.group)?;
        let under_way = leading.placement.under_way.len();
        let room = ASSIGN_BATCH.min(UNDER_WAY_MAX.saturating_sub(under_way));
        let limit = room.min(free.slots);
        // Tasks under way still count as ready in the view, so look past them.
        let ready = round.shard.ready_tasks(&wanted, now.wall, limit + under_way);
        let tasks: Vec<TaskId> = ready
            .into_iter()
            .map(|(task, _priority)| task)
            .filter(|task| !leading.placement.under_way.contains(task))
            .take(limit)
            .collect();
        if tasks.is_empty() {
            return None;
        }
        // Whoever learns from tasks learns from all of a kind.
        let wanted = if wanted.elsewhere.is_empty() {
            wanted
        } else {
            Arc::new(Wanted { elsewhere: Vec::new(), ..Wanted::clone(&wanted) })
        };
        let instance = |policy: &PolicyRef, learnt: Option<&Snapshot>| {
            self.source.open(policy, self.config.seed, learnt)
        };
        self.task_pools.take_up(&wanted, instance);
        let open = |versions: &Versions| Pool::new(versions, 1, instance);
        // The table is made anew for each round, whatever revision it was of, and whichever shard's.
        let (id, pool) = self.task_pools.open(&wanted, 0, open);
        let mut placed = Placed { assignments: Vec::new(), wanted, pool: id, picks: Vec::new() };
        begin_round(pool, &free, tasks.len());
        let roster = self.view.roster();
        pool.forget_but(|agent, _open| self.view.agent(agent).is_some());
        for (at, task) in tasks.iter().copied().enumerate() {
            let Some(choice) = choose(pool, &mut free, tasks.len() - at) else { break };
            let node = choice.candidate.node;
            let is_compared = round.shard.is_compared(task);
            let witness = if is_compared {
                // The list of members has no other peer ids.
                let member = roster.members().find(|member| member.id == node);
                let peer = member.map(|member| key_of_peer(&member.peer));
                peer.and_then(Result::ok).map(|key| Witness { node, key })
            } else {
                None
            };
            if is_compared && witness.is_none() {
                pool.close(choice.decided, 0, Outcome::Unused);
                continue;
            }
            placed.assignments.push(Assignment {
                task,
                agent: choice.candidate.agent,
                incarnation: choice.candidate.incarnation,
                policy_epoch: choice.epoch,
                policy: self.versions.active.name.clone(),
                fallback: choice.fallback,
                candidates: choice.candidates,
                reading: choice.reading,
                term_ms: term_of(&round.shard, task, self.config.lease_term),
                witness,
            });
            self.calls.arms.chose(&choice);
            let recorded = self.placed.decided(now.mono, &placed.wanted, pool, &choice);
            placed.picks.push(Picked { decided: choice.decided, recorded });
        }
        for assignment in &placed.assignments {
            leading.placement.under_way.insert(assignment.task);
            leading.placement.promise(assignment.agent);
        }
        self.tell_placed(&placed);
        (!placed.assignments.is_empty()).then_some(placed)
    }

    /// The newest decisions for calls and tasks, as many at most, and the oldest of them first.
    pub(crate) fn newest_decisions(&self, now: Now, most: usize) -> Vec<Recorded> {
        let both = [&self.calls.recorder, &self.placed];
        let mut newest: Vec<Recorded> =
            both.into_iter().flat_map(|recorder| recorder.newest(now.mono, most)).collect();
        newest.sort_by_key(|decision| Reverse(decision.ago_ms));
        newest.drain(..newest.len().saturating_sub(most));
        newest
    }

    /// For the log: which task of which trace goes where, and why there.
    fn tell_placed(&self, placed: &Placed) {
        if !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        for assignment in &placed.assignments {
            tracing::debug!(
                node = %self.config.node,
                trace = %self.view.trace_of(assignment.task).unwrap_or_default(),
                task = %assignment.task,
                agent = %assignment.agent,
                candidates = assignment.candidates,
                policy = assignment.policy,
                policy_epoch = assignment.policy_epoch.0,
                fallback = assignment.fallback,
                "task placed"
            );
        }
    }

    /// Agents that could be given such work, and how many slots each has free for this shard.
    fn free_slots(&self, round: &mut Round, wanted: &Wanted) -> Free {
        let mut free = Free::default();
        for agent in self.view.agents_for(wanted) {
            let lives = round.shard.assignable(agent.id) == Some(agent.incarnation);
            if !lives || !self.is_reachable(agent.spec.node) {
                continue;
            }
            let held = u32::try_from(self.view.leases_count(agent.id)).unwrap_or(u32::MAX);
            let open = if agent.spec.hosted {
                agent.spec.slots.saturating_sub(held)
            } else {
                self.offers.left(agent.id, agent.incarnation)
            };
            let slots = open.saturating_sub(self.promised(agent.id));
            let share = round.turns.share(agent, slots, || self.view.given(agent.id));
            round.yielded |= share < slots;
            if share > 0 {
                free.add(self.candidate(agent), share);
            }
        }
        free
    }

    /// Slots that decisions on their way to a log will take, over the shards that this node leads.
    fn promised(&self, agent: AgentId) -> u32 {
        let promised = self.leading.values();
        promised.map(|leading| leading.placement.promised.get(&agent).copied().unwrap_or(0)).sum()
    }
}

/// One look at what a shard has ready.
struct Round {
    now: Now,
    group: GroupId,
    shard: Arc<Ledger>,
    turns: Turns,
    /// Slots were left to other shards.
    yielded: bool,
}

/// Whose turn it is to give an agent work, where several shards have some for it.
///
/// The leaders of the shards do not speak with one another before they take a slot. Each sees the
/// leases of all shards, if a moment late; so they take turns by the number of leases that the
/// agent was ever given, and agree but for that moment. Where they do not, an agent is given one
/// lease more than it has slots, or a slot stays free until the next look.
#[derive(Debug, Default)]
struct Turns {
    group: GroupId,
    /// What other shards have ready.
    others: Vec<(GroupId, Vec<Arc<Wanted>>)>,
}

impl Turns {
    /// How many of an agent's free slots are for this shard.
    fn share(&self, agent: &Agent, slots: u32, given: impl FnOnce() -> u64) -> u32 {
        let ready = |wanted: &[Arc<Wanted>]| wanted.iter().any(|wanted| agent.spec.serves(wanted));
        let others = self.others.iter().filter(|(_group, wanted)| ready(wanted));
        let others: Vec<GroupId> = others.map(|(group, _wanted)| *group).collect();
        if others.is_empty() || slots == 0 {
            return slots;
        }
        let before = others.iter().filter(|other| **other < self.group).count();
        let shards = u64::try_from(others.len() + 1).unwrap_or(u64::MAX);
        let own = u64::try_from(before).unwrap_or(0);
        turns_of(agent.id.0.wrapping_add(given()), u64::from(slots), own, shards)
    }
}

/// How many of the slots 0..`slots` are the turn of shard `own` of `shards`, where slot j is the turn
/// of shard (first + j) mod `shards`.
fn turns_of(first: u64, slots: u64, own: u64, shards: u64) -> u32 {
    let until_own = (own + shards - first % shards) % shards;
    let count = (slots + shards - 1).saturating_sub(until_own) / shards;
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn term_of(view: &Ledger, task: TaskId, default: Duration) -> u64 {
    let asked = view.timeouts(task).and_then(|timeouts| timeouts.heartbeat_ms);
    asked.unwrap_or(u64::try_from(default.as_millis()).unwrap_or(u64::MAX)).max(1)
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_slot_is_one_shards_turn() {
        for (shards, slots, first) in [(2, 1, 0), (2, 1, 1), (3, 7, 5), (4, 3, 9), (2, 6, 3)] {
            let each: Vec<u32> =
                (0..shards).map(|own| super::turns_of(first, slots, own, shards)).collect();
            let counted = (0..shards).map(|own| {
                u32::try_from((0..slots).filter(|j| (first + j) % shards == own).count())
            });
            assert_eq!(Ok(each), counted.collect(), "{shards} shards, {slots} slots, {first}");
        }
    }

    use quorate_dispatch::{NativeSource, PolicySource as _};
    use quorate_types::{Incarnation, LoadReading, NodeId};

    use super::*;

    /// One agent for each number of slots free.
    fn free(slots: &[u32]) -> Free {
        let mut free = Free::default();
        for (agent, slots) in (1..).zip(slots) {
            let candidate = Candidate {
                agent: AgentId(agent),
                incarnation: Incarnation(1),
                node: NodeId(1),
                capacity: 10,
                weight: 1,
                reading: LoadReading::default(),
            };
            free.add(candidate, *slots);
        }
        free
    }

    fn pool(policy: &str) -> Pool {
        let policy = PolicyRef { name: policy.to_owned(), ..PolicyRef::default() };
        Pool::new(&policy.into(), 1, |policy, learnt| NativeSource.open(policy, 7, learnt))
    }

    fn round(pool: &mut Pool, mut free: Free) -> Vec<AgentId> {
        let tasks = free.slots;
        begin_round(pool, &free, tasks);
        let chosen = (0..tasks).map(|at| choose(pool, &mut free, tasks - at));
        chosen.map(|choice| choice.expect("a slot is free").candidate.agent).collect()
    }

    #[test]
    fn a_round_gives_every_slot_once_and_makes_few_tables() {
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
    fn an_agent_that_fills_up_is_left_out_and_counted_out() {
        let mut pool = pool("round-robin");
        let mut free = free(&[1, 3]);
        begin_round(&mut pool, &free, 4);
        let mut next = |left| {
            let choice = choose(&mut pool, &mut free, left)?;
            Some((choice.candidate.agent.0, choice.candidates))
        };
        let chosen: Vec<_> = [4, 3, 2, 1, 1].into_iter().filter_map(&mut next).collect();
        assert_eq!(chosen, [(1, 2), (2, 1), (2, 1), (2, 1)], "then nobody is left");
    }

    #[test]
    fn the_counts_of_a_round_are_those_of_record() {
        let mut pool = pool("least-used");
        let chosen = round(&mut pool, free(&[2, 4]));
        let agents: Vec<_> = chosen.iter().map(|agent| agent.0).collect();
        assert_eq!(agents, [2, 2, 1, 2, 1, 2], "8 and 6 in hand, the emptier first");
        let again: Vec<_> = round(&mut pool, free(&[3, 2])).iter().map(|agent| agent.0).collect();
        assert_eq!(again, [1, 1, 2, 1, 2], "7 and 8 at the next look");
    }
}
