//! Accrual failure detection, jittered exponential backoff and ejection after repeated failures, as
//! specified in `plugins/adaptive-retry/README.md`.

use std::collections::BTreeMap;

use quorate_types::rng::Rng;

use super::{Action, Cause, Failure, FailurePolicy, HeartbeatStats, config_u32, parse_config};
use crate::balancer::{Fault, Snapshot};
use crate::endpoint_table::wrong_length;

const SCHEMA: u32 = 0x4152_0001;
const KEYS: [&str; 4] = ["pause-ms", "pause-max-ms", "failures-max", "eject-ms"];
const LONGEST_MS: u64 = 600_000;
/// The normal CDF, as pairs of z in thousandths and probability in parts per million.
const NORMAL: [(u64, u64); 9] = [
    (0, 500_000),
    (500, 691_462),
    (1_000, 841_345),
    (1_500, 933_193),
    (2_000, 977_250),
    (2_500, 993_790),
    (3_000, 998_650),
    (3_500, 999_767),
    (4_000, 1_000_000),
];

/// Rates silence against the usual heartbeat interval, and ejects endpoints that keep failing.
#[derive(Debug)]
pub struct AdaptiveRetry {
    pause_ms: u32,
    pause_max_ms: u32,
    failures_max: u32,
    eject_ms: u32,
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
            pause_max_ms: config_u32(&config, "pause-max-ms", 10_000, LONGEST_MS)?,
            failures_max: config_u32(&config, "failures-max", 3, 1_000)?,
            eject_ms: config_u32(&config, "eject-ms", 1_000, LONGEST_MS)?,
            rng,
            consecutive_failures,
            applied,
        })
    }

    fn pause(&mut self, failure: &Failure) -> Action {
        let times = 1_u64 << (failure.attempt.max(1) - 1).min(20);
        let most = (u64::from(self.pause_ms) * times).min(self.pause_max_ms.into());
        let pause = u32::try_from(self.rng.below(most + 1)).unwrap_or(u32::MAX);
        if pause < failure.left_ms { Action::RetryAfter(pause) } else { Action::GiveUp }
    }
}

fn decode_state(body: &[u8]) -> Result<(Rng, BTreeMap<u64, u32>), Fault> {
    let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte));
    if body.len() < 8 || body.len() % 12 != 8 {
        return Err(wrong_length());
    }
    let (state, endpoints) = body.split_at(8);
    let endpoint = |record: &[u8]| {
        let (endpoint, failures) = record.split_at(8);
        (number(endpoint), u32::try_from(number(failures)).unwrap_or(u32::MAX))
    };
    Ok((Rng::new(number(state)), endpoints.chunks(12).map(endpoint).collect()))
}

fn suspicion(heartbeats: &HeartbeatStats) -> u32 {
    let HeartbeatStats { silent_ms, mean_ms, deviation_ms } = *heartbeats;
    if silent_ms <= mean_ms {
        return 0;
    }
    let deviation = u64::from(deviation_ms).max(u64::from(mean_ms).div_ceil(10)).max(1);
    let z = u64::from(silent_ms - mean_ms) * 1_000 / deviation;
    let between = NORMAL.windows(2).find(|rows| z < rows[1].0);
    let ppm = between.map_or(1_000_000, |rows| {
        let ((from, low), (to, high)) = (rows[0], rows[1]);
        low + (high - low) * (z - from) / (to - from)
    });
    u32::try_from(ppm).unwrap_or(1_000_000)
}

impl FailurePolicy for AdaptiveRetry {
    fn assess(&mut self, heartbeats: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        Ok(heartbeats.iter().map(suspicion).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        self.applied += 1;
        let failures =
            self.consecutive_failures.get(&failure.endpoint).map_or(1, |before| before + 1);
        self.consecutive_failures.insert(failure.endpoint, failures);
        if self.consecutive_failures.len() > 1_024 {
            self.consecutive_failures.pop_first();
        }
        let mut plan = Vec::new();
        if failures >= self.failures_max {
            let times = 1_u64 << (failures - self.failures_max).min(20);
            let duration_ms = (u64::from(self.eject_ms) * times).min(LONGEST_MS);
            plan.push(Action::Eject(u32::try_from(duration_ms).unwrap_or(u32::MAX)));
        }
        plan.push(match failure.cause {
            _any if failure.is_over() => Action::GiveUp,
            Cause::Lost => Action::Requeue,
            Cause::Error | Cause::Timeout | Cause::Refused | Cause::Crashed => self.pause(failure),
        });
        Ok(plan)
    }

    fn succeeded(&mut self, endpoint: u64) -> Result<(), Fault> {
        self.applied += 1;
        self.consecutive_failures.remove(&endpoint);
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let mut body = self.rng.state().to_le_bytes().to_vec();
        for (endpoint, failures) in &self.consecutive_failures {
            body.extend_from_slice(&endpoint.to_le_bytes());
            body.extend_from_slice(&failures.to_le_bytes());
        }
        Ok(Snapshot { schema: SCHEMA, applied: self.applied, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_depends_on_heartbeat_statistics() {
        let of = |silent_ms, mean_ms, deviation_ms| {
            suspicion(&HeartbeatStats { silent_ms, mean_ms, deviation_ms })
        };
        assert_eq!([of(100, 100, 10), of(110, 100, 10), of(115, 100, 10)], [0, 841_345, 933_193]);
        assert_eq!(of(112, 100, 10), 841_345 + (933_193 - 841_345) * 200 / 500);
        assert_eq!(of(u32::MAX, 0, 0), 1_000_000);
        assert!(of(400, 300, 100) < of(400, 300, 20), "less jitter, more suspicion");
    }

    #[test]
    fn repeated_failures_eject_until_success() {
        let Ok(mut policy) = AdaptiveRetry::open(br#"{"failures-max": 2}"#, 7, None) else {
            panic!("the configuration is valid")
        };
        let failure = Failure {
            endpoint: 9,
            cause: Cause::Error,
            attempt: 1,
            attempts_max: 9,
            left_ms: 60_000,
            repeatable: true,
        };
        let mut ejected = |cause| {
            let plan = policy.plan(&Failure { cause, ..failure }).unwrap_or_default();
            (matches!(plan[0], Action::Eject(_)), plan[0], plan[plan.len() - 1])
        };
        assert!(!ejected(Cause::Error).0);
        assert_eq!(ejected(Cause::Lost), (true, Action::Eject(1_000), Action::Requeue));
        assert_eq!(ejected(Cause::Crashed).1, Action::Eject(2_000));
        assert_eq!(policy.succeeded(9), Ok(()));
        let plan = policy.plan(&failure).unwrap_or_default();
        assert!(matches!(plan[..], [Action::RetryAfter(0..=50)]), "{plan:?}");
    }
}
