//! The built-in balancers in the scenarios of `quorate sim policy`.

use quorate_balancer_sim::{ComparedPolicy, RunStats, Scenario, Setup, Spread};

use super::*;

fn run(name: &'static str, scenario: Scenario, endpoints: u32) -> RunStats<Spread> {
    let policy = ComparedPolicy::built_in(name, move |seed| Ok(Box::new(open(name, "", seed))));
    policy.run(&Setup { scenario, endpoints, load_ppm: 700_000 }, 3).unwrap().figures
}

#[test]
fn least_used_favours_an_endpoint_that_fails_at_once() {
    let to_faulty = run("least-used", Scenario::FailingNode, 10).to_faulty_ppm.unwrap();
    assert!(to_faulty.median > 150_000, "{to_faulty:?}");
}

#[test]
fn adaptive_policies_win_when_endpoints_differ() {
    for scenario in [Scenario::Heterogeneous, Scenario::SlowNode] {
        let behind = run("round-robin", scenario, 20).p99_us.median;
        let p99_us = |name| {
            let figures = run(name, scenario, 20);
            assert!(figures.errors_ppm.median < 1_000, "{name}");

            let ahead = figures.p99_us.median;
            assert!(3 * ahead < 2 * behind, "{name}: {ahead} µs, round-robin: {behind} µs");
            ahead
        };

        let [peak_ewma, .., least_used] =
            ["peak-ewma", "prequal", "bandit", "least-used"].map(p99_us);
        if scenario == Scenario::Heterogeneous {
            assert!(peak_ewma < least_used, "latency says more than load");
        }
    }
}
