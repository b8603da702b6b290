//! `quorate sim policy`: loads the candidate, and compares balancers in simulation.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_balancer_sim::comparison::Opened;
use quorate_balancer_sim::failure::FailureScenario;
use quorate_balancer_sim::stats::{latency, share};
use quorate_balancer_sim::{
    Chart, ComparedPolicy, Comparison, PolicyResult, RunError, RunStats, Scenario, Setup,
};
use quorate_node::conformance::world_of;
use quorate_node::{Class, PolicyHost, PolicyLimits, World, builtin};
use quorate_types::text::error_chain;

use crate::args::sim::{ScenarioArg, SimPolicyArgs, SimSlot};
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{Output, Table};
use crate::plugin::project::{is_component, try_component_of};

const THREADS: usize = 2;

/// Long enough for the largest components on a busy machine.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(300);

/// The built-in balancers that decide by prompts or zones, which the synthetic requests lack.
const LEFT_OUT: [&str; 2] = ["prefix-cache", "zone"];

/// The component under test.
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
    pub(super) config: Vec<u8>,
}

impl Candidate {
    /// Loads a component. Its name has a suffix, to distinguish it from the built-in policies.
    fn load(path: &Path, config: &str) -> anyhow::Result<Self> {
        let config = config.into();
        if let Some(built_in) = path.to_str().and_then(builtin::find).filter(|_| !path.exists()) {
            let name = format!("{} (yours)", built_in.name);
            return Ok(Self { name, bytes: built_in.bytes.to_vec(), config });
        }
        let path = try_component_of(path.to_owned())?;
        let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned();
        Ok(Self { name, bytes: crate::plugin::read(&path)?, config })
    }

    fn into_balancer(self) -> anyhow::Result<ComparedPolicy> {
        let Self { name, bytes, config } = self;
        let open = opener(&bytes, &name, config)?;
        Ok(ComparedPolicy::candidate(name, open))
    }
}

/// Compiles a balancer, and returns a function that opens an instance for a seed.
fn opener(
    bytes: &[u8],
    name: &str,
    config: Vec<u8>,
) -> anyhow::Result<impl Fn(u64) -> Opened + use<>> {
    let component = admit(bytes, name, "balancing", |host| host.admit(bytes))?;
    Ok(move |seed| -> Opened {
        let policy = component.open(&config, seed).map_err(|error| error_chain(&error))?;
        Ok(Box::new(policy))
    })
}

fn built_in_balancers() -> anyhow::Result<Vec<ComparedPolicy>> {
    let compared = quorate_node::builtin_balancers().filter(|(name, _)| !LEFT_OUT.contains(name));
    let compile =
        |(name, bytes)| Ok(ComparedPolicy::built_in(name, opener(bytes, name, Vec::new())?));
    compared.map(compile).collect()
}

pub(crate) fn run(args: &SimPolicyArgs, output: Output) -> anyhow::Result<()> {
    if let Some(file) = &args.trace.file {
        return super::trace::run(file, args, output);
    }

    let is_failure_scenario = matches!(args.scenario, Some(Ok(ScenarioArg::Failure(_))));
    // A misspelt scenario is reported before the component is read.
    if !is_failure_scenario && args.slot != Some(SimSlot::Failure) {
        balancer_scenarios(args)?;
    }
    let config = args.config.as_deref().unwrap_or_default();
    let candidate =
        args.component.as_ref().map(|path| Candidate::load(path, config)).transpose()?;
    let is_failure = match (args.slot, &candidate) {
        (Some(slot), _) => slot == SimSlot::Failure,
        (None, Some(candidate)) => matches!(world_of(&candidate.bytes), Ok(World::Failure)),
        (None, None) => is_failure_scenario,
    };
    if is_failure {
        return super::failure::run(args, candidate, output);
    }
    let scenarios = balancer_scenarios(args)?;
    let mut policies = Vec::from_iter(candidate.map(Candidate::into_balancer).transpose()?);
    policies.extend(built_in_balancers()?);

    let mut compared = Vec::new();
    for scenario in scenarios {
        let setup = Setup { scenario, endpoints: args.endpoints, load_ppm: args.load.0 };
        let results = run_all(&policies, scenario.name(), |policy| policy.run(&setup, args.seeds))?;
        let comparison = Comparison::new(&setup, args.seeds, results);
        output.item(&comparison, table)?;
        compared.push(comparison);
    }
    match &args.chart {
        Some(file) => write_chart(file, &Chart(&compared)),
        None => Ok(()),
    }
}

fn balancer_scenarios(args: &SimPolicyArgs) -> anyhow::Result<Vec<Scenario>> {
    match &args.scenario {
        None => Ok(vec![Scenario::SlowNode]),
        Some(Ok(ScenarioArg::All)) => Ok(Scenario::ALL.to_vec()),
        Some(Ok(ScenarioArg::Balancer(scenario))) => Ok(vec![*scenario]),
        Some(Ok(ScenarioArg::Failure(other))) => Err(unknown_scenario(other.name(), "balancer")),
        Some(Err(name)) => Err(unknown_scenario(name, "balancer")),
    }
}

pub(super) fn unknown_scenario(wanted: &str, slot: &str) -> anyhow::Error {
    let message = format!(
        "unknown scenario `{wanted}` for the {slot} slot; valid names for balancers: {}, all; for failure policies: {}, all",
        Scenario::ALL.map(Scenario::name).join(", "),
        FailureScenario::ALL.map(FailureScenario::name).join(", "),
    );
    fatal(Exit::Usage, message, format!("quorate sim policy --scenario all --slot {slot}"))
}

/// Resolves a built-in balancer's name, a component file or a plugin directory.
pub(crate) fn balancer(policy: &str, config: &str) -> anyhow::Result<ComparedPolicy> {
    if let Some(built_in) = builtin::find(policy) {
        return entrant(built_in.bytes, policy.to_owned(), config);
    }

    let path = try_component_of(policy.into())?;
    if path.is_file() || is_component(&path) {
        return Candidate::load(&path, config)?.into_balancer();
    }
    let known: Vec<&str> = quorate_node::builtin_balancers().map(|(name, _bytes)| name).collect();
    let next = format!(
        "pass a component file, a NAME@VERSION from `quorate plugin ls`, or one of {}",
        known.join(", ")
    );
    Err(fatal(Exit::NotFound, format!("unknown built-in policy `{policy}`"), next))
}

/// Validates and compiles a balancer as a node would.
pub(crate) fn entrant(bytes: &[u8], name: String, config: &str) -> anyhow::Result<ComparedPolicy> {
    Candidate { name, bytes: bytes.to_vec(), config: config.into() }.into_balancer()
}

/// Calls `admit` on a host with the limits of the component's class.
pub(super) fn admit<C, E: ToString>(
    bytes: &[u8],
    name: &str,
    kind: &str,
    admit: impl FnOnce(PolicyHost) -> Result<C, E>,
) -> anyhow::Result<C> {
    let invalid = |reason: String| {
        let message = format!("{name} is not a valid {kind} policy: {reason}");
        fatal(Exit::Failed, message, "see docs/guides/plugins.md for how to write one")
    };
    let class = Class::of_policy(bytes).map_err(|error| invalid(error.to_string()))?;
    let mut limits = PolicyLimits { net: None, ..PolicyLimits::of(class) };
    // A slow compilation delays only the user here, not a cluster.
    limits.shape.compile_time_max = COMPILE_TIMEOUT;
    // Each policy has its own host, and a pool would reserve address space for hundreds of instances.
    limits.shape.pooled = false;
    let host = PolicyHost::new(limits, None).map_err(|error| invalid(error.to_string()))?;
    admit(host).map_err(|error| invalid(error.to_string()))
}

/// Runs every policy on a pool of threads that each take the next one when idle.
pub(super) fn run_all<P: ?Sized, R: Send>(
    policies: &[ComparedPolicy<P>],
    scenario: &str,
    run: impl Fn(&ComparedPolicy<P>) -> Result<R, RunError> + Sync,
) -> anyhow::Result<Vec<R>> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let progress = Progress::steps(&format!("simulating {scenario}"), Some(policies.len() as u64));
    let work = || {
        while let Some(policy) = policies.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = run(policy).map_err(|error| {
                let message = format!("{} in {scenario}: {error}", policy.name());
                fatal(
                    Exit::CheckFailed,
                    message,
                    "see docs/guides/writing-policies.md for the policy's contract",
                )
            });
            results.lock().push(result);
            progress.advance(1);
        }
    };
    std::thread::scope(|scope| {
        for _thread in 0..THREADS {
            scope.spawn(work);
        }
    });
    results.into_inner().into_iter().collect()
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
    table.note(format!("{}; latency counts successful replies only", comparison.describe_setup()));
    // The blank line separates this scenario from the next.
    table.note(String::new());
    table
}

fn write_chart(file: &Path, chart: &Chart<'_>) -> anyhow::Result<()> {
    std::fs::write(file, chart.to_string()).map_err(|error| {
        let message = format!("cannot write {}: {error}", file.display());
        fatal(Exit::Failed, message, "pass a writable path to --chart")
    })
}
