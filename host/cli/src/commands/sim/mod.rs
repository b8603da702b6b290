//! `quorate sim`: runs batches of simulator seeds in this process, or replays one seed.
//!
//! Injected bugs affect only simulated nodes. The `quorate` binary cannot give one to a real node.

mod failure;
pub(crate) mod policy;
mod trace;
mod trace_file;

use std::time::Duration;

use quorate_sim::{
    BUGS, Budget, Bug, COMMIT, Outcome, Plan, Shrunk, Stats, Summary, inject_bug, replay,
    run_batch, run_seed, shrink,
};
use quorate_types::Faults;
use quorate_types::parse::{self, Unit};
use serde::Serialize;

use crate::args::sim::{SimBugsArgs, SimCommand, SimPlanArgs, SimReplayArgs, SimRunArgs};
use crate::exit::{Exit, fatal};
use crate::launch::Launch;
use crate::output::progress::Progress;
use crate::output::{Output, notice_lines};

const THREADS: usize = 2;
const SHRINK_TIMEOUT: Duration = Duration::from_secs(60);

/// JSON output of `sim run`.
#[derive(Debug, Serialize)]
struct RunReport {
    commit: &'static str,
    seeds: u64,
    repeated: u64,
    cluster_hours: f64,
    faults: u64,
    #[serde(flatten)]
    counts: Counts,
    violations: Vec<Violation>,
}

#[derive(Debug, Serialize)]
struct Violation {
    seed: u64,
    complaints: Vec<String>,
    replay: String,
}

/// JSON output of `sim replay`.
#[derive(Debug, Serialize)]
struct ReplayReport {
    commit: &'static str,
    seed: u64,
    simulated_seconds: f64,
    trace_hash: String,
    events: u64,
    faults: u64,
    #[serde(flatten)]
    counts: Counts,
    complaints: Vec<String>,
    trace: Vec<String>,
    /// For a failing seed, a smaller set of faults that causes the same failure.
    shrunk: Option<Schedule>,
}

/// A shrunk fault schedule. `law` is the violated invariant and `kept` the remaining faults.
#[derive(Debug, Serialize)]
struct Schedule {
    law: String,
    of: usize,
    kept: Vec<String>,
    replay: String,
}

impl From<Shrunk> for Schedule {
    fn from(shrunk: Shrunk) -> Self {
        let kept = shrunk.remaining.into_iter().map(|(number, fault)| format!("{number}: {fault}"));
        let law = shrunk.invariant.to_string();
        Self { law, of: shrunk.faults, kept: kept.collect(), replay: shrunk.command }
    }
}

impl std::fmt::Display for Schedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { law, of, kept, replay } = self;
        write!(f, "{law} is also violated with only {} of the {of} faults:", kept.len())?;
        kept.iter().try_for_each(|fault| write!(f, "\n  {fault}"))?;
        write!(f, "\n  {replay}")
    }
}

/// Counts of acknowledged operations, keyed by snake_case name.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct Counts(std::collections::BTreeMap<String, u64>);

impl From<Stats> for Counts {
    fn from(stats: Stats) -> Self {
        let counts = stats.counts();
        Self(counts.into_iter().map(|(name, count)| (name.replace(' ', "_"), count)).collect())
    }
}

pub(crate) fn run(cmd: &SimCommand, launch: &Launch, output: Output) -> anyhow::Result<()> {
    match cmd {
        SimCommand::Run(args) => run_seeds(args, &plan(&args.plan, launch.faults())?, output),
        SimCommand::InjectedBugs(args) => find_bugs(args, output),
        SimCommand::Policy(args) => policy::run(args, output),
        SimCommand::Replay(args) => replay_seed(args, &plan(&args.plan, launch.faults())?, output),
    }
}

fn plan(args: &SimPlanArgs, faults: &Faults) -> anyhow::Result<Plan> {
    let defaults = Plan::default();
    let mut faults = faults.clone();
    for name in &args.faults {
        inject_bug(&mut faults, &name.to_ascii_lowercase())
            .map_err(|error| fatal(Exit::Usage, error.to_string(), "quorate sim run --help"))?;
    }
    let seconds = args.seconds.map(|time| parse::whole(time, Unit::Seconds)).transpose();
    let seconds = seconds.map_err(|error| {
        fatal(Exit::Usage, format!("--seconds: {error}"), "quorate sim run --help")
    })?;
    Ok(Plan {
        faults,
        rate: args.rate,
        seconds: seconds.unwrap_or(defaults.seconds),
        nodes: args.nodes,
        workers: args.workers,
        shards: args.shards,
        profile: args.profile,
        store_only: args.store_only,
        workflows: args.workflows,
        sessions: args.sessions,
        quotas: args.quotas,
        archive: args.archive,
        compaction: args.compaction,
        only: args.only.as_ref().map(|numbers| numbers.0.clone()),
    })
}

fn run_seeds(args: &SimRunArgs, plan: &Plan, output: Output) -> anyhow::Result<()> {
    let budget = Budget { wall: args.minutes, threads: THREADS };
    let seeds = args.seeds.0.clone();
    // With a time limit, the range is only an upper bound.
    let total = args.minutes.is_none().then(|| seeds.end - seeds.start);
    let progress = Progress::steps("simulating seeds", total);
    let summary = run_batch(seeds, plan, budget, |so_far| {
        progress.set(so_far.seeds);
        false
    });
    drop(progress);
    summary.failed.iter().for_each(|failure| notice_lines(failure.to_string().lines()));
    output.emit_lines(&run_report(&summary), |_| lines(&summary))?;
    if summary.seeds == 0 {
        let next = "pass a larger range: quorate sim run --seeds 1..1000";
        return Err(fatal(Exit::Usage, "no seeds were run", next));
    }
    match summary.failed.first() {
        None => Ok(()),
        Some(first) => {
            let message = format!("{} of {} seeds failed", summary.failed.len(), summary.seeds);
            Err(fatal(Exit::CheckFailed, message, first.command.clone()))
        }
    }
}

fn run_report(summary: &Summary) -> RunReport {
    let violations = summary.failed.iter().map(|failure| Violation {
        seed: failure.seed,
        complaints: failure.violations.iter().map(ToString::to_string).collect(),
        replay: failure.command.clone(),
    });
    RunReport {
        commit: COMMIT,
        seeds: summary.seeds,
        repeated: summary.repeated,
        cluster_hours: summary.simulated.as_secs_f64() / 3600.0,
        faults: summary.faults,
        counts: summary.stats.into(),
        violations: violations.collect(),
    }
}

#[derive(Debug, Serialize)]
struct BugReport {
    bug: &'static str,
    law: Option<String>,
    seeds: Option<u64>,
    replay: Option<String>,
}

fn find_bugs(args: &SimBugsArgs, output: Output) -> anyhow::Result<()> {
    let mut wanted = Vec::new();
    for choice in &args.names {
        let bug = choice.as_ref().map_err(|unknown| {
            let known: Vec<_> = BUGS.iter().map(|bug| bug.name).collect();
            let message = format!("unknown bug `{unknown}`; valid names: {}", known.join(", "));
            fatal(Exit::Usage, message, "quorate sim injected-bugs --help")
        })?;
        wanted.push(bug.name);
    }

    let is_selected = |bug: &&Bug| wanted.is_empty() || wanted.contains(&bug.name);
    let (mut missed, mut recorded) = (Vec::new(), String::new());
    let total = BUGS.iter().filter(is_selected).count() as u64;
    let progress = Progress::steps("searching", Some(total));
    for bug in &BUGS {
        if !is_selected(&bug) {
            recorded.extend(bug.seed().map(|seed| format!("{} {seed}\n", bug.name)));
            continue;
        }
        progress.describe(bug.name);
        let found = bug.find_seed(args.seeds, THREADS);
        progress.advance(1);
        let seed = found.as_ref().map(|found| found.seed).or_else(|| bug.seed());
        recorded.extend(seed.map(|seed| format!("{} {seed}\n", bug.name)));
        if found.is_none() {
            missed.push(bug.name);
        }
        let report = BugReport {
            bug: bug.name,
            law: found.as_ref().map(|found| found.invariant.to_string()),
            seeds: found.as_ref().map(|found| found.seed),
            replay: found.map(|found| found.command),
        };
        output.emit(&report, |report| match (&report.law, report.seeds, &report.replay) {
            (Some(law), Some(seeds), Some(replay)) => {
                format!("{:<26} {law:<22} found in seed {seeds:>4}  {replay}", report.bug)
            }
            (_, _, _) => format!("{:<26} not found in {} seeds", report.bug, args.seeds),
        })?;
    }
    if let Some(file) = &args.record {
        std::fs::write(file, recorded).map_err(|error| {
            let message = format!("cannot write {}: {error}", file.display());
            fatal(Exit::Failed, message, "pass a writable path to --record")
        })?;
    }
    if missed.is_empty() {
        return Ok(());
    }
    let message = format!("not found in {} seeds: {}", args.seeds, missed.join(", "));
    Err(fatal(Exit::CheckFailed, message, "search further with a higher --seeds"))
}

fn replay_seed(args: &SimReplayArgs, plan: &Plan, output: Output) -> anyhow::Result<()> {
    let progress = Progress::spinner(&format!("replaying seed {}", args.seed));
    let (mut outcome, trace) = replay(args.seed, plan);
    // The failure may be nondeterminism, which only a second run reveals.
    outcome.compare(&run_seed(args.seed, plan));
    let Outcome { seed, hash, events, lasted, faults, stats, violations } = outcome;
    let violations: Vec<String> = violations.iter().map(ToString::to_string).collect();
    let lasted = lasted.as_secs_f64();
    let failure = violations.join("; ");
    let shrinks = plan.only.is_none() && !failure.is_empty();
    progress.describe("shrinking the fault schedule");
    let shrunk =
        if shrinks { shrink(seed, plan, SHRINK_TIMEOUT).map(Schedule::from) } else { None };
    drop(progress);
    let report = ReplayReport {
        commit: COMMIT,
        seed,
        simulated_seconds: lasted,
        trace_hash: format!("{hash:016x}"),
        events,
        faults,
        counts: stats.into(),
        complaints: violations,
        trace,
        shrunk,
    };
    output.emit_lines(&report, |report| {
        let summary = format!(
            "seed {seed}: {lasted:.3} simulated seconds, {faults} faults, {events} events, \
             {stats}, trace {hash:016x}"
        );
        let trace = report.trace.iter().flat_map(lines);
        trace.chain(lines(&summary)).chain(report.shrunk.iter().flat_map(lines)).collect()
    })?;
    if failure.is_empty() {
        return Ok(());
    }
    Err(fatal(Exit::CheckFailed, failure, plan.command(seed)))
}

fn lines(text: &impl ToString) -> Vec<String> {
    text.to_string().lines().map(str::to_owned).collect()
}
