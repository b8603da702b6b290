//! The default failure policy, as specified in `plugins/standard/README.md`: accrual failure
//! detection, a circuit breaker per agent, and budgeted retries with jittered back-off.

use std::collections::BTreeMap;

use quorate_types::rng::Rng;

use super::{
    Action, CERTAIN_PPM, Cause, DURATION_MS_MAX, Ejection, Failure, FailurePolicy, HeartbeatStats,
    Peer, Successes, Work, config_u32, count_successes, doubled, parse_config, phi,
};
use crate::balancer::{Fault, Snapshot};
use crate::config::Config;
use crate::endpoint_table::{invalid, take};

const SCHEMA: u32 = 0x5354_0001;
const KEYS: [&str; 16] = [
    "node-deviation-ms",
    "node-down-ms",
    "agent-deviation-ms",
    "agent-down-ms",
    "window",
    "min-attempts",
    "failure-percent",
    "open-ms",
    "probes",
    "close-after",
    "call-attempts",
    "pause-ms",
    "pause-max-ms",
    "budget-percent",
    "budget-per-second",
    "budget-burst",
];

/// Agents with a window. A failing agent displaces the one with the lowest number.
const AGENTS_MAX: usize = 1_024;
/// The price of a retry. The budget is counted in thousandths of a retry.
const RETRY: u64 = 1_000;

/// The default failure policy.
#[derive(Debug)]
pub struct Standard {
    settings: Settings,
    rng: Rng,
    /// The part of the retry budget that is used up.
    spent: u64,
    refilled_ms: u64,
    windows: BTreeMap<u64, Window>,
    applied: u64,
}

#[derive(Debug)]
struct Settings {
    node_deviation_ms: u32,
    node_down_ms: u32,
    agent_deviation_ms: u32,
    agent_down_ms: u32,
    window: u32,
    min_attempts: u32,
    failure_percent: u32,
    ejection: Ejection,
    call_attempts: u32,
    pause_ms: u32,
    pause_max_ms: u32,
    budget_percent: u32,
    budget_per_second: u32,
    budget_burst: u32,
}

impl Settings {
    fn read(config: &Config) -> Result<Self, Fault> {
        let number = |key, default, max| config_u32(config, key, default, max);
        let window = number("window", 50, u128::BITS)?;
        let settings = Self {
            node_deviation_ms: number("node-deviation-ms", 100, 60_000)?,
            node_down_ms: number("node-down-ms", 1_500, DURATION_MS_MAX)?,
            agent_deviation_ms: number("agent-deviation-ms", 2_000, 60_000)?,
            agent_down_ms: number("agent-down-ms", 15_000, DURATION_MS_MAX)?,
            window,
            min_attempts: number("min-attempts", window.min(10), u128::BITS)?,
            failure_percent: number("failure-percent", 50, 100)?,
            ejection: Ejection {
                duration_ms: number("open-ms", 30_000, DURATION_MS_MAX)?,
                probes: number("probes", 3, 100)?,
                successes: number("close-after", 3, 100)?,
            },
            call_attempts: number("call-attempts", 3, 10)?,
            pause_ms: number("pause-ms", 10, 60_000)?,
            pause_max_ms: number("pause-max-ms", 1_000, DURATION_MS_MAX)?,
            budget_percent: number("budget-percent", 20, 1_000)?,
            budget_per_second: number("budget-per-second", 10, 100_000)?,
            budget_burst: number("budget-burst", 100, 100_000)?,
        };
        if settings.min_attempts > window {
            return Err(invalid("min-attempts must not exceed window"));
        }
        Ok(settings)
    }
}

/// An agent's latest attempts. Bit 0 is the newest, and a set bit is a failure.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    failures: u128,
    attempts: u32,
}

impl Window {
    fn record(&mut self, failed: bool, size: u32) {
        self.failures = (self.failures << 1 | u128::from(failed)) & u128::MAX >> (128 - size);
        self.attempts = self.attempts.saturating_add(1).min(size);
    }
}

impl Standard {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &[u8], seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let (config, applied) = parse_config(config, &KEYS, prior, SCHEMA)?;
        let (settings, rng, windows) = (Settings::read(&config)?, Rng::new(seed), BTreeMap::new());
        let mut policy = Self { settings, rng, spent: 0, refilled_ms: 0, windows, applied };
        if let Some(prior) = prior {
            policy.restore(&prior.body)?;
        }
        Ok(policy)
    }

    fn restore(&mut self, mut body: &[u8]) -> Result<(), Fault> {
        let rest = &mut body;
        self.rng = Rng::new(u64::from_le_bytes(*take(rest)?));
        self.spent = u64::from_le_bytes(*take(rest)?).min(self.budget());
        self.refilled_ms = u64::from_le_bytes(*take(rest)?);
        while !rest.is_empty() {
            let agent = u64::from_le_bytes(*take(rest)?);
            let failures = u128::from_le_bytes(*take(rest)?);
            let attempts = u32::from_le_bytes(*take(rest)?);
            if self.windows.len() < AGENTS_MAX {
                self.windows.insert(agent, Window { failures, attempts });
            }
        }
        Ok(())
    }

    fn suspicion(&self, stats: &HeartbeatStats) -> u32 {
        let settings = &self.settings;
        let phi = |floor_ms: u32| phi::suspicion(stats, floor_ms.max(stats.mean_ms / 2));
        match stats.peer {
            Peer::Node if stats.silent_ms >= settings.node_down_ms => {
                phi(settings.node_deviation_ms)
            }
            Peer::Node => phi(settings.node_deviation_ms).min(CERTAIN_PPM - 1),
            Peer::Agent if stats.silent_ms >= settings.agent_down_ms => CERTAIN_PPM,
            Peer::Agent => phi(settings.agent_deviation_ms).min(CERTAIN_PPM - 1),
        }
    }

    fn budget(&self) -> u64 {
        u64::from(self.settings.budget_burst) * RETRY
    }

    fn refill(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.refilled_ms);
        let earned = elapsed_ms.saturating_mul(self.settings.budget_per_second.into());
        self.spent = self.spent.saturating_sub(earned);
        self.refilled_ms = now_ms;
    }

    /// Records a failure in the agent's window, and returns whether its breaker opens.
    fn opens_breaker(&mut self, failure: &Failure) -> bool {
        if !self.windows.contains_key(&failure.agent) && self.windows.len() >= AGENTS_MAX {
            self.windows.pop_first();
        }
        let window = self.windows.entry(failure.agent).or_default();
        window.record(true, self.settings.window);
        let failing = window.attempts >= self.settings.min_attempts
            && window.failures.count_ones() * 100
                >= window.attempts * self.settings.failure_percent;
        let opens = failing || failure.probe;
        if opens {
            *window = Window::default();
        }
        opens
    }

    fn retry_call(&mut self, failure: &Failure) -> Action {
        let Settings { call_attempts, pause_ms, pause_max_ms, .. } = self.settings;
        if failure.attempt >= call_attempts || self.spent + RETRY > self.budget() {
            return Action::GiveUp;
        }
        let most = doubled(pause_ms, failure.attempt.saturating_sub(1), pause_max_ms);
        let after_ms = u32::try_from(self.rng.below(u64::from(most) + 1)).unwrap_or(most);
        if after_ms >= failure.left_ms {
            return Action::GiveUp;
        }
        self.spent += RETRY;
        Action::Retry { after_ms, elsewhere: true }
    }
}

impl FailurePolicy for Standard {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        Ok(peers.iter().map(|stats| self.suspicion(stats)).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        self.applied = self.applied.saturating_add(1);
        self.refill(failure.now_ms);
        let agent_failed = !matches!(failure.cause, Cause::Refused | Cause::Lost);
        let mut plan = Vec::new();
        if agent_failed && self.opens_breaker(failure) {
            plan.push(Action::Eject(self.settings.ejection));
        }
        plan.push(match failure.work {
            _any if failure.is_over() => Action::GiveUp,
            _any if !agent_failed => Action::Requeue,
            Work::Task => Action::Retry { after_ms: 0, elsewhere: true },
            Work::Call => self.retry_call(failure),
        });
        Ok(plan)
    }

    fn succeeded(&mut self, now_ms: u64, batch: &[Successes]) -> Result<(), Fault> {
        self.applied = count_successes(self.applied, batch);
        self.refill(now_ms);
        for &Successes { agent, count, probes } in batch {
            let earned = u64::from(count) * u64::from(self.settings.budget_percent) * RETRY / 100;
            self.spent = self.spent.saturating_sub(earned);
            if !self.windows.contains_key(&agent) && self.windows.len() >= AGENTS_MAX {
                continue;
            }
            let window = self.windows.entry(agent).or_default();
            if probes > 0 {
                // Attempts that were in flight when the breaker opened no longer count.
                *window = Window::default();
            }
            for _success in 0..count.min(self.settings.window) {
                window.record(false, self.settings.window);
            }
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let header = [self.rng.state(), self.spent, self.refilled_ms];
        let mut body: Vec<u8> = header.into_iter().flat_map(u64::to_le_bytes).collect();
        for (agent, window) in &self.windows {
            body.extend_from_slice(&agent.to_le_bytes());
            body.extend_from_slice(&window.failures.to_le_bytes());
            body.extend_from_slice(&window.attempts.to_le_bytes());
        }
        Ok(Snapshot { schema: SCHEMA, applied: self.applied, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::failed_call;
    use crate::failure::guard::{Verdict, verdict};

    const OPEN: Action = Action::Eject(Ejection { duration_ms: 30_000, probes: 3, successes: 3 });

    fn standard(config: &str) -> Standard {
        Standard::open(config.as_bytes(), 7, None).unwrap()
    }

    fn failures_until_open(policy: &mut Standard) -> Option<u32> {
        (1..=200).find(|_nth| policy.plan(&failed_call()).unwrap().contains(&OPEN))
    }

    fn succeed(policy: &mut Standard, count: u32, probes: u32) {
        policy.succeeded(0, &[Successes { agent: 9, count, probes }]).unwrap();
    }

    #[test]
    fn breaker_opens_at_half_of_at_least_ten_attempts() {
        for (successes, failures) in [(0, 10), (5, 5), (8, 8), (100_000, 25)] {
            let mut policy = standard("");
            succeed(&mut policy, successes, 0);
            assert_eq!(failures_until_open(&mut policy), Some(failures), "{successes}");
        }
        let mut policy = standard("");
        for _round in 0..100 {
            succeed(&mut policy, 2, 0);
            assert!(!policy.plan(&failed_call()).unwrap().contains(&OPEN), "a third fails");
        }
        let mut policy = standard(r#"{"window": 4, "failure-percent": 100}"#);
        succeed(&mut policy, 9, 0);
        assert_eq!(failures_until_open(&mut policy), Some(4));
        assert!(Standard::open(br#"{"window": 4, "min-attempts": 5}"#, 7, None).is_err());
    }

    #[test]
    fn failed_probe_reopens_and_successful_probe_clears_window() {
        let mut policy = standard("");
        assert_eq!(policy.plan(&Failure { probe: true, ..failed_call() }).unwrap()[0], OPEN);
        for _late in 0..9 {
            policy.plan(&failed_call()).unwrap();
        }
        succeed(&mut policy, 3, 3);
        assert_eq!(failures_until_open(&mut policy), Some(7));
    }

    #[test]
    fn busy_agents_and_lost_nodes_open_no_breaker_and_spend_no_budget() {
        let mut policy = standard(r#"{"budget-burst": 1}"#);
        for cause in [Cause::Refused, Cause::Lost].repeat(100) {
            let failure = Failure { cause, ..failed_call() };
            assert_eq!(policy.plan(&failure).unwrap(), [Action::Requeue]);
        }
    }

    #[test]
    fn budget_limits_calls_but_never_tasks() {
        let mut policy = standard(r#"{"budget-burst": 5}"#);
        let retries = |policy: &mut Standard, now_ms, work| {
            let failure = Failure { now_ms, work, ..failed_call() };
            (0..50).filter(|_nth| !policy.plan(&failure).unwrap().contains(&Action::GiveUp)).count()
        };
        assert_eq!(retries(&mut policy, 0, Work::Call), 5);
        assert_eq!(retries(&mut policy, 0, Work::Task), 50);
        succeed(&mut policy, 10, 0);
        assert_eq!(retries(&mut policy, 0, Work::Call), 2, "a fifth of the successes");
        assert_eq!(retries(&mut policy, 300, Work::Call), 3, "ten a second");
        let late = Failure { work: Work::Task, attempt: 8, agent: 1, ..failed_call() };
        assert_eq!(policy.plan(&late).unwrap(), [Action::Retry { after_ms: 0, elsewhere: true }]);
    }

    #[test]
    fn silent_peers_become_suspect_and_then_down() {
        let mut policy = standard("");
        let mut of = |peer, mean_ms, silent_ms| {
            let stats = HeartbeatStats { peer, silent_ms, mean_ms, deviation_ms: 0 };
            verdict(&stats, policy.assess(&[stats]).unwrap()[0])
        };
        let expected = [Verdict::Up, Verdict::Suspect, Verdict::Suspect, Verdict::Down];
        assert_eq!([300, 350, 1_499, 1_500].map(|ms| of(Peer::Node, 100, ms)), expected);
        assert_eq!([5_000, 6_000, 14_999, 15_000].map(|ms| of(Peer::Agent, 1_000, ms)), expected);
        assert_eq!(of(Peer::Agent, 7_500, 15_000), Verdict::Down);
    }

    #[test]
    fn state_is_bounded_and_keeps_failing_agent() {
        let mut policy = standard("");
        let batch: Vec<_> =
            (100..9_000).map(|agent| Successes { agent, count: 1, probes: 0 }).collect();
        policy.succeeded(0, &batch).unwrap();
        assert_eq!(failures_until_open(&mut policy), Some(10));
        assert_eq!(policy.windows.len(), AGENTS_MAX);
    }
}
