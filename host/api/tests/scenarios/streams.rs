//! Event streams: ordering, resumption, compaction and limits.

use quorate_api::ApiOptions;
use quorate_types::problem::ProblemKind;
use reqwest::Method;
use serde_json::json;

use crate::server::{Server, SseReader, TOKEN, json as body_of, problem};
use crate::toy::FakeNode;

async fn events(server: &Server, query: &str, last: Option<&str>) -> reqwest::Response {
    let request = server.auth(Method::GET, &format!("/v1/events{query}"));
    let request = last.into_iter().fold(request, |r, last| r.header("last-event-id", last));
    request.send().await.expect("response")
}

async fn submit(server: &Server, queue: &str) {
    body_of(
        server.post("/v1/tasks", &json!({ "queue": queue, "capabilities": ["index"] })).await,
        201,
    )
    .await;
}

#[tokio::test]
async fn events_resume_after_last_id() {
    let server = Server::open().await;
    let mut live = SseReader::of(events(&server, "", None).await);
    for queue in ["a", "b", "c"] {
        submit(&server, queue).await;
    }
    let (first, event, data) = live.next().await.expect("the first");
    assert_eq!((event.as_str(), &data["task"]), ("task", &json!("t0000000000000001")));
    drop(live);
    for (query, last) in [
        (String::new(), Some(first.as_str())),
        (format!("?after={first}"), None),
        // A browser repeats its query, but its header is newer.
        ("?after=0-0.0".to_owned(), Some(first.as_str())),
    ] {
        let mut resumed = SseReader::of(events(&server, &query, last).await);
        let (_, _, second) = resumed.next().await.expect("the second");
        let (_, _, third) = resumed.next().await.expect("the third");
        assert_eq!(second["task"], "t0000000000000002", "{query}");
        assert_eq!(third["task"], "t0000000000000003", "{query}");
    }
}

#[tokio::test]
async fn compacted_revision_returns_gone() {
    let server = Server::open().await;
    submit(&server, "a").await;
    server.toy.inside().compacted = 1;
    let lost = events(&server, "?after=0-0.0", None).await;
    assert_eq!(lost.status(), 410);
    problem(lost, ProblemKind::Compacted).await;
    let nonsense = events(&server, "?after=yesterday", None).await;
    problem(nonsense, ProblemKind::Invalid).await;
}

#[tokio::test]
async fn stream_limit_is_enforced_and_released() {
    let options = ApiOptions { streams_max: 1, ..ApiOptions::new(TOKEN) };
    let server = Server::with(FakeNode::default(), options).await;
    let first = events(&server, "", None).await;
    let rejected = events(&server, "", None).await;
    assert_eq!(rejected.status(), 503);
    problem(rejected, ProblemKind::Busy).await;
    drop(first);
    // The server notices the disconnect at its next write, and is full until then.
    let freed = async {
        while events(&server, "", None).await.status() != 200 {
            submit(&server, "a").await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), freed).await.expect("given back");
}

#[tokio::test]
async fn shutdown_ends_streams_and_long_polls() {
    let server = Server::open().await;
    server.register("w", &["echo"], 1).await;
    let mut live = SseReader::of(events(&server, "", None).await);
    submit(&server, "a").await;
    assert!(live.next().await.is_some());
    let path = "/v1/tasks/t0000000000000001/watch";
    let mut watch = SseReader::of(server.auth(Method::GET, path).send().await.expect("response"));
    assert!(watch.next().await.is_some());
    let take = json!({ "incarnation": 1, "wait_ms": 200 });
    let polling = tokio::spawn(server.auth(Method::POST, "/v1/agents/1/leases").json(&take).send());
    server.toy.until(|inside| inside.asked.len() == 4).await;
    server.close().await;
    assert!(live.next().await.is_none(), "the stream ended in order");
    assert!(watch.next().await.is_none(), "the watch ended in order");
    let leases = polling.await.expect("no panic").expect("answered before shutdown");
    assert_eq!(body_of(leases, 200).await, json!({ "leases": [] }));
}
