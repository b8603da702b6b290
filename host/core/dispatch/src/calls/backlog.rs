//! The calls that wait for an agent: one queue per pool, in order of arrival.
//!
//! An attempt carries the call's whole body, so a waiting call is sent only when it is likely to be
//! taken. An agent that answers `Busy` counts as full while calls wait. It earns a credit, which is
//! good for one call, whenever one of this node's attempts on it ends. Other nodes' calls free slots
//! unseen, so it also earns credits on a timer, which speeds up until the agent refuses again.
//!
//! The call table's limit bounds the queues.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::{AgentId, CallId, Requirements, Time};

use super::BUSY_WAIT;

/// The longest time between two probes of a full agent, or two passes over a queue.
const RETRY_MAX: Duration = Duration::from_millis(250);
/// Keeps the passes over a long queue from using much of the event loop's time.
const PASS_DELAY_PER_CALL: Duration = Duration::from_micros(25);
/// An agent no longer counts as full once a probe would give it this many credits.
const PROBE_CREDITS_MAX: u32 = 1024;
/// The period over which a pool's rate is measured. The older half is forgotten when it is over.
const RATE_PERIOD: Duration = Duration::from_secs(4);

/// The reason why a call was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    PolicyLoading,
    NoAgents,
    AllFull,
    /// The agents that the policy wants for this call are full.
    ChoicesFull,
    /// The policy wants none of the agents for this call.
    Declined,
}

#[derive(Debug)]
struct FullAgent {
    credits: u32,
    /// The credits that the next probe gives, and the time until it.
    probe_credits: u32,
    probe_delay: Duration,
}

#[derive(Debug)]
pub(super) struct PoolQueue {
    /// The start of each waiting call. Ids ascend, so the oldest call is first.
    calls: BTreeMap<CallId, Time>,
    /// The obstacle of the latest call that was not sent.
    obstacle: Obstacle,
    no_agents_since: Option<Time>,
    full: BTreeMap<AgentId, FullAgent>,
    probes: Deadlines<AgentId>,
    /// Whether an agent has earned a credit since the last pass.
    is_woken: bool,
    /// The time of the next pass over the whole queue, and the wait before it.
    pass_at: Time,
    pass_delay: Duration,
    /// An empty queue is forgotten at this time.
    kept_until: Time,
    /// The attempts that have run to an end since `counted_from`.
    ended: u32,
    counted_from: Time,
}

impl PoolQueue {
    fn new(now: Time) -> Self {
        Self {
            calls: BTreeMap::new(),
            obstacle: Obstacle::AllFull,
            no_agents_since: None,
            full: BTreeMap::new(),
            probes: Deadlines::default(),
            is_woken: false,
            pass_at: now,
            pass_delay: BUSY_WAIT,
            kept_until: now,
            ended: 0,
            counted_from: now,
        }
    }

    pub(super) const fn obstacle(&self) -> Obstacle {
        self.obstacle
    }

    pub(super) const fn no_agents_since(&self) -> Option<Time> {
        self.no_agents_since
    }

    pub(super) fn contains(&self, id: CallId) -> bool {
        self.calls.contains_key(&id)
    }

    /// The oldest call that is younger than `previous`, with its start.
    pub(super) fn after(&self, previous: Option<CallId>) -> Option<(CallId, Time)> {
        let start = previous.map_or(Bound::Unbounded, Bound::Excluded);
        self.calls.range((start, Bound::Unbounded)).next().map(|(id, started)| (*id, *started))
    }

    /// The agents that no call is sent to. While no call waits, every call asks for itself, so that
    /// the failure policy can end it.
    pub(super) fn full_agents(&self) -> BTreeSet<AgentId> {
        if self.calls.is_empty() {
            return BTreeSet::new();
        }
        self.full.iter().filter(|(_id, agent)| agent.credits == 0).map(|(id, _)| *id).collect()
    }

    /// Whether an agent has recently lacked only a slot, apart from those in `late`.
    pub(super) fn has_busy_agent(&self, late: &BTreeSet<AgentId>) -> bool {
        self.full.keys().any(|agent| !late.contains(agent))
    }

    /// Whether a new call should be refused: the queue has stood for a tenth of the call's timeout,
    /// so it is no mere burst, and would take more than half of it.
    pub(super) fn is_overloaded(&self, now: Time, timeout: Duration) -> bool {
        let lacks_slots = matches!(self.obstacle, Obstacle::AllFull | Obstacle::ChoicesFull);
        let oldest = self.calls.values().next();
        lacks_slots
            && oldest.is_some_and(|started| now.since(*started) > timeout / 10)
            && self.expected_wait(now) > timeout / 2
    }

    /// The time that the waiting calls need to start, at the recent rate.
    fn expected_wait(&self, now: Time) -> Duration {
        let calls = u32::try_from(self.calls.len()).unwrap_or(u32::MAX);
        now.since(self.counted_from).saturating_mul(calls) / self.ended.max(1)
    }

    fn age_rate(&mut self, now: Time) {
        let period = now.since(self.counted_from);
        if period > RATE_PERIOD {
            self.ended /= 2;
            self.counted_from += period / 2;
        }
    }

    fn probe(&mut self, now: Time) {
        while let Some(id) = self.probes.pop_expired(now) {
            let Some(agent) = self.full.get_mut(&id) else { continue };
            self.is_woken = true;
            if agent.probe_credits >= PROBE_CREDITS_MAX {
                self.full.remove(&id);
                continue;
            }

            agent.credits += agent.probe_credits;
            agent.probe_credits *= 2;
            agent.probe_delay = BUSY_WAIT.max(agent.probe_delay / 2);
            self.probes.set(id, now + agent.probe_delay);
        }
    }

    /// Sets the time of the next pass. A pass asks the policy about every call that it has
    /// declined, so passes that send nothing become rarer.
    fn schedule_pass(&mut self, now: Time) {
        self.pass_delay = match self.obstacle {
            Obstacle::PolicyLoading | Obstacle::NoAgents => BUSY_WAIT,
            Obstacle::AllFull | Obstacle::ChoicesFull | Obstacle::Declined => {
                RETRY_MAX.min(self.pass_delay * 2)
            }
        };

        let calls = u32::try_from(self.calls.len()).unwrap_or(u32::MAX);
        self.pass_at = now + self.pass_delay.max(PASS_DELAY_PER_CALL.saturating_mul(calls));
    }
}

/// The part of a queue that is looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    /// Up to the first call that cannot be sent.
    First,
    /// Past a few such calls.
    Front,
    Whole,
}

/// The queues of the pools that were busy recently.
#[derive(Debug, Default)]
pub(super) struct Backlog(BTreeMap<Arc<Requirements>, PoolQueue>);

impl Backlog {
    pub(super) fn get(&self, pool: &Requirements) -> Option<&PoolQueue> {
        self.0.get(pool)
    }

    fn open(&mut self, now: Time, pool: &Arc<Requirements>) -> &mut PoolQueue {
        let queue = self.0.entry(Arc::clone(pool)).or_insert_with(|| PoolQueue::new(now));
        queue.kept_until = now + RETRY_MAX;
        queue
    }

    /// Adds a call that cannot be sent, unless it is waiting already.
    pub(super) fn push(
        &mut self,
        now: Time,
        pool: &Arc<Requirements>,
        (id, started): (CallId, Time),
        obstacle: Obstacle,
    ) {
        let queue = self.open(now, pool);
        if queue.calls.is_empty() {
            queue.pass_delay = BUSY_WAIT;
            queue.pass_at = now + BUSY_WAIT;
        }

        queue.calls.insert(id, started);
        queue.obstacle = obstacle;
        if obstacle == Obstacle::NoAgents {
            queue.no_agents_since.get_or_insert(now);
        } else {
            queue.no_agents_since = None;
        }
    }

    pub(super) fn remove(&mut self, pool: &Requirements, id: CallId) {
        if let Some(queue) = self.0.get_mut(pool) {
            queue.calls.remove(&id);
        }
    }

    pub(super) fn wake(&mut self, pool: &Requirements) {
        if let Some(queue) = self.0.get_mut(pool) {
            queue.is_woken = true;
        }
    }

    pub(super) fn on_sent(&mut self, pool: &Requirements, id: CallId, agent: AgentId) {
        let Some(queue) = self.0.get_mut(pool) else { return };
        queue.no_agents_since = None;
        if queue.calls.remove(&id).is_some() {
            queue.pass_delay = BUSY_WAIT;
        }
        if let Some(agent) = queue.full.get_mut(&agent) {
            agent.credits = agent.credits.saturating_sub(1);
        }
    }

    pub(super) fn on_busy(&mut self, now: Time, pool: &Arc<Requirements>, id: AgentId) {
        let queue = self.open(now, pool);
        let probe_delay = match queue.full.get(&id) {
            // The probe has halved the delay, so this doubles it.
            Some(agent) if agent.probe_credits > 1 => RETRY_MAX.min(agent.probe_delay * 4),
            Some(agent) => agent.probe_delay,
            None => BUSY_WAIT,
        };

        // Further refusals do not put the probe off.
        if queue.full.get(&id).is_none_or(|agent| agent.probe_credits > 1) {
            queue.probes.set(id, now + probe_delay);
        }
        queue.full.insert(id, FullAgent { credits: 0, probe_credits: 1, probe_delay });
    }

    /// Notes that an attempt has given its slot back, after running to its end or not.
    pub(super) fn on_slot_freed(&mut self, pool: &Requirements, agent: AgentId, has_run: bool) {
        let Some(queue) = self.0.get_mut(pool) else { return };
        queue.is_woken = true;
        queue.ended = queue.ended.saturating_add(u32::from(has_run));
        if let Some(agent) = queue.full.get_mut(&agent) {
            agent.credits = agent.credits.saturating_add(1);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let waiting = self.0.values().filter(|queue| !queue.calls.is_empty());
        let due = |queue: &PoolQueue| match queue.probes.earliest() {
            _ if queue.is_woken => Time::ZERO,
            Some(probe_at) => probe_at.min(queue.pass_at),
            None => queue.pass_at,
        };
        waiting.map(due).min()
    }

    /// Returns the pools whose calls may be sent now.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<(Arc<Requirements>, Pass)> {
        self.0.retain(|_pool, queue| !queue.calls.is_empty() || now < queue.kept_until);

        let mut due = Vec::new();
        for (pool, queue) in self.0.iter_mut().filter(|(_pool, queue)| !queue.calls.is_empty()) {
            queue.age_rate(now);
            queue.probe(now);

            let is_woken = std::mem::take(&mut queue.is_woken);
            if queue.pass_at <= now {
                queue.schedule_pass(now);
                due.push((Arc::clone(pool), Pass::Whole));
            } else if is_woken {
                due.push((Arc::clone(pool), Pass::Front));
            }
        }
        due
    }
}
