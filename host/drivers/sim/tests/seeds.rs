//! Simulation sweeps: no acknowledged write is lost, and every injected bug is found.
//!
//! Each sweep runs as a fixed sample in `.ci/run` (`sample::`) and in full in `.ci/soak seeds`
//! (`full::`). Both scripts optimise the simulator. The default tier does not, so it runs only a few
//! seeds. The tests run one at a time, because each uses every core.

#![expect(clippy::print_stdout, reason = "failing seeds are printed for replay")]

use std::collections::BTreeMap;
use std::io::Write as _;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_ledger::FEATURE_LEVEL_SUPPORTED;
use quorate_sim::{
    ARCHIVE_COUNTER, BUGS, Budget, Bug, COLD_COUNTERS, COMPACTION_COUNTERS, Failover, Invariant,
    LEADERLESS_MAX, LeaderExit, Partition, PartitionReport, PartitionScenario, Plan, Profile,
    QUOTA_COUNTER, RARE_COUNTERS, SESSION_COUNTERS, Summary, Violation, WORKER_COUNTERS,
    WORKFLOW_COUNTERS, idle_elections, run_backlog, run_batch, run_blob_churn, run_cancelled_turn,
    run_capped_workflow, run_failover, run_full_disk, run_growth, run_hung_disk, run_key_races,
    run_leader_loss_before_raise, run_partition, run_paused_turn, run_payment,
    run_raise_with_lost_server, run_restarts, run_rogue_worker, run_rolling_upgrade, run_seed,
    run_transfers, run_wrong_clocks, shrink,
};
use quorate_types::{Faults, Lane};

/// The allocator of the `quorate` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The threads per batch, equal to the cores of a test run.
const THREADS: usize = 2;

const PROFILES: [Profile; 2] = [Profile::Default, Profile::Lan];

#[derive(Clone, Copy)]
enum Tier {
    Sample,
    Full,
}

impl Tier {
    fn pick<T>(self, sample: T, full: T) -> T {
        match self {
            Self::Sample => sample,
            Self::Full => full,
        }
    }

    /// The size of a sweep. A shortened full sweep is never smaller than the sample.
    fn count(self, sample: u64, full: u64) -> u64 {
        self.pick(sample, (full * percent()).div_ceil(100).max(sample))
    }

    /// The seeds of a sweep. A shortened full sweep runs its first seeds.
    fn seeds(self, sample: Range<u64>, full: Range<u64>) -> Range<u64> {
        let first = self.pick(sample.start, full.start);
        first..first + self.count(sample.end - sample.start, full.end - full.start)
    }
}

/// The percentage of each full sweep to run. `.ci/soak --short seeds` lowers it.
fn percent() -> u64 {
    let Ok(text) = std::env::var("QUORATE_SEEDS_PERCENT") else { return 100 };
    match text.parse() {
        Ok(percent @ 1..=100) => percent,
        _ => panic!("QUORATE_SEEDS_PERCENT must be a number from 1 to 100, but is `{text}`"),
    }
}

/// Declares the tests `sample::NAME` and `full::NAME` for each sweep.
macro_rules! sweeps {
    ($($name:ident,)*) => {
        mod sample {
            $(#[test]
            #[ignore = "runs optimised in .ci/run"]
            fn $name() {
                super::$name(super::Tier::Sample);
            })*
        }

        mod full {
            $(#[test]
            #[ignore = "soak suite: seeds"]
            fn $name() {
                super::$name(super::Tier::Full);
            })*
        }
    };
}

sweeps! {
    injected_bugs_are_detected,
    no_seed_breaks_an_invariant,
    five_nodes_break_no_invariant,
    workers_and_deployments_break_no_invariant,
    workflows_break_no_invariant,
    sessions_break_no_invariant,
    quotas_break_no_invariant,
    archive_breaks_no_invariant,
    sessions_on_disk_break_no_invariant,
    compaction_breaks_no_invariant,
    all_workloads_together_break_no_invariant,
    no_partition_leaves_a_connected_quorum_without_a_leader,
    killed_leader_is_replaced_without_an_election_timeout,
    graceful_leader_exit_barely_interrupts_writes,
    silent_leader_is_replaced_after_one_election,
    jitter_causes_no_election_in_an_idle_cluster,
    backlog_is_leased_in_priority_order_across_shards,
    leader_transfers_do_not_extend_leases,
    time_follows_the_majority_of_the_clocks,
    full_or_hung_disk_of_the_leader_stops_no_work,
    invited_nodes_become_voters_and_a_drained_node_stays_idle,
    stopping_node_is_drained_until_it_restarts,
    racing_submissions_of_one_key_make_one_task,
    workflow_waits_at_a_cap,
    pausing_run_is_never_abandoned,
    payment_starts_again_only_if_a_retry_names_it,
    restricted_worker_gains_nothing_by_arbitrary_frames,
    blobs_survive_a_minority_after_any_change_of_voters,
}

/// Held by each test, so that they run one after another.
fn serialize() -> MutexGuard<'static, ()> {
    static CORES: Mutex<()> = Mutex::new(());
    CORES.lock()
}

/// Prints to stderr, bypassing the test runner's capture of passing tests.
fn log(text: &str) {
    // A closed stderr is not a test failure.
    writeln!(std::io::stderr(), "{text}").ok();
}

/// Runs `seeds` under `plan`, and asserts that none fails.
fn run(seeds: Range<u64>, plan: &Plan) -> Summary {
    let started = Instant::now();
    let budget = Budget { wall: None, threads: THREADS };
    let summary = run_batch(seeds, plan, budget, |summary| !summary.failed.is_empty());
    log(&format!("{summary}, in {:.0} s of real time", started.elapsed().as_secs_f64()));
    assert_clean(&summary);
    assert!(summary.repeated >= summary.seeds / 20, "too few repeated runs: {summary}");
    summary
}

/// Three kinds of seeds that take about equally long: all workloads, busy keys and quiet keys.
fn no_seed_breaks_an_invariant(tier: Tier) {
    let _serial = serialize();
    // Every range holds a multiple of 20, a seed that runs twice to check determinism. A shortened
    // sweep can end before it.
    let mixed = run(tier.seeds(17..21, 1..221), &Plan::default());
    for (name, count) in mixed.stats.counts() {
        if WORKFLOW_COUNTERS.contains(&name)
            || SESSION_COUNTERS.contains(&name)
            || COMPACTION_COUNTERS.contains(&name)
            || COLD_COUNTERS.contains(&name)
            || [QUOTA_COUNTER, ARCHIVE_COUNTER].contains(&name)
        {
            assert_eq!(count, 0, "{name} without its workload");
            continue;
        }
        let rare = RARE_COUNTERS.contains(&name) || WORKER_COUNTERS.contains(&name);
        let enough = if rare {
            // Only one seed in 50 has to raise these counters, so a shorter sweep may miss them.
            mixed.seeds < 50 || count > mixed.seeds / 50
        } else {
            count > tier.pick(0, mixed.seeds / 4)
        };
        assert!(enough, "too few {name} to mean anything: {mixed}");
    }
    let keys = Plan { store_only: true, ..Plan::default() };
    let busy = run(tier.seeds(17..21, 1..581), &Plan { rate: Some(10), ..keys.clone() });
    // The same fault rate with a tenth of the requests: these seeds exercise recovery.
    let (nodes, shards, profile) = (Some(3), Some(1), Some(Profile::Wan));
    let quiet = Plan { rate: Some(1), seconds: 150, nodes, shards, profile, ..keys };
    let quiet = run(tier.seeds(597..601, 581..1_321), &quiet);
    for store in [&busy, &quiet] {
        assert!(store.stats.keys > 100 * store.seeds, "too few key operations: {store}");
    }
    let all = [mixed, busy, quiet];
    assert!(all.iter().all(|one| one.faults > 0), "a sweep injected no faults");
    let simulated: Duration = all.iter().map(|one| one.simulated).sum();
    let faults: u64 = all.iter().map(|one| one.faults).sum();
    let hours = simulated.as_secs_f64() / 3_600.0;
    log(&format!("in all {hours:.1} cluster-hours and {faults} faults"));
}

fn assert_clean(summary: &Summary) {
    summary.failed.iter().for_each(|failure| println!("{failure}"));
    assert!(summary.failed.is_empty(), "{} seeds failed", summary.failed.len());
}

#[test]
fn short_runs_break_no_invariant() {
    let _serial = serialize();
    let full = Plan { workflows: true, sessions: true, ..Plan::default() };
    let plan = Plan { seconds: 10, rate: Some(1), nodes: Some(3), workers: Some(0), ..full };

    let summary = run(1..3, &plan);
    assert!(summary.faults > 0 && summary.stats.keys > 0, "{summary}");
}

#[test]
fn same_seed_gives_same_run() {
    let _serial = serialize();
    let plan = Plan { seconds: 20, ..Plan::default() };
    let [first, second] = [(); 2].map(|()| run_seed(7, &plan));
    assert_eq!(first, second);
    assert_ne!(first.hash, run_seed(8, &plan).hash, "different seeds must differ");
}

/// Calls `op` on each item, in parallel.
fn with_each<T: Sync>(all: &[T], op: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(one) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
                    op(one);
                }
            });
        }
    });
}

/// The last seed of the search for a bug. The rarest bugs show in about one seed in 50, so a search
/// of this length almost never misses a bug that the checkers can still detect.
const SEARCH_SEEDS_MAX: u64 = 500;

/// Returns a seed that detects a bug, with the violation. Tries the recorded seed first.
///
/// Unlike `Bug::find_seed`, this does not pass over a seed that also fails without the bug, because
/// such a seed has found a real bug.
fn detect(bug: &Bug) -> Result<(u64, Violation), String> {
    let recorded = bug.seed();
    let others = (1..=SEARCH_SEEDS_MAX).filter(|seed| Some(*seed) != recorded);
    let found = recorded.into_iter().chain(others).find_map(|seed| {
        let mut violations = run_seed(seed, &bug.plan()).violations.into_iter();
        Some((seed, violations.find(|found| bug.invariants.contains(&found.invariant))?))
    });

    let Bug { name, invariants, .. } = bug;
    let Some((seed, violation)) = found else {
        return Err(format!("{name} violates none of {invariants:?} in {SEARCH_SEEDS_MAX} seeds"));
    };
    if Some(seed) != recorded {
        log(&format!("{name} needed a search; `quorate sim injected-bugs --record` saves it"));
    }
    Ok((seed, violation))
}

/// Each bug is detected at some seed, and that seed passes without the bug.
fn injected_bugs_are_detected(tier: Tier) {
    let _serial = serialize();
    let failures = Mutex::new(Vec::new());
    // Many bugs share a seed and a plan, and therefore their run without the bug.
    let controls = Mutex::new(BTreeMap::new());
    with_each(&BUGS, |bug| match detect(bug) {
        Ok((seed, violation)) => {
            log(&format!("{:<26} seed {seed:>4}: {violation}", bug.name));
            let control = bug.control();
            controls.lock().insert(control.command(seed), (seed, control));
        }
        Err(message) => failures.lock().push(message),
    });

    // A run with a bug ends at the violation, so the runs without one cost more.
    let controls = Vec::from_iter(controls.into_inner().into_iter().step_by(tier.pick(6, 1)));
    with_each(&controls, |(command, (seed, control))| {
        if let Some(violation) = run_seed(*seed, control).violations.first() {
            failures.lock().push(format!("`{command}` fails without a bug: {violation}"));
        }
    });
    let failures = failures.into_inner();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Partitions that stall a naive election. A connected quorum must soon have a leader that serves.
fn no_partition_leaves_a_connected_quorum_without_a_leader(tier: Tier) {
    let _serial = serialize();
    let mut scenarios = Vec::new();
    for (partition, nodes) in
        Partition::ALL.into_iter().flat_map(|partition| [3, 5, 7].map(|nodes| (partition, nodes)))
    {
        for (busy, profile) in
            [false, true].into_iter().flat_map(|busy| PROFILES.map(|profile| (busy, profile)))
        {
            // Three nodes are the cheapest, and split their votes just as easily.
            let seeds = if nodes == 3 { 1..=4 } else { 1..=1 };
            let scenario = |seed| PartitionScenario { partition, nodes, profile, busy, seed };
            scenarios.extend(seeds.map(scenario));
        }
    }
    // Each partition has 24 scenarios. A step coprime to 24 samples different ones for each.
    let step = tier.pick(19, if percent() < 100 { 7 } else { 1 });
    let scenarios: Vec<PartitionScenario> = scenarios.into_iter().step_by(step).collect();
    let worst = Mutex::new(BTreeMap::new());
    with_each(&scenarios, |scenario| {
        let PartitionReport { leaderless, unserved, violations } = run_partition(*scenario);
        assert_eq!(violations, [], "{scenario:?}");
        let mut worst = worst.lock();
        let so_far =
            worst.entry(format!("{:?}", scenario.partition)).or_insert([Duration::ZERO; 2]);
        *so_far = [leaderless.max(so_far[0]), unserved.max(so_far[1])];
    });
    let worst = worst.into_inner();
    log(&format!("longest time without a leader and without a write: {worst:?}"));
    assert!(worst.values().flatten().all(|longest| *longest <= LEADERLESS_MAX));
}

/// (voters, voters already down, seeds). Larger clusters cost more and get fewer seeds.
const CLUSTERS: [(u64, u64, u64); 3] = [(3, 0, 40), (5, 1, 12), (7, 2, 8)];

/// The median and the longest stall of puts over the seeds of these clusters.
fn gaps(
    tier: Tier,
    exit: LeaderExit,
    profile: Profile,
    clusters: &[(u64, u64, u64)],
) -> [Duration; 2] {
    let scenarios = clusters.iter().flat_map(|&(nodes, down, seeds)| {
        let scenario = move |seed| Failover { exit, nodes, down, profile, seed };
        (1..=tier.count(seeds / 4, seeds)).map(scenario)
    });
    let gaps = Mutex::new(Vec::new());
    with_each(&Vec::from_iter(scenarios), |scenario| {
        let (gap, violations) = run_failover(*scenario);
        assert_eq!(violations, [], "{scenario:?}");
        gaps.lock().push((gap, *scenario));
    });
    let mut gaps = gaps.into_inner();
    gaps.sort_by_key(|(gap, _scenario)| *gap);
    let ((median, _), (longest, worst)) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    log(&format!("puts stall for {median:.1?} (median), {longest:.1?} in {worst:?}"));
    [median, longest]
}

/// The preferred successor may lack the last entries, or be down itself.
fn killed_leader_is_replaced_without_an_election_timeout(tier: Tier) {
    let _serial = serialize();
    let [median, longest] = gaps(tier, LeaderExit::Killed, Profile::Default, &CLUSTERS);
    assert!(median <= Duration::from_millis(20) && longest <= Duration::from_millis(100));
}

fn graceful_leader_exit_barely_interrupts_writes(tier: Tier) {
    let _serial = serialize();
    for exit in [LeaderExit::Transferred, LeaderExit::Stopped] {
        let [_median, longest] = gaps(tier, exit, Profile::Default, &CLUSTERS[..2]);
        assert!(longest <= Duration::from_millis(20));
    }
}

/// The bound is twice the longest election timeout plus a vote, even with two candidates.
fn silent_leader_is_replaced_after_one_election(tier: Tier) {
    let _serial = serialize();
    for (profile, bound_ms) in PROFILES.into_iter().zip([700, 340]) {
        let [_median, longest] = gaps(tier, LeaderExit::Silent, profile, &[(3, 0, 60)]);
        assert!(longest <= Duration::from_millis(bound_ms));
    }
}

fn jitter_causes_no_election_in_an_idle_cluster(tier: Tier) {
    let _serial = serialize();
    let (time, jitter_ms) = (Duration::from_secs(tier.count(60, 3_600)), 20);
    std::thread::scope(|scope| {
        for profile in PROFILES {
            scope.spawn(move || {
                let (elections, violations) = idle_elections(profile, 1_000 * jitter_ms, 1, time);
                log(&format!(
                    "{profile:?}: {elections} elections in {time:?} with {jitter_ms} ms of jitter"
                ));
                assert_eq!((elections, violations), (0, Vec::new()), "{profile:?}");
            });
        }
    });
}

#[test]
#[ignore = "runs optimised in .ci/run"]
fn shrinking_keeps_few_faults() {
    let _serial = serialize();
    let Some(bug) = BUGS.iter().find(|bug| bug.name == "ignored-fence") else {
        panic!("`ignored-fence` is missing from BUGS")
    };
    let (seed, _violation) = detect(bug).unwrap_or_else(|message| panic!("{message}"));
    let Some(shrunk) = shrink(seed, &bug.plan(), Duration::MAX) else {
        panic!("seed {seed} passes when it runs again")
    };
    log(&format!("{shrunk:?}"));
    let is_small = 4 * shrunk.remaining.len() <= shrunk.faults;
    assert!(bug.invariants.contains(&shrunk.invariant) && is_small, "{shrunk:?}");
    assert!(shrunk.faults > shrunk.remaining.len() && shrunk.command.contains("--only"));
    let only = shrunk.remaining.iter().map(|(number, _)| *number).collect();
    let again = run_seed(seed, &Plan { only: Some(only), ..bug.plan() });
    assert!(again.violations.iter().any(|violation| violation.invariant == shrunk.invariant));
}

#[test]
fn rolling_upgrade_keeps_state_and_raises_feature_level() {
    let _serial = serialize();
    let previous = FEATURE_LEVEL_SUPPORTED - 1;
    let mixed = [Some(previous), None, Some(previous)];
    for (known, first) in [(mixed, previous), ([None; 3], FEATURE_LEVEL_SUPPORTED)] {
        let seen = run_rolling_upgrade(known);
        assert_eq!((&seen.violations, seen.levels), (&vec![], [first, FEATURE_LEVEL_SUPPORTED]));
        assert!(seen.acks > 50, "{seen:?}");
    }
}

#[test]
fn new_cluster_is_raised_although_its_first_leader_dies() {
    let _serial = serialize();
    for seed in 1..=8 {
        assert_eq!(run_leader_loss_before_raise(seed).violations, [], "seed {seed}");
    }
}

#[test]
fn stored_cluster_is_raised_with_one_server_lost() {
    let (_serial, mut faults) = (serialize(), Faults::none());
    for seed in 1..=4 {
        assert_eq!(run_raise_with_lost_server(seed, &faults).violations, [], "seed {seed}");
    }

    faults.inject().raise_needs_every_server = true;
    let violations = run_raise_with_lost_server(1, &faults).violations;
    assert!(violations.iter().any(|it| it.invariant == Invariant::Liveness), "{violations:?}");
}

fn five_nodes_break_no_invariant(tier: Tier) {
    let _serial = serialize();
    let plan = Plan { nodes: Some(5), seconds: 30, ..Plan::default() };
    let seeds = tier.count(2, 8);
    assert_eq!(run(1..seeds + 1, &plan).seeds, seeds);
}

fn workers_and_deployments_break_no_invariant(tier: Tier) {
    let _serial = serialize();
    let plan = Plan { workers: Some(2), seconds: tier.pick(40, 72), ..Plan::default() };
    let summary = run(tier.seeds(20..24, 1..121), &plan);
    for (name, count) in summary.stats.counts() {
        assert!(count > 0 || !WORKER_COUNTERS.contains(&name), "no {name}: {summary}");
    }
}

fn workflows_break_no_invariant(tier: Tier) {
    let _serial = serialize();
    let full = Plan { workflows: true, ..Plan::default() };
    let sample = Plan { rate: Some(1), seconds: 30, workers: Some(0), ..full.clone() };
    let summary = run(tier.seeds(19..21, 1..121), &tier.pick(sample, full));
    for (name, count) in summary.stats.counts() {
        let is_enough = count >= summary.seeds || !WORKFLOW_COUNTERS.contains(&name);
        assert!(is_enough, "too few {name} to mean anything: {summary}");
    }
}

fn sessions_break_no_invariant(tier: Tier) {
    let _serial = serialize();
    let full = Plan { sessions: true, ..Plan::default() };
    let sample = Plan { rate: Some(1), seconds: 15, workers: Some(0), ..full.clone() };
    let plan = tier.pick(sample, full);
    run(tier.seeds(20..21, 1..81), &Plan { shards: Some(1), ..plan.clone() });

    let summary = run(tier.seeds(1..2, 81..141), &Plan { shards: Some(3), ..plan });
    for (name, count) in summary.stats.counts() {
        let is_enough = count >= summary.seeds || !SESSION_COUNTERS.contains(&name);
        assert!(is_enough, "too few {name} to mean anything: {summary}");
    }
}

fn archive_breaks_no_invariant(tier: Tier) {
    let _serial = serialize();
    let full = Plan { archive: true, ..Plan::default() };
    let sample = Plan { seconds: 30, rate: Some(5), ..full.clone() };
    let summary = run(tier.seeds(1..4, 1..201), &tier.pick(sample, full));
    let reads = summary.stats.counts().into_iter().find(|(name, _count)| *name == ARCHIVE_COUNTER);
    assert!(reads.is_some_and(|(_name, count)| count >= 20 * summary.seeds), "{summary}");
}

fn sessions_on_disk_break_no_invariant(tier: Tier) {
    let _serial = serialize();
    let full = Plan { sessions: true, compaction: true, rate: Some(1), ..Plan::default() };
    let sample = Plan { seconds: 20, workers: Some(0), ..full.clone() };
    let summary = run(tier.seeds(2..4, 1..61), &tier.pick(sample, full));
    for counter in COLD_COUNTERS {
        let turns = summary.stats.counts().into_iter().find(|(name, _count)| *name == counter);
        assert!(turns.is_some_and(|(_name, count)| count >= summary.seeds), "{summary}");
    }
}

fn compaction_breaks_no_invariant(tier: Tier) {
    let _serial = serialize();
    let full = Plan { compaction: true, ..Plan::default() };
    let sample = Plan { seconds: 20, rate: Some(1), workers: Some(0), ..full.clone() };
    let summary = run(tier.seeds(2..4, 1..61), &tier.pick(sample, full));
    for (name, count) in summary.stats.counts() {
        assert!(count > 0 || !COMPACTION_COUNTERS.contains(&name), "no {name}: {summary}");
    }
}

fn quotas_break_no_invariant(tier: Tier) {
    let _serial = serialize();
    let full = Plan { quotas: true, rate: Some(1), ..Plan::default() };
    let sample = Plan { seconds: 20, workers: Some(0), ..full.clone() };
    let summary = run(tier.seeds(19..21, 1..81), &tier.pick(sample, full));
    let leases = summary.stats.counts().into_iter().find(|(name, _count)| *name == QUOTA_COUNTER);
    assert!(leases.is_some_and(|(_name, count)| count >= 100 * summary.seeds), "{summary}");
}

fn all_workloads_together_break_no_invariant(tier: Tier) {
    let _serial = serialize();
    let full =
        Plan { workflows: true, sessions: true, quotas: true, archive: true, ..Plan::default() };
    let sample = Plan { seconds: 20, rate: Some(1), workers: Some(0), ..full.clone() };
    run(tier.seeds(22..24, 1..21), &tier.pick(sample, full));
}

fn backlog_is_leased_in_priority_order_across_shards(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(3, 60)).zip([1, 2, 3].into_iter().cycle()) {
        let outcome = run_backlog(seed, shards);
        assert_eq!((outcome.violations, outcome.stats.ordered), (vec![], 12), "seed {seed}");
    }
}

fn leader_transfers_do_not_extend_leases(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(2, 40)).zip([1, 3].into_iter().cycle()) {
        assert_eq!(run_transfers(seed, shards).violations, [], "seed {seed}");
    }
}

fn time_follows_the_majority_of_the_clocks(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(2, 20)).zip([1, 2].into_iter().cycle()) {
        assert_eq!(run_wrong_clocks(seed, shards).violations, [], "seed {seed}");
    }
}

fn full_or_hung_disk_of_the_leader_stops_no_work(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(2, 30)).zip([1, 3].into_iter().cycle()) {
        assert_eq!(run_full_disk(seed, shards).violations, [], "full, seed {seed}");
        assert_eq!(run_hung_disk(seed, shards).violations, [], "hung, seed {seed}");
    }
}

fn invited_nodes_become_voters_and_a_drained_node_stays_idle(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(1, 30)).zip([1, 2].into_iter().cycle()) {
        assert_eq!(run_growth(seed, shards).violations, [], "seed {seed}");
    }
}

#[track_caller]
fn assert_detected(violations: &[Violation], invariant: Invariant, symptom: &str) {
    let is_expected = |it: &Violation| it.invariant == invariant && it.message.contains(symptom);
    assert!(violations.iter().any(is_expected), "{violations:#?}");
}

fn stopping_node_is_drained_until_it_restarts(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(2, 30)).zip([1, 2].into_iter().cycle()) {
        assert_eq!(run_restarts(seed, shards, &Faults::none()).violations, [], "seed {seed}");
    }

    let bug = Faults::none().with(|bugs| bugs.stopping_mark_kept = true);
    let violations = run_restarts(1, 1, &bug).violations;
    assert_detected(&violations, Invariant::Drain, "serves again");
}

fn racing_submissions_of_one_key_make_one_task(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(2, 60)).zip([2, 3].into_iter().cycle()) {
        assert_eq!(run_key_races(seed, shards, &Faults::none()).violations, [], "seed {seed}");
    }

    let bug = Faults::none().with(|bugs| bugs.key_not_reserved = true);
    let violations = run_key_races(1, 2, &bug).violations;
    assert_detected(&violations, Invariant::Idempotency, "several shards");
}

fn workflow_waits_at_a_cap(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(2, 10)).zip([1, 2].into_iter().cycle()) {
        assert_eq!(
            run_capped_workflow(seed, shards, &Faults::none()).violations,
            [],
            "seed {seed}"
        );
    }

    let bug = Faults::none().with(|bugs| bugs.capped_workflow_failed = true);
    let violations = run_capped_workflow(1, 1, &bug).violations;
    assert_detected(&violations, Invariant::BackPressure, "with 1 failures");
}

fn pausing_run_is_never_abandoned(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(2, 20)).zip([1, 2].into_iter().cycle()) {
        assert_eq!(run_paused_turn(seed, shards, &Faults::none()).violations, [], "seed {seed}");
        assert_eq!(run_cancelled_turn(seed, shards, &Faults::none()).violations, [], "seed {seed}");
    }

    let hasty = Faults::none().with(|bugs| bugs.compensation_skipped = true);
    let violations = run_cancelled_turn(1, 1, &hasty).violations;
    assert_detected(&violations, Invariant::NeverAbandoned, "without its compensation");

    let abandoned = Faults::none().with(|bugs| bugs.pausing_run_abandoned = true);
    let forgetful = Faults::none().with(|bugs| bugs.saves_dropped = true);
    for (bug, message) in [(abandoned, "is dead-letter"), (forgetful, "lost its save")] {
        let violations = run_paused_turn(1, 1, &bug).violations;
        assert_detected(&violations, Invariant::NeverAbandoned, message);
    }
}

fn payment_starts_again_only_if_a_retry_names_it(tier: Tier) {
    let _serial = serialize();
    for (seed, shards) in (1..=tier.count(4, 200)).zip([1, 2].into_iter().cycle()) {
        assert_eq!(run_payment(seed, shards, &Faults::none()).violations, [], "seed {seed}");
    }

    let forgetful = Faults::none().with(|bugs| bugs.start_forgotten = true);
    let violations = run_payment(1, 1, &forgetful).violations;
    assert_detected(&violations, Invariant::StartsOnce, "has paid twice");
}

fn blobs_survive_a_minority_after_any_change_of_voters(tier: Tier) {
    let _serial = serialize();
    for voters in [3, 5] {
        let seeds: Vec<u64> = (1..=tier.count(2, 150)).collect();
        let changes = Mutex::new(0);
        with_each(&seeds, |seed| {
            let outcome = run_blob_churn(*seed, voters, &Faults::none());
            assert_eq!(outcome.violations, [], "seed {seed}, {voters} voters");
            assert!(outcome.stats.blobs > 20, "seed {seed}: {:?}", outcome.stats);
            *changes.lock() += outcome.stats.voter_changes;
        });
        let changes = changes.into_inner();
        log(&format!("{voters} voters: {changes} changes in {} seeds", seeds.len()));
        assert!(changes > 0);
    }
}

#[test]
#[ignore = "runs optimised in .ci/run"]
fn blob_churn_detects_too_few_copies() {
    let _serial = serialize();
    for (bug, voters) in [("two-blob-copies", 5), ("votes-without-blobs", 3)] {
        let mut faults = Faults::none();
        quorate_sim::inject_bug(&mut faults, bug).expect("a known bug");
        let detects = |seed| {
            let violations = run_blob_churn(seed, voters, &faults).violations;
            violations.iter().any(|found| found.invariant == Invariant::Blob)
        };
        assert!((1..=10).any(detects), "{bug}");
    }
}

/// The frozen sample of every kind of frame, except those of admission, which the scenario omits.
#[expect(clippy::expect_used, reason = "a missing sample fails the test")]
fn sample_frames() -> Vec<(Lane, Bytes)> {
    let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures");
    let files: [(&str, &[Lane]); 11] = [
        ("raft-frames", &[Lane::Append, Lane::Vote, Lane::Snapshot]),
        ("control-frames", &[Lane::Control]),
        ("member-list", &[Lane::Control]),
        ("member-list-with-workers", &[Lane::Control]),
        ("relay-frames", &[Lane::Control]),
        ("call-frames", &[Lane::Call]),
        ("gossip-frames", &[Lane::Gossip]),
        ("blob-frames", &[Lane::Blob]),
        ("repair-frames", &[Lane::Blob]),
        ("tunnel-frames", &[Lane::Blob]),
        ("gossip-key-frames", &[Lane::Blob]),
    ];
    let mut frames = Vec::new();
    for (file, lanes) in files {
        let read =
            |version| std::fs::read_to_string(format!("{fixtures}/{version}/samples/{file}.txt"));
        let text = ["v1", "v2"].map(|version| read(version).unwrap_or_default()).concat();
        assert!(!text.is_empty(), "no samples in {file}");
        for (_name, hex) in text.lines().filter_map(|line| line.split_once(' ')) {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
            let frame: Bytes = (0..hex.len()).step_by(2).map(byte).collect();
            frames.extend(lanes.iter().map(|lane| (*lane, frame.clone())));
        }
    }
    frames
}

fn restricted_worker_gains_nothing_by_arbitrary_frames(tier: Tier) {
    let (_serial, frames) = (serialize(), sample_frames());
    for (seed, shards) in (1..=tier.count(2, 40)).zip([1, 3].into_iter().cycle()) {
        let outcome = run_rogue_worker(seed, shards, &Faults::none(), &frames);
        assert_eq!(outcome.violations, [], "seed {seed}");
    }
}

#[test]
fn skipped_check_of_a_restriction_is_detected() {
    let (_serial, mut faults) = (serialize(), Faults::none());
    faults.inject().restriction_ignored = true;
    let violations = run_rogue_worker(1, 1, &faults, &[]).violations;
    for breach in
        ["a foreign payload", "changed tasks", "changed sessions", "changed keys", "changed tokens"]
    {
        let mut found = violations.iter().filter(|it| it.invariant == Invariant::Restriction);
        assert!(found.any(|it| it.message.contains(breach)), "not {breach}: {violations:#?}");
    }
}
