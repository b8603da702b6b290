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
//! priority. [`super::round_timers`] bounds all waiting.

mod collect;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_dispatch::{PoolId, WorkItem};
use quorate_ledger::{Claims, Ledger, ReadyTask};
use quorate_types::{AgentId, GroupId, Requirements, TaskId, Time};

use super::candidates::{Candidates, Capacity, TaskKind};
use super::credits::{Offers, RETURN_MAX};
use super::placement::{Answer, AssignBatch, Placement, work_of};
use super::round_timers::RoundTimers;
use crate::cluster::Cluster;
use crate::context::Ctx;
use crate::routing::Routing;

/// Assignments per command. At about 100 B each, a command stays below 64 KiB.
pub(super) const ASSIGN_BATCH: usize = 256;
/// Assignments in flight per shard. Beyond this, the log is the bottleneck and tasks stay queued.
const IN_FLIGHT_MAX: usize = 1024;
/// A retry waits this long for a busy agent before it returns to the one that just failed.
const AVOID_MAX: Duration = Duration::from_secs(2);
/// The interval between rounds that look for the end of a suspected task's isolation.
const ISOLATION_CHECK: Duration = Duration::from_millis(500);
/// The interval between rounds that wait for a policy's component.
const LOADING_CHECK: Duration = Duration::from_millis(50);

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
    /// Whether the policy tells agents apart by more than their load.
    reads_details: bool,
    tasks: VecDeque<ReadyTask>,
    placed: usize,
    /// Whether the policy has declined these agents for a task.
    was_declined: bool,
}

/// The table that the policy was last shown.
struct Shown<'a> {
    kind: TaskKind<'a>,
    /// Tasks share one pool and its state, whatever their queues, versions and excluded nodes.
    key: Arc<Requirements>,
    pool: PoolId,
    /// The number of its agents that still have a free slot.
    open: u32,
    /// Whether the table suits other tasks of this kind.
    is_reusable: bool,
    /// Whether the table includes the workers that are between two polls.
    has_returning: bool,
}

pub(super) struct Round<'a> {
    /// The shards whose tasks this round assigns.
    own: &'a [GroupId],
    cluster: &'a Cluster,
    placement: &'a mut Placement,
    round_timers: &'a mut RoundTimers,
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
        round_timers: &'a mut RoundTimers,
    ) -> Self {
        Self {
            own,
            cluster,
            placement,
            round_timers,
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
            self.round_timers.on_idle();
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
            self.round_timers.wake_after(cx.now.mono, ISOLATION_CHECK);
        }
        self.batches.retain(|_group, batch| !batch.assignments.is_empty());
        self.round_timers.end_round(cx.now.mono, &self.withheld, !self.batches.is_empty());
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

    /// Narrows a queue's agents to those that one task wants now. Empty if the task waits.
    fn select(&mut self, cx: &Ctx<'_>, at: usize, task: &ReadyTask) -> Vec<AgentId> {
        let (mut agents, now) = (self.queues[at].agents.clone(), cx.now.mono);
        // The policy may accept no agent but the one that failed.
        let avoid = task.avoid.filter(|_failed| !self.round_timers.was_declined(task.id));
        if let Some(failed) = avoid.filter(|failed| agents.contains(failed)) {
            let others =
                || agents.iter().filter(|id| **id != failed).map(|id| &self.found.capacities[id]);
            if others().any(|other| other.free > 0)
                || others().any(Capacity::is_present)
                    && self.round_timers.may_wait(now, task.id, AVOID_MAX)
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
        if self.round_timers.is_overdue(now, task.id) {
            // Only the task's own leader hears the policy decline it.
            self.show(cx, routing, at, task, &agents, false);
            if self.shown.take().is_some_and(|shown| self.placement.may_decline(shown.pool)) {
                self.round_timers.on_declined(now, task.id);
                return true;
            }
        }

        for id in agents {
            let Some(one) = self.found.capacities.get_mut(&id).filter(|one| one.free > 0) else {
                continue;
            };
            if self.round_timers.is_unclaimed(now, id) {
                continue;
            }
            self.withheld.insert(id);
            if !self.round_timers.is_sharing(now) {
                one.allowed &= one.may_go_next;
                one.floor = one.floor.max(task.priority);
            }
            emptiest = emptiest.max(Some((one.free, id)));
        }
        match emptiest.and_then(|(_free, id)| self.found.capacities.get_mut(&id)) {
            Some(one) => one.free = if task.alone { 0 } else { one.free - 1 },
            None => return (task.alone || task.avoid.is_some()) && self.has_free_slot(at),
        }
        self.round_timers.on_passed(now, task.id);
        true
    }

    /// Assigns a task if an agent fits. Returns whether later tasks of its queue may fit one.
    fn place<'c: 'a>(
        &mut self,
        cx: &mut Ctx<'c>,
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
        if self.placement.pools.is_loading(cx.now.mono, kind.wanted, &*cx.state.source) {
            self.round_timers.wake_after(cx.now.mono, LOADING_CHECK);
            return false;
        }

        let is_selective = task.alone || task.avoid.is_some();
        let work = work_of(cx.now.mono, shard, task);
        // It matters which agent gets this task, so a pause between two polls must not decide that.
        let is_particular = !task.alone && (work.key.is_some() || self.queues[at].reads_details);
        self.shown.take_if(|shown| {
            is_selective
                || !shown.is_reusable
                || shown.kind != kind
                || shown.has_returning != is_particular
        });
        let mut answer = self.choose(shard, task, &work);
        if matches!(answer, Answer::Unfit(_)) && !self.awaits_worker(&answer) {
            // The chosen agent filled up during this round, or no table was shown yet.
            if is_particular {
                let agents = &mut self.queues[at].agents;
                self.found.add_returning(cx, self.placement, kind, agents);
                self.found.drop_excluded(cx, kind, agents);
            }
            let agents = self.select(cx, at, task);
            self.show(cx, routing, at, task, &agents, is_particular);
            answer = self.choose(shard, task, &work);
        }
        if self.awaits_worker(&answer) {
            if self.round_timers.may_wait(cx.now.mono, task.id, RETURN_MAX) {
                return true;
            }
            let agents = self.select(cx, at, task);
            self.show(cx, routing, at, task, &agents, false);
            answer = self.choose(shard, task, &work);
        }

        let (mut choice, shown) = match (answer, &mut self.shown) {
            (Answer::Agent(choice), Some(shown)) => (choice, shown),
            (Answer::Declined, _) => {
                self.round_timers.on_declined(cx.now.mono, task.id);
                self.queues[at].was_declined = true;
                return true;
            }
            (Answer::Agent(_) | Answer::Unfit(_), _) => {
                return is_selective && self.has_free_slot(at);
            }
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
                self.found.capacities.entry(*id).and_modify(|one| one.may_go_next |= bit(shard));
            }
        }
        true
    }

    /// Whether the policy has chosen a worker that is between two polls.
    fn awaits_worker(&self, answer: &Answer) -> bool {
        let Answer::Unfit(Some(agent)) = answer else { return false };
        self.found.capacities.get(agent).is_some_and(|one| one.is_returning)
    }

    fn choose(&mut self, shard: &Ledger, task: &ReadyTask, work: &WorkItem<'_>) -> Answer {
        let Some(shown) = self.shown.as_ref().filter(|shown| shown.open > 0) else {
            return Answer::Unfit(None);
        };
        let fits = |id| self.found.capacities.get(&id).is_some_and(|one| one.fits(shard, task));
        self.placement.choose(shown.pool, work, fits)
    }

    /// Shows the policy those of these agents that fit the task, or are about to.
    fn show(
        &mut self,
        cx: &Ctx<'_>,
        routing: &Routing,
        at: usize,
        task: &ReadyTask,
        agents: &[AgentId],
        has_returning: bool,
    ) {
        let Queue { shard, kind, .. } = self.queues[at];
        let wanted = kind.wanted;
        let row = |id| {
            let one = &self.found.capacities[id];
            let free = if has_returning && one.is_returning {
                one.agent.spec.slots - one.held
            } else {
                one.fits(shard, task).then_some(one.free)?
            };
            Some((routing.candidate(cx, self.cluster, one.agent), free))
        };
        let table: Vec<_> = agents.iter().filter_map(row).collect();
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
        let is_plain =
            wanted.excluded_nodes.is_empty() && wanted.tie.is_none() && !wanted.checks_replay;
        let key = if is_plain {
            Arc::clone(wanted)
        } else {
            Arc::new(Requirements::new(&wanted.namespace, wanted.capabilities.names()))
        };
        let open = u32::try_from(table.len()).unwrap_or(u32::MAX);
        let pool = self.placement.show(cx, &key, table, tasks);
        self.shown = Some(Shown { kind, key, pool, open, is_reusable, has_returning });
    }
}
