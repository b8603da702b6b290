//! The replays and requests that a loop of waits costs.

use std::time::Duration;

use quorate_types::rng::Rng;

use super::handlers::Action;
use super::world::{Faults, World};
use super::{ROUGH, SECOND};

const TURNS: usize = 60;
/// The attempts that suspend before the journal is long enough for a stay, and the last one.
const FIRST_ATTEMPTS: u32 = 17;

fn run_loop(slots: u32, turn: &[Action]) -> World {
    let mut world = World::new(1, slots, Faults::NONE);
    world.run_for(SECOND);
    world.submit(vec![turn.iter().copied().cycle().take(TURNS).collect()]);

    world.finish_tasks();
    assert_eq!(world.violations(), [""; 0]);
    world
}

#[test]
fn short_wait_costs_one_write_and_one_read() {
    for action in [Action::Signal { ms: 3 }, Action::Signal { ms: 40 }, Action::Sleep { ms: 20 }] {
        let world = run_loop(4, &[action]);

        assert_eq!(world.cluster.tasks[0].attempts, FIRST_ATTEMPTS, "{action:?}");
        assert_eq!(world.requests["Write"], TURNS, "{action:?}");
        assert!(world.requests["ReadJournal"] <= TURNS, "{action:?}: {:?}", world.requests);
    }
}

#[test]
fn long_or_irregular_wait_suspends_with_its_first_write() {
    let short = Action::Signal { ms: 3 };
    let long = Action::Signal { ms: 500 };

    for turn in [&[long][..], &[short, short, short, long]] {
        let world = run_loop(4, turn);

        assert_eq!(world.cluster.tasks[0].attempts as usize, TURNS + 1, "{turn:?}");
        assert_eq!(world.requests["Write"], TURNS, "{turn:?}");
    }
}

#[test]
fn short_wait_does_not_hold_the_last_slot() {
    let world = run_loop(1, &[Action::Signal { ms: 3 }]);

    assert_eq!(world.cluster.tasks[0].attempts as usize, TURNS + 1);
    assert_eq!(world.requests["Write"], TURNS);
}

#[test]
fn loop_of_short_waits_does_not_hold_up_a_drain() {
    let mut world = World::new(1, 4, Faults::NONE);
    world.submit(vec![vec![Action::Signal { ms: 20 }; 200]]);
    world.run_for(SECOND);

    world.stop();

    assert_eq!(world.violations(), [""; 0]);
    assert!(!world.cluster.tasks[0].has_entry("0/100"));
}

#[test]
fn task_that_takes_the_last_free_slot_does_not_end_a_stay() {
    let mut world = World::new(1, 2, Faults::NONE);
    let mut actions = vec![Action::Signal { ms: 40 }; 20];
    actions.push(Action::Signal { ms: 60 });
    world.submit(vec![actions]);
    while !world.cluster.tasks[0].has_entry("0/20") {
        world.run_for(World::LATENCY);
    }

    world.submit(vec![vec![Action::Step { ms: 50, failures: 0, bytes: 1 }]]);
    world.finish_tasks();

    assert_eq!(world.cluster.tasks[0].attempts, FIRST_ATTEMPTS);
}

#[test]
fn long_wait_after_short_ones_gives_up_its_slot() {
    let mut world = World::new(1, 4, Faults::NONE);
    let mut actions = vec![Action::Signal { ms: 3 }; 30];
    actions.push(Action::Signal { ms: 60_000 });
    world.submit(vec![actions]);

    world.run_for(SECOND);

    assert!(world.cluster.tasks[0].has_entry("0/30"));
    assert_eq!(world.held_bytes(), 0);
}

#[test]
fn run_that_stays_keeps_its_order_under_faults() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut world = World::new(seed, 4, Faults { delay_ms: 2, ..ROUGH });
        let mut action = || match rng.below(3) {
            0 => Action::Step { ms: rng.below(5), failures: 0, bytes: 1 },
            1 => Action::Sleep { ms: rng.below(10) },
            _ => Action::Signal { ms: rng.below(10) },
        };
        world.submit((0..2).map(|_branch| (0..40).map(|_nth| action()).collect()).collect());

        for _loss in 0..3 {
            world.run_for(Duration::from_millis(rng.below(3_000)));
            world.cluster.tasks[0].lose_lease();
        }
        world.finish_tasks();

        assert_eq!(world.violations(), [""; 0], "seed {seed}");
    }
}
