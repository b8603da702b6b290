//! Steps of civil time move appointments, and leave durations alone.

use std::time::Duration;

use quorate_types::workflow::GraphTask;
use quorate_types::{Faults, Index, Submission, TaskId, TaskSpec, TaskState, Time};

use crate::tests::fixture::{World, complete, fail, task};
use crate::{Command, Ledger, ShardCommand, SystemCommand};

const MOMENT: Duration = Duration::from_micros(1);
const SECOND: Duration = Duration::from_secs(1);
pub(in crate::tests) const HOUR: Duration = Duration::from_secs(3_600);
pub(in crate::tests) const DAY: Duration = Duration::from_secs(86_400);

fn world() -> World {
    let mut world = World::with_node();
    world.wait(100 * DAY + Duration::from_micros(123));
    world
}

fn set_clock(world: &mut World, civil: Time) {
    world.apply(Command::SetClock(civil));
    assert_eq!(world.ledger.digest(), world.ledger.recompute_digest());
    world.restart();
}

/// The time until the next delayed task may start.
fn next_start(world: &World) -> Option<Duration> {
    world.ledger.next_ready(world.now).map(|at| at.since(world.now))
}

fn submit_delayed(world: &mut World) -> TaskId {
    let spec = TaskSpec { idempotency_key: Some("once".to_owned()), ..task(&[]) };
    let submission = Submission { delay_ms: 3_600_000, ..Submission::new(spec, (1, 1, 0)) };
    world.try_submit(submission).expect("accepted").id
}

#[test]
fn ledger_that_ran_ahead_honours_appointments_after_a_step_back() {
    let mut world = world();
    let (truth, before) = (world.now + SECOND, world.submit(task(&["other"])));
    let during = world.wait(DAY + SECOND).submit(task(&["other"]));
    let dated = TaskSpec { deadline: Some(truth + 2 * HOUR), ..task(&[]) };
    let dated = TaskSpec { not_before: Some(truth + HOUR), ..dated };
    assert!(world.submit_with_nonce(dated.clone(), 77).is_err());

    set_clock(&mut world, truth);
    let id = world.submit(dated);
    let created = [before, during, id].map(|id| world.task(id).created);
    assert_eq!(created, [truth - SECOND, truth, truth]);
    assert_eq!(next_start(&world), Some(HOUR));
    world.wait(HOUR).apply(ShardCommand::Sweep);
    assert_eq!(world.state(id), TaskState::Queued);
    world.wait(HOUR).apply(ShardCommand::Sweep);
    assert_eq!(world.state(id), TaskState::DeadLetter);
    assert_eq!(world.task(id).finished, Some(truth + 2 * HOUR));
}

#[test]
fn step_forward_shortens_no_retention_or_backoff() {
    let mut world = world();
    let worker = world.with_agent(&[]);
    let [done, failed] = [(); 2].map(|()| world.submit(task(&[])));
    let tokens = [done, failed].map(|id| world.assign(id, worker));
    world.apply(complete(done, tokens[0], "result"));
    world.apply(fail(failed, tokens[1], true));
    let (now, backoff) = (world.now, next_start(&world).expect("a backoff"));
    set_clock(world.wait(MOMENT), now + 30 * DAY);
    world.apply(ShardCommand::Sweep);
    assert_eq!(world.task(done).finished, Some(now));
    assert_eq!(next_start(&world), Some(backoff - MOMENT));
}

#[test]
fn task_that_became_ready_early_waits_again() {
    let mut world = world();
    let now = world.now + MOMENT;
    world.submit(TaskSpec { not_before: Some(now + HOUR), ..task(&[]) });
    set_clock(world.wait(MOMENT), now + DAY);
    assert_eq!((next_start(&world), world.ledger.ready_queues(now).count()), (None, 1));
    set_clock(&mut world, now);
    assert_eq!((next_start(&world), world.ledger.ready_queues(now).count()), (Some(HOUR), 0));
}

#[test]
fn delay_that_started_under_a_wrong_clock_keeps_its_length_and_its_key() {
    let mut world = world();
    let now = world.now;
    set_clock(&mut world, now + DAY);
    let id = submit_delayed(&mut world);
    set_clock(&mut world, now);
    assert_eq!(world.task(id).spec.not_before, Some(now + HOUR));
    assert_eq!(next_start(&world), Some(HOUR));
    assert_eq!(submit_delayed(world.wait(HOUR / 2)), id);
}

/// The rest of a delay of an hour, if a clock that is a day ahead returns in two steps half-way.
pub(in crate::tests) fn wait_after_two_steps(set_clock: fn(Time) -> Command) -> Option<Duration> {
    let mut world = world();
    world.apply(set_clock(world.now + DAY));
    submit_delayed(&mut world);

    world.wait(HOUR / 2);
    world.apply(set_clock(world.now + DAY - 5 * SECOND));
    world.apply(set_clock(world.now));
    next_start(&world)
}

#[test]
fn delay_keeps_its_length_if_the_clock_returns_in_two_steps() {
    assert_eq!(wait_after_two_steps(Command::SetClock), Some(HOUR / 2));
}

/// The wait of a task that is due in an hour, and was submitted while the clock was a day ahead.
/// `micros` is the part of a millisecond that the clock shows at the submission and at each step.
pub(in crate::tests) fn wait_after_correction(
    micros: [u64; 3],
    has_delay: bool,
    submit: fn(Submission) -> ShardCommand,
) -> Duration {
    let mut world = World::with_node();
    let now = world.wait(100 * DAY).now;
    let [wrong, better, right] = micros.map(|micros| now + Duration::from_micros(micros));
    set_clock(&mut world, wrong + DAY);

    let mut submission = Submission::new(task(&[]), (1, 1, 0));
    if has_delay {
        submission.delay_ms = 3_600_000;
    } else {
        submission.spec.not_before = Some(now + DAY + HOUR + Duration::from_micros(7));
    }
    world.apply(submit(submission));
    world.restart();

    set_clock(&mut world, better + HOUR);
    set_clock(&mut world, right);
    next_start(&world).expect("a waiting task")
}

#[test]
fn correction_tells_a_delay_from_a_chosen_time_at_any_microsecond() {
    let alone = |submission| ShardCommand::submit(vec![submission]);
    let in_graph = |submission| {
        let only = GraphTask { name: "only".to_owned(), after: Vec::new(), submission };
        ShardCommand::SubmitTimedGraph(vec![only])
    };

    for submit in [alone, in_graph] {
        for micros in [[0, 5, 7], [5, 0, 7], [7, 5, 7], [5, 7, 7]] {
            assert_eq!(wait_after_correction(micros, true, submit), HOUR, "{micros:?}");
            assert_eq!(wait_after_correction(micros, false, submit), DAY + HOUR, "{micros:?}");
        }
    }
}

#[test]
fn repeated_step_changes_nothing() {
    let mut world = world();
    let now = world.now;
    set_clock(&mut world, now - DAY);
    let clock = world.ledger.shard.clock().clone();
    set_clock(&mut world, now - DAY + Duration::from_millis(30));
    assert_eq!(world.ledger.shard.clock(), &clock);
}

#[test]
fn worker_node_gets_the_clock_with_the_system_snapshot() {
    let mut world = world();
    let now = world.now;
    set_clock(&mut world, now - DAY);
    let (mut copy, empty) = (Ledger::new(&Faults::none()), Ledger::new(&Faults::none()));
    copy.mirror_snapshot(empty, &world.ledger.system_snapshot()).expect("a snapshot");
    assert_eq!(copy.civil_time(), now - DAY);
    // The audit log stores civil time.
    let note = crate::AuditNote { operation: "test".into(), subject: "it".into(), denied: None };
    let command = Command::from(SystemCommand::Audit(note));
    copy.mirror_entry(Index(copy.index().0 + 1), &command.encode(now)).expect("an entry");
    world.apply(command);
    assert_eq!(copy.system_digest(), world.ledger.system_digest());
}
