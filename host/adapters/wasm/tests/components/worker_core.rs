//! The interface `quorate:worker/core`, with a scripted guest and a node that accepts everything.

use quorate_types::Payload;
use quorate_types::http::TaskReport;
use quorate_types::worker_stream::WorkRequest;
use quorate_wasm::{AgentFault, Grant, Grants};

use crate::guests::source::Act;
use crate::guests::source::Act::{Await, AwaitStop, Configure, Finish, Flood, Send};
use crate::source_worker::{SECRET, Worker, grant};

const RETURN: Act<'_> =
    Send(r#"[[0, "seen"], [1, {"return": {"result": [0, 4]}}], [1, "end"]]"#, "gold");
const END: Act<'_> = Send(r#"[[0, "seen"], [1, "end"]]"#, "");
const SLEEP: Act<'_> = Send(
    r#"[[0, "seen"], [1, {"ask": {"name": "nap", "entry": {"sleep": 9000}}}],
        [1, {"wait": {"request": 1, "operations": [0]}}], [1, "quiet"]]"#,
    "",
);

#[tokio::test]
async fn result_of_a_task_goes_to_the_node_and_a_reply_to_the_caller() {
    let worker = Worker::new(&[Await, RETURN, Finish], Grants::NONE);
    assert_eq!(worker.task(7).outcome().await, Ok(Payload::default()));
    assert_eq!(worker.pool.idle_count(), 1);

    let requests = worker.node.requests.lock().clone();
    let [WorkRequest::Finish(finish)] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!(
        finish.report,
        TaskReport::new(&grant(7, "dig").lease, Ok(Payload::Inline("gold".into())))
    );

    let worker = Worker::new(&[Await, RETURN, Finish], Grants::NONE);
    assert_eq!(worker.call().outcome().await, Ok(Payload::Inline("gold".into())));
    assert_eq!(*worker.node.requests.lock(), []);
}

#[tokio::test]
async fn failure_loses_its_secret() {
    let raise = r#"[[0, "seen"], [1, {"return": {"failure":
        {"kind": "permanent", "summary": "bad key hunter2"}}}], [1, "end"]]"#;
    let worker = Worker::new(&[Await, Send(raise, ""), Finish], Grants::ALL);

    worker.task(7).outcome().await.unwrap();
    assert!(worker.ending().contains("bad key [redacted]"), "{}", worker.ending());
    assert!(!worker.ending().contains(SECRET));
}

#[tokio::test]
async fn journal_needs_its_grant() {
    let script = [Await, SLEEP, AwaitStop(1), END, Finish];

    let granted = Worker::new(&script, Grants::from_iter([Grant::Journal]));
    granted.task(7).outcome().await.unwrap();
    assert!(granted.ending().starts_with("Write"), "{}", granted.ending());

    let refused = Worker::new(&script, Grants::NONE);
    refused.task(7).outcome().await.unwrap();
    assert_eq!(refused.node.requests.lock().len(), 1);
    assert!(refused.ending().contains("needs the grant `journal`"), "{}", refused.ending());
}

#[tokio::test]
async fn cancel_wakes_the_guest_and_keeps_its_instance() {
    let report = Send(r#"[[0, "seen"], [1, {"progress": {"done_ppm": 1, "note": ""}}]]"#, "");
    let worker = Worker::new(&[Await, report, AwaitStop(1), END, Finish], Grants::ALL);
    let mut attempt = worker.task(7);

    worker.node.has_requests(1).await;
    attempt.cancel();

    assert_eq!(attempt.outcome().await, Ok(Payload::default()));
    assert_eq!(worker.pool.idle_count(), 1);
    assert!(worker.ending().starts_with("Progress"), "{}", worker.ending());
}

#[tokio::test]
async fn misuse_fails_the_attempt_and_drops_the_instance() {
    let check = r#"[[0, {"check": {"request": 1, "task": {}, "timeout_ms": 1}}]]"#;

    for (misuse, reason) in [
        (&[Send("[[1, 2", "")][..], "batch"),
        (&[Send(check, "")], "refuses a command"),
        (&[Configure], "`configure` twice"),
        (&[], "returned before the end of its job"),
    ] {
        let worker = Worker::new(&[&[Await], misuse].concat(), Grants::ALL);

        let Err(AgentFault::Failed(message)) = worker.task(7).outcome().await else {
            panic!("{reason}")
        };
        assert!(message.contains(reason), "{message}");
        assert_eq!(worker.pool.idle_count(), 0);
        assert_eq!(*worker.node.requests.lock(), []);
    }
}

#[tokio::test]
async fn job_that_makes_the_host_hold_too_much_fails() {
    let spawn = r#"[[1, {"ask": {"name": "??",
        "entry": {"child": {"task": {}, "input": [0, 1048576]}}}}]]"#;
    let worker = Worker::new(&[Await, Flood(spawn), END, Finish], Grants::ALL);

    worker.task(7).outcome().await.unwrap();
    assert_eq!(worker.node.requests.lock().len(), 1);
    assert!(worker.ending().contains("more than 128 MiB"), "{}", worker.ending());
}
