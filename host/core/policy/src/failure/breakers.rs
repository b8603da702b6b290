//! The host's side of the circuit breakers. A policy opens a breaker with `eject`. When the time
//! is up, the host admits a limited number of probes, and closes the breaker after enough of them
//! succeed. The breakers belong to the host, so they outlive a swap of the policy.

use std::collections::BTreeMap;

use super::{Ejection, FailurePolicy, Successes};
use crate::balancer::Fault;

/// Breakers that are not closed. Further ejections are refused.
const BREAKERS_MAX: usize = 4_096;

/// The time after which unfinished probes stop blocking new ones.
const PROBE_TIMEOUT_MS: u64 = 30_000;

/// Agents in one batch of successes, which bounds the time of one call into the policy.
const BATCH_MAX: usize = 256;

/// The state of an agent's circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// The agent gets work.
    Closed,
    /// The agent gets no work.
    Open,
    /// The agent gets a limited number of probes.
    HalfOpen,
}

#[derive(Clone, Copy, Debug)]
struct Breaker {
    ejection: Ejection,
    opened_ms: u64,
    /// Whether `expire` has reported the end of the open state.
    expired: bool,
    probes_in_flight: u32,
    last_probe_ms: u64,
    successes: u32,
}

impl Breaker {
    fn open_until_ms(&self) -> u64 {
        self.opened_ms.saturating_add(self.ejection.duration_ms.into())
    }

    fn state(&self, now_ms: u64) -> BreakerState {
        if now_ms < self.open_until_ms() {
            BreakerState::Open
        } else if self.ejection.successes == 0 {
            BreakerState::Closed
        } else {
            BreakerState::HalfOpen
        }
    }

    fn probes_in_flight(&self, now_ms: u64) -> u32 {
        let overdue = now_ms.saturating_sub(self.last_probe_ms) >= PROBE_TIMEOUT_MS;
        if overdue { 0 } else { self.probes_in_flight }
    }

    fn admits(&self, now_ms: u64) -> bool {
        match self.state(now_ms) {
            BreakerState::Closed => true,
            BreakerState::Open => false,
            BreakerState::HalfOpen => self.probes_in_flight(now_ms) < self.ejection.probes.max(1),
        }
    }
}

/// The circuit breakers of all agents.
#[derive(Clone, Debug, Default)]
pub struct Breakers(BTreeMap<u64, Breaker>);

impl Breakers {
    /// Opens the breaker of `agent`, and returns whether it did. Nothing changes if the breaker is
    /// open already, or if more than half of `pool`, the agents that can do the same work, would
    /// be ejected.
    pub fn eject(&mut self, now_ms: u64, agent: u64, ejection: Ejection, pool: &[u64]) -> bool {
        let allowed = match self.state(now_ms, agent) {
            BreakerState::Open => false,
            BreakerState::HalfOpen => true,
            BreakerState::Closed => {
                let others = pool.iter().filter(|other| **other != agent);
                let size = others.clone().count() + 1;
                let ejected =
                    others.filter(|other| self.state(now_ms, **other) != BreakerState::Closed);
                ejected.count() < size / 2 && self.0.len() < BREAKERS_MAX
            }
        };
        if allowed {
            let breaker = Breaker {
                ejection,
                opened_ms: now_ms,
                expired: false,
                probes_in_flight: 0,
                last_probe_ms: now_ms,
                successes: 0,
            };
            self.0.insert(agent, breaker);
        }
        allowed
    }

    /// Returns the agents of `pool` that get no work now. A pool can shrink after an ejection, so
    /// only the latest ejections count, up to half of the pool.
    pub fn excluded(&self, now_ms: u64, pool: &[u64]) -> Vec<u64> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let blocked = |agent: &u64| {
            let breaker = self.0.get(agent).filter(|breaker| !breaker.admits(now_ms))?;
            Some((breaker.opened_ms, *agent))
        };
        let mut blocked: Vec<(u64, u64)> = pool.iter().filter_map(blocked).collect();
        blocked.sort_unstable();
        blocked.into_iter().rev().take(pool.len() / 2).map(|(_opened_ms, agent)| agent).collect()
    }

    /// Records that work was sent to `agent`, and returns whether that attempt is a probe.
    pub fn started(&mut self, now_ms: u64, agent: u64) -> bool {
        let Some(breaker) = self.half_open(now_ms, agent) else { return false };
        breaker.probes_in_flight = breaker.probes_in_flight(now_ms).saturating_add(1);
        breaker.last_probe_ms = now_ms;
        true
    }

    /// Records the end of a probe, and returns whether the breaker closed. After a failed probe,
    /// the policy's plan decides whether the breaker opens again.
    pub fn probe_ended(&mut self, now_ms: u64, agent: u64, succeeded: bool) -> bool {
        let Some(breaker) = self.half_open(now_ms, agent) else { return false };
        breaker.probes_in_flight = breaker.probes_in_flight.saturating_sub(1);
        breaker.successes = if succeeded { breaker.successes + 1 } else { 0 };
        let closes = breaker.successes >= breaker.ejection.successes;
        if closes {
            self.0.remove(&agent);
        }
        closes
    }

    fn half_open(&mut self, now_ms: u64, agent: u64) -> Option<&mut Breaker> {
        self.0.get_mut(&agent).filter(|breaker| breaker.state(now_ms) == BreakerState::HalfOpen)
    }

    /// Returns the breakers whose open time has ended since the last call, with their new states.
    pub fn expire(&mut self, now_ms: u64) -> Vec<(u64, BreakerState)> {
        let mut changes = Vec::new();
        self.0.retain(|agent, breaker| {
            let state = breaker.state(now_ms);
            if state != BreakerState::Open && !std::mem::replace(&mut breaker.expired, true) {
                changes.push((*agent, state));
            }
            state != BreakerState::Closed
        });
        changes
    }

    /// Returns the next time at which [`Self::expire`] has something to report.
    pub fn next_change_ms(&self) -> Option<u64> {
        self.0.values().filter(|breaker| !breaker.expired).map(Breaker::open_until_ms).min()
    }

    /// Returns the state of the agent's breaker.
    pub fn state(&self, now_ms: u64, agent: u64) -> BreakerState {
        self.0.get(&agent).map_or(BreakerState::Closed, |breaker| breaker.state(now_ms))
    }

    /// Returns the agents that have a breaker, in ascending order.
    pub fn agents(&self) -> impl Iterator<Item = u64> + '_ {
        self.0.keys().copied()
    }

    /// Whether no agent has a breaker.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the breaker of an agent that no longer exists.
    pub fn forget(&mut self, agent: u64) {
        self.0.remove(&agent);
    }
}

/// Successes that the policy has not seen yet, so that a healthy attempt does not enter the
/// sandbox. It has one entry per agent.
#[derive(Clone, Debug, Default)]
pub struct SuccessBatch(BTreeMap<u64, Successes>);

impl SuccessBatch {
    /// Counts a successful attempt.
    pub fn record(&mut self, agent: u64, probe: bool) {
        let successes = self.0.entry(agent).or_insert(Successes { agent, count: 0, probes: 0 });
        successes.count = successes.count.saturating_add(1);
        successes.probes = successes.probes.saturating_add(probe.into());
    }

    /// Removes and returns the successes, ordered by agent.
    pub fn take(&mut self) -> Vec<Successes> {
        std::mem::take(&mut self.0).into_values().collect()
    }

    /// Reports the successes to `policy`, and forgets them even if the policy fails.
    pub fn flush(&mut self, now_ms: u64, policy: &mut dyn FailurePolicy) -> Result<(), Fault> {
        self.take().chunks(BATCH_MAX).try_for_each(|batch| policy.succeeded(now_ms, batch))
    }

    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POOL: [u64; 5] = [1, 2, 3, 4, 5];
    const EJECTION: Ejection = Ejection { duration_ms: 100, probes: 2, successes: 3 };

    #[test]
    fn breaker_admits_limited_probes_and_closes_after_successes() {
        let mut breakers = Breakers::default();
        assert!(breakers.eject(0, 1, EJECTION, &POOL));
        assert!(!breakers.eject(50, 1, EJECTION, &POOL), "a late failure does not extend it");
        assert_eq!((breakers.excluded(99, &POOL), breakers.next_change_ms()), (vec![1], Some(100)));
        assert_eq!(breakers.expire(100), [(1, BreakerState::HalfOpen)]);
        assert_eq!(breakers.expire(101), []);
        assert!(breakers.started(100, 1) && !breakers.started(100, 2));
        assert!(breakers.excluded(100, &POOL).is_empty());
        assert!(breakers.started(100, 1));
        assert_eq!(breakers.excluded(100, &POOL), [1], "two probes are in flight");
        assert!(breakers.excluded(100 + PROBE_TIMEOUT_MS, &POOL).is_empty());
        let closed = [true, false, true, true, true].map(|ok| breakers.probe_ended(110, 1, ok));
        assert_eq!(closed, [false, false, false, false, true]);
        assert!(breakers.is_empty());
    }

    #[test]
    fn timed_ejection_closes_without_probes() {
        let mut breakers = Breakers::default();
        assert!(breakers.eject(0, 1, Ejection::timed(10), &POOL));
        assert!(!breakers.started(10, 1));
        assert_eq!(breakers.expire(10), [(1, BreakerState::Closed)]);
        assert!(breakers.is_empty());
    }

    #[test]
    fn at_most_half_of_a_pool_is_ejected_and_never_its_last_agent() {
        let mut breakers = Breakers::default();
        assert!(!breakers.eject(0, 1, EJECTION, &[1]));
        let ejected = POOL.map(|agent| breakers.eject(agent, agent, EJECTION, &POOL));
        assert_eq!(ejected, [true, true, false, false, false]);
        assert_eq!(breakers.excluded(9, &[1, 2, 3]), [2], "the pool has shrunk");
        assert!(breakers.excluded(9, &[2]).is_empty());
        assert!(breakers.eject(200, 1, EJECTION, &POOL), "a half-open breaker can open again");
    }

    #[test]
    fn successes_are_counted_per_agent() {
        let mut batch = SuccessBatch::default();
        for (agent, probe) in [(7, false), (3, true), (7, false)] {
            batch.record(agent, probe);
        }
        let expected = [
            Successes { agent: 3, count: 1, probes: 1 },
            Successes { agent: 7, count: 2, probes: 0 },
        ];
        assert_eq!(batch.take(), expected);
        assert!(batch.is_empty());
    }
}
