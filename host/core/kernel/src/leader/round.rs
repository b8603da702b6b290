//! One placement round: walks the ready tasks of all shards, by priority and then by arrival.
//!
//! An agent is a candidate while it has a free slot. A hosted agent always offers all of its slots,
//! and an external worker offers as many as it polls for. Committed leases and assignments in
//! flight each take one.
//!
//! Every node replicates every shard, so all leaders walk the same order and need no messages to
//! agree on it. An agent belongs to the leader of the first task that the agent can take. Other
//! leaders leave the agent alone until that task's assignment commits, so the turn passes through
//! the logs and no slot is filled twice. In its turn, a shard also assigns later tasks. For each
//! task of another leader that it passes, it leaves a slot free, and it never passes a higher
//! priority. [`super::turns`] bounds all waiting.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_dispatch::PoolId;
use quorate_ledger::{Agent, Ledger, ReadyTask};
use quorate_types::{AgentId, GroupId, Requirements};

use super::credits::Offers;
use super::placement::{AssignBatch, Placement};
use super::turns::Turns;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::routing::Routing;

/// Assignments per entry. At about 100 B each, an entry stays below 64 KiB.
const ASSIGN_BATCH: usize = 256;
/// Assignments in flight per shard. Beyond this, the log is the bottleneck and tasks stay queued.
const IN_FLIGHT_MAX: usize = 1024;
/// Tasks that wait for a particular agent, which a round looks past in one queue.
const SELECTIVE_MAX: usize = 64;
/// A retry waits this long for a busy agent before it returns to the one that just failed.
const AVOID_MAX: Duration = Duration::from_secs(2);
/// A suspected task waits this long for an agent to drain, then joins the tasks that still run.
const DRAIN_MAX: Duration = Duration::from_secs(30);

/// An agent's capacity during the round.
#[derive(Debug)]
struct Capacity<'a> {
    agent: &'a Agent,
    free: u32,
    /// Leases and assignments in flight.
    held: u32,
    /// The shards that have placed a task that this agent could have taken, one bit each.
    in_turn: u128,
    /// The shards that may still assign to this agent.
    allowed: u128,
    /// The lowest priority that may still be assigned to this agent.
    floor: u8,
    /// Whether the agent is set aside for a suspected task.
    draining: bool,
}

impl Capacity<'_> {
    fn fits(&self, shard: &Ledger, task: &ReadyTask) -> bool {
        self.free > 0 && self.allowed & bit(shard) != 0 && task.priority >= self.floor
    }

    /// Whether the agent works or asks for work, unlike an external worker that has gone.
    const fn is_present(&self) -> bool {
        self.free > 0 || self.held > 0
    }
}

fn bit(shard: &Ledger) -> u128 {
    1 << (shard.group().0 % u128::BITS)
}

/// The first ready tasks of one shard that have the same requirements.
struct Queue<'a> {
    shard: &'a Ledger,
    /// Whether this round assigns the shard's tasks.
    is_own: bool,
    wanted: &'a Arc<Requirements>,
    agents: Vec<AgentId>,
    tasks: VecDeque<ReadyTask>,
    has_placed: bool,
}

/// The table that the policy was last shown.
struct Shown<'a> {
    wanted: &'a Arc<Requirements>,
    /// All tasks of a kind share one pool and its state, whichever nodes they exclude.
    key: Arc<Requirements>,
    pool: PoolId,
    /// The number of its agents that still have a free slot.
    open: u32,
    /// Whether the table suits other tasks with these requirements.
    is_reusable: bool,
}

pub(super) struct Round<'a> {
    /// The shards whose tasks this round assigns.
    own: &'a [GroupId],
    cluster: &'a Cluster,
    offers: &'a Offers,
    placement: &'a mut Placement,
    turns: &'a mut Turns,
    agents: BTreeMap<AgentId, Capacity<'a>>,
    queues: Vec<Queue<'a>>,
    shown: Option<Shown<'a>>,
    withheld: BTreeSet<AgentId>,
    batches: BTreeMap<GroupId, AssignBatch>,
}

impl<'a> Round<'a> {
    pub(super) const fn new(
        own: &'a [GroupId],
        cluster: &'a Cluster,
        offers: &'a Offers,
        placement: &'a mut Placement,
        turns: &'a mut Turns,
    ) -> Self {
        Self {
            own,
            cluster,
            offers,
            placement,
            turns,
            agents: BTreeMap::new(),
            queues: Vec::new(),
            shown: None,
            withheld: BTreeSet::new(),
            batches: BTreeMap::new(),
        }
    }

    /// Chooses an agent for every task of this leader that can be assigned now.
    pub(super) fn run<'c: 'a>(
        mut self,
        cx: &mut Ctx<'c>,
        routing: &mut Routing,
    ) -> BTreeMap<GroupId, AssignBatch> {
        if !self.collect_queues(cx) {
            self.turns.on_idle();
            return self.batches;
        }
        let head = |at, queue: &Queue<'_>| Some(Reverse((queue.tasks.front()?.order(), at)));
        let heads = self.queues.iter().enumerate().filter_map(|(at, queue)| head(at, queue));
        let mut heads: BinaryHeap<_> = heads.collect();
        let mut own_left = self.queues.iter().filter(|queue| queue.is_own).count();
        while own_left > 0
            && self.placement.in_flight() < IN_FLIGHT_MAX * self.own.len()
            && let Some(Reverse((_order, at))) = heads.pop()
            && let Some(task) = self.queues[at].tasks.pop_front()
        {
            let Queue { is_own, shard, .. } = self.queues[at];
            let batch = self.batches.get(&shard.group());
            if batch.is_some_and(|batch| batch.assignments.len() >= ASSIGN_BATCH) {
                // The entry's result starts the next round.
                break;
            }
            let goes_on =
                if is_own { self.place(cx, routing, at, &task) } else { self.pass(cx, at, &task) };
            match head(at, &self.queues[at]).filter(|_head| goes_on) {
                Some(next) => heads.push(next),
                None => own_left -= usize::from(is_own),
            }
        }
        self.batches.retain(|_group, batch| !batch.assignments.is_empty());
        self.turns.end_round(cx.now.mono, &self.withheld, !self.batches.is_empty());
        self.batches
    }

    /// Reads the queues that compete for free slots. Returns false if no own task is ready.
    fn collect_queues<'c: 'a>(&mut self, cx: &Ctx<'c>) -> bool {
        let (view, own, mut is_any_ready) = (cx.view, self.own, false);
        // The tasks of a shard without a leader cannot claim a slot.
        let is_led = |shard: &&Arc<Ledger>| {
            let leader = cx.state.leader(shard.group());
            leader.is_some_and(|node| node == cx.config.node || cx.state.connected.contains(&node))
        };
        let (first, others): (Vec<_>, Vec<_>) =
            view.shards().filter(is_led).partition(|shard| own.contains(&shard.group()));
        for shard in first.into_iter().chain(others) {
            let (is_own, now) = (own.contains(&shard.group()), cx.ledger_time(shard.group()));
            if !is_own && self.queues.is_empty() {
                break;
            }
            for wanted in shard.ready_queues(now) {
                is_any_ready |= is_own;
                let agents = self.agents_for(cx, wanted, is_own);
                let free = agents.iter().map(|agent| self.agents[agent].free);
                let free = usize::try_from(free.fold(0, u32::saturating_add)).unwrap_or(usize::MAX);
                let (mut plain, mut selective) = (free.min(ASSIGN_BATCH), SELECTIVE_MAX);
                let mut tasks = VecDeque::new();
                let ready = shard.ready(wanted, now);
                let mut ready = ready.filter(|task| !self.placement.is_in_flight(task.id));
                while plain > 0
                    && let Some(task) = ready.next()
                {
                    let is_selective = (task.alone || task.avoid.is_some()) && selective > 0;
                    *(if is_selective { &mut selective } else { &mut plain }) -= 1;
                    tasks.push_back(task);
                }
                if !tasks.is_empty() {
                    let has_placed = false;
                    self.queues.push(Queue { shard, is_own, wanted, agents, tasks, has_placed });
                }
            }
        }
        is_any_ready
    }

    /// The agents that may get work with these requirements. Another leader's task matters only to
    /// the agents that this round's own tasks could use.
    fn agents_for<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        wanted: &Requirements,
        is_own: bool,
    ) -> Vec<AgentId> {
        let view = cx.view;
        let reachable = view.agents_for(wanted);
        let mut agents: Vec<&Agent> =
            reachable.filter(|agent| self.cluster.is_reachable(cx, agent.spec.node)).collect();
        if cx.failures.restricts() {
            let pool: Vec<_> = agents.iter().map(|agent| (agent.id, agent.spec.node)).collect();
            let excluded = cx.failures.excluded(cx.now.mono, &pool);
            agents.retain(|agent| !excluded.contains(&agent.id));
        }
        agents.retain(|agent| is_own || self.agents.contains_key(&agent.id));
        for agent in &agents {
            if !self.agents.contains_key(&agent.id) {
                self.agents.insert(agent.id, self.capacity(cx, agent));
            }
        }
        agents.iter().map(|agent| agent.id).collect()
    }

    fn capacity(&self, cx: &Ctx<'_>, agent: &'a Agent) -> Capacity<'a> {
        let leases = u32::try_from(cx.view.leases_count(agent.id)).unwrap_or(u32::MAX);
        let reserved = self.placement.reserved(agent.id);
        let open = if agent.spec.hosted {
            agent.spec.slots.saturating_sub(leases)
        } else {
            self.offers.remaining(agent.id, agent.incarnation)
        };
        let mut free = open.saturating_sub(reserved);
        // A new agent waits until all these shards know it, or the fastest would skip the order.
        let mut own = self.own.iter().filter_map(|group| cx.view.group(*group));
        let is_adopted = own.all(|shard| shard.assignable(agent.id) == Some(agent.incarnation));
        if !is_adopted || free > 0 && leases > 0 && cx.view.runs_suspect(agent.id) {
            free = 0;
        }
        if cx.failures.restricts() && cx.failures.is_probing(cx.now.mono, agent.id) {
            free = free.min(1);
        }
        let held = leases.saturating_add(reserved);
        Capacity { agent, free, held, in_turn: 0, allowed: u128::MAX, floor: 0, draining: false }
    }

    /// Narrows a queue's agents to those that one task wants now. Empty if the task waits.
    fn select(&mut self, cx: &Ctx<'_>, at: usize, task: &ReadyTask) -> Vec<AgentId> {
        let (mut agents, now) = (self.queues[at].agents.clone(), cx.now.mono);
        if let Some(failed) = task.avoid.filter(|failed| agents.contains(failed)) {
            let others = || agents.iter().filter(|id| **id != failed).map(|id| &self.agents[id]);
            if others().any(|other| other.free > 0)
                || others().any(Capacity::is_present)
                    && self.turns.may_wait(now, task.id, AVOID_MAX)
            {
                agents.retain(|agent| *agent != failed);
            }
        }
        if !task.alone {
            return agents;
        }
        let is_idle = |id: &AgentId| self.agents[id].held == 0 && self.agents[id].free > 0;
        if agents.iter().any(is_idle) {
            agents.retain(is_idle);
        } else if self.turns.may_wait(now, task.id, DRAIN_MAX) {
            let busy = agents.iter().map(|id| &self.agents[id]);
            let busy = busy.filter(|one| one.held > 0 && !one.draining);
            let nearest = busy.map(|one| (one.held, one.agent.id)).min();
            if let Some(one) = nearest.and_then(|(_held, id)| self.agents.get_mut(&id)) {
                (one.free, one.draining) = (0, true);
            }
            agents.clear();
        }
        agents
    }

    fn has_free_slot(&self, at: usize) -> bool {
        self.queues[at].agents.iter().any(|agent| self.agents[agent].free > 0)
    }

    /// Leaves a slot to a task of another leader. Returns whether its queue still matters.
    fn pass(&mut self, cx: &Ctx<'_>, at: usize, task: &ReadyTask) -> bool {
        let (now, mut emptiest) = (cx.now.mono, None);
        for id in self.select(cx, at, task) {
            let Some(one) = self.agents.get_mut(&id).filter(|one| one.free > 0) else { continue };
            if self.turns.is_unclaimed(now, id) {
                continue;
            }
            self.withheld.insert(id);
            if !self.turns.is_sharing(now) {
                one.allowed &= one.in_turn;
                one.floor = one.floor.max(task.priority);
            }
            emptiest = emptiest.max(Some((one.free, id)));
        }
        match emptiest.and_then(|(_free, id)| self.agents.get_mut(&id)) {
            Some(one) => one.free = if task.alone { 0 } else { one.free - 1 },
            None => return (task.alone || task.avoid.is_some()) && self.has_free_slot(at),
        }
        true
    }

    /// Assigns a task if an agent fits. Returns whether later tasks of its queue may fit one.
    fn place(
        &mut self,
        cx: &mut Ctx<'_>,
        routing: &mut Routing,
        at: usize,
        task: &ReadyTask,
    ) -> bool {
        let Queue { shard, wanted, .. } = self.queues[at];
        let is_selective = task.alone || task.avoid.is_some();
        self.shown.take_if(|shown| is_selective || !shown.is_reusable || shown.wanted != wanted);
        let mut choice = self.choose(shard, task);
        if choice.is_none() {
            // The chosen agent filled up during this round, or no table was shown yet.
            let agents = self.select(cx, at, task);
            self.show(cx, at, task, &agents);
            choice = self.choose(shard, task);
        }
        let (Some(mut choice), Some(shown)) = (choice, &mut self.shown) else {
            return is_selective && self.has_free_slot(at);
        };
        choice.candidates = shown.open;
        let (batch, pool) =
            (self.batches.entry(shard.group()).or_default(), (&shown.key, shown.pool));
        self.placement.assign((cx, routing), (shard, task), pool, &choice, batch);
        if let Some(one) = self.agents.get_mut(&choice.candidate.agent) {
            (one.free, one.held) = (if task.alone { 0 } else { one.free - 1 }, one.held + 1);
            shown.open -= u32::from(one.free == 0);
        }
        let queue = &mut self.queues[at];
        if !std::mem::replace(&mut queue.has_placed, true) {
            for id in &queue.agents {
                self.agents.entry(*id).and_modify(|one| one.in_turn |= bit(shard));
            }
        }
        true
    }

    fn choose(&mut self, shard: &Ledger, task: &ReadyTask) -> Option<quorate_dispatch::Choice> {
        let shown = self.shown.as_ref().filter(|shown| shown.open > 0)?;
        let fits = |id| self.agents.get(&id).is_some_and(|one| one.fits(shard, task));
        self.placement.choose((&shown.key, shown.pool), fits)
    }

    /// Shows the policy those of these agents that fit the task.
    fn show(&mut self, cx: &Ctx<'_>, at: usize, task: &ReadyTask, agents: &[AgentId]) {
        let Queue { shard, wanted, .. } = self.queues[at];
        let fitting = agents.iter().map(|id| &self.agents[id]).filter(|one| one.fits(shard, task));
        let table: Vec<_> =
            fitting.map(|one| (self.cluster.candidate(one.agent), one.free)).collect();
        if table.is_empty() {
            self.shown = None;
            return;
        }
        let is_reusable = !task.alone && task.avoid.is_none();
        let alike = self.queues.iter().filter(|queue| queue.is_own && queue.wanted == wanted);
        let later: usize = alike.map(|queue| queue.tasks.len()).sum();
        let free = table.iter().fold(0, |sum: u32, (_candidate, free)| sum.saturating_add(*free));
        let free = usize::try_from(free).unwrap_or(usize::MAX);
        let tasks = if is_reusable { free.min(1 + later) } else { 1 };
        let key = if wanted.excluded_nodes.is_empty() {
            Arc::clone(wanted)
        } else {
            Arc::new(Requirements { excluded_nodes: Vec::new(), ..Requirements::clone(wanted) })
        };
        let open = u32::try_from(table.len()).unwrap_or(u32::MAX);
        let pool = self.placement.show(cx, &key, table, tasks);
        self.shown = Some(Shown { wanted, key, pool, open, is_reusable });
    }
}
