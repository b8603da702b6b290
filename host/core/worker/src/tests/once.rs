//! Steps that may run only once, under lost frames, lost leases and drains.

use std::time::Duration;

use quorate_types::rng::Rng;

use super::cluster::Bug;
use super::handlers::Action;
use super::world::{Faults, World};
use super::{ROUGH, SECOND};

/// Twelve runs of three branches, some of which lose their leases at a random time.
fn run_seed(seed: u64, bug: Option<Bug>) -> World {
    let mut rng = Rng::new(seed);
    let mut world = World::new(seed, 12, Faults { drops_upgrade: seed % 2 == 1, ..ROUGH });
    world.cluster.bug = bug;

    for _task in 0..12 {
        let mut action = || match rng.below(4) {
            0 => Action::Sleep { ms: rng.below(3000) },
            1 => Action::Step { ms: rng.below(20), failures: 0, bytes: 1 },
            _ => Action::Once { ms: rng.below(1500) },
        };
        world.submit((0..3).map(|_branch| (0..3).map(|_nth| action()).collect()).collect());
    }
    for task in 0..6 {
        world.run_for(Duration::from_millis(rng.below(700)));
        world.cluster.tasks[task].lose_lease();
    }

    world.finish_tasks();
    world
}

#[test]
fn step_starts_once_and_only_a_lost_lease_leaves_it_in_doubt() {
    let mut pauses = 0;
    for seed in 0..50 {
        let world = run_seed(seed, None);
        assert_eq!(world.violations(), [""; 0], "seed {seed}");

        for task in &world.cluster.tasks {
            let Some(reason) = &task.paused else { continue };
            assert!(task.lost > 0 && reason.contains("is in doubt"), "seed {seed}: {reason}");
            pauses += 1;
        }
    }
    assert!(pauses > 50, "only {pauses} runs have paused");
}

#[test]
fn checker_finds_a_start_that_was_not_stored_or_was_forgotten() {
    for (bug, symptom) in
        [(Bug::AcknowledgesEarly, "before its start was stored"), (Bug::ForgetsStarts, "twice")]
    {
        let has_symptom = |violation: &String| violation.contains(symptom);
        let is_found = |seed| run_seed(seed, Some(bug)).violations().iter().any(has_symptom);
        assert!((0..5).any(is_found), "{bug:?}");
    }
}

#[test]
fn drain_at_any_moment_leaves_no_start_without_a_result() {
    for micros in (0..2_000).step_by(50) {
        let mut world = World::new(1, 4, Faults::NONE);
        world.cluster.has_successor = true;
        world.run_for(SECOND);
        world.submit(vec![vec![Action::Once { ms: 0 }; 5]]);
        world.run_for(Duration::from_micros(micros));

        world.stop();

        let task = &world.cluster.tasks[0];
        let starts = task.journal.iter().filter(|entry| entry.name.starts_with("$once/"));
        assert_eq!(starts.count(), task.steps(), "after {micros} µs");
    }
}
