//! Accrual failure detection, jittered exponential backoff and ejection after repeated failures, as
//! specified in `plugins/adaptive-retry/README.md`.

use std::collections::BTreeMap;

use quorate_types::rng::Rng;

use super::{
    Action, Cause, DURATION_MS_MAX, Ejection, Failure, FailurePolicy, HeartbeatStats, Peer,
    Successes, config_u32, count_successes, doubled, parse_config, phi,
};
use crate::balancer::{Fault, Snapshot};
use crate::endpoint_table::wrong_length;

const SCHEMA: u32 = 0x4152_0001;
const KEYS: [&str; 6] = [
    "pause-ms",
    "pause-max-ms",
    "failures-max",
    "eject-ms",
    "node-deviation-ms",
    "agent-deviation-ms",
];

/// Rates silence against the usual heartbeat interval, and ejects agents that keep failing.
#[derive(Debug)]
pub struct AdaptiveRetry {
    pause_ms: u32,
    pause_max_ms: u32,
    failures_max: u32,
    eject_ms: u32,
    node_deviation_ms: u32,
    agent_deviation_ms: u32,
    rng: Rng,
    consecutive_failures: BTreeMap<u64, u32>,
    applied: u64,
}

impl AdaptiveRetry {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &[u8], seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let (config, applied) = parse_config(config, &KEYS, prior, SCHEMA)?;
        let (rng, consecutive_failures) = match prior {
            None => (Rng::new(seed), BTreeMap::new()),
            Some(prior) => decode_state(&prior.body)?,
        };
        Ok(Self {
            pause_ms: config_u32(&config, "pause-ms", 50, 60_000)?,
            pause_max_ms: config_u32(&config, "pause-max-ms", 10_000, DURATION_MS_MAX)?,
            failures_max: config_u32(&config, "failures-max", 3, 1_000)?,
            eject_ms: config_u32(&config, "eject-ms", 1_000, DURATION_MS_MAX)?,
            node_deviation_ms: config_u32(&config, "node-deviation-ms", 350, 60_000)?,
            agent_deviation_ms: config_u32(&config, "agent-deviation-ms", 3_500, 60_000)?,
            rng,
            consecutive_failures,
            applied,
        })
    }

    fn pause(&mut self, failure: &Failure) -> Action {
        let most = doubled(self.pause_ms, failure.attempt.saturating_sub(1), self.pause_max_ms);
        let after_ms = u32::try_from(self.rng.below(u64::from(most) + 1)).unwrap_or(most);
        let retry = Action::Retry { after_ms, elsewhere: false };
        if after_ms < failure.left_ms { retry } else { Action::GiveUp }
    }

    fn suspicion(&self, stats: &HeartbeatStats) -> u32 {
        let floor_ms = match stats.peer {
            Peer::Node => self.node_deviation_ms,
            Peer::Agent => self.agent_deviation_ms,
        };
        phi::suspicion(stats, floor_ms.max(stats.mean_ms.div_ceil(10)))
    }
}

fn decode_state(body: &[u8]) -> Result<(Rng, BTreeMap<u64, u32>), Fault> {
    let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte));
    if body.len() < 8 || body.len() % 12 != 8 {
        return Err(wrong_length());
    }
    let (state, agents) = body.split_at(8);
    let agent = |record: &[u8]| {
        let (agent, failures) = record.split_at(8);
        (number(agent), u32::try_from(number(failures)).unwrap_or(u32::MAX))
    };
    Ok((Rng::new(number(state)), agents.chunks(12).map(agent).collect()))
}

impl FailurePolicy for AdaptiveRetry {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        Ok(peers.iter().map(|stats| self.suspicion(stats)).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        self.applied = self.applied.saturating_add(1);
        let failures = self
            .consecutive_failures
            .get(&failure.agent)
            .map_or(1, |before| before.saturating_add(1));
        self.consecutive_failures.insert(failure.agent, failures);
        if self.consecutive_failures.len() > 1_024 {
            self.consecutive_failures.pop_first();
        }
        let mut plan = Vec::new();
        if failures >= self.failures_max {
            let duration_ms = doubled(self.eject_ms, failures - self.failures_max, DURATION_MS_MAX);
            plan.push(Action::Eject(Ejection::timed(duration_ms)));
        }
        plan.push(match failure.cause {
            _any if failure.is_over() => Action::GiveUp,
            Cause::Lost => Action::Requeue,
            Cause::Error | Cause::Timeout | Cause::Refused | Cause::Crashed => self.pause(failure),
        });
        Ok(plan)
    }

    fn succeeded(&mut self, _now_ms: u64, batch: &[Successes]) -> Result<(), Fault> {
        self.applied = count_successes(self.applied, batch);
        for successes in batch {
            self.consecutive_failures.remove(&successes.agent);
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let mut body = self.rng.state().to_le_bytes().to_vec();
        for (agent, failures) in &self.consecutive_failures {
            body.extend_from_slice(&agent.to_le_bytes());
            body.extend_from_slice(&failures.to_le_bytes());
        }
        Ok(Snapshot { schema: SCHEMA, applied: self.applied, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_eject_until_success() {
        let Ok(mut policy) = AdaptiveRetry::open(br#"{"failures-max": 2}"#, 7, None) else {
            panic!("the configuration is valid")
        };
        let failure = crate::failure::failed_call();
        let mut ejected = |cause| {
            let plan = policy.plan(&Failure { cause, ..failure }).unwrap_or_default();
            (matches!(plan[0], Action::Eject(_)), plan[0], plan[plan.len() - 1])
        };
        assert!(!ejected(Cause::Error).0);
        assert_eq!(
            ejected(Cause::Lost),
            (true, Action::Eject(Ejection::timed(1_000)), Action::Requeue)
        );
        assert_eq!(ejected(Cause::Crashed).1, Action::Eject(Ejection::timed(2_000)));
        assert_eq!(policy.succeeded(0, &[Successes { agent: 9, count: 1, probes: 0 }]), Ok(()));
        let plan = policy.plan(&failure).unwrap_or_default();
        assert!(matches!(plan[..], [Action::Retry { after_ms: 0..=50, .. }]), "{plan:?}");
    }
}
