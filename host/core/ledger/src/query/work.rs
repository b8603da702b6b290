//! Queries for a shard's leader: waiting tasks in dispatch order, and attempts that are ending.

use std::cmp::Reverse;
use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::view::LeaseView;
use quorate_types::{AgentId, Requirements, TaskId, TaskState, Time};

use super::served::{Offered, served};
use crate::command::{AgentAdoption, LostAttempt};
use crate::ledger::Ledger;
use crate::shard::fairness::{Claims, FairOrder, Turn, Unkeyed};
use crate::shard::schedules::Schedule;
use crate::system::agents::Kind;
use crate::system::records::Agent;

/// The gauges of a queue, or of a part of one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The tasks that are queued or retrying.
    pub depth: u64,
    /// The tasks that run or could start.
    pub demand: u64,
    /// The longest wait of a ready task, milliseconds.
    pub age_ms: u64,
}

impl Backlog {
    /// Combines two parts.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            depth: self.depth + other.depth,
            demand: self.demand + other.demand,
            age_ms: self.age_ms.max(other.age_ms),
        }
    }
}

/// A task that may be leased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyTask {
    /// The task.
    pub id: TaskId,
    /// The task's priority.
    pub priority: u8,
    /// The time of submission, in a form that can be compared across shards.
    pub created: Time,
    /// Whether the task is suspected of crashing workers, and waits for an agent with no other task.
    pub alone: bool,
    /// The agent that should get the task only if no other can.
    pub avoid: Option<AgentId>,
    /// The claim of the task's fairness key. Equal for all tasks of a namespace without keys.
    pub turn: Turn,
}

impl ReadyTask {
    /// The key of the dispatch order, across queues and shards. The smallest goes first.
    pub const fn order(&self) -> (Reverse<u8>, Turn, Time, TaskId) {
        (Reverse(self.priority), self.turn, self.created, self.id)
    }

    /// Like [`Self::order`], as if no task had a fairness key.
    pub const fn arrival_order(&self) -> (Reverse<u8>, Time, TaskId) {
        (Reverse(self.priority), self.created, self.id)
    }
}

/// The running attempt of a task, as a failure policy needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptInfo {
    /// The attempt's lease.
    pub lease: LeaseView,
    /// The requirements on the task's agent.
    pub wanted: Arc<Requirements>,
    /// The number of attempts that count against `attempts_max`, including this one.
    pub attempt: u32,
    /// The task's attempt limit.
    pub attempts_max: u32,
    /// Whether an attempt that is lost with its worker counts against that limit.
    pub counts_lost: bool,
    /// The task's deadline, in ledger time.
    pub deadline: Option<Time>,
    /// The task's own backoff if this attempt fails, milliseconds.
    pub backoff_ms: u64,
}

fn common_names<'a, A, B>(
    few: &'a OrdMap<Arc<str>, A>,
    many: &OrdMap<Arc<str>, B>,
) -> Vec<&'a str> {
    few.keys().map(|name| &**name).filter(|name| many.contains_key(*name)).collect()
}

impl Ledger {
    /// The requirements of each queue that has a task ready at `now`, or any with a fairness key.
    /// Quotas may hold back all of its tasks.
    pub fn ready_queues(&self, now: Time) -> impl Iterator<Item = &Arc<Requirements>> {
        let queues = self.shard.queues().by_requirements();
        let ready = queues.iter().filter(move |(_wanted, queue)| queue.is_ready(now));
        let is_new =
            move |it: &&Arc<Requirements>| queues.get(*it).is_none_or(|it| !it.is_ready(now));
        ready
            .map(|(wanted, _queue)| wanted)
            .chain(self.shard.fairness().keys().wanted().filter(is_new))
    }

    /// Like [`Self::ready_queues`], but skips the namespaces and first capabilities that no agent of
    /// `system` has.
    pub fn served_queues<'a>(
        &'a self,
        system: &'a Self,
        now: Time,
    ) -> impl Iterator<Item = &'a Arc<Requirements>> {
        self.ready_queues_for(system, now)
    }

    fn ready_queues_for<'a>(
        &'a self,
        offered: &'a dyn Offered,
        now: Time,
    ) -> impl Iterator<Item = &'a Arc<Requirements>> {
        let queues = self.shard.queues().by_requirements();
        let ready = served(queues, offered).filter(move |(_wanted, queue)| queue.is_ready(now));
        let keyed = served(self.shard.fairness().keys().by_requirements(), offered)
            .map(|(wanted, _parts)| wanted);
        let is_new =
            move |it: &&Arc<Requirements>| queues.get(*it).is_none_or(|it| !it.is_ready(now));
        ready.map(|(wanted, _queue)| wanted).chain(keyed.filter(is_new))
    }

    /// The queues that have waiting tasks with these requirements, and that an agent of `system`
    /// names. Without fairness keys, the cost depends on the smaller of the two numbers of names.
    pub fn named_queues<'a>(&'a self, wanted: &Requirements, system: &'a Self) -> Vec<&'a str> {
        let served = system.system.agents().index().names(Kind::Queue);
        let unkeyed = self.shard.queues().named().get(wanted);
        let mut names = match unkeyed {
            Some(waiting) if waiting.len() < served.len() => common_names(waiting, served),
            Some(waiting) => common_names(served, waiting),
            None => Vec::new(),
        };
        let is_new = |name: &&str| {
            served.contains_key(*name) && unkeyed.is_none_or(|it| !it.contains_key(*name))
        };
        names.extend(self.shard.fairness().keys().queues(wanted).filter(is_new));
        names
    }

    /// The tasks with exactly these requirements that may start at `now`, in dispatch order. If
    /// `queue` names one, only the tasks of that queue.
    pub fn ready_in(
        &self,
        wanted: &Requirements,
        queue: Option<&str>,
        now: Time,
    ) -> impl Iterator<Item = ReadyTask> + use<'_> {
        let unkeyed = self.unkeyed(&wanted.namespace, [self]);
        self.ready_beside((wanted, queue), (unkeyed, &Claims::default()), now)
    }

    /// The tasks without a key in these shards, unless no task of the namespace has a key.
    pub(crate) fn unkeyed<'a>(
        &self,
        namespace: &str,
        shards: impl IntoIterator<Item = &'a Self>,
    ) -> Option<Unkeyed> {
        let (mut unkeyed, mut has_keys) = (Unkeyed::default(), false);
        for ledger in shards {
            has_keys |= ledger.shard.fairness().keys().has_keys_in(namespace);
            let Some(tasks) = ledger.shard.tasks().by_namespace().get(namespace) else { continue };
            let keyed = ledger.shard.fairness().keys().running_in(namespace);
            unkeyed.running += tasks.of(TaskState::Leased).len().saturating_sub(keyed);
            let served =
                self.clock_offset().undo(ledger.clock_offset().apply(tasks.unkeyed_served()));
            unkeyed.served = unkeyed.served.max(served);
        }
        has_keys.then_some(unkeyed)
    }

    pub(crate) fn ready_beside(
        &self,
        (wanted, queue): (&Requirements, Option<&str>),
        (unkeyed, claims): (Option<Unkeyed>, &Claims),
        now: Time,
    ) -> impl Iterator<Item = ReadyTask> + use<'_> {
        let (shard, offset) = (&self.shard, self.clock_offset());
        let is_fair =
            unkeyed.is_some() || shard.fairness().quotas().of(&wanted.namespace).is_some();
        let fair = is_fair
            .then(|| FairOrder::new(shard.limiter(), wanted, queue, unkeyed, claims.clone(), now));
        let plain = match queue {
            _ if is_fair => None,
            Some(name) => shard.queues().named().get(wanted).and_then(|named| named.get(name)),
            None => shard.queues().by_requirements().get(wanted),
        };
        let plain = plain.into_iter().flat_map(move |queue| queue.ready(now));
        let plain = plain.filter_map(move |id| Some((shard.task(id)?.as_ref(), Turn::default())));
        let is_ignored = shard.kv.faults.injected().priority_ignored;
        plain.chain(fair.into_iter().flatten()).map(move |(task, mut turn)| {
            if unkeyed.is_some() {
                turn.served = offset.apply(turn.served);
            }
            ReadyTask {
                id: task.id,
                priority: if is_ignored { 0 } else { task.spec.priority },
                created: offset.apply(task.created),
                alone: task.isolated_until().is_some_and(|until| now < until),
                avoid: task.avoid(),
                turn,
            }
        })
    }

    /// The claims of those of these tasks that still wait in this shard.
    pub fn claims(&self, tasks: impl Iterator<Item = TaskId>) -> Claims {
        let mut claims = Claims::default();
        let waiting = tasks.filter_map(|id| self.shard.task(id));
        waiting
            .filter(|it| it.ready_from(self.clock_offset()).is_some())
            .for_each(|it| claims.add(it));
        claims
    }

    /// Whether the quotas allow a task to start at `now`, beside the claimed ones.
    pub fn may_start(&self, task: TaskId, claims: &Claims, now: Time) -> bool {
        self.shard
            .task(task)
            .is_some_and(|task| self.shard.limiter().hold(task, claims, now).is_none())
    }

    /// Adds a task to the claims.
    pub fn claim(&self, task: TaskId, claims: &mut Claims) {
        self.shard.task(task).into_iter().for_each(|task| claims.add(task));
    }

    /// The first task of each queue that is ready at `now` and that the agent could take.
    pub fn first_ready_for<'a>(
        &'a self,
        agent: &'a Agent,
        now: Time,
    ) -> impl Iterator<Item = ReadyTask> + use<'a> {
        let kinds = self
            .ready_queues_for(agent, now)
            .filter(|wanted| agent.spec.satisfies(wanted) && agent.profile.can_replay(wanted));
        kinds.flat_map(move |wanted| {
            let named = agent.options.queues.iter().map(|name| Some(name.as_str()));
            let queues = named.chain(agent.options.queues.is_empty().then_some(None));
            queues.filter_map(move |queue| self.ready_in(wanted, queue, now).next())
        })
    }

    /// A task on this agent that was to run alone, with the end of its isolation.
    pub(crate) fn isolated_on(&self, agent: AgentId) -> Option<(TaskId, Time)> {
        let id = self.shard.leases().suspect_on(agent)?;
        Some((id, self.shard.task(id)?.isolated_until()?))
    }

    /// A leased task's attempt.
    pub fn attempt(&self, task: TaskId) -> Option<AttemptInfo> {
        let task = self.shard.task(task)?;
        let attempt = task.spent().saturating_add(1);
        // No attempt is the last one of a run that pauses when its time is up.
        let attempts_max = if task.outlasts_failures() {
            attempt.saturating_add(1)
        } else {
            task.spec.retry.attempts_max
        };

        Some(AttemptInfo {
            lease: task.lease_view()?,
            wanted: Arc::clone(task.wanted()),
            attempt,
            attempts_max,
            counts_lost: task.recovery().counts_lost,
            deadline: task.spec.deadline().map(|at| self.clock_offset().undo(at)),
            backoff_ms: u64::try_from(task.backoff(1).as_millis()).unwrap_or(u64::MAX),
        })
    }

    /// The attempts that these adoptions would end, without a plan. Empty below feature level 11.
    pub fn fenced_by(&self, adoptions: &[AgentAdoption]) -> Vec<LostAttempt> {
        let current = adoptions.iter().filter(|adoption| !self.shard.epochs().is_stale(adoption));
        let lost = current.flat_map(|adoption| {
            let leases = self.shard.leases().fenced_by(adoption, self.shard.tasks()).into_iter();
            leases.filter_map(|(task, token)| adoption.lost_attempt(task, token))
        });
        lost.collect()
    }

    /// The earliest time after `now` at which a delayed task becomes ready, or a rate allows a start.
    pub fn next_ready(&self, now: Time) -> Option<Time> {
        let wake = self.shard.queues().next_wake(now);
        let quotas = Some(self.shard.fairness().quotas()).filter(|quotas| !quotas.is_empty());
        wake.into_iter().chain(quotas.and_then(|quotas| quotas.next_allowance(now))).min()
    }

    /// The namespace and name of each queue, with this shard's part of it at civil time `now`.
    pub fn backlogs(&self, now: Time) -> impl Iterator<Item = (&str, &str, Backlog)> {
        let now = self.clock_offset().undo(now).max(self.time);
        self.shard.queues().totals().all().iter().flat_map(move |(namespace, queues)| {
            queues.iter().map(move |(name, totals)| {
                let backlog = Backlog {
                    depth: totals.depth(),
                    demand: self.shard.limiter().demand(namespace, name, now),
                    age_ms: totals.oldest_age_ms(now).unwrap_or(0),
                };
                (&**namespace, &**name, backlog)
            })
        })
    }

    /// The schedules that will be due, earliest first, each with that civil time. Leaves out those
    /// whose next firing waits for the previous task or for a quota.
    pub fn upcoming_schedules(&self) -> impl Iterator<Item = (Time, &Schedule)> {
        let shard = &self.shard;
        let all = shard.schedules().upcoming();
        all.filter(|(_due, schedule)| !schedule.is_held_back(shard.tasks(), shard.limiter()))
    }

    /// The earliest time at which `Sweep` has work to do.
    pub fn next_due(&self) -> Option<Time> {
        self.shard.next_due(self.time)
    }

    /// The earliest time at which a workflow's sleep or timeout is due.
    pub fn next_timer(&self) -> Option<Time> {
        self.shard.journals().next_timer()
    }
}
