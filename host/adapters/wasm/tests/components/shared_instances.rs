//! The attempts of a worker from source that share an instance, and those that must not.
//!
//! Attempts that must share need a paused clock, because the pool adds an instance after any stall.

use quorate_types::{Payload, TaskId};
use quorate_wasm::{AgentFault, AgentHost, AgentLimits, Grants, Level};

use crate::guests::source::Act;
use crate::guests::source::Act::{
    Await, AwaitAll, AwaitStart, AwaitStop, Block, Finish, Grow, Log, Overreach, Send, Spin, Trap,
};
use crate::source_worker::{SECRET, Worker};

const REPORT_FIRST: Act<'_> =
    Send(r#"[[0, "seen"], [1, {"progress": {"done_ppm": 1, "note": ""}}]]"#, "");
const REPORT_SECOND: Act<'_> =
    Send(r#"[[0, "seen"], [2, {"progress": {"done_ppm": 1, "note": ""}}]]"#, "");
const RETURN_SECOND: Act<'_> =
    Send(r#"[[0, "seen"], [2, {"return": {"result": [0, 4]}}], [2, "end"]]"#, "gold");
/// The core ignores the commands for a job that it does not have.
const RETURN_BOTH: Act<'_> = Send(
    r#"[[0, "seen"], [1, {"return": {"result": [0, 4]}}], [1, "end"],
        [2, {"return": {"result": [4, 8]}}], [2, "end"]]"#,
    "goldiron",
);

const DONE: Result<Payload, AgentFault> = Ok(Payload::Inline(bytes::Bytes::new()));

/// A host whose instances have 100 pages of memory for each attempt, and may compute for 20 ms.
fn small_host() -> AgentHost {
    let limits = AgentLimits {
        memory_bytes_default: 100 << 16,
        busy_slices_max: 20,
        ..AgentLimits::interpreted()
    };
    AgentHost::new(limits, None).unwrap()
}

fn is_interrupted(outcome: &Result<Payload, AgentFault>) -> bool {
    matches!(outcome, Err(AgentFault::Interrupted(_)))
}

#[tokio::test(start_paused = true)]
async fn attempts_share_an_instance_and_get_their_own_outcomes() {
    let worker = Worker::new(&[Await, RETURN_BOTH, Finish], Grants::NONE);
    let [first, second] = [worker.call(), worker.call()];

    assert_eq!(first.outcome().await, Ok(Payload::Inline("gold".into())));
    assert_eq!(second.outcome().await, Ok(Payload::Inline("iron".into())));
    assert_eq!(worker.instances(), 1);
}

#[tokio::test(start_paused = true)]
async fn busy_instance_takes_a_later_attempt() {
    let script = [Await, REPORT_FIRST, AwaitStart(2), RETURN_SECOND, Block];
    let worker = Worker::new(&script, Grants::NONE);
    let _first = worker.task(1);
    worker.node.has_requests(1).await;

    let _second = worker.task(2);
    worker.node.has_requests(2).await;

    assert!(worker.ending().starts_with("Finish"), "{}", worker.ending());
    assert_eq!(worker.instances(), 1);
}

#[tokio::test]
async fn blocked_instance_gets_no_new_attempt() {
    let worker = Worker::new(&[Await, REPORT_FIRST, Block], Grants::NONE);
    let _first = worker.task(1);
    worker.node.has_requests(1).await;

    let _second = worker.task(2);
    worker.node.has_requests(2).await;

    assert_eq!(worker.instances(), 2);
}

#[tokio::test]
async fn isolated_capability_gets_an_instance_for_each_attempt() {
    let worker = Worker::new(&[Await, REPORT_FIRST, AwaitAll], Grants::NONE);
    let _attempts = [worker.task_of(1, "hermit"), worker.task_of(2, "hermit"), worker.task(3)];

    worker.node.has_requests(3).await;
    assert_eq!(worker.instances(), 3);
}

#[tokio::test(start_paused = true)]
async fn cancel_leaves_the_other_attempt_running() {
    let end_first = Send(r#"[[1, "end"]]"#, "");
    let script = [Await, REPORT_FIRST, AwaitStop(1), end_first, RETURN_SECOND, Finish];
    let worker = Worker::new(&script, Grants::NONE);
    let mut cancelled = worker.task(1);
    let other = worker.call();

    worker.node.has_requests(1).await;
    cancelled.cancel();

    assert_eq!(cancelled.outcome().await, DONE);
    assert_eq!(other.outcome().await, Ok(Payload::Inline("gold".into())));
    assert_eq!(worker.instances(), 1);
}

#[tokio::test(start_paused = true)]
async fn handler_that_ignores_its_cancel_retires_the_instance_without_harming_another() {
    let end_second = Send(r#"[[2, "end"]]"#, "");
    let script = [Await, REPORT_FIRST, AwaitStop(2), end_second, AwaitAll];
    let worker = Worker::new(&script, Grants::NONE);
    let mut stuck = worker.task(1);
    let mut other = worker.task(2);
    worker.node.has_requests(1).await;

    stuck.cancel();
    assert_eq!(stuck.outcome().await, DONE);
    let _later = worker.task(3);
    worker.node.has_requests(2).await;
    assert_eq!(worker.instances(), 2);

    other.cancel();
    assert_eq!(other.outcome().await, DONE);
    let blamed: Vec<_> = worker.node.task_lines.lock().iter().map(|line| line.0).collect();
    assert_eq!(blamed, [TaskId(1)]);
}

#[tokio::test(start_paused = true)]
async fn trap_charges_no_task_until_it_fails_alone() {
    let worker = Worker::new(&[Await, Trap], Grants::NONE);

    let [first, second, call] = [worker.task(1), worker.task(2), worker.call()];
    assert!(is_interrupted(&first.outcome().await));
    assert!(is_interrupted(&second.outcome().await));
    assert!(matches!(call.outcome().await, Err(AgentFault::Failed(_))));

    for retry in [worker.task(1), worker.task(2)] {
        let Err(AgentFault::Failed(reason)) = retry.outcome().await else { panic!("not charged") };
        assert!(reason.contains("unreachable"), "{reason}");
    }
    assert_eq!(worker.instances(), 3);
}

#[tokio::test(start_paused = true)]
async fn crash_shows_a_caller_nothing_of_an_attempt_that_has_ended() {
    let return_first = Send(r#"[[1, {"return": {"result": [0, 0]}}], [1, "end"]]"#, "");
    let end_second = Send(r#"[[2, "end"]]"#, "");
    let secret = Log("", "card 4242");
    let script = [Await, secret, return_first, REPORT_SECOND, AwaitStop(2), end_second, Trap];
    let worker = Worker::new(&script, Grants::ALL);
    let [first, mut second, third] = [worker.call(), worker.task(1), worker.call()];

    assert_eq!(first.outcome().await, DONE);
    worker.node.has_requests(1).await;
    second.cancel();

    let reason = third.outcome().await.unwrap_err().to_string();
    assert!(reason.contains("several attempts") && !reason.contains("4242"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn instance_that_has_reached_its_memory_limit_takes_no_more_attempts() {
    let host = small_host();
    let worker = Worker::on(&host, &[Await, Overreach, REPORT_FIRST, AwaitAll], Grants::NONE);
    let _first = worker.task(1);
    worker.node.has_requests(1).await;

    let _second = worker.task(2);
    worker.node.has_requests(2).await;
    assert_eq!(worker.instances(), 2);
}

#[tokio::test(start_paused = true)]
async fn endless_loop_interrupts_a_shared_instance() {
    let host = small_host();
    let worker = Worker::on(&host, &[Await, Spin], Grants::NONE);

    for attempt in [worker.task(1), worker.task(2)] {
        assert!(is_interrupted(&attempt.outcome().await));
    }
}

#[tokio::test(start_paused = true)]
async fn memory_limit_scales_with_the_attempts() {
    let host = small_host();
    let script = [Await, Grow(150), RETURN_BOTH, Finish];

    let shared = Worker::on(&host, &script, Grants::NONE);
    for attempt in [shared.task(1), shared.task(2)] {
        assert_eq!(attempt.outcome().await, DONE);
    }

    let alone = Worker::on(&host, &script, Grants::NONE);
    let Err(AgentFault::Failed(reason)) = alone.task(1).outcome().await else { panic!("it fits") };
    assert!(reason.contains("reached its memory limit of 6 MiB"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn exhausted_memory_interrupts_a_shared_instance() {
    let host = small_host();
    let worker = Worker::on(&host, &[Await, Grow(120), Grow(120)], Grants::NONE);

    for attempt in [worker.task(1), worker.task(2)] {
        assert!(is_interrupted(&attempt.outcome().await));
    }
}

#[tokio::test]
async fn log_line_has_its_level_and_its_task_but_no_secret() {
    let id = TaskId(2).to_string();
    let text = format!("the key is {SECRET}");
    let worker = Worker::new(&[Await, Log(&id, &text), RETURN_BOTH, Finish], Grants::ALL);

    assert_eq!(worker.task(2).outcome().await, DONE);
    let expected = (TaskId(2), Level::Error, "the key is [redacted]".to_owned());
    assert_eq!(*worker.node.task_lines.lock(), [expected]);
}
