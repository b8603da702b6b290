//! `quorate sim policy` for the `failure` slot: compares failure policies in simulation.

use quorate_balancer_sim::ComparedPolicy;
use quorate_balancer_sim::failure::{FailureComparison, FailureScenario, FailureSetup};
use quorate_balancer_sim::stats::{latency, share};

use super::policy::{Candidate, admit, run_all, unknown_scenario};
use crate::args::sim::{ScenarioArg, SimPolicyArgs};
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table};

pub(super) fn run(
    args: &SimPolicyArgs,
    candidate: Option<Candidate>,
    output: Output,
) -> anyhow::Result<()> {
    if args.chart.is_some() {
        let message = "--chart draws only balancers, and these scenarios compare failure policies";
        return Err(fatal(Exit::Usage, message, "use -o json to get the figures"));
    }
    let scenarios = match &args.scenario {
        None | Some(Ok(ScenarioArg::All)) => FailureScenario::ALL.to_vec(),
        Some(Ok(ScenarioArg::Failure(scenario))) => vec![*scenario],
        Some(Ok(ScenarioArg::Balancer(other))) => {
            return Err(unknown_scenario(other.name(), "failure"));
        }
        Some(Err(name)) => return Err(unknown_scenario(name, "failure")),
    };
    let mut policies: Vec<_> = ComparedPolicy::built_in_failure().collect();
    if let Some(Candidate { name, bytes, config }) = candidate {
        let component = admit(&bytes, &name, "failure", |host| host.admit_failure(&bytes))?;
        let open = move |seed| match component.open(&config, seed) {
            Ok(policy) => Ok(Box::new(policy) as _),
            Err(error) => Err(quorate_types::text::error_chain(&error)),
        };
        policies.insert(0, ComparedPolicy::failure_candidate(name, open));
    }
    for scenario in scenarios {
        let (endpoints, load_ppm, seeds) = (args.endpoints, args.load.0, args.seeds);
        let setup = FailureSetup { scenario, endpoints, load_ppm, seeds };
        let results = run_all(&policies, scenario.name(), |policy| policy.run_failures(&setup))?;
        output.item(&FailureComparison::new(setup, results), table)?;
    }
    Ok(())
}

fn table(comparison: &FailureComparison) -> Table {
    let mut table = Table::new(&[
        "SCENARIO",
        "POLICY",
        "SUCCESS",
        "P50",
        "P99",
        "RETRY AMPLIFICATION",
        "EJECTIONS",
    ]);
    for result in &comparison.policies {
        table.row([
            comparison.setup.scenario.name().to_owned(),
            result.policy.clone(),
            share(result.success_ppm.median),
            latency(result.p50_us.median),
            latency(result.p99_us.median),
            format!("{:.3}", result.retry_amplification_ppm.median as f64 / 1e6),
            result.ejections.median.to_string(),
        ]);
    }
    table.note(format!("{}; amplification is attempts per call", comparison.setup.describe()));
    table.note(String::new());
    table
}
