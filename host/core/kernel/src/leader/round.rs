//! One placement round: walks the ready tasks of all shards, by priority, then by their fairness
//! keys' turns, and then by arrival.
//!
//! An agent is a candidate while it has a free slot. A hosted agent always offers all of its slots,
//! and an external worker offers as many as it polls for. Committed leases and assignments in
//! flight each take one. [`super::candidates`] finds these agents.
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

use quorate_dispatch::{PoolId, WorkItem};
use quorate_ledger::{AgentSet, Claims, Ledger, ReadyTask};
use quorate_types::{AgentId, GroupId, Requirements, TaskId, Time};

use super::candidates::{Candidates, Capacity, TaskKind, Window};
use super::credits::Offers;
use super::placement::{Answer, AssignBatch, Placement, work_of};
use super::turns::Turns;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::routing::Routing;

/// Assignments per command. At about 100 B each, a command stays below 64 KiB.
pub(super) const ASSIGN_BATCH: usize = 256;
/// Assignments in flight per shard. Beyond this, the log is the bottleneck and tasks stay queued.
const IN_FLIGHT_MAX: usize = 1024;
/// Tasks that wait for a particular agent, which a round looks past in one queue.
const SELECTIVE_MAX: usize = 64;
/// Declined tasks that a round looks past in one queue. Further ones hold up the tasks behind them.
const DECLINED_MAX: usize = 4096;
/// A retry waits this long for a busy agent before it returns to the one that just failed.
const AVOID_MAX: Duration = Duration::from_secs(2);
/// The interval between rounds that look for the end of a suspected task's isolation.
const ISOLATION_CHECK: Duration = Duration::from_millis(500);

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

/// The first ready tasks of one shard that the same agents can take.
struct Queue<'a> {
    shard: &'a Ledger,
    /// Whether this round assigns the shard's tasks.
    is_own: bool,
    kind: TaskKind<'a>,
    agents: Vec<AgentId>,
    /// Whether more agents than these may have a free slot.
    is_partial: bool,
    tasks: VecDeque<ReadyTask>,
    placed: usize,
    /// Whether the policy has declined these agents for a task.
    was_declined: bool,
}

/// The table that the policy was last shown.
struct Shown<'a> {
    kind: TaskKind<'a>,
    /// Tasks share one pool and its state, whatever their queues and the nodes that they exclude.
    key: Arc<Requirements>,
    pool: PoolId,
    /// The number of its agents that still have a free slot.
    open: u32,
    /// Whether the table suits other tasks of this kind.
    is_reusable: bool,
}

pub(super) struct Round<'a> {
    /// The shards whose tasks this round assigns.
    own: &'a [GroupId],
    cluster: &'a Cluster,
    placement: &'a mut Placement,
    turns: &'a mut Turns,
    found: Candidates<'a>,
    queues: Vec<Queue<'a>>,
    shown: Option<Shown<'a>>,
    withheld: BTreeSet<AgentId>,
    batches: BTreeMap<GroupId, AssignBatch>,
    /// The assignments of each own shard that are in flight or in `batches`. Empty in a cluster
    /// without fairness keys and quotas.
    claims: BTreeMap<GroupId, Claims>,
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
            placement,
            turns,
            found: Candidates::new(own, cluster, offers),
            queues: Vec::new(),
            shown: None,
            withheld: BTreeSet::new(),
            batches: BTreeMap::new(),
            claims: BTreeMap::new(),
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
        let ranks = self.namespace_ranks();
        let head = |at, queue: &Queue<'_>| {
            let rank = ranks.get(queue.kind.wanted.namespace.as_str()).copied();
            Some(Reverse(((rank, queue.tasks.front()?.order()), at)))
        };
        let heads = self.queues.iter().enumerate().filter_map(|(at, queue)| head(at, queue));
        let mut heads: BinaryHeap<_> = heads.collect();
        let mut own_left = self.queues.iter().filter(|queue| queue.is_own).count();
        let mut previous = None;
        while own_left > 0
            && self.placement.in_flight() < IN_FLIGHT_MAX * self.own.len()
            && let Some(Reverse((_order, at))) = heads.pop()
            && let Some(task) = self.queues[at].tasks.pop_front()
        {
            let Queue { is_own, shard, .. } = self.queues[at];
            let batch = self.batches.get(&shard.group());
            if batch.is_some_and(|batch| batch.assignments.len() >= ASSIGN_BATCH) {
                // The next round goes on from here.
                break;
            }
            // A task of a named queue comes up twice, the first time with all of its agents.
            let goes_on = previous.replace(task.id) == Some(task.id)
                || if is_own {
                    self.place(cx, routing, at, &task)
                } else {
                    self.pass(cx, routing, at, &task)
                };
            match head(at, &self.queues[at]).filter(|_head| goes_on) {
                Some(next) => heads.push(next),
                // Later tasks must not take the agents that the queue's next window will hold.
                None if self.has_used_window(at) => break,
                None => own_left -= usize::from(is_own),
            }
        }
        for queue in self.queues.iter().filter(|queue| queue.is_partial) {
            // The policy may want an agent beyond the window.
            let step = if queue.was_declined { usize::MAX } else { queue.placed };
            if step > 0 {
                let next = queue.agents[step.min(queue.agents.len() - 1)];
                self.placement.vacancies.slide(queue.kind, next);
            }
        }
        if self.found.has_isolation {
            self.turns.wake_after(cx.now.mono, ISOLATION_CHECK);
        }
        self.batches.retain(|_group, batch| !batch.assignments.is_empty());
        self.turns.end_round(cx.now.mono, &self.withheld, !self.batches.is_empty());
        self.batches
    }

    /// Turns compare only within a namespace. So where any count, the namespaces go one after the
    /// other, by their oldest ready tasks. They share no agents, only the limits of a round.
    fn namespace_ranks(&self) -> BTreeMap<&'a str, (Reverse<u8>, Time, TaskId)> {
        let mut ranks = BTreeMap::new();
        for queue in self.queues.iter().filter(|_queue| !self.claims.is_empty()) {
            let Some(oldest) = queue.tasks.iter().map(ReadyTask::arrival_order).min() else {
                continue;
            };
            let rank = ranks.entry(queue.kind.wanted.namespace.as_str()).or_insert(oldest);
            *rank = oldest.min(*rank);
        }
        ranks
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
        let has_fairness = view.has_fairness();
        for shard in first {
            if has_fairness {
                self.claims.insert(shard.group(), self.placement.claims(shard));
            }
            for wanted in shard.ready_queues(cx.ledger_time(shard.group())) {
                if !std::mem::replace(&mut is_any_ready, true) {
                    self.placement.vacancies.catch_up(view);
                }
                self.collect_kinds(cx, shard, wanted, None);
            }
        }
        if !self.queues.is_empty() && !others.is_empty() {
            let vacant = self.found.vacant();
            for shard in others {
                for wanted in shard.ready_queues(cx.ledger_time(shard.group())) {
                    self.collect_kinds(cx, shard, wanted, Some(&vacant));
                }
            }
        }
        is_any_ready
    }

    /// Reads a shard's tasks with these requirements: those of each queue that a free agent names,
    /// and then all of them, for the agents that serve every queue. `vacant` is given for the shard
    /// of another leader.
    fn collect_kinds<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        shard: &'a Ledger,
        wanted: &'a Arc<Requirements>,
        vacant: Option<&AgentSet>,
    ) {
        let search = |round: &mut Self, kind: TaskKind<'_>| match vacant {
            Some(vacant) => round.found.search_among(cx, kind, vacant),
            None => round.found.search(cx, round.placement, kind),
        };
        let any = TaskKind { wanted, queue: None };
        let (general, mut named_free) = (search(self, any), 0);
        for name in shard.named_queues(wanted, cx.view.system()) {
            let kind = TaskKind { wanted, queue: Some(name) };
            let mut window = search(self, kind);
            if !window.agents.is_empty() {
                named_free += self.found.free(&window.agents);
                window.agents.extend(&general.agents);
                self.collect_tasks(cx, shard, kind, window, 0);
            }
        }
        self.collect_tasks(cx, shard, any, general, named_free);
    }

    /// Reads as many tasks as the window has free slots, and `more` that other agents may take.
    fn collect_tasks<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        shard: &'a Ledger,
        kind: TaskKind<'a>,
        Window { mut agents, is_partial }: Window,
        more: usize,
    ) {
        self.found.drop_excluded(cx, kind, &mut agents);
        if agents.is_empty() {
            return;
        }
        let mut plain = (self.found.free(&agents) + more).min(ASSIGN_BATCH);
        let (mut selective, mut declined, mut tasks) = (SELECTIVE_MAX, 0, VecDeque::new());
        let (none, now) = (Claims::default(), cx.ledger_time(shard.group()));
        let claims = self.claims.get(&shard.group()).unwrap_or(&none);
        let ready = cx.view.ready_in(shard, (kind.wanted, kind.queue), claims, now);
        for task in ready.filter(|task| !self.placement.is_in_flight(task.id)) {
            // A declined task will probably take no slot, so it does not count against them.
            if self.turns.was_declined(task.id) {
                if !self.turns.is_resting(cx.now.mono, task.id) {
                    if tasks.len() < ASSIGN_BATCH {
                        tasks.push_back(task);
                    } else {
                        self.turns.wake_after(cx.now.mono, Duration::ZERO);
                    }
                }
                declined += 1;
                if declined == DECLINED_MAX {
                    break;
                }
                continue;
            }
            let is_selective = (task.alone || task.avoid.is_some()) && selective > 0;
            *(if is_selective { &mut selective } else { &mut plain }) -= 1;
            tasks.push_back(task);
            if plain == 0 {
                break;
            }
        }
        if selective < SELECTIVE_MAX {
            self.found.add_full(cx, self.placement, kind, &mut agents);
            self.found.drop_excluded(cx, kind, &mut agents);
        }
        if !tasks.is_empty() {
            let is_own = self.own.contains(&shard.group());
            self.queues.push(Queue {
                shard,
                is_own,
                kind,
                agents,
                is_partial,
                tasks,
                placed: 0,
                was_declined: false,
            });
        }
    }

    /// Narrows a queue's agents to those that one task wants now. Empty if the task waits.
    fn select(&mut self, cx: &Ctx<'_>, at: usize, task: &ReadyTask) -> Vec<AgentId> {
        let (mut agents, now) = (self.queues[at].agents.clone(), cx.now.mono);
        // The policy may accept no agent but the one that failed.
        let avoid = task.avoid.filter(|_failed| !self.turns.was_declined(task.id));
        if let Some(failed) = avoid.filter(|failed| agents.contains(failed)) {
            let others =
                || agents.iter().filter(|id| **id != failed).map(|id| &self.found.capacities[id]);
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
        let is_idle = |id: &AgentId| {
            self.found.capacities[id].held == 0 && self.found.capacities[id].free > 0
        };
        if agents.iter().any(is_idle) {
            agents.retain(is_idle);
        } else {
            self.found.has_isolation = true;
            let busy = agents.iter().map(|id| &self.found.capacities[id]);
            let busy = busy.filter(|one| one.held > 0 && !one.draining);
            let nearest = busy.map(|one| (one.held, one.agent.id)).min();
            if let Some(one) = nearest.and_then(|(_held, id)| self.found.capacities.get_mut(&id)) {
                (one.free, one.draining) = (0, true);
            }
            agents.clear();
        }
        agents
    }

    fn has_free_slot(&self, at: usize) -> bool {
        self.queues[at].agents.iter().any(|agent| self.found.capacities[agent].free > 0)
    }

    fn has_used_window(&self, at: usize) -> bool {
        self.queues[at].is_partial && self.queues[at].placed > 0 && !self.has_free_slot(at)
    }

    /// Leaves a slot to a task of another leader. Returns whether its queue still matters.
    fn pass(&mut self, cx: &Ctx<'_>, routing: &Routing, at: usize, task: &ReadyTask) -> bool {
        let (now, mut emptiest) = (cx.now.mono, None);
        let agents = self.select(cx, at, task);
        if self.turns.is_overdue(now, task.id) {
            // Only the task's own leader hears the policy decline it.
            self.show(cx, routing, at, task, &agents);
            if self.shown.take().is_some_and(|shown| self.placement.may_decline(shown.pool)) {
                self.turns.on_declined(now, task.id);
                return true;
            }
        }

        for id in agents {
            let Some(one) = self.found.capacities.get_mut(&id).filter(|one| one.free > 0) else {
                continue;
            };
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
        match emptiest.and_then(|(_free, id)| self.found.capacities.get_mut(&id)) {
            Some(one) => one.free = if task.alone { 0 } else { one.free - 1 },
            None => return (task.alone || task.avoid.is_some()) && self.has_free_slot(at),
        }
        self.turns.on_passed(now, task.id);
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
        let Queue { shard, kind, .. } = self.queues[at];
        // Another queue of this round may have had the same task, or used up one of its quotas.
        let is_held = |claims| !shard.may_start(task.id, claims, cx.ledger_time(shard.group()));
        if self.placement.is_in_flight(task.id)
            || self.claims.get(&shard.group()).is_some_and(is_held)
        {
            return true;
        }
        let is_selective = task.alone || task.avoid.is_some();
        self.shown.take_if(|shown| is_selective || !shown.is_reusable || shown.kind != kind);
        let work = work_of(cx.now.mono, shard, task);
        let mut answer = self.choose(shard, task, &work);
        if matches!(answer, Answer::Unfit) {
            // The chosen agent filled up during this round, or no table was shown yet.
            let agents = self.select(cx, at, task);
            self.show(cx, routing, at, task, &agents);
            answer = self.choose(shard, task, &work);
        }

        let (mut choice, shown) = match (answer, &mut self.shown) {
            (Answer::Agent(choice), Some(shown)) => (choice, shown),
            (Answer::Declined, _) => {
                self.turns.on_declined(cx.now.mono, task.id);
                self.queues[at].was_declined = true;
                return true;
            }
            (Answer::Agent(_) | Answer::Unfit, _) => return is_selective && self.has_free_slot(at),
        };
        choice.candidates = shown.open;
        let (batch, pool) =
            (self.batches.entry(shard.group()).or_default(), (&shown.key, shown.pool));
        self.placement.assign((cx, routing), (shard, task), pool, &choice, &work, batch);
        if let Some(claims) = self.claims.get_mut(&shard.group()) {
            shard.claim(task.id, claims);
        }
        if let Some(one) = self.found.capacities.get_mut(&choice.candidate.agent) {
            (one.free, one.held) = (if task.alone { 0 } else { one.free - 1 }, one.held + 1);
            shown.open -= u32::from(one.free == 0);
        }
        let queue = &mut self.queues[at];
        queue.placed += 1;
        if queue.placed == 1 {
            for id in &queue.agents {
                self.found.capacities.entry(*id).and_modify(|one| one.in_turn |= bit(shard));
            }
        }
        true
    }

    fn choose(&mut self, shard: &Ledger, task: &ReadyTask, work: &WorkItem<'_>) -> Answer {
        let Some(shown) = self.shown.as_ref().filter(|shown| shown.open > 0) else {
            return Answer::Unfit;
        };
        let fits = |id| self.found.capacities.get(&id).is_some_and(|one| one.fits(shard, task));
        self.placement.choose(shown.pool, work, fits)
    }

    /// Shows the policy those of these agents that fit the task.
    fn show(
        &mut self,
        cx: &Ctx<'_>,
        routing: &Routing,
        at: usize,
        task: &ReadyTask,
        agents: &[AgentId],
    ) {
        let Queue { shard, kind, .. } = self.queues[at];
        let wanted = kind.wanted;
        let fitting =
            agents.iter().map(|id| &self.found.capacities[id]).filter(|one| one.fits(shard, task));
        let table: Vec<_> =
            fitting.map(|one| (routing.candidate(cx, self.cluster, one.agent), one.free)).collect();
        if table.is_empty() {
            self.shown = None;
            return;
        }
        let is_reusable = !task.alone && task.avoid.is_none();
        let alike = self.queues.iter().filter(|queue| queue.is_own && queue.kind == kind);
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
        self.shown = Some(Shown { kind, key, pool, open, is_reusable });
    }
}
