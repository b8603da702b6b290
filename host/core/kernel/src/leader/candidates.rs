//! Finds the agents that one placement round considers, without visiting all that are eligible.
//!
//! An agent that is found to be full is skipped by the index until something may have freed a slot:
//! a change to its leases, its offer, its assignments in flight or its record. Of the others, a round
//! takes a *window* of at most [`WINDOW`] agents with a free slot. In a larger pool the window slides
//! by one agent for each task, so that every agent gets work and the policy's table changes slowly.
//! Tasks for which it matters which agent gets them are shown all agents with a free slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_ledger::{Agent, AgentFeed, AgentSet, LeaseFeed, Ledger, Tag, Views};
use quorate_types::{AgentId, GroupId, NodeId, Requirements};

use super::credits::Offers;
use super::placement::Placement;
use crate::cluster::Cluster;
use crate::context::Ctx;

/// Agents with a free slot that a policy is shown at once. A round costs about 1 µs for each.
pub(crate) const WINDOW: usize = 128;
/// Remembered window positions. Beyond this, all windows start again at the lowest id.
const STARTS_MAX: usize = 4096;

/// The tasks that the same agents can take: those with these requirements, in one queue or in any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TaskKind<'a> {
    pub(super) wanted: &'a Arc<Requirements>,
    pub(super) queue: Option<&'a str>,
    /// The version that the tasks stay with in this round.
    pub(super) version: Option<&'a str>,
}

impl<'a> TaskKind<'a> {
    /// The tags of the agents that name the queue, or without one, of those that serve every queue.
    fn tags(self) -> Vec<Tag<'a>> {
        let mut tags = Tag::all_of(Some(&self.wanted.namespace), &self.wanted.capabilities);
        tags.extend([Tag::Active, self.queue.map_or(Tag::AnyQueue, Tag::Queue)]);
        tags.extend(self.version.map(Tag::Version));
        tags
    }

    fn key(self) -> (Arc<Requirements>, Option<String>) {
        (Arc::clone(self.wanted), self.queue.map(str::to_owned))
    }
}

/// The knowledge about free slots that lasts from one round to the next.
#[derive(Debug, Default)]
pub(super) struct Vacancies {
    full: AgentSet,
    agents: AgentFeed,
    leases: BTreeMap<GroupId, LeaseFeed>,
    /// The first agent of each window that does not hold its whole pool.
    starts: BTreeMap<(Arc<Requirements>, Option<String>), AgentId>,
    /// The number of times that a round has computed an agent's capacity.
    #[cfg(test)]
    pub(super) examined: usize,
}

impl Vacancies {
    /// Notes that the agent may have a free slot.
    pub(super) fn reconsider(&mut self, agent: AgentId) {
        self.full.remove(agent);
    }

    /// Reconsiders the agents whose records or leases have changed.
    pub(super) fn catch_up(&mut self, view: &Views) {
        self.agents.poll(view.system()).iter().for_each(|change| self.full.remove(change.id));
        for shard in view.shards() {
            let changed = self.leases.entry(shard.group()).or_default().poll(shard);
            changed.into_iter().for_each(|agent| self.full.remove(agent));
        }
    }

    /// Makes the next window for these tasks start at `agent`.
    pub(super) fn slide(&mut self, kind: TaskKind<'_>, agent: AgentId) {
        if self.starts.len() >= STARTS_MAX {
            self.starts.clear();
        }
        self.starts.insert(kind.key(), agent);
    }
}

/// An agent's capacity during the round.
#[derive(Debug)]
pub(super) struct Capacity<'a> {
    pub(super) agent: &'a Agent,
    pub(super) free: u32,
    /// Leases and assignments in flight.
    pub(super) held: u32,
    /// The shards that have placed a task that this agent could have taken, one bit each.
    pub(super) may_go_next: u128,
    /// The shards that may still assign to this agent.
    pub(super) allowed: u128,
    /// The lowest priority that may still be assigned to this agent.
    pub(super) floor: u8,
    /// Whether the agent is set aside for a suspected task.
    pub(super) draining: bool,
    /// Whether the agent is a worker that has a free slot, and is about to offer it.
    pub(super) is_returning: bool,
}

/// The agents found for one kind of task.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    pub(super) agents: Vec<AgentId>,
    /// Whether more agents may have a free slot.
    pub(super) is_partial: bool,
}

/// The agents that one round has found.
pub(super) struct Candidates<'a> {
    /// The shards whose tasks the round assigns.
    own: &'a [GroupId],
    cluster: &'a Cluster,
    offers: &'a Offers,
    /// The result of [`Offers::polling`], once it is needed.
    polling: Option<AgentSet>,
    pub(super) capacities: BTreeMap<AgentId, Capacity<'a>>,
    /// Whether a suspected task keeps slots from other tasks. No entry marks the end of that.
    pub(super) has_isolation: bool,
}

impl<'a> Candidates<'a> {
    pub(super) const fn new(own: &'a [GroupId], cluster: &'a Cluster, offers: &'a Offers) -> Self {
        Self {
            own,
            cluster,
            offers,
            polling: None,
            capacities: BTreeMap::new(),
            has_isolation: false,
        }
    }

    /// The version that tasks with these requirements stay with, if one of its workers takes work.
    pub(super) fn held_tie<'w>(&self, cx: &Ctx<'w>, wanted: &'w Requirements) -> Option<&'w str> {
        cx.view.system().held_tie(wanted, |agent| self.offers.takes_work(agent))
    }

    /// The free slots of these agents.
    pub(super) fn free(&self, agents: &[AgentId]) -> usize {
        agents.iter().map(|agent| self.capacities[agent].free as usize).sum()
    }

    /// The agents that have a free slot.
    pub(super) fn vacant(&self) -> AgentSet {
        let mut vacant = AgentSet::default();
        let free = self.capacities.iter().filter(|(_id, one)| one.free > 0);
        free.for_each(|(id, _one)| vacant.insert(*id));
        vacant
    }

    /// The next window of agents with a free slot for this leader's own tasks.
    pub(super) fn search<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        placement: &mut Placement,
        kind: TaskKind<'_>,
    ) -> Window {
        self.search_up_to(cx, placement, kind, WINDOW)
    }

    /// All agents with a free slot, including those that serve every queue.
    pub(super) fn search_all<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        placement: &mut Placement,
        kind: TaskKind<'_>,
    ) -> Window {
        let mut agents = Vec::new();
        for kind in with_general(kind) {
            agents.extend(self.search_up_to(cx, placement, kind, usize::MAX).agents);
        }
        Window { agents, is_partial: false }
    }

    fn search_up_to<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        placement: &mut Placement,
        kind: TaskKind<'_>,
        limit: usize,
    ) -> Window {
        let (system, tags): (&'c Ledger, _) = (cx.view.system(), kind.tags());
        let Vacancies { full, starts, .. } = &placement.vacancies;
        let start = starts.get(&kind.key()).copied().unwrap_or_default();
        let wrapped =
            (start > AgentId(0)).then(|| system.find_agents_from(&tags, AgentId(0), full));
        let wrapped = wrapped.into_iter().flatten().take_while(|agent| agent.id < start);
        let failures = cx.failures.of(kind.wanted);
        let (mut window, mut usable) = (Window::default(), 0);
        for agent in system.find_agents_from(&tags, start, full).chain(wrapped) {
            if usable == limit {
                window.is_partial = true;
                break;
            }
            if self.is_eligible(cx, kind, agent) && self.examine(cx, placement, agent) > 0 {
                window.agents.push(agent.id);
                let is_ejected = failures.is_ejected(cx.now.mono, agent.id, agent.spec.node);
                usable += usize::from(!is_ejected);
            }
        }
        window
    }

    /// The agents for another leader's tasks. These matter only to the `vacant` agents, which this
    /// leader's own tasks could use.
    pub(super) fn search_among(
        &self,
        cx: &Ctx<'_>,
        kind: TaskKind<'_>,
        vacant: &AgentSet,
    ) -> Window {
        let found = cx.view.system().find_agents_among(&kind.tags(), vacant, usize::MAX);
        let eligible = found.into_iter().filter(|agent| self.is_eligible(cx, kind, agent));
        Window { agents: eligible.map(|agent| agent.id).collect(), is_partial: false }
    }

    /// Adds up to a window of full agents, for a task that may prefer to wait for one of them.
    pub(super) fn add_full<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        placement: &mut Placement,
        kind: TaskKind<'_>,
        agents: &mut Vec<AgentId>,
    ) {
        let system: &'c Ledger = cx.view.system();
        for kind in with_general(kind) {
            for agent in system.find_agents_among(&kind.tags(), &placement.vacancies.full, WINDOW) {
                if self.is_eligible(cx, kind, agent) && !agents.contains(&agent.id) {
                    self.examine(cx, placement, agent);
                    agents.push(agent.id);
                }
            }
        }
    }

    /// Adds the workers that have a free slot, but are between two polls.
    pub(super) fn add_returning<'c: 'a>(
        &mut self,
        cx: &Ctx<'c>,
        placement: &mut Placement,
        kind: TaskKind<'_>,
        agents: &mut Vec<AgentId>,
    ) {
        let (system, offers): (&'c Ledger, _) = (cx.view.system(), self.offers);
        let polling = self.polling.take().unwrap_or_else(|| {
            let mut polling = AgentSet::default();
            offers.polling(cx.now.mono).for_each(|agent| polling.insert(agent));
            polling
        });
        for kind in with_general(kind) {
            for agent in system.find_agents_among(&kind.tags(), &polling, usize::MAX) {
                if self.is_eligible(cx, kind, agent)
                    && self.examine(cx, placement, agent) == 0
                    && offers.remaining(agent.id, agent.incarnation) <= placement.reserved(agent.id)
                    && let Some(one) = self.capacities.get_mut(&agent.id)
                    && one.held < agent.spec.slots
                {
                    one.is_returning = true;
                    agents.extend((!agents.contains(&agent.id)).then_some(agent.id));
                }
            }
        }
        self.polling = Some(polling);
    }

    /// Removes the agents that the failure policy keeps work from. At most half of a pool is
    /// excluded, and a large pool is represented by these agents and two windows of others.
    pub(super) fn drop_excluded(
        &self,
        cx: &Ctx<'_>,
        kind: TaskKind<'_>,
        agents: &mut Vec<AgentId>,
    ) {
        let failures = cx.failures.of(kind.wanted);
        if !failures.restricts() || agents.is_empty() {
            return;
        }
        let others = with_general(kind).flat_map(|kind| {
            let all = cx.view.find_agents(&kind.tags());
            all.filter(move |agent| self.is_eligible(cx, kind, agent)).take(2 * WINDOW)
        });
        let pool = agents.iter().map(|agent| self.capacities[agent].agent).chain(others);
        let mut pool: Vec<(AgentId, NodeId)> = pool.map(|one| (one.id, one.spec.node)).collect();
        pool.sort_unstable();
        pool.dedup();
        let excluded = failures.excluded(cx.now.mono, &pool);
        agents.retain(|agent| !excluded.contains(agent));
    }

    /// Checks the conditions that the index does not know.
    fn is_eligible(&self, cx: &Ctx<'_>, kind: TaskKind<'_>, agent: &Agent) -> bool {
        let learns_of_lease =
            !agent.spec.hosted || !self.cluster.disk_of(cx, agent.spec.node).is_blocked();
        !kind.wanted.excluded_nodes.contains(&agent.spec.node)
            && agent.profile.can_replay(kind.wanted)
            && self.cluster.is_reachable(cx, agent.spec.node)
            && !cx.view.system().is_draining(agent)
            && learns_of_lease
    }

    /// Computes an agent's capacity, once in a round, and returns its free slots.
    fn examine(&mut self, cx: &Ctx<'_>, placement: &mut Placement, agent: &'a Agent) -> u32 {
        if let Some(known) = self.capacities.get(&agent.id) {
            return known.free;
        }
        #[cfg(test)]
        {
            placement.vacancies.examined += 1;
        }
        let leases = u32::try_from(cx.view.leases_count(agent.id)).unwrap_or(u32::MAX);
        let reserved = placement.reserved(agent.id);
        let open = if agent.spec.hosted {
            agent.spec.slots.saturating_sub(leases)
        } else {
            self.offers.remaining(agent.id, agent.incarnation)
        };
        let mut free = open.saturating_sub(reserved);
        if free == 0 && !self.offers.is_early(agent.id) {
            placement.vacancies.full.insert(agent.id);
        }
        let now = |shard: &Ledger| cx.ledger_time(shard.group());
        if leases == 1 && cx.view.isolated_on(agent.id, now).is_some() {
            (free, self.has_isolation) = (0, true);
        }
        // A new agent waits until all these shards know it, or the fastest would skip the order.
        let mut own = self.own.iter().filter_map(|group| cx.view.group(*group));
        if free > 0 && !own.all(|shard| shard.assignable(agent.id) == Some(agent.incarnation)) {
            free = 0;
        }
        if cx.failures.is_probing(cx.now.mono, agent.id) {
            free = free.min(1);
        }
        let held = leases.saturating_add(reserved);
        let capacity = Capacity {
            agent,
            free,
            held,
            may_go_next: 0,
            allowed: u128::MAX,
            floor: 0,
            draining: false,
            is_returning: false,
        };
        self.capacities.insert(agent.id, capacity);
        free
    }
}

/// A kind of task and, if it is of one queue, also the kind that finds the agents of every queue.
fn with_general(kind: TaskKind<'_>) -> impl Iterator<Item = TaskKind<'_>> {
    std::iter::once(kind).chain(kind.queue.map(|_name| TaskKind { queue: None, ..kind }))
}
