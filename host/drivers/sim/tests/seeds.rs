//! Seeds by the hundred: nothing acknowledged is lost, and planted bugs are found.
//!
//! The tests take turns: each that runs many seeds uses every core there is.

#![expect(clippy::print_stdout, reason = "what a batch came to is the proof that it ran")]

use std::collections::BTreeMap;
use std::io::Write as _;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_ledger::FEATURE_LEVEL_KNOWN;
use quorate_sim::{
    BUGS, Budget, Bug, Exit, Failover, LEADERLESS_MAX, Plan, Profile, RARE, Scene, Seen, Summary,
    Trap, idle_elections, play_failover, play_trap, play_updates, run_many, run_seed, shrink,
};

/// As in what ships.
#[global_allocator]
static MEMORY: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Threads of a batch: the cores that a test run is given.
const THREADS: usize = 2;
/// What the main test lives through at least, however long that takes.
const SIMULATED_MIN: Duration = Duration::from_secs(50 * 3_600);
const FAULTS_MIN: u64 = 15_000;

const PROFILES: [Profile; 2] = [Profile::Default, Profile::Lan];

/// Held by each test, so that they run one after another.
fn turn() -> MutexGuard<'static, ()> {
    static CORES: Mutex<()> = Mutex::new(());
    CORES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Past the test runner, which would keep what a passing test prints to itself.
fn say(text: &str) {
    // Where nobody reads it there is nothing to prove.
    writeln!(std::io::stderr(), "{text}").ok();
}

/// These seeds of this plan; none may fail.
fn run(seeds: Range<u64>, plan: &Plan) -> Summary {
    let begun = Instant::now();
    let budget = Budget { wall: None, threads: THREADS };
    let summary = run_many(seeds, plan, budget, |summary| !summary.failed.is_empty());
    say(&format!("{summary}, in {:.0} s of real time", begun.elapsed().as_secs_f64()));
    assert_clean(&summary);
    assert!(summary.repeated >= summary.seeds / 20, "too few were run twice: {summary}");
    summary
}

/// The same seeds on every machine, of three kinds that take about as long.
#[test]
fn no_seed_breaks_a_promise() {
    let _turn = turn();
    let whole = run(1..221, &Plan::default());
    for (name, count) in whole.tally.counts() {
        let least = whole.seeds / if RARE.contains(&name) { 50 } else { 4 };
        assert!(count > least, "too few {name} to mean anything: {whole}");
    }
    let keys = Plan { store_only: true, ..Plan::default() };
    let busy = run(1..581, &Plan { rate: Some(10), ..keys.clone() });
    // As many faults an hour and a tenth of the requests: it is recovery that these go at.
    let (nodes, shards, profile) = (Some(3), Some(1), Some(Profile::Wan));
    let quiet =
        run(581..1_321, &Plan { rate: Some(1), seconds: 150, nodes, shards, profile, ..keys });
    for store in [&busy, &quiet] {
        assert!(store.tally.keys > 100 * store.seeds, "too few acts on keys: {store}");
    }
    let all = [whole, busy, quiet];
    let sum = |count: fn(&Summary) -> u64| all.iter().map(count).sum::<u64>();
    let simulated: Duration = all.iter().map(|one| one.simulated).sum();
    let faults = sum(|one| one.faults);
    say(&format!(
        "in all {:.1} cluster-hours and {faults} faults",
        simulated.as_secs_f64() / 3_600.0
    ));
    assert!(simulated >= SIMULATED_MIN && faults >= FAULTS_MIN);
}

fn assert_clean(summary: &Summary) {
    summary.failed.iter().for_each(|failure| println!("{failure}"));
    assert!(summary.failed.is_empty(), "{} seeds failed", summary.failed.len());
}

#[test]
fn the_same_seed_is_the_same_run() {
    let _turn = turn();
    let plan = Plan { seconds: 20, ..Plan::default() };
    let [first, second] = [(); 2].map(|()| run_seed(7, &plan));
    assert_eq!(first, second);
    assert_ne!(first.hash, run_seed(8, &plan).hash, "another seed is another run");
}

/// Does this with each, on every core.
fn with_each<T: Sync>(all: &[T], act: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(one) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
                    act(one);
                }
            });
        }
    });
}

/// What to do where a bug is not seen at its seed.
const AGAIN: &str = "what a seed does has moved: `quorate sim planted --record` records them anew";

/// That a bug shows at its recorded seed, and that the same seed without it is clean.
fn see(bug: &Bug) -> Result<String, String> {
    let Some(seed) = bug.seed() else {
        return Err(format!("{} is not recorded", bug.name));
    };
    let complaints = run_seed(seed, &bug.plan()).complaints;
    let Some(broken) = complaints.iter().find(|found| bug.laws.contains(&found.law)) else {
        return Err(format!("{} breaks none of {:?} in seed {seed}; {AGAIN}", bug.name, bug.laws));
    };
    if let Some(found) = run_seed(seed, &bug.control()).complaints.first() {
        return Err(format!("seed {seed} without {}: {found}", bug.name));
    }
    Ok(format!("{:<26} seed {seed:>4}: {broken}", bug.name))
}

#[test]
fn every_planted_bug_is_seen_at_its_seed_and_its_control_is_clean() {
    let _turn = turn();
    let missed = Mutex::new(Vec::new());
    with_each(&BUGS, |bug| match see(bug) {
        Ok(seen) => say(&seen),
        Err(what) => missed.lock().unwrap_or_else(PoisonError::into_inner).push(what),
    });
    let missed = missed.into_inner().unwrap_or_else(PoisonError::into_inner);
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// Cuts in which a naive election is stuck: a connected quorum soon has a leader again, who serves.
#[test]
fn no_cut_leaves_a_connected_quorum_without_a_leader() {
    let _turn = turn();
    let mut scenes = Vec::new();
    for (trap, nodes) in Trap::ALL.into_iter().flat_map(|trap| [3, 5, 7].map(|nodes| (trap, nodes)))
    {
        for (busy, profile) in
            [false, true].into_iter().flat_map(|busy| PROFILES.map(|profile| (busy, profile)))
        {
            // A small cluster costs least, and its votes are split as easily.
            let seeds = if nodes == 3 { 1..=4 } else { 1..=1 };
            scenes.extend(seeds.map(|seed| Scene { trap, nodes, profile, busy, seed }));
        }
    }
    let worst = Mutex::new(BTreeMap::new());
    with_each(&scenes, |scene| {
        let Seen { leaderless, unserved, complaints } = play_trap(*scene);
        assert_eq!(complaints, [], "{scene:?}");
        let mut worst = worst.lock().unwrap_or_else(PoisonError::into_inner);
        let so_far = worst.entry(format!("{:?}", scene.trap)).or_insert([Duration::ZERO; 2]);
        *so_far = [leaderless.max(so_far[0]), unserved.max(so_far[1])];
    });
    let worst = worst.into_inner().unwrap_or_else(PoisonError::into_inner);
    say(&format!("longest without a leader and without a write, by trap: {worst:?}"));
    assert!(worst.values().flatten().all(|longest| *longest <= LEADERLESS_MAX));
}

/// Voters, how many of them are down already, and seeds: fewer where each costs more.
const CLUSTERS: [(u64, u64, u64); 3] = [(3, 0, 40), (5, 1, 12), (7, 2, 8)];

/// For how long puts stand still in the seeds of these clusters: the median, and the longest.
fn gaps(exit: Exit, profile: Profile, clusters: &[(u64, u64, u64)]) -> [Duration; 2] {
    let scenes = clusters.iter().flat_map(|&(nodes, down, seeds)| {
        (1..=seeds).map(move |seed| Failover { exit, nodes, down, profile, seed })
    });
    let gaps = Mutex::new(Vec::new());
    with_each(&Vec::from_iter(scenes), |scene| {
        let (gap, complaints) = play_failover(*scene);
        assert_eq!(complaints, [], "{scene:?}");
        gaps.lock().unwrap_or_else(PoisonError::into_inner).push((gap, *scene));
    });
    let mut gaps = gaps.into_inner().unwrap_or_else(PoisonError::into_inner);
    gaps.sort_by_key(|(gap, _scene)| *gap);
    let ((median, _), (longest, worst)) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    say(&format!("puts stand still for {median:.1?}, and for {longest:.1?} in {worst:?}"));
    [median, longest]
}

/// Whoever is next may lack the last entries, or be down itself.
#[test]
fn a_killed_leader_is_followed_without_a_timer() {
    let _turn = turn();
    let [median, longest] = gaps(Exit::Killed, Profile::Default, &CLUSTERS);
    assert!(median <= Duration::from_millis(20) && longest <= Duration::from_millis(100));
}

#[test]
fn a_leader_that_leaves_in_order_is_hardly_missed() {
    let _turn = turn();
    for exit in [Exit::Transferred, Exit::Stopped] {
        let [_median, longest] = gaps(exit, Profile::Default, &CLUSTERS[..2]);
        assert!(longest <= Duration::from_millis(20));
    }
}

/// The longest election timeout twice, and a moment to vote; also where two campaign at once.
#[test]
fn a_silent_leader_is_followed_after_one_election() {
    let _turn = turn();
    for (profile, within_ms) in PROFILES.into_iter().zip([700, 340]) {
        let [_median, longest] = gaps(Exit::Silent, profile, &[(3, 0, 60)]);
        assert!(longest <= Duration::from_millis(within_ms));
    }
}

#[test]
fn nobody_is_elected_in_an_idle_hour_of_jitter() {
    let _turn = turn();
    let (hour, jitter_ms) = (Duration::from_secs(3_600), 20);
    std::thread::scope(|scope| {
        for profile in PROFILES {
            scope.spawn(move || {
                let (elections, complaints) = idle_elections(profile, 1_000 * jitter_ms, 1, hour);
                say(&format!(
                    "{profile:?}: {elections} false elections in an idle hour at {jitter_ms} ms"
                ));
                assert_eq!((elections, complaints), (0, Vec::new()), "{profile:?}");
            });
        }
    });
}

#[test]
fn a_failing_schedule_is_brought_down_to_few_faults() {
    let _turn = turn();
    let Some(bug) = BUGS.iter().find(|bug| bug.name == "ignored-fence") else {
        panic!("the table has it")
    };
    let Some(seed) = bug.seed() else { panic!("it is recorded") };
    let Some(shrunk) = shrink(seed, &bug.plan(), Duration::from_secs(60)) else {
        panic!("{AGAIN}")
    };
    say(&format!("{shrunk:?}"));
    assert!(bug.laws.contains(&shrunk.law) && 4 * shrunk.kept.len() <= shrunk.faults, "{shrunk:?}");
    assert!(shrunk.faults > shrunk.kept.len() && shrunk.command.contains("--only"));
    let only = shrunk.kept.iter().map(|(number, _)| *number).collect();
    let again = run_seed(seed, &Plan { only: Some(only), ..bug.plan() });
    assert!(again.complaints.iter().any(|complaint| complaint.law == shrunk.law));
}

#[test]
fn programs_of_several_levels_have_one_state_and_agree_on_what_all_of_them_know() {
    let _turn = turn();
    for (known, first) in [([Some(1), None, Some(1)], 1), ([None; 3], FEATURE_LEVEL_KNOWN)] {
        let seen = play_updates(known);
        assert_eq!((&seen.complaints, seen.levels), (&vec![], [first, FEATURE_LEVEL_KNOWN]));
        assert!(seen.acks > 50, "{seen:?}");
    }
}

#[test]
fn five_nodes_keep_their_promises() {
    let _turn = turn();
    let plan = Plan { nodes: Some(5), seconds: 30, ..Plan::default() };
    assert_eq!(run(1..9, &plan).seeds, 8);
}
