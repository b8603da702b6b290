//! Ledger time: deadlines, queue timeouts, retention and clock jumps.

use std::time::Duration;

use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::recovery::Loss;
use quorate_types::service::TaskFilter;
use quorate_types::{Digest, Faults, Payload, TaskSpec, TaskState, Time, Timeouts};

use crate::limits::{Limits, SWEEP_MAX};
use crate::tests::fixture::{World, complete, lost_attempt, states, task, text};
use crate::{Outcome, ShardCommand};

const SECOND: Duration = Duration::from_secs(1);

fn swept(dead: u32, purged: u32) -> Outcome {
    Outcome::Swept { dead, purged, more: false }
}

#[test]
fn ledger_time_never_goes_back() {
    let mut world = World::new();
    world.submit(task(&[]));
    let before = world.ledger.time();
    world.now = Time(5);
    world.submit(task(&[]));
    assert_eq!(world.ledger.time(), before);
}

#[test]
fn deadline_ends_queued_and_leased_tasks() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let deadline = Some(world.now + SECOND);
    let dated = TaskSpec { deadline, ..task(&[]) };
    let [waiting, running, done] = [(); 3].map(|()| world.submit(dated.clone()));
    let token = world.assign(running, worker);
    let done_token = world.assign(done, worker);
    world.apply(complete(done, done_token, "x"));
    assert_eq!(world.ledger.next_due(), deadline);
    assert_eq!(world.outcome(ShardCommand::Sweep), swept(0, 0));
    let applied = world.wait(SECOND).apply(ShardCommand::Sweep);
    assert_eq!(applied.outcome, swept(2, 0));
    let dead = TaskState::DeadLetter;
    assert_eq!(states(&applied.events), [(waiting, dead), (running, dead)]);
    assert!(matches!(world.outcome(complete(running, token, "late")), Outcome::Rejected(_)));
    assert_eq!(world.state(done), TaskState::Completed);
    let late = world.submit_with_nonce(dated, 77);
    assert!(late.is_err(), "an overdue task is rejected: {late:?}");
}

#[test]
fn queue_timeout_ends_with_first_lease() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let timeouts = Timeouts { queue_ms: Some(1000), ..Timeouts::default() };
    let has_timeouts = TaskSpec { timeouts, ..task(&[]) };
    let (waiting, leased) = (world.submit(has_timeouts.clone()), world.submit(has_timeouts));
    let token = world.assign(leased, worker);
    world.apply(ShardCommand::Lose(vec![lost_attempt(leased, token, Loss::Node)]));
    assert_eq!(world.wait(SECOND).outcome(ShardCommand::Sweep), swept(1, 0));
    assert_eq!(world.state(waiting), TaskState::DeadLetter);
    assert_eq!(world.state(leased), TaskState::Queued, "leased before the timeout");
}

#[test]
fn finished_task_is_purged_with_key_and_blobs() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let blob = Digest::of(b"large");
    let (idempotency_key, input) = (Some("k".to_owned()), Payload::Blob { digest: blob, size: 5 });
    let spec = TaskSpec { idempotency_key, input, retention_ms: 1000, ..task(&[]) };
    let id = world.submit(spec.clone());
    let token = world.assign(id, worker);
    world.apply(complete(id, token, "x"));
    assert_eq!(world.wait(SECOND / 2).outcome(ShardCommand::Sweep), swept(0, 0));
    assert!(world.ledger.refers_to(&blob));
    assert_eq!(world.wait(SECOND / 2).outcome(ShardCommand::Sweep), swept(0, 1));
    assert_eq!((world.ledger.task(id), world.ledger.was_purged(id)), (None, true));
    assert!(!world.ledger.refers_to(&blob));
    assert_eq!(world.ledger.next_due(), None);
    let rejected = world.refusal(ShardCommand::Cancel(id)).to_string();
    assert!(rejected.contains("purged"), "{rejected}");
    let again = world.submit_with_nonce(spec, 1).expect("the key is free again");
    assert!(!again.existed && again.id > id, "ids are never reused");
}

#[test]
fn blob_is_referenced_until_last_task_is_purged() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let blob = Payload::Blob { digest: Digest::of(b"shared"), size: 6 };
    let short = TaskSpec { input: blob.clone(), retention_ms: 1000, ..task(&[]) };
    let long = TaskSpec { retention_ms: 2000, ..task(&[]) };
    let (by_input, responses) = (world.submit(short), world.submit(long));
    world.apply(ShardCommand::Cancel(by_input));
    let token = world.assign(responses, worker);
    world.apply(ShardCommand::CompleteOrDefer(responses, token, blob));
    let refers = |world: &World| world.ledger.refers_to(&Digest::of(b"shared"));
    assert_eq!(world.wait(SECOND).outcome(ShardCommand::Sweep), swept(0, 1));
    assert!(refers(&world), "a result still refers to it");
    assert_eq!(world.wait(SECOND).outcome(ShardCommand::Sweep), swept(0, 1));
    assert!(!refers(&world));
}

#[test]
fn finished_tasks_are_purged_early_over_byte_limit() {
    let limits = Limits { finished_bytes_max: 8, ..Limits::default() };
    let mut world = World::with(&Faults::none(), limits);
    let five = TaskSpec { input: text("12345"), ..task(&[]) };
    let [first, second] = [(); 2].map(|()| {
        let id = world.submit(five.clone());
        world.wait(SECOND).apply(ShardCommand::Cancel(id));
        id
    });
    assert_eq!(world.outcome(ShardCommand::Sweep), swept(0, 1));
    assert!(world.ledger.was_purged(first) && !world.ledger.was_purged(second));
}

#[test]
fn finished_tasks_are_purged_in_batches_over_count_limit() {
    let limits = Limits { finished_max: 3, ..Limits::default() };
    let mut world = World::with(&Faults::none(), limits);
    let extra = SWEEP_MAX + 5;
    world.repeat(extra + 3, |world| {
        let id = world.submit(task(&[]));
        world.apply(ShardCommand::Cancel(id));
    });
    assert_eq!(world.ledger.next_due(), Some(world.ledger.time()));
    let step = u32::try_from(SWEEP_MAX).expect("small");
    let first = Outcome::Swept { dead: 0, purged: step, more: true };
    assert_eq!(world.outcome(ShardCommand::Sweep), first);
    assert_eq!(world.outcome(ShardCommand::Sweep), swept(0, 5));
    assert_eq!(world.views().counts("default"), [(TaskState::Cancelled, 3)].into());
}

#[test]
fn task_pages_skip_nothing() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let mut wanted = Vec::new();
    for n in 0..23 {
        let queue = if n % 3 == 0 { "rare" } else { "default" }.to_owned();
        let id = world.submit(TaskSpec { queue, ..task(&[]) });
        if n % 2 == 0 {
            world.assign(id, worker);
        }
        wanted.push(id);
    }
    world.submit(TaskSpec { namespace: "other".to_owned(), ..task(&[]) });
    let list = |mut filter: TaskFilter| {
        let mut ids = Vec::new();
        loop {
            let page = world.views().tasks(&filter).expect("a page");
            assert!(page.tasks.len() <= 4);
            ids.extend(page.tasks.into_iter().map(|task| task.id));
            filter.cursor = page.cursor;
            if filter.cursor.is_none() {
                return ids;
            }
        }
    };
    let filter = TaskFilter { namespace: "default".to_owned(), limit: 4, ..TaskFilter::default() };
    assert_eq!(list(filter.clone()), wanted);
    let leased: Vec<_> = wanted.iter().copied().step_by(2).collect();
    assert_eq!(list(TaskFilter { state: Some(TaskState::Leased), ..filter.clone() }), leased);
    let rare: Vec<_> = wanted.iter().copied().step_by(3).collect();
    assert_eq!(list(TaskFilter { queue: Some("rare".to_owned()), ..filter.clone() }), rare);
    let forged = TaskFilter { cursor: Some("page two".to_owned()), ..filter };
    assert!(world.views().tasks(&forged).is_err());
    let counts = [(TaskState::Queued, 11), (TaskState::Leased, 12)].into();
    assert_eq!(world.views().counts("default"), counts);
    assert_eq!(world.ledger.namespaces().collect::<Vec<_>>(), ["default", "other"]);
}

#[test]
fn page_of_large_tasks_fits_in_frame() {
    let mut world = World::new();
    let input = Payload::Inline("x".repeat(60 << 10).into());
    let large = TaskSpec { input, ..task(&[]) };
    let wanted: Vec<_> = (0..70).map(|_| world.submit(large.clone())).collect();
    let mut filter = TaskFilter { limit: 100, ..TaskFilter::default() };
    let mut seen = Vec::new();
    loop {
        let page = world.views().tasks(&filter).expect("a page");
        let bytes = quorate_types::cbor::encode(&page).len();
        assert!(!page.tasks.is_empty() && bytes < FRAME_BYTES_MAX / 2, "{bytes} bytes");
        seen.extend(page.tasks.iter().map(|task| task.id));
        filter.cursor = page.cursor;
        if filter.cursor.is_none() {
            break;
        }
    }
    assert_eq!(seen, wanted, "each task appears once");
}

#[test]
fn full_table_evicts_from_its_largest_namespace_and_counts_that() {
    let by_count = Limits { finished_max: 3, ..Limits::default() };
    let by_bytes = Limits { finished_bytes_max: 10, ..Limits::default() };
    for limits in [by_count, by_bytes] {
        let mut world = World::with(&Faults::none(), limits);
        let all = ["quiet", "busy", "busy", "busy", "busy"].map(|namespace| {
            let spec = TaskSpec { namespace: namespace.into(), input: text("123"), ..task(&[]) };
            let id = world.submit(spec);
            world.wait(SECOND).apply(ShardCommand::Cancel(id));
            id
        });
        assert_eq!(world.outcome(ShardCommand::Sweep), swept(0, 2));
        assert_eq!(all.map(|id| world.ledger.was_purged(id)), [false, true, true, false, false]);
        world.wait(SECOND * 86_400).apply(ShardCommand::Sweep);
        world.restart();
        let evictions = world.ledger.shard.tasks().evictions().expect("evictions");
        assert_eq!((evictions.tasks, evictions.namespace.as_str()), (2, "busy"), "not expiries");
    }
}
