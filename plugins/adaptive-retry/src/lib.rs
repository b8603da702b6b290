//! Failure policy with exponential backoff, agent ejection and accrual failure detection.
//! `README.md` has the specification.

use std::collections::BTreeMap;

use quorate_sdk::failure_handling::{
    Action, Cause, DURATION_MS_MAX, Ejection, Failure, FailurePolicy, HeartbeatStats, Peer, Retry,
    Successes, backoff, is_over, phi,
};
use quorate_sdk::{Config, Fault, Snapshot, SplitMix64, invalid};

const AGENTS_MAX: usize = 1_024;

struct AdaptiveRetry {
    pause_ms: u32,
    pause_max_ms: u32,
    failures_max: u32,
    eject_ms: u32,
    node_deviation_ms: u32,
    agent_deviation_ms: u32,
    random: SplitMix64,
    failures: BTreeMap<u64, u32>,
}

impl AdaptiveRetry {
    fn load(&mut self, prior: &Snapshot) -> Result<(), Fault> {
        let broken = || invalid("the saved state has the wrong length");
        let (state, rest) = prior.body.split_first_chunk::<8>().ok_or_else(broken)?;
        self.random = SplitMix64::new(u64::from_le_bytes(*state));
        let (agents, []) = rest.as_chunks::<12>() else { return Err(broken()) };
        for [a, b, c, d, e, f, g, h, failures @ ..] in agents {
            let agent = u64::from_le_bytes([*a, *b, *c, *d, *e, *f, *g, *h]);
            self.failures.insert(agent, u32::from_le_bytes(*failures));
        }
        Ok(())
    }
}

impl FailurePolicy for AdaptiveRetry {
    const NAME: &'static str = "adaptive-retry";
    const STATE_SCHEMA: u32 = 0x4152_0001;
    const CONFIG_KEYS: &'static [&'static str] = &[
        "pause-ms",
        "pause-max-ms",
        "failures-max",
        "eject-ms",
        "node-deviation-ms",
        "agent-deviation-ms",
    ];

    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut opened = Self {
            pause_ms: config.small("pause-ms", 50, 60_000)?,
            pause_max_ms: config.small("pause-max-ms", 10_000, DURATION_MS_MAX)?,
            failures_max: config.small("failures-max", 3, 1_000)?,
            eject_ms: config.small("eject-ms", 1_000, DURATION_MS_MAX)?,
            node_deviation_ms: config.small("node-deviation-ms", 350, 60_000)?,
            agent_deviation_ms: config.small("agent-deviation-ms", 3_500, 60_000)?,
            random: SplitMix64::new(seed),
            failures: BTreeMap::new(),
        };
        prior.map_or(Ok(()), |prior| opened.load(prior))?;
        Ok(opened)
    }

    fn assess(&mut self, stats: &HeartbeatStats) -> u32 {
        let floor_ms =
            if stats.peer == Peer::Node { self.node_deviation_ms } else { self.agent_deviation_ms };
        phi(stats, floor_ms.max(stats.mean_ms.div_ceil(10)))
    }

    fn plan(&mut self, failure: &Failure) -> Vec<Action> {
        let failures = self.failures.entry(failure.agent).or_default();
        *failures = failures.saturating_add(1);
        let beyond = failures.checked_sub(self.failures_max);
        if self.failures.len() > AGENTS_MAX {
            self.failures.pop_first();
        }
        let ejected = beyond.map(|beyond| {
            let duration_ms = backoff(self.eject_ms, beyond, DURATION_MS_MAX);
            Action::Eject(Ejection { duration_ms, probes: 0, successes: 0 })
        });
        let mut plan: Vec<Action> = ejected.into_iter().collect();
        plan.push(if is_over(failure) {
            Action::GiveUp
        } else if failure.cause == Cause::Lost {
            Action::Requeue
        } else {
            let max = backoff(self.pause_ms, failure.attempt.saturating_sub(1), self.pause_max_ms);
            let retry = Retry { after_ms: self.random.below(max + 1), elsewhere: false };
            if retry.after_ms >= failure.left_ms { Action::GiveUp } else { Action::Retry(retry) }
        });
        plan
    }

    fn succeeded(&mut self, _now_ms: u64, batch: &[Successes]) {
        for successes in batch {
            self.failures.remove(&successes.agent);
        }
    }

    fn save(&self) -> Vec<u8> {
        let mut body = self.random.state.to_le_bytes().to_vec();
        for (agent, failures) in &self.failures {
            body.extend(agent.to_le_bytes());
            body.extend(failures.to_le_bytes());
        }
        body
    }
}

quorate_sdk::export_failure_handler!(AdaptiveRetry);
