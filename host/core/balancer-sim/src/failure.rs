//! Compares failure policies on a pool of agents that misbehave for a minute.
//!
//! One node routes idempotent calls round-robin, so that results differ only by the failure
//! policy. The node applies the same guard rails and circuit breakers as a real one. The pool has
//! no standbys, so `promote` has no effect.

mod engine;
#[cfg(test)]
mod tests;

use quorate_policy::failure::{self, FailurePolicy};
use serde::Serialize;

use crate::comparison::{ComparedPolicy, describe_setup};
use crate::engine::RunError;
use crate::stats::Spread;

/// A fault of the pool's agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureScenario {
    /// One agent fails every call immediately.
    FailFast,
    /// One agent accepts calls and never answers.
    Hang,
    /// One agent alternates between five seconds of failing and five of working.
    Flap,
    /// Every agent is three times slower, and spends some of its time on rejecting calls.
    Overload,
}

impl FailureScenario {
    /// Every scenario.
    pub const ALL: [Self; 4] = [Self::FailFast, Self::Hang, Self::Flap, Self::Overload];

    /// The name used on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::FailFast => "fail-fast",
            Self::Hang => "hang",
            Self::Flap => "flap",
            Self::Overload => "overload",
        }
    }
}

/// A scenario and its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct FailureSetup {
    /// The scenario to simulate.
    pub scenario: FailureScenario,
    /// Agents in the pool, at least 1.
    pub endpoints: u32,
    /// Offered load in parts per million of the healthy pool's capacity, at least 1.
    pub load_ppm: u32,
    /// Runs of each policy, with seeds from 1.
    pub seeds: u64,
}

impl FailureSetup {
    /// Describes the parameters for display.
    pub fn describe(&self) -> String {
        describe_setup(self.endpoints, self.load_ppm, self.seeds)
    }
}

/// One failure policy's result over all seeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FailureResult {
    /// The policy's name.
    pub policy: String,
    /// Whether this is the policy under test.
    pub candidate: bool,
    /// Calls that succeeded, in parts per million.
    pub success_ppm: Spread,
    /// Median latency in microseconds, including retries. Latencies cover successes and timeouts
    /// only, so that fast errors do not improve them.
    pub p50_us: Spread,
    /// 99th percentile of latency.
    pub p99_us: Spread,
    /// Attempts per call, in parts per million: 1,000,000 without retries.
    pub retry_amplification_ppm: Spread,
    /// The number of times that a breaker opened.
    pub ejections: Spread,
}

/// The results of all failure policies in one scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FailureComparison {
    /// The parameters of the runs.
    #[serde(flatten)]
    pub setup: FailureSetup,
    /// The results, best first.
    pub policies: Vec<FailureResult>,
}

impl FailureComparison {
    /// Ranks the results by tenths of a percent of successes, then by amplification.
    pub fn new(setup: FailureSetup, mut policies: Vec<FailureResult>) -> Self {
        policies.sort_by_cached_key(|result| {
            let failed_permille = (1_000_000 - result.success_ppm.median) / 1_000;
            (failed_permille, result.retry_amplification_ppm.median, result.policy.clone())
        });
        Self { setup, policies }
    }
}

impl ComparedPolicy<dyn FailurePolicy> {
    /// Creates the failure policy under test. `open` returns a new instance for a seed.
    pub fn failure_candidate(
        name: String,
        open: impl Fn(u64) -> Result<Box<dyn FailurePolicy>, String> + Sync + 'static,
    ) -> Self {
        Self { name, candidate: true, open: Box::new(open) }
    }

    /// Every built-in failure policy.
    pub fn built_in_failure() -> impl Iterator<Item = Self> {
        failure::NAMES.into_iter().map(|name| {
            let open = move |seed| Ok(failure::fallback(name, &[], seed));
            Self { name: name.to_owned(), candidate: false, open: Box::new(open) }
        })
    }

    /// Runs the policy once for each seed.
    ///
    /// # Errors
    /// The policy failed to open or to answer. The first failure ends all runs.
    pub fn run_failures(&self, setup: &FailureSetup) -> Result<FailureResult, RunError> {
        let run = |seed| engine::run(setup, seed, (self.open)(seed).map_err(RunError::Open)?);
        let runs: Vec<_> = (1..=setup.seeds).map(run).collect::<Result<_, _>>()?;
        let spread = |figure: fn(&engine::Totals) -> u64| Spread::of(runs.iter().map(figure));
        Ok(FailureResult {
            policy: self.name.clone(),
            candidate: self.candidate,
            success_ppm: spread(|run| 1_000_000 - run.calls.errors_ppm),
            p50_us: spread(|run| run.calls.p50_us),
            p99_us: spread(|run| run.calls.p99_us),
            retry_amplification_ppm: spread(|run| run.attempts_ppm),
            ejections: spread(|run| run.ejections),
        })
    }
}
