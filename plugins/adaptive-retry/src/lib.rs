//! Failure policy with exponential backoff, endpoint ejection and accrual failure detection.
//! `README.md` has the specification.

use std::collections::BTreeMap;

use quorate_sdk::failure::{Action, Cause, Failure, FailurePolicy, Heard, is_over};
use quorate_sdk::{Config, Fault, Snapshot, SplitMix64, invalid};

const SPAN_MS_MAX: u32 = 600_000;
const ENDPOINTS_MAX: usize = 1_024;
const DOUBLINGS_MAX: u32 = 20;

/// The standard normal CDF at steps of half a deviation, in millionths.
const NORMAL_CDF: [u32; 9] =
    [500_000, 691_462, 841_345, 933_193, 977_250, 993_790, 998_650, 999_767, 1_000_000];

struct AdaptiveRetry {
    pause_ms: u32,
    pause_max_ms: u32,
    failures_max: u32,
    eject_ms: u32,
    random: SplitMix64,
    failures: BTreeMap<u64, u32>,
}

/// Returns `span × 2^doublings`, capped at `max`.
fn backoff(span: u32, doublings: u32, max: u32) -> u32 {
    let backoff = u64::from(span) << doublings.min(DOUBLINGS_MAX);
    u32::try_from(backoff).map_or(max, |backoff| backoff.min(max))
}

impl AdaptiveRetry {
    fn load(&mut self, prior: &Snapshot) -> Result<(), Fault> {
        let broken = || invalid("the saved state has the wrong length");
        let (state, rest) = prior.body.split_first_chunk::<8>().ok_or_else(broken)?;
        self.random = SplitMix64::new(u64::from_le_bytes(*state));
        let (endpoints, []) = rest.as_chunks::<12>() else { return Err(broken()) };
        for [a, b, c, d, e, f, g, h, failures @ ..] in endpoints {
            let endpoint = u64::from_le_bytes([*a, *b, *c, *d, *e, *f, *g, *h]);
            self.failures.insert(endpoint, u32::from_le_bytes(*failures));
        }
        Ok(())
    }
}

impl FailurePolicy for AdaptiveRetry {
    const NAME: &'static str = "adaptive-retry";
    const STATE_SCHEMA: u32 = 0x4152_0001;
    const CONFIG_KEYS: &'static [&'static str] =
        &["pause-ms", "pause-max-ms", "failures-max", "eject-ms"];

    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut opened = Self {
            pause_ms: config.small("pause-ms", 50, 60_000)?,
            pause_max_ms: config.small("pause-max-ms", 10_000, SPAN_MS_MAX)?,
            failures_max: config.small("failures-max", 3, 1_000)?,
            eject_ms: config.small("eject-ms", 1_000, SPAN_MS_MAX)?,
            random: SplitMix64::new(seed),
            failures: BTreeMap::new(),
        };
        prior.map_or(Ok(()), |prior| opened.load(prior))?;
        Ok(opened)
    }

    fn assess(&mut self, heard: &Heard) -> u32 {
        let Some(late) = heard.silent_ms.checked_sub(heard.mean_ms).filter(|late| *late > 0) else {
            return 0;
        };
        let deviation = heard.deviation_ms.max(heard.mean_ms.div_ceil(10)).max(1);
        let z = 1_000 * u64::from(late) / u64::from(deviation);
        let row = usize::try_from(z / 500).unwrap_or(usize::MAX);
        let (Some(low), Some(high)) = (NORMAL_CDF.get(row), NORMAL_CDF.get(row.saturating_add(1)))
        else {
            return 1_000_000;
        };
        let step = u32::try_from(z % 500).unwrap_or_default();
        low + (high - low) * step / 500
    }

    fn plan(&mut self, failure: &Failure) -> Vec<Action> {
        let failures = self.failures.entry(failure.endpoint).or_default();
        *failures = failures.saturating_add(1);
        let beyond = failures.checked_sub(self.failures_max);
        if self.failures.len() > ENDPOINTS_MAX {
            self.failures.pop_first();
        }
        let ejected =
            beyond.map(|beyond| Action::Eject(backoff(self.eject_ms, beyond, SPAN_MS_MAX)));
        let mut plan: Vec<Action> = ejected.into_iter().collect();
        plan.push(if is_over(failure) {
            Action::GiveUp
        } else if failure.cause == Cause::Lost {
            Action::Requeue
        } else {
            let max = backoff(self.pause_ms, failure.attempt.saturating_sub(1), self.pause_max_ms);
            let pause = self.random.below(max + 1);
            if pause >= failure.left_ms { Action::GiveUp } else { Action::RetryAfter(pause) }
        });
        plan
    }

    fn succeeded(&mut self, endpoint: u64) {
        self.failures.remove(&endpoint);
    }

    fn save(&self) -> Vec<u8> {
        let mut body = self.random.state.to_le_bytes().to_vec();
        for (endpoint, failures) in &self.failures {
            body.extend(endpoint.to_le_bytes());
            body.extend(failures.to_le_bytes());
        }
        body
    }
}

quorate_sdk::export_failure_policy!(AdaptiveRetry);
