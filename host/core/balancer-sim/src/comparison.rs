//! Runs and ranks policies: an optional candidate, and the built-in ones.

use quorate_policy::Balancer;
use serde::Serialize;

use crate::engine::{RunError, run};
use crate::scenario::{Scenario, Setup};
use crate::stats::{RunStats, Spread};

type Open<P> = dyn Fn(u64) -> Result<Box<P>, String> + Sync;

/// A new instance of a balancer, or the reason why it failed to open.
pub type Opened = Result<Box<dyn Balancer>, String>;

/// A policy in a comparison.
pub struct ComparedPolicy<P: ?Sized = dyn Balancer> {
    pub(crate) name: String,
    pub(crate) candidate: bool,
    pub(crate) open: Box<Open<P>>,
}

impl<P: ?Sized> ComparedPolicy<P> {
    /// The policy's name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl<P: ?Sized> std::fmt::Debug for ComparedPolicy<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ComparedPolicy").field("name", &self.name).finish_non_exhaustive()
    }
}

impl ComparedPolicy {
    /// Creates the policy under test. `open` returns a new instance for a seed, or an error.
    pub fn candidate(name: String, open: impl Fn(u64) -> Opened + Sync + 'static) -> Self {
        Self { name, candidate: true, open: Box::new(open) }
    }

    /// Gives the policy another name in results.
    #[must_use]
    pub fn named(self, name: String) -> Self {
        Self { name, ..self }
    }

    /// Creates a built-in policy, with which a candidate is compared.
    pub fn built_in(name: &str, open: impl Fn(u64) -> Opened + Sync + 'static) -> Self {
        Self { name: name.to_owned(), candidate: false, open: Box::new(open) }
    }

    #[cfg(test)]
    pub(crate) fn native(name: &'static str) -> Self {
        Self::built_in(name, move |seed| Ok(quorate_policy::by_name(name, &[], seed).unwrap()))
    }

    pub(crate) fn open(&self, seed: u64) -> Opened {
        (self.open)(seed)
    }

    /// Runs the policy once for each seed from 1 to `seeds`.
    ///
    /// # Errors
    /// The policy failed to open or to answer. The first failure ends all runs.
    pub fn run(&self, setup: &Setup, seeds: u64) -> Result<PolicyResult, RunError> {
        let conditions = setup.conditions();
        let runs = (1..=seeds).map(|seed| Ok(run(&conditions, seed, &self.open)?.figures()));
        let runs: Vec<_> = runs.collect::<Result<_, _>>()?;
        let (policy, candidate) = (self.name.clone(), self.candidate);
        Ok(PolicyResult { policy, candidate, figures: RunStats::over(&runs) })
    }
}

/// One policy's result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PolicyResult {
    /// The policy's name.
    pub policy: String,
    /// Whether this is the policy under test.
    pub candidate: bool,
    /// The statistics over all seeds.
    #[serde(flatten)]
    pub figures: RunStats<Spread>,
}

/// The results of all policies in one scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Comparison {
    /// The simulated scenario.
    pub scenario: Scenario,
    /// Number of endpoints.
    pub endpoints: u32,
    /// Offered load, in parts per million of the total capacity.
    pub load_ppm: u32,
    /// Runs of each policy.
    pub seeds: u64,
    /// The results, best first.
    pub policies: Vec<PolicyResult>,
}

impl Comparison {
    /// Ranks the results by whole percent of errors, then by p99, regardless of input order. Errors
    /// come first so that a policy cannot win by sending requests to a failing endpoint.
    pub fn new(setup: &Setup, seeds: u64, mut policies: Vec<PolicyResult>) -> Self {
        policies.sort_by(|left, right| rank_key(left).cmp(&rank_key(right)));
        let Setup { scenario, endpoints, load_ppm } = *setup;
        Self { scenario, endpoints, load_ppm, seeds, policies }
    }

    /// Describes the parameters for display.
    pub fn describe_setup(&self) -> String {
        describe_setup(self.endpoints, self.load_ppm, self.seeds)
    }
}

fn rank_key(result: &PolicyResult) -> (u64, u64, &str) {
    let RunStats { errors_ppm, p99_us, .. } = &result.figures;
    (errors_ppm.median / 10_000, p99_us.median, &result.policy)
}

pub(crate) fn describe_setup(endpoints: u32, load_ppm: u32, seeds: u64) -> String {
    let load = f64::from(load_ppm) / 1e6;
    let runs = match seeds {
        1 => "one seed".to_owned(),
        seeds => format!("medians of {seeds} seeds"),
    };
    format!("{endpoints} endpoints, load {load}, {runs}")
}
