//! Arguments of `quorate sim`.

mod trace;

use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand, ValueEnum};
use quorate_balancer_sim::Scenario;
use quorate_balancer_sim::failure::FailureScenario;
use quorate_sim::{BUGS, Bug, PROFILES};

pub(crate) use self::trace::{NamedPolicy, TraceArgs};
use super::strings::{Name, Text};
use super::value::{self, Choice, HOUR, MINUTE, SECOND};

#[derive(Debug, Subcommand)]
pub(crate) enum SimCommand {
    /// Run a range of seeds. Prints a replay command for each seed that fails.
    #[command(after_help = "Example:\n  quorate sim run --seeds 1..1000 --minutes 5")]
    Run(SimRunArgs),
    /// Replay one seed and print its full trace.
    #[command(after_help = "Example:\n  quorate sim replay 4711 --rate 100")]
    Replay(SimReplayArgs),
    /// Inject each known bug and find the first seed that detects it. Takes minutes.
    #[command(after_help = "\
Examples:
  quorate sim injected-bugs --seeds 1000
  quorate sim injected-bugs early-vote")]
    InjectedBugs(SimBugsArgs),
    /// Compare a balancing or failure policy with the built-in ones on a simulated pool under load,
    /// or on a trace of LLM requests.
    #[command(after_help = "\
Examples:
  quorate sim policy ./mine.wasm
  quorate sim policy ./mine.wasm --scenario all --endpoints 100 --chart mine.svg
  quorate sim policy --scenario failing-node --load 0.9 -o json
  quorate sim policy --slot failure
  quorate sim policy standard --config '{\"open-ms\": 5000}' --scenario flap
  quorate sim policy ./mine.wasm --trace requests.jsonl --entry-nodes 3
  xz -dc requests.jsonl.xz | quorate sim policy --trace - --against prefix-cache")]
    Policy(Box<SimPolicyArgs>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SimSlot {
    /// Balancing policies, by latency and errors.
    Balancer,
    /// Failure policies, by success rate, latency and retry amplification.
    Failure,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ScenarioArg {
    All,
    Balancer(Scenario),
    Failure(FailureScenario),
}

#[derive(Debug, Args)]
pub(crate) struct SimPolicyArgs {
    /// Component file, plugin directory or built-in policy. If omitted, only the built-in policies
    /// run.
    #[arg(value_name = "COMPONENT.wasm")]
    pub(crate) component: Option<std::path::PathBuf>,
    /// Configuration of that policy, as JSON.
    #[arg(long, value_name = "JSON", requires = "component")]
    pub(crate) config: Option<Text>,
    /// Kind of policies to compare. By default, the component or the scenario decides, and
    /// otherwise balancers are compared.
    #[arg(long)]
    pub(crate) slot: Option<SimSlot>,
    /// Scenario, or `all` to run each in turn. For balancers: homogeneous, heterogeneous, slow-node
    /// (the default), failing-node, bursty, heavy-tail, stale-readings. For failure policies:
    /// fail-fast, hang, flap, overload (by default, all).
    #[arg(short, long, value_parser = scenario(), hide_possible_values = true)]
    pub(crate) scenario: Option<Choice<ScenarioArg>>,
    /// Number of endpoints in the pool, from 10 to 1000.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(10..=1_000))]
    pub(crate) endpoints: u32,
    /// Offered load as a fraction of the pool's capacity, from 0.01 to 2.
    #[arg(long, default_value = "0.7", value_parser = load, value_name = "SHARE")]
    pub(crate) load: Load,
    /// Number of seeds to run per policy. The table shows the median.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub(crate) seeds: u64,
    /// Also write an SVG latency chart of the balancers to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) chart: Option<std::path::PathBuf>,
    #[command(flatten)]
    pub(crate) trace: TraceArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SimBugsArgs {
    /// Bugs to inject. Defaults to all.
    #[arg(value_parser = bug(), hide_possible_values = true)]
    pub(crate) names: Vec<Choice<Bug>>,
    /// Maximum number of seeds to try per bug.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// Record the seed that detects each bug in this file, which the tests read.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = quorate_sim::RECORDED_SEEDS_PATH)]
    pub(crate) record: Option<std::path::PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct SimReplayArgs {
    /// Seed to replay.
    pub(crate) seed: u64,
    #[command(flatten)]
    pub(crate) plan: SimPlanArgs,
}

/// Simulation settings. A replay needs the same settings as the original run.
#[derive(Debug, Args)]
pub(crate) struct SimPlanArgs {
    /// Requests per second. By default, each seed picks a rate.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(crate) rate: Option<u64>,
    /// Simulated time of fault injection, not counting the time to settle afterwards. A bare number
    /// counts seconds.
    #[arg(long, value_parser = value::duration(SECOND, SECOND..=24 * HOUR), value_name = "DURATION")]
    pub(crate) seconds: Option<Duration>,
    /// Initial and maximum number of voters. By default, each seed starts with 3, 5 or 7, and some
    /// add more.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=quorate_sim::NODES_MAX))]
    pub(crate) nodes: Option<u64>,
    /// Number of worker nodes, which also get deployments. By default, one seed in six has one or
    /// two, unless --nodes or --store-only is given.
    #[arg(long, value_parser = clap::value_parser!(u64).range(0..=quorate_sim::WORKERS_MAX))]
    pub(crate) workers: Option<u64>,
    /// Number of shards. By default, each seed picks 1 to 3.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=8))]
    pub(crate) shards: Option<u16>,
    /// Raft timing profile. By default, each seed picks one.
    #[arg(long, value_parser = value::one_of(PROFILES.to_vec()))]
    pub(crate) profile: Option<quorate_sim::Profile>,
    /// Run only the key-value workload, mostly with slow timers. Seeds run at least four times
    /// faster and focus on the log.
    #[arg(long)]
    pub(crate) store_only: bool,
    /// Also run random workflows, with steps, children, signals and timers.
    #[arg(long)]
    pub(crate) workflows: bool,
    /// Also run sessions, with state, sends and readers of their events.
    #[arg(long)]
    pub(crate) sessions: bool,
    /// Also run tasks with fairness keys, under quotas.
    #[arg(long)]
    pub(crate) quotas: bool,
    /// Move completed tasks to disk after a few seconds, and read them back.
    #[arg(long)]
    pub(crate) archive: bool,
    /// Also delete data, compact the cluster, and search the disks for that data.
    #[arg(long)]
    pub(crate) compaction: bool,
    /// Inject only the seed's faults with these numbers, or `none`.
    #[arg(long, value_parser = fault_numbers, value_name = "N,N,…")]
    pub(crate) only: Option<FaultNumbers>,
    /// Inject a bug into the simulated nodes, by a name from `sim injected-bugs`. Repeatable.
    #[arg(long = "fault", value_name = "NAME")]
    pub(crate) faults: Vec<Name>,
}

#[derive(Debug, Args)]
pub(crate) struct SimRunArgs {
    /// Range of seeds, from A inclusive to B exclusive.
    #[arg(long, value_parser = seeds, value_name = "A..B")]
    pub(crate) seeds: Seeds,
    /// Stop after this long and report the seeds run so far. A bare number counts minutes.
    #[arg(long, value_parser = value::duration(MINUTE, SECOND..), value_name = "DURATION")]
    pub(crate) minutes: Option<Duration>,
    #[command(flatten)]
    pub(crate) plan: SimPlanArgs,
}

/// A non-empty range of seeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seeds(pub(crate) std::ops::Range<u64>);

fn scenario() -> impl TypedValueParser<Value = Choice<ScenarioArg>> {
    let mut members = vec![("all", ScenarioArg::All)];
    members.extend(Scenario::ALL.map(|it| (it.name(), ScenarioArg::Balancer(it))));
    members.extend(FailureScenario::ALL.map(|it| (it.name(), ScenarioArg::Failure(it))));
    value::choice(members)
}

fn bug() -> impl TypedValueParser<Value = Choice<Bug>> {
    value::choice(BUGS.map(|bug| (bug.name, bug)).to_vec())
}

fn seeds(text: &str) -> Result<Seeds, String> {
    text.split_once("..")
        .and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?))
        .filter(|range: &std::ops::Range<u64>| !range.is_empty())
        .map(Seeds)
        .ok_or_else(|| "expected A..B with A less than B, such as 1..1000".to_owned())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FaultNumbers(pub(crate) std::collections::BTreeSet<usize>);

fn fault_numbers(text: &str) -> Result<FaultNumbers, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(FaultNumbers(std::collections::BTreeSet::new()));
    }
    let numbers: Result<_, _> = text.split(',').map(|number| number.trim().parse()).collect();
    numbers
        .map(FaultNumbers)
        .map_err(|_malformed| "expected a list like 3,7,12, or none".to_owned())
}

/// A fraction of capacity, in parts per million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load(pub(crate) u32);

fn load(text: &str) -> Result<Load, String> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_digit());
    // Six decimal places give parts per million.
    Some(format!("{whole}{part:0<6}"))
        .filter(|digits| part.len() <= 6 && is_number(digits))
        .and_then(|digits| digits.parse().ok())
        .filter(|ppm| (10_000..=2_000_000).contains(ppm))
        .map(Load)
        .ok_or_else(|| "expected a load from 0.01 to 2, such as 0.7".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_parses_to_ppm() {
        let loads = ["0.7", "1", ".85", "2.0", "0.012345"].map(load);
        let ppm = [700_000, 1_000_000, 850_000, 2_000_000, 12_345];
        assert_eq!(loads, ppm.map(|ppm| Ok(Load(ppm))));
        for wrong in ["", ".", "70%", "-0.5", "+1", "0.001", "2.1", "0.0123456", "1e0"] {
            assert!(load(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn seed_range_must_not_be_empty() {
        assert_eq!(seeds("3..9"), Ok(Seeds(3..9)));
        assert!(seeds("9..3").is_err(), "empty");
    }
}
