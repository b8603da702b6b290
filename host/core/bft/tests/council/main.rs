//! Seeded council simulations with Byzantine members, message loss and crashes.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step is a failed test")]

mod checker;
mod member;
mod world;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_bft::{Faults, RestoreError};
use quorate_signing::council::byzantine_max;
use quorate_types::ByzantineBehaviour;
use quorate_types::rng::Rng;
use world::World;

const THREADS: usize = 2;
/// Scenarios per council size. A scenario counts only if a Byzantine fault reached an honest member
/// and three more heights were decided.
const SCENARIOS: [(u8, u64); 3] = [(4, 6_000), (7, 2_000), (10, 2_000)];

/// The percentage of scenarios to run. `.ci/soak councils` sets `QUORATE_SCENARIOS_PERCENT` to 100.
#[expect(clippy::disallowed_methods, reason = "the test tier sets the sample size")]
fn percent() -> u64 {
    let requested = std::env::var("QUORATE_SCENARIOS_PERCENT").ok();
    requested.and_then(|percent| percent.parse().ok()).unwrap_or(2)
}

fn kind(rng: &mut Rng) -> ByzantineBehaviour {
    let all = u64::try_from(ByzantineBehaviour::ALL.len()).unwrap();
    ByzantineBehaviour::ALL[usize::try_from(rng.below(all)).unwrap()]
}

/// Runs a council with Byzantine members through a faulty period and then a stable one.
fn run(members: u8, seed: u64, faulty: usize) -> World {
    run_with(members, seed, faulty, Faults::default())
}

fn run_with(members: u8, seed: u64, faulty: usize, faults: Faults) -> World {
    let mut rng = Rng::new(seed);
    let mut world = World::new(members, rng.fork());
    world.inject(faults);
    for byz in 0..faulty {
        let index = u8::try_from(usize::from(members) - 1 - byz).unwrap();
        world.corrupt(index, kind(&mut rng));
    }
    world.run_faulty(Duration::from_secs(2));
    world.run_stable(Duration::from_secs(30));
    world
}

#[test]
fn council_tolerates_byzantine_members() {
    for (members, wanted) in SCENARIOS {
        let wanted = wanted * percent() / 100;
        let total = Mutex::new([0_u64; 4]);
        // Each batch replaces the uncounted scenarios, so the seeds do not depend on scheduling.
        let [counted, all, heights, named] = loop {
            let so_far @ [counted, all, ..] = *total.lock();
            if counted == wanted {
                break so_far;
            }
            for_each(wanted - counted, |number| {
                let counts = run_checked(members, all + number);
                let mut total = total.lock();
                (0..4).for_each(|at| total[at] += counts[at]);
            });
        };
        report(&format!(
            "{members} members: {counted} of {all} scenarios count, {heights} heights, {named} accused"
        ));
        assert!(4 * counted >= 3 * all, "{members} members: too few scenarios count");
        assert!(named > 0, "no equivocator was accused");
    }
}

/// No member receives both conflicting votes directly, and heights end before any status exchange.
#[test]
fn all_members_accuse_equivocator() {
    for members in [4, 7, 10] {
        for seed in 0..(50 * percent() / 100).max(6) {
            let byz = members - 1 - u8::try_from(seed % 3).unwrap();
            let mut world = World::new(members, Rng::new(seed));
            world.corrupt(byz, ByzantineBehaviour::Equivocator);
            world.run_stable(Duration::from_secs(5));
            assert!(
                world.is_accused(byz, Duration::from_secs(5)),
                "members {members}, seed {seed}"
            );
            assert_eq!(world.checker.violation(), None, "members {members}, seed {seed}");
        }
    }
}

/// Runs a scenario. Returns whether it counts, 1, its heights, and the number of members accused.
fn run_checked(members: u8, seed: u64) -> [u64; 4] {
    let world = run(members, seed, byzantine_max(usize::from(members)));
    let checker = &world.checker;
    if let Some(violation) = checker.violation() {
        panic!("members {members}, seed {seed}: {violation}\n{}", world.describe());
    }
    let named = u64::try_from(checker.accused()).unwrap();
    [u64::from(checker.counts()), 1, checker.heights(), named]
}

/// Prints directly, bypassing the test runner's output capture.
fn report(text: &str) {
    writeln!(std::io::stderr(), "{text}").ok();
}

type Inject = fn(&mut Faults);

/// Injected bugs by name. Each must be found within a thousand seeds.
const BUGS: [(&str, Inject); 11] = [
    ("quorum-small", |faults| faults.inject().quorum_small = true),
    ("votes-early", |faults| faults.inject().votes_early = true),
    ("lock-forgotten", |faults| faults.inject().lock_forgotten = true),
    ("signatures-unchecked", |faults| faults.inject().signatures_unchecked = true),
    ("certificate-unchecked", |faults| faults.inject().certificate_unchecked = true),
    ("content-unchecked", |faults| faults.inject().content_unchecked = true),
    ("unsound-taken", |faults| faults.inject().invalid_accepted = true),
    ("decided-forgotten", |faults| faults.inject().decided_forgotten = true),
    ("evidence-of-one", |faults| faults.inject().evidence_of_one = true),
    ("told-early", |faults| faults.inject().reported_early = true),
    ("late-untold", |faults| faults.inject().catch_up_disabled = true),
];

#[test]
fn every_injected_bug_is_found_and_control_is_clean() {
    for (name, inject) in BUGS {
        let mut faults = Faults::default();
        inject(&mut faults);
        let violation =
            |seed| Some((seed, run_with(4, seed, 1, faults).checker.violation()?.to_owned()));
        let Some((seed, what)) = (0..1_000).find_map(violation) else {
            panic!("{name} is not found in 1,000 seeds");
        };
        report(&format!("{name:<22} seed {seed:>3}: {what}"));
        assert_eq!(run(4, seed, 1).checker.violation(), None, "seed {seed} without {name}");
    }
}

#[test]
fn one_extra_byzantine_member_forks_council() {
    for members in [4, 7, 10] {
        let faulty = byzantine_max(usize::from(members)) + 1;
        let parts = |seed| {
            let mut world = World::new(members, Rng::new(seed));
            for byz in 0..faulty {
                let index = u8::try_from(usize::from(members) - 1 - byz).unwrap();
                world.corrupt(index, ByzantineBehaviour::Twin);
            }
            world.partition();
            world.run_faulty(Duration::from_secs(2));
            world.checker.has_forked()
        };
        assert!((0..200).any(parts), "{members} members, {faulty} Byzantine: no fork");
    }
}

/// Calls `run` for each number below `numbers`, in parallel.
fn for_each(numbers: u64, run: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _thread in 0..THREADS {
            scope.spawn(|| {
                let random = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                random.take_while(|number| *number < numbers).for_each(&run);
            });
        }
    });
}

#[test]
fn reconfiguration_preserves_safety() {
    let sizes = Mutex::new(BTreeSet::new());
    for_each((600 * percent() / 100).max(60), |seed| {
        let members = [4, 7, 10][usize::try_from(seed % 3).unwrap()];
        let mut rng = Rng::new(seed);
        let mut world = World::with_followers(members, 3, rng.fork());
        world.corrupt(members - 1, kind(&mut rng));
        world.amend(8, Duration::from_secs(2));
        world.run_faulty(Duration::from_secs(2));
        world.run_stable(Duration::from_secs(30));
        let violation = world.checker.violation();
        assert_eq!(violation, None, "members {members}, seed {seed}\n{}", world.describe());
        sizes.lock().extend(world.checker.sizes());
    });
    assert_eq!(sizes.into_inner(), (4..=10).collect());
}

/// Puts a twin at each validator index, and so at each position in the proposer order, and splits
/// the five processes in every way, for three consecutive phases of about one round.
#[test]
fn twins_never_fork_under_partitions() {
    const PLANS: u64 = 4 * 16 * 16 * 16;
    for_each((PLANS / 8 * percent() / 100).max(64), |number| {
        // The step is coprime to `PLANS`, so no plan repeats.
        let plan = number * 10_007 % PLANS;
        let sides = [plan / 4, plan / 64, plan / 1024];
        let sides = sides.map(|sides| u16::try_from(sides % 16 * 2).unwrap());
        let mut world = World::new(4, Rng::new(plan));
        world.corrupt(u8::try_from(plan % 4).unwrap(), ByzantineBehaviour::Twin);
        world.run_partitions(Duration::from_millis(150), &sides);
        world.run_stable(Duration::from_secs(30));
        assert_eq!(world.checker.violation(), None, "plan {plan}\n{}", world.describe());
    });
}

#[test]
fn stale_log_is_rejected() {
    let mut world = World::new(4, Rng::new(1));
    world.run_stable(Duration::from_secs(5));
    assert!(world.restore_stale_log(0, 0).is_ok());
    assert!(matches!(world.restore_stale_log(0, usize::MAX), Err(RestoreError::Stale)));
}

#[test]
fn same_seed_gives_same_run() {
    for seed in 0..10 {
        assert_eq!(run(4, seed, 1).trace(), run(4, seed, 1).trace(), "seed {seed}");
    }
}

#[test]
fn decision_needs_only_first_round() {
    let mut world = World::new(4, Rng::new(1));
    world.run_stable(Duration::from_secs(5));
    assert_eq!(world.checker.violation(), None);
    assert_eq!(world.checker.rounds(), 0, "no round timed out");
}
