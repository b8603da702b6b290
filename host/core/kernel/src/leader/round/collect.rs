//! The start of a placement round: reads the ready tasks that compete for free slots.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{AgentSet, Claims, Ledger, ReadyTask};
use quorate_types::Requirements;

use super::{ASSIGN_BATCH, Queue, Round};
use crate::context::Ctx;
use crate::leader::candidates::{TaskKind, Window};

/// Tasks that wait for a particular agent, which a round looks past in one queue.
const SELECTIVE_MAX: usize = 64;
/// Declined tasks that a round looks past in one queue. Further ones hold up the tasks behind them.
const DECLINED_MAX: usize = 4096;

impl<'a> Round<'a> {
    /// Reads the queues that compete for free slots. Returns false if no own task is ready.
    pub(super) fn collect_queues<'c: 'a>(&mut self, cx: &Ctx<'c>) -> bool {
        let view = cx.view;
        let own = self.own;
        let mut is_any_ready = false;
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

            let now = cx.ledger_time(shard.group());
            if !is_any_ready && shard.ready_queues(now).next().is_some() {
                is_any_ready = true;
                self.placement.vacancies.catch_up(view);
            }
            for wanted in shard.served_queues(view.system(), now) {
                self.collect_kinds(cx, shard, wanted, None);
            }
        }
        if !self.queues.is_empty() && !others.is_empty() {
            let vacant = self.found.vacant();
            for shard in others {
                for wanted in shard.served_queues(view.system(), cx.ledger_time(shard.group())) {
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
        let any = TaskKind { wanted, queue: None, version: self.found.held_tie(cx, wanted) };
        let general = search(self, any);
        let mut named_free = 0;
        for name in shard.named_queues(wanted, cx.view.system()) {
            let kind = TaskKind { queue: Some(name), ..any };
            let mut window = search(self, kind);
            if !window.agents.is_empty() {
                named_free += self.found.free(&window.agents);
                window.agents.extend(&general.agents);
                window.is_partial |= general.is_partial;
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
        let mut selective = SELECTIVE_MAX;
        let mut declined = 0;
        let mut tasks = VecDeque::new();
        let none = Claims::default();
        let now = cx.ledger_time(shard.group());
        let claims = self.claims.get(&shard.group()).unwrap_or(&none);
        let ready = cx.view.ready_in(shard, (kind.wanted, kind.queue), claims, now);
        for task in ready.filter(|task| !self.placement.is_in_flight(task.id)) {
            // A declined task will probably take no slot, so it does not count against them.
            if self.round_timers.was_declined(task.id) {
                if !self.round_timers.is_resting(cx.now.mono, task.id) {
                    if tasks.len() < ASSIGN_BATCH {
                        tasks.push_back(task);
                    } else {
                        self.round_timers.wake_after(cx.now.mono, Duration::ZERO);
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

        // A window moves on with each task, so a policy could not keep choosing the same agent.
        let pool = self.placement.pools.find(kind.wanted);
        let reads_details = pool.is_some_and(|pool| self.placement.may_decline(pool));
        let is_particular = |task: &ReadyTask| {
            reads_details || shard.task_routing(task.id).is_some_and(|it| it.key().is_some())
        };
        if is_partial && tasks.iter().any(is_particular) {
            let all = self.found.search_all(cx, self.placement, kind);
            return self.collect_tasks(cx, shard, kind, all, more);
        }

        if selective < SELECTIVE_MAX {
            self.found.add_full(cx, self.placement, kind, &mut agents);
            self.found.drop_excluded(cx, kind, &mut agents);
        }
        if !tasks.is_empty() {
            self.queues.push(Queue {
                shard,
                is_own: self.own.contains(&shard.group()),
                kind,
                agents,
                is_partial,
                reads_details,
                tasks,
                placed: 0,
                was_declined: false,
            });
        }
    }
}
