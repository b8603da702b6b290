//! Tests of whole runs: invariants for any policy, and agreement with queueing theory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_policy::{
    Balancer, Descriptor, Fault, Feature, Observation, Outcome, Slot, Snapshot, by_name, native,
};
use quorate_types::rng::Rng;

use crate::arrivals::{Arrivals, WORK_US};
use crate::comparison::{ComparedPolicy, Comparison};
use crate::engine::{RunError, run};
use crate::scenario::{Conditions, Scenario, Setup};
use crate::stats::Record;

#[derive(Debug, Default)]
struct PickCounts {
    picked: AtomicU64,
    observed: AtomicU64,
    unused: AtomicU64,
}

/// A policy that always picks the first slot, and fails after `faulty_after` picks.
struct First {
    descriptor: Descriptor,
    counts: Arc<PickCounts>,
    faulty_after: u64,
}

impl First {
    fn open(counts: &Arc<PickCounts>, faulty_after: u64) -> Box<dyn Balancer> {
        let descriptor = Descriptor {
            name: "first".to_owned(),
            state_schema: 1,
            reads_schemas: vec![1],
            features: Feature::ALL.to_vec(),
            batch_max: 3,
        };
        Box::new(Self { descriptor, counts: Arc::clone(counts), faulty_after })
    }
}

impl Balancer for First {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }
    fn replace(&mut self, _: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        assert_eq!(columns.len(), slots.len() * Feature::ALL.len());
        Ok(())
    }
    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        assert_eq!((feature, slots.len()), (Feature::InFlight, values.len()));
        Ok(())
    }
    fn pick(&mut self, _: u64, _: u32) -> Result<Option<Slot>, Fault> {
        if self.counts.picked.fetch_add(1, Ordering::Relaxed) >= self.faulty_after {
            return Err(Fault::OverBudget);
        }
        Ok(Some(0))
    }
    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.counts.observed.fetch_add(ended.len() as u64, Ordering::Relaxed);
        let unused = ended.iter().filter(|end| end.outcome == Outcome::Unused).count();
        self.counts.unused.fetch_add(unused as u64, Ordering::Relaxed);
        Ok(())
    }
    fn save(&mut self) -> Result<Snapshot, Fault> {
        Err(Fault::Unavailable(0))
    }
}

fn setup(scenario: Scenario) -> Setup {
    Setup { scenario, endpoints: 10, load_ppm: 700_000 }
}

fn record(conditions: &Conditions, policy: &str, seed: u64) -> Record {
    run(conditions, seed, &|seed| Ok(by_name(policy, &[], seed).unwrap())).unwrap()
}

#[test]
fn runs_are_deterministic_per_seed() {
    for scenario in Scenario::ALL {
        let conditions = setup(scenario).conditions();
        let [first, again, other] = [4, 4, 5].map(|seed| record(&conditions, "peak-ewma", seed));
        assert_eq!(first, again, "{scenario:?}");
        assert_ne!(first, other, "{scenario:?}");
    }
}

#[test]
fn every_request_ends_once_and_every_pick_is_observed_once() {
    for scenario in Scenario::ALL {
        let conditions = setup(scenario).conditions();
        let counts = Arc::new(PickCounts::default());
        let record = run(&conditions, 2, &|_| Ok(First::open(&counts, u64::MAX))).unwrap();
        let [picked, observed, unused] = [&counts.picked, &counts.observed, &counts.unused]
            .map(|count| count.load(Ordering::Relaxed));
        assert_eq!((picked, picked), (observed, record.picks), "{scenario:?}");
        assert_eq!(record.ended(), picked - unused, "{scenario:?}");
        assert!(record.refused > 0 && unused > 0, "{scenario:?}: {record:?}");
    }
}

#[test]
fn all_policies_get_same_requests() {
    let conditions = setup(Scenario::Homogeneous).conditions();
    let mut rng = Rng::new(9);
    let (_speeds, requests) = (rng.fork(), rng.fork());
    let came = Arrivals::new(requests, &conditions, 10_000).count() as u64;
    for policy in native::NAMES {
        assert_eq!(record(&conditions, policy, 9).ended(), came, "{policy}");
    }
}

/// One server, Poisson arrivals, exponential service: the mean time in the system is 1 / (μ − λ),
/// and times are distributed exponentially around it.
#[test]
fn single_endpoint_matches_mm1_queue() {
    let plain = setup(Scenario::Homogeneous).conditions();
    let single = Conditions { endpoints: 1, slots: 1, load_ppm: 500_000, ..plain };
    let runs: Vec<_> =
        (0..40).map(|seed| record(&single, native::DEFAULT, seed).figures()).collect();
    let over = |figure: fn(&crate::RunStats<u64>) -> u64| {
        runs.iter().map(figure).sum::<u64>() / runs.len() as u64
    };
    let mean_us = over(|run| run.mean_us);
    let expected_us = 2 * WORK_US;
    assert!(mean_us.abs_diff(expected_us) < expected_us / 20, "{mean_us} µs");
    let p90_us = over(|run| run.p90_us);
    let expected_us = expected_us * 2_303 / 1_000;
    assert!(p90_us.abs_diff(expected_us) < expected_us / 15, "{p90_us} µs");
}

#[test]
fn first_slot_policy_ranks_last() {
    for scenario in Scenario::ALL {
        let setup = setup(scenario);
        let counts = Arc::new(PickCounts::default());
        let first = move |_| Ok(First::open(&counts, u64::MAX));
        let contenders = native::NAMES
            .into_iter()
            .map(ComparedPolicy::native)
            .chain([ComparedPolicy::candidate("first".to_owned(), first)]);
        let results = contenders.map(|contender| contender.run(&setup, 1).unwrap()).collect();
        let policies = Comparison::new(&setup, 1, results).policies;
        let [.., next, last] = policies.as_slice() else { panic!("too few") };
        assert!(last.candidate, "{scenario:?}: {} is worse", last.policy);
        let errors = [next, last].map(|result| result.figures.errors_ppm.median);
        assert!(errors[1] > 700_000 && errors[1] > 2 * errors[0], "{scenario:?}: {errors:?}");
        assert!(last.figures.fairness_ppm.median < 110_000, "{scenario:?}");
    }
}

#[test]
fn adaptive_policy_avoids_slow_endpoint() {
    let to_faulty = |scenario, policy| {
        let figures = record(&setup(scenario).conditions(), policy, 3).figures();
        figures.to_faulty_ppm.expect("the scenario has a fault")
    };
    let fair = to_faulty(Scenario::SlowNode, "round-robin");
    assert!((70_000..140_000).contains(&fair), "about a tenth, whatever happens: {fair}");
    assert!(to_faulty(Scenario::SlowNode, "peak-ewma") < 50_000);
}

#[test]
fn policy_error_ends_run() {
    let setup = setup(Scenario::Homogeneous);
    let counts = Arc::new(PickCounts::default());
    let faulty =
        ComparedPolicy::candidate("faulty".to_owned(), move |_| Ok(First::open(&counts, 600)));
    let error = faulty.run(&setup, 3).unwrap_err();
    assert!(matches!(error, RunError::Answer { seed: 1, fault: Fault::OverBudget, .. }), "{error}");
    let closed = ComparedPolicy::candidate("closed".to_owned(), |_| Err("no".to_owned()));
    assert_eq!(closed.run(&setup, 3), Err(RunError::Open("no".to_owned())));
}

#[test]
fn declined_requests_wait_and_then_time_out() {
    let figures = |choose| {
        let policy = crate::scripted::scripted(quorate_policy::Inputs::default(), choose);
        policy.run(&Setup { load_ppm: 10_000, ..setup(Scenario::Homogeneous) }, 1).unwrap().figures
    };
    assert_eq!(figures(|_pool, _work| None).timeouts_ppm.median, 1_000_000);

    let pausing = figures(|_pool, work| (work.inputs.now_ms % 200 >= 50).then_some(0));
    let prompt = figures(|_pool, _work| Some(0));
    assert!(pausing.mean_us.median > prompt.mean_us.median, "{pausing:?}");
    assert!(pausing.errors_ppm.median < 10_000, "{pausing:?}");
}

#[test]
fn endpoints_have_distinct_ids() {
    let rows = crate::table::Row::pool(1_000, 1);
    let ids: std::collections::BTreeSet<i64> =
        rows.iter().map(|row| row.value(Feature::Id)).collect();
    assert_eq!(ids.len(), rows.len());
}
