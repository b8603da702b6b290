use quorate_policy::failure::{Action, Failure, HeartbeatStats, Successes};
use quorate_policy::{Fault, Snapshot};

use super::*;

/// A policy that always gives the same answer to `plan`.
struct Constant(Result<Vec<Action>, Fault>);

impl FailurePolicy for Constant {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        Ok(vec![0; peers.len()])
    }
    fn plan(&mut self, _failure: &Failure) -> Result<Vec<Action>, Fault> {
        self.0.clone()
    }
    fn succeeded(&mut self, _now_ms: u64, _batch: &[Successes]) -> Result<(), Fault> {
        Ok(())
    }
    fn save(&mut self) -> Result<Snapshot, Fault> {
        Err(Fault::Unavailable(0))
    }
}

const fn setup(scenario: FailureScenario) -> FailureSetup {
    FailureSetup { scenario, endpoints: 10, load_ppm: 600_000, seeds: 1 }
}

fn built_in(name: &str, scenario: FailureScenario) -> FailureResult {
    let policy = ComparedPolicy::built_in_failure().find(|policy| policy.name() == name);
    policy.unwrap().run_failures(&setup(scenario)).unwrap()
}

fn constant(
    plan: Result<Vec<Action>, Fault>,
    scenario: FailureScenario,
) -> Result<FailureResult, RunError> {
    let open = move |_seed| Ok(Box::new(Constant(plan.clone())) as _);
    ComparedPolicy::failure_candidate("constant".to_owned(), open).run_failures(&setup(scenario))
}

#[test]
fn without_retries_the_faulty_agents_share_of_calls_fails() {
    // One of ten agents fails for two thirds of the run, or for half of that time.
    for (scenario, failed_ppm) in
        [(FailureScenario::FailFast, 66_667), (FailureScenario::Flap, 33_333)]
    {
        let result = constant(Ok(vec![Action::GiveUp]), scenario).unwrap();
        assert!((1_000_000 - result.success_ppm.median).abs_diff(failed_ppm) < 3_000, "{result:?}");
        assert_eq!(result.retry_amplification_ppm.median, 1_000_000);
    }
}

#[test]
fn breaker_spares_the_retries_that_a_failing_agent_causes() {
    let [standard, fixed] =
        ["standard", "fixed-retry"].map(|name| built_in(name, FailureScenario::FailFast));
    assert!(standard.success_ppm.median > 999_000 && fixed.success_ppm.median > 999_000);
    assert!(standard.retry_amplification_ppm.median < 1_005_000, "{standard:?}");
    assert!(fixed.retry_amplification_ppm.median > 1_060_000, "{fixed:?}");
    assert_eq!((standard.ejections.median, fixed.ejections.median), (2, 0));
    assert_eq!(standard, built_in("standard", FailureScenario::FailFast), "a seed gives one run");
}

#[test]
fn breaker_keeps_a_hung_agent_out_of_the_p99() {
    let [standard, fixed] =
        ["standard", "fixed-retry"].map(|name| built_in(name, FailureScenario::Hang));
    assert_eq!(fixed.p99_us.median, 2_000_000);
    assert!(
        standard.p99_us.median < 1_000_000 && standard.success_ppm.median > 990_000,
        "{standard:?}"
    );
}

#[test]
fn retry_budget_prevents_a_retry_storm() {
    let [standard, fixed] =
        ["standard", "fixed-retry"].map(|name| built_in(name, FailureScenario::Overload));
    assert!(standard.retry_amplification_ppm.median < 1_250_000, "{standard:?}");
    assert!(fixed.retry_amplification_ppm.median > 2_000_000, "{fixed:?}");
}

#[test]
fn guard_rails_bound_a_reckless_policy() {
    let eject = Action::Eject(quorate_policy::failure::Ejection::timed(u32::MAX));
    let plan = vec![eject, Action::Isolate(u32::MAX), Action::Requeue];
    let result = constant(Ok(plan), FailureScenario::Overload).unwrap();
    assert_eq!(result.ejections.median, 5, "half of the pool");
    assert!(result.retry_amplification_ppm.median <= 10_000_000 && result.success_ppm.median > 0);
}

#[test]
fn policy_fault_ends_the_run() {
    let error = constant(Err(Fault::OverBudget), FailureScenario::FailFast).unwrap_err();
    assert!(matches!(error, RunError::Answer { seed: 1, fault: Fault::OverBudget, .. }));
}
