//! A worker's exchanges and replies, and calls on the native stream.

use quorate_client::CallRequest;
use quorate_types::limits::{CALL_BYTES_MAX, INLINE_BYTES_MAX};
use quorate_types::problem::ProblemKind;
use quorate_types::worker::WorkerRequest;
use quorate_types::{Request, TaskId, Token};
use serde_json::{Value, json};

use crate::native::link;
use crate::server::{Server, json as body_of, problem};
use crate::toy::task;

/// A server whose worker holds this many leases, with the tokens 1, 2, and so on.
pub(crate) async fn with_leases(count: u64) -> Server {
    let server = Server::open().await;
    let worker = json!({ "name": "w", "capabilities": ["echo"], "slots": 100, "calls": true });
    body_of(server.post("/v1/agents", &worker).await, 201).await;
    let tasks: Vec<_> = (0..=count).map(|_| task("echo", "x")).collect();
    assert!(server.post("/v1/tasks", &json!({ "tasks": tasks })).await.status().is_success());
    exchange(&server, json!({ "incarnation": 1, "max": count })).await;
    server.toy.inside().asked.clear();
    server
}

async fn exchange(server: &Server, body: Value) -> Value {
    body_of(server.post("/v1/agents/1/exchange", &body).await, 200).await
}

fn statuses(receipts: &Value) -> Vec<u64> {
    let status = |receipt: &Value| {
        assert_eq!(receipt["accepted"], receipt["problem"].is_null());
        receipt["problem"]["status"].as_u64().unwrap_or(200)
    };
    receipts.as_array().expect("a list").iter().map(status).collect()
}

fn batch_sizes(server: &Server) -> Vec<usize> {
    let size = |(request, _deadline): &(Request, u64)| {
        let Request::Worker(WorkerRequest::Finish { attempts, .. }) = request else { return None };
        Some(attempts.len())
    };
    server.toy.inside().asked.iter().filter_map(size).collect()
}

#[tokio::test]
async fn bad_reports_cost_neither_the_others_nor_the_next_work() {
    let server = with_leases(4).await;
    let id = |sequence| TaskId::new(0, sequence);
    let missing = json!({ "blob": "07".repeat(32), "size": 1 });
    let results = json!([
        { "task": id(1), "token": 1, "result": "done" },
        { "task": id(2), "token": 2, "result": "x".repeat(INLINE_BYTES_MAX + 1) },
        { "task": id(2), "token": 2, "result": "both", "error": "both" },
        { "task": id(2), "token": 2, "result": missing },
        { "task": id(2), "token": 99 },
        { "task": TaskId::new(9, 1), "token": 1 },
        { "task": id(3), "token": 3, "error": "broken", "retry": false },
    ]);
    let replies = json!([{ "id": "c1-2-0", "result": "another worker's" }, { "id": "c1-1-0" }]);
    let body = json!({ "incarnation": 1, "results": results, "replies": replies, "holding": [4] });
    let answer = exchange(&server, body).await;
    assert_eq!(statuses(&answer["results"]), [200, 413, 400, 404, 409, 404, 200]);
    assert_eq!(statuses(&answer["replies"]), [409, 400]);
    assert_eq!(answer["leases"][0]["lease"]["task"], json!(id(5)));
    assert_eq!(batch_sizes(&server), [3]);
    let asked = server.toy.inside().asked.clone();
    assert!(asked.iter().any(|(request, _)| matches!(request, Request::Heartbeat(..))));
}

#[tokio::test]
async fn poll_names_the_reported_leases_and_ends_its_wait_after_a_refusal() {
    let server = with_leases(2).await;
    let first = TaskId::new(0, 1);
    for (token, status, requests) in [(99, 409, 3), (1, 200, 2)] {
        let results = json!([{ "task": first, "token": token }]);
        let body = json!({ "incarnation": 1, "results": results, "wait_ms": 5000 });
        assert_eq!(statuses(&exchange(&server, body).await["results"]), [status]);
        let asked = std::mem::take(&mut server.toy.inside().asked);
        let asked: Vec<_> = asked.into_iter().map(|(request, _deadline)| request).collect();
        assert_eq!(asked.len(), requests, "{asked:?}");
        assert!(matches!(asked[0], Request::Worker(WorkerRequest::Finish { .. })));
        let Request::Worker(WorkerRequest::Poll(poll)) = &asked[1] else { panic!("{asked:?}") };
        assert_eq!((poll.wait_ms, &poll.reported[..]), (5000, &[(first, Token(token))][..]));
        let ends_wait = |request| matches!(request, &Request::Worker(WorkerRequest::EndWait(_)));
        assert!(asked[2..].iter().all(ends_wait));
    }
}

#[tokio::test]
async fn large_results_are_split_and_long_lists_are_refused() {
    let server = with_leases(20).await;
    let result = "x".repeat(INLINE_BYTES_MAX);
    let report = |at| json!({ "task": TaskId::new(0, at), "token": at, "result": result });
    let results: Vec<_> = (1..=20).map(report).collect();
    let answer = exchange(&server, json!({ "incarnation": 1, "results": results, "max": 0 })).await;
    assert_eq!((statuses(&answer["results"]), &answer["leases"]), (vec![200; 20], &json!([])));
    assert_eq!(batch_sizes(&server), [16, 4]);

    let many = json!({ "incarnation": 1, "running": vec!["c1-1-0"; 1025] });
    problem(server.post("/v1/agents/1/exchange", &many).await, ProblemKind::Invalid).await;
    let large = json!({ "result": "x".repeat(CALL_BYTES_MAX + 1) });
    problem(server.post("/v1/calls/c1-1-0/reply", &large).await, ProblemKind::TooLarge).await;
}

#[tokio::test]
async fn stream_calls_overtake_each_other_and_are_cancelled_by_dropping() {
    let server = Server::open().await;
    let session = link(&server).await;
    let silent = CallRequest::new("silent", "");
    let echo = CallRequest { key: Some("k".to_owned()), ..CallRequest::new("letters", "hello") };
    let overtake = async {
        server.toy.until(|inside| inside.calls.len() == 1).await;
        session.call(&echo).await.expect("a reply")
    };
    tokio::select! {
        ended = session.call(&silent) => panic!("{ended:?}"),
        reply = overtake => assert_eq!(reply.body, "hello"),
    }
    server.toy.until(|inside| inside.calls_dropped == 1).await;
    assert_eq!(server.toy.inside().calls[1].key.as_deref(), Some("k"));
    let broken = session.call(&CallRequest::new("broken", "x")).await;
    assert_eq!(broken.expect_err("it trapped").kind(), Some(ProblemKind::Agent));
}
