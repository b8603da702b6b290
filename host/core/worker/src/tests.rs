//! Runs the core against a model of a cluster, under seeded schedules of lost, late and repeated frames.

mod cluster;
mod handlers;
mod loops;
mod once;
mod world;

use std::time::Duration;

use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::rng::Rng;
use quorate_types::workflow::EntryKind;
use quorate_types::{Payload, TaskId};

use self::cluster::Bug;
use self::handlers::{Action, Program, dependency_result};
use self::world::{Faults, World};
use crate::{Fault, Function};

const SECOND: Duration = Duration::from_secs(1);
const ROUGH: Faults =
    Faults { loss_ppm: 30_000, repeat_ppm: 50_000, delay_ms: 40, break_ppm: 5_000, ..Faults::NONE };

fn steps(count: usize) -> Program {
    vec![(0..count).map(|_step| Action::Step { ms: 0, failures: 0, bytes: 1 }).collect()]
}

/// Up to three branches of steps and sleeps. Some steps fail at first, and some results are blobs.
fn random_program(rng: &mut Rng) -> Program {
    let action = |rng: &mut Rng| match rng.below(8) {
        0 => Action::Sleep { ms: rng.below(3000) },
        1 => Action::Step { ms: 1500, failures: 0, bytes: 100_000 },
        2 => Action::Step { ms: rng.below(20), failures: 2, bytes: 1 },
        _ => Action::Step { ms: rng.below(20), failures: 0, bytes: 1 },
    };
    (0..=rng.below(3)).map(|_branch| (0..rng.below(5)).map(|_nth| action(rng)).collect()).collect()
}

/// Returns the violations of one schedule.
fn run_seed(seed: u64, bug: Option<Bug>) -> Vec<String> {
    let mut rng = Rng::new(seed);
    let mut world = World::new(seed, 4, Faults { drops_upgrade: seed % 2 == 1, ..ROUGH });
    world.cluster.bug = bug;

    for _task in 0..12 {
        world.submit(random_program(&mut rng));
    }
    world.finish_tasks();
    world.stop();
    world.violations()
}

#[test]
fn no_schedule_breaks_an_invariant() {
    let seeds = if std::env::var_os("QUORATE_ALL_CASES").is_some() { 5_000 } else { 100 };
    for seed in 0..seeds {
        assert_eq!(run_seed(seed, None), [""; 0], "seed {seed}");
    }
}

#[test]
fn checker_finds_a_value_that_was_not_stored_and_a_replay_in_another_order() {
    for (bug, symptom) in
        [(Bug::AcknowledgesEarly, "before it was stored"), (Bug::ReversesJournal, "another order")]
    {
        let is_found =
            |seed| run_seed(seed, Some(bug)).iter().any(|violation| violation.contains(symptom));
        assert!((0..20).any(is_found), "{bug:?}");
    }
}

#[test]
fn raised_failure_reaches_its_branch_at_once_and_keeps_its_cause_in_a_replay() {
    let function = Function { raises_failures: true, ..Function::default() };
    let mut world = World::serving(function, 1, 4, Faults::NONE);
    let step = |ms| Action::Step { ms, failures: 0, bytes: 1 };
    world.submit(vec![
        vec![Action::Catch, step(0), Action::Sleep { ms: 60_000 }],
        vec![step(8_000)],
    ]);

    world.run_for(SECOND);
    assert!(world.cluster.tasks[0].journal.iter().any(|entry| entry.name == "0/1"));

    world.finish_tasks();
    assert_eq!(world.cluster.tasks[0].attempts, 2);
    assert_eq!(world.violations(), [""; 0]);
}

#[test]
fn results_beyond_the_budget_are_read_again_instead_of_held() {
    const RESULTS: usize = 600;
    let mut world = World::new(1, 4, Faults::NONE);
    let mut program = vec![Action::Dependency; RESULTS];
    program.push(Action::Step { ms: 8_000, failures: 0, bytes: 1 });
    world.submit(vec![program]);
    for index in 0..RESULTS {
        let task = &mut world.cluster.tasks[0];
        let entry = task.append(world.now, format!("0/{index}"), EntryKind::Dependency);
        entry.task = Some(TaskId(7));
        entry.value = Some(Payload::Inline(dependency_result(index)));
    }

    world.run_for(4 * SECOND);
    let held = world.held_bytes();
    assert!((16 << 20..18 << 20).contains(&held), "{held} bytes of 37 MiB");

    world.finish_tasks();
    assert_eq!(world.violations(), [""; 0]);
    assert!(world.requests["ReadJournal"] < RESULTS / 8, "{:?}", world.requests);
}

#[test]
fn idle_worker_sends_only_credits_on_one_stream() {
    let mut world = World::new(1, 4, Faults::NONE);
    world.run_for(SECOND);
    world.requests.clear();

    world.run_for(60 * SECOND);

    assert_eq!(Vec::from_iter(world.requests), [("Credits".to_owned(), 30)]);
    assert_eq!(world.channels_opened, 1);
}

#[test]
fn lone_run_never_waits_for_others() {
    let mut world = World::new(1, 4, Faults::NONE);
    world.run_for(SECOND);

    let started = world.now;
    world.submit(steps(3));
    world.finish_tasks();

    // The lease, three writes with their answers, and the result.
    assert_eq!(world.now.since(started), 8 * World::LATENCY);
}

#[test]
fn concurrent_runs_fall_into_step_and_share_their_writes() {
    let mut world = World::new(1, 32, Faults::NONE);
    world.run_for(SECOND);

    for _task in 0..32 {
        world.submit(steps(50));
        world.run_for(Duration::from_micros(70));
    }
    world.finish_tasks();

    assert_eq!(world.requests["Write"], 32 * 50);
    assert!(world.writes <= 60, "{} writes to the socket", world.writes);
}

#[test]
fn worker_leaves_a_silent_draining_or_cut_off_node_without_losing_a_lease() {
    let troubles: [fn(&mut World) -> &mut Option<usize>; 3] = [
        |world| &mut world.silent,
        |world| &mut world.cluster.draining,
        |world| &mut world.cluster.cut_off,
    ];

    for troubled in troubles {
        let mut world = World::new(1, 4, Faults::NONE);
        world.submit(vec![vec![Action::Step { ms: 30_000, failures: 0, bytes: 1 }]]);
        world.run_for(SECOND);

        let first = world.cluster.home;
        *troubled(&mut world) = Some(first);
        world.finish_tasks();

        assert_ne!(world.cluster.home, first);
        assert_eq!(world.cluster.tasks[0].attempts, 1);
    }
}

#[test]
fn worker_stays_at_its_node_through_an_election() {
    let mut world = World::new(1, 4, Faults::NONE);
    world.submit(vec![vec![Action::Step { ms: 30_000, failures: 0, bytes: 1 }]]);
    world.run_for(SECOND);

    world.cluster.cut_off = Some(world.cluster.home);
    world.run_for(2 * SECOND);
    world.cluster.cut_off = None;
    world.finish_tasks();

    assert_eq!(world.channels_opened, 1);
}

#[test]
fn failed_post_costs_no_lease_behind_a_proxy_that_never_answers_an_upgrade() {
    let mut world = World::new(1, 4, Faults::NONE);
    world.ignores_upgrades = true;
    world.run_for(60 * SECOND);
    world.submit(vec![vec![Action::Step { ms: 60_000, failures: 0, bytes: 1 }]]);

    for _break in 0..5 {
        world.run_for(7 * SECOND);
        world.break_channels();
    }
    world.finish_tasks();

    assert_eq!(world.cluster.tasks[0].attempts, 1);
}

#[test]
fn drain_hands_a_run_over_between_steps_only_if_there_is_a_successor() {
    for has_successor in [false, true] {
        let mut world = World::new(1, 4, Faults::NONE);
        world.cluster.has_successor = has_successor;
        world.submit(vec![vec![Action::Step { ms: 2_000, failures: 0, bytes: 1 }; 3]]);
        world.run_for(SECOND);

        world.stop();

        let task = &world.cluster.tasks[0];
        assert_eq!(
            (task.is_done, task.steps()),
            if has_successor { (false, 1) } else { (true, 3) }
        );
        assert_eq!(world.violations(), [""; 0]);
    }
}

#[test]
fn worker_that_every_node_refuses_exits_with_the_refusal() {
    let refusal =
        Fault::Refused(Box::new(Problem::new(ProblemKind::Unauthorized, "wrong token", "")));
    let mut world = World::new(1, 4, Faults::NONE);
    world.refusal = Some(refusal.clone());

    world.run_for(SECOND);

    assert_eq!((world.exit, world.channels_opened), (Some(Err(refusal)), World::NODES));
}

#[test]
fn late_renewal_is_logged_with_the_setting() {
    let mut world = World::new(1, 4, Faults::NONE);
    world.submit(vec![vec![Action::Step { ms: 8_000, failures: 0, bytes: 1 }]]);
    world.run_for(SECOND);

    world.now += 5 * SECOND;
    world.finish_tasks();

    assert!(
        world.logs.iter().any(|log| log.reason.contains("heartbeat_timeout")),
        "{:?}",
        world.logs
    );
}

#[test]
fn damaged_frames_of_a_node_cause_no_panic() {
    let mut damaged = 0;
    for seed in 0..100 {
        let mut world = World::new(
            seed,
            4,
            Faults { damage_ppm: 100_000, drops_upgrade: seed % 2 == 1, ..ROUGH },
        );
        let mut rng = Rng::new(seed);
        for _task in 0..8 {
            world.submit(random_program(&mut rng));
        }

        world.run_for(20 * SECOND);
        damaged += world.damaged;
    }
    assert!(damaged > 500, "only {damaged} frames were damaged");
}
