//! The timers that bound every wait in a placement round, so that no wait starves a task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::time::micros;
use quorate_types::{AgentId, TaskId, Time};

/// An agent is left to another leader for at most this long without getting a lease from it. That
/// leader may be unable to reach the agent. The time is far longer than a commit takes.
const WITHHOLD_MAX: Duration = Duration::from_secs(1);
/// A leader that sees free slots for this long without being next stops waiting for that:
/// other shards then have a steady stream of more urgent tasks, which leaves slots unused.
const PRECEDENCE_WAIT_MAX: Duration = Duration::from_millis(250);
/// The time after which such a leader waits to be next again.
const SHARING_PERIOD: Duration = Duration::from_secs(2);
/// Keeps the event loop from spinning on a wake time that has passed.
const WAKE_DELAY_MIN: Duration = Duration::from_millis(1);

/// The first and the longest rest of a task for which the policy has declined every agent.
const REST_MIN: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct RoundTimers {
    /// Whether anything changed since the last round that could make a task assignable.
    stale: bool,
    wake_at: Option<Time>,
    /// Agents whose free slots are left to other leaders, and since when.
    withheld: BTreeMap<AgentId, Time>,
    waiting_since: Option<Time>,
    sharing_until: Time,
    /// Ready tasks that wait for a particular agent, and since when.
    selective: BTreeMap<TaskId, Time>,
    /// Declined tasks, with the end and the length of their latest rest.
    declined: BTreeMap<TaskId, (Time, Duration)>,
    /// Ready tasks of other leaders, and the time at which a slot was first left to each.
    passed: BTreeMap<TaskId, Time>,
}

impl RoundTimers {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.wake_at
    }

    pub(super) const fn invalidate(&mut self) {
        self.stale = true;
    }

    pub(super) const fn is_stale(&self) -> bool {
        self.stale
    }

    /// Returns whether a round is due, and marks it as started.
    pub(super) fn start_round(&mut self, now: Time) -> bool {
        let is_due = self.stale || self.wake_at.is_some_and(|at| at <= now);
        if is_due {
            (self.stale, self.wake_at) = (false, None);
        }
        is_due
    }

    pub(super) fn wake_after(&mut self, now: Time, delay: Duration) {
        let at = now + delay.max(WAKE_DELAY_MIN);
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Whether slots that other leaders do not need may be used out of order.
    pub(super) fn is_sharing(&self, now: Time) -> bool {
        now < self.sharing_until
    }

    /// Whether other leaders have left an agent's free slots unused for too long.
    pub(super) fn is_unclaimed(&self, now: Time, agent: AgentId) -> bool {
        self.withheld.get(&agent).is_some_and(|since| *since + WITHHOLD_MAX <= now)
    }

    /// Notes that another leader granted the agent a lease.
    pub(super) fn on_claimed(&mut self, agent: AgentId) {
        self.withheld.remove(&agent);
    }

    /// Records the agents that a round left to other leaders, and whether it placed any task.
    pub(super) fn end_round(&mut self, now: Time, withheld: &BTreeSet<AgentId>, placed: bool) {
        self.withheld
            .retain(|agent, since| withheld.contains(agent) || *since + WITHHOLD_MAX <= now);
        for agent in withheld {
            self.withheld.entry(*agent).or_insert(now);
        }
        let waits = !placed && !withheld.is_empty();
        self.waiting_since = waits.then(|| self.waiting_since.unwrap_or(now));
        if self.waiting_since.is_some_and(|since| since + PRECEDENCE_WAIT_MAX <= now) {
            self.stale |= !self.is_sharing(now);
            self.sharing_until = now + SHARING_PERIOD;
        }
        if !withheld.is_empty() {
            self.wake_after(now, if self.stale { Duration::ZERO } else { PRECEDENCE_WAIT_MAX });
        }
    }

    /// Forgets all waits for other leaders, because no task of this leader is ready.
    pub(super) fn on_idle(&mut self) {
        self.withheld.clear();
        self.waiting_since = None;
    }

    /// Whether a task has waited for a particular agent for less than `limit`. The first call
    /// starts the wait.
    pub(super) fn may_wait(&mut self, now: Time, task: TaskId, limit: Duration) -> bool {
        let until = *self.selective.entry(task).or_insert(now) + limit;
        if now < until {
            self.wake_after(now, until.since(now));
        }
        now < until
    }

    /// Notes that a slot was left to a task of another leader.
    pub(super) fn on_passed(&mut self, now: Time, task: TaskId) {
        self.passed.entry(task).or_insert(now);
    }

    /// Whether a task of another leader should long have taken the slot that was left to it.
    pub(super) fn is_overdue(&self, now: Time, task: TaskId) -> bool {
        self.passed.get(&task).is_some_and(|since| *since + WITHHOLD_MAX <= now)
    }

    /// Lets a declined task rest, so that the tasks behind it are considered.
    pub(super) fn on_declined(&mut self, now: Time, task: TaskId) {
        let before = self.declined.get(&task).map(|(_until, rest)| *rest);
        let rest = before.map_or(REST_MIN, |rest| (2 * rest).min(REST_MAX));
        // Rests of one length end together, so that they share their rounds.
        let until = Time((now.0 / micros(rest) + 1) * micros(rest));
        self.declined.insert(task, (until, rest));

        // A round reads only as many new tasks as there are free slots, and this one took none.
        self.wake_after(now, if before.is_none() { Duration::ZERO } else { until.since(now) });
    }

    /// Whether a declined task is not due to be offered to the policy again.
    pub(super) fn is_resting(&mut self, now: Time, task: TaskId) -> bool {
        let until = self.declined.get(&task).map(|(until, _rest)| *until);
        let until = until.filter(|until| now < *until);
        until.inspect(|until| self.wake_after(now, until.since(now))).is_some()
    }

    pub(super) fn was_declined(&self, task: TaskId) -> bool {
        self.declined.contains_key(&task)
    }

    pub(super) fn on_task_event(&mut self, task: TaskId) {
        self.declined.remove(&task);
        self.passed.remove(&task);
        self.selective.remove(&task);
    }

    /// Forgets tasks that stopped waiting without an event, in a snapshot.
    pub(super) fn retain_tasks(&mut self, is_waiting: impl Fn(TaskId) -> bool) {
        self.selective.retain(|task, _since| is_waiting(*task));
        self.passed.retain(|task, _since| is_waiting(*task));
        self.declined.retain(|task, _rest| is_waiting(*task));
    }
}
