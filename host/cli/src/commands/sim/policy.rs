//! `quorate sim policy`: compares a balancing policy with the built-in ones in simulation.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_balancer_sim::stats::{latency, share};
use quorate_balancer_sim::{
    Chart, ComparedPolicy, Comparison, PolicyResult, RunStats, Scenario, Setup,
};
use quorate_node::{Class, PolicyHost, PolicyLimits};

use crate::args::sim::SimPolicyArgs;
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table};

const THREADS: usize = 2;
const ALL: &str = "all";

pub(crate) fn run(args: &SimPolicyArgs, output: Output) -> anyhow::Result<()> {
    let scenarios = scenarios(&args.scenario)?;
    let mut candidates: Vec<ComparedPolicy> = ComparedPolicy::built_in().collect();
    if let Some(path) = &args.component {
        candidates.insert(0, candidate(path)?);
    }
    let mut compared = Vec::new();
    for scenario in scenarios {
        let setup = Setup { scenario, endpoints: args.endpoints, load_ppm: args.load.0 };
        let comparison = compare(&candidates, &setup, args.seeds)?;
        output.item(&comparison, table)?;
        compared.push(comparison);
    }
    match &args.chart {
        Some(file) => write_chart(file, &Chart(&compared)),
        None => Ok(()),
    }
}

fn scenarios(name: &str) -> anyhow::Result<Vec<Scenario>> {
    if name == ALL {
        return Ok(Scenario::ALL.to_vec());
    }
    let unknown = || {
        let known = Scenario::ALL.map(Scenario::name).join(", ");
        let message = format!("unknown scenario `{name}`; valid names: {known}, {ALL}");
        fatal(Exit::Usage, message, "quorate sim policy --scenario all")
    };
    Ok(vec![Scenario::from_name(name).ok_or_else(unknown)?])
}

/// Long enough for the largest components on a busy machine.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(300);

/// Loads a component file. Its name keeps the extension, to distinguish it from a built-in policy.
pub(crate) fn candidate(path: &Path) -> anyhow::Result<ComparedPolicy> {
    let bytes = crate::plugin::read(path)?;
    let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned();
    entrant(&bytes, name)
}

/// Validates and compiles a component as a node would.
pub(crate) fn entrant(bytes: &[u8], name: String) -> anyhow::Result<ComparedPolicy> {
    let invalid = |reason: String| {
        let message = format!("{name} is not a valid balancing policy: {reason}");
        fatal(Exit::Failed, message, "see docs/plugins.md for how to write one")
    };
    let class = Class::of_policy(bytes).map_err(|error| invalid(error.to_string()))?;
    let mut limits = PolicyLimits { net: None, ..PolicyLimits::of(class) };
    // A slow compilation delays only the user here, not a cluster.
    limits.shape.compile_time_max = COMPILE_TIMEOUT;
    let host = PolicyHost::new(limits, None);
    let host = host.map_err(|error| invalid(error.to_string()))?;
    let component = host.admit(bytes).map_err(|error| invalid(error.to_string()))?;
    Ok(ComparedPolicy::candidate(name, move |seed| match component.open(&[], seed) {
        Ok(policy) => Ok(Box::new(policy)),
        Err(error) => Err(error.to_string()),
    }))
}

/// Runs every policy on a pool of threads that each take the next one when idle.
fn compare(candidates: &[ComparedPolicy], setup: &Setup, seeds: u64) -> anyhow::Result<Comparison> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        while let Some(entrant) = candidates.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = entrant.run(setup, seeds).map_err(|error| {
                let message = format!("{} in {}: {error}", entrant.name(), setup.scenario.name());
                fatal(Exit::CheckFailed, message, "see docs/plugins.md for the balancer contract")
            });
            results.lock().push(result);
        }
    };
    std::thread::scope(|scope| {
        for _thread in 0..THREADS {
            scope.spawn(work);
        }
    });
    let results = results.into_inner();
    let results = results.into_iter().collect::<anyhow::Result<_>>()?;
    Ok(Comparison::new(setup, seeds, results))
}

fn table(comparison: &Comparison) -> Table {
    let scenario = comparison.scenario;
    let last_header = match scenario {
        Scenario::SlowNode => "TO SLOW NODE",
        Scenario::FailingNode => "TO FAILING NODE",
        Scenario::Homogeneous
        | Scenario::Heterogeneous
        | Scenario::Bursty
        | Scenario::HeavyTail
        | Scenario::StaleReadings => "",
    };
    let headers = ["SCENARIO", "POLICY", "P50", "P90", "P99", "P99 RANGE", "ERRORS", "FAIRNESS"];
    let mut table = Table::new(&[&headers[..], &[last_header]].concat());
    for PolicyResult { policy, figures, .. } in &comparison.policies {
        let RunStats { p50_us, p90_us, p99_us, errors_ppm, fairness_ppm, .. } = figures;
        table.row([
            scenario.name().to_owned(),
            policy.clone(),
            latency(p50_us.median),
            latency(p90_us.median),
            latency(p99_us.median),
            format!("{} - {}", latency(p99_us.low), latency(p99_us.high)),
            share(errors_ppm.median),
            format!("{:.3}", fairness_ppm.median as f64 / 1e6),
            figures.to_faulty_ppm.map_or_else(String::new, |ppm| share(ppm.median)),
        ]);
    }
    // The blank line separates this scenario from the next.
    table
        .note(format!("{}; latency counts successful replies only\n", comparison.describe_setup()));
    table
}

fn write_chart(file: &Path, chart: &Chart<'_>) -> anyhow::Result<()> {
    std::fs::write(file, chart.to_string()).map_err(|error| {
        let message = format!("cannot write {}: {error}", file.display());
        fatal(Exit::Failed, message, "pass a writable path to --chart")
    })
}
