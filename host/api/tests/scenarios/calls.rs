//! Calls and blobs over plain HTTP.

use quorate_api::ApiOptions;
use quorate_types::problem::ProblemKind;
use quorate_types::{Digest, RequestError};
use reqwest::Method;

use crate::server::{Server, TOKEN, json, problem};
use crate::toy::FakeNode;

#[tokio::test]
async fn buffered_reply_has_routing_headers() {
    let server = Server::open().await;
    let path = "/v1/call/echo?capability=rust&namespace=n&deadline_ms=900&idempotent=true&key=owl";
    let request = server.auth(Method::POST, path).header("content-type", "text/plain");
    let reply = request.body("hello").send().await.expect("response");
    assert_eq!(reply.status(), 200);
    for (name, value) in
        [("quorate-agent", "a3"), ("quorate-policy-epoch", "2"), ("quorate-attempts", "1")]
    {
        assert_eq!(reply.headers()[name], value, "{name}");
    }
    let trace = reply.headers()["quorate-trace"].to_str().expect("text").to_owned();
    assert_eq!(reply.text().await.expect("a body"), "hello");
    let call = server.toy.inside().calls[0].clone();
    assert_eq!(call.capabilities, ["echo", "rust"]);
    assert_eq!((call.namespace.as_str(), call.content_type.as_str()), ("n", "text/plain"));
    assert_eq!((call.deadline_ms, call.idempotent), (900, true));
    assert_eq!(call.key.as_deref(), Some("owl"));
    assert_eq!(call.trace.to_string(), trace);
}

#[tokio::test]
async fn streamed_reply_is_chunked_and_abort_is_visible() {
    let server = Server::open().await;
    let call = |capability: &str, body: &'static str| {
        let path = format!("/v1/call/{capability}?stream=true");
        server.auth(Method::POST, &path).body(body).send()
    };
    let mut reply = call("letters", "abc").await.expect("response");
    assert_eq!(reply.headers()["transfer-encoding"], "chunked");
    let mut whole = Vec::new();
    while let Some(part) = reply.chunk().await.expect("an intact stream") {
        whole.extend_from_slice(&part);
    }
    assert_eq!(whole, b"abc");
    let mut broken = call("broken", "half").await.expect("response");
    assert_eq!(broken.status(), 200, "it broke after its head");
    let mut end = broken.chunk().await;
    while matches!(end, Ok(Some(_))) {
        end = broken.chunk().await;
    }
    assert!(end.is_err(), "a cut reply must not look whole");
    let absent = call("nobody", "x").await.expect("response");
    problem(absent, ProblemKind::NotFound).await;
}

#[tokio::test]
async fn error_before_first_byte_keeps_status() {
    let server = Server::open().await;
    for stream in ["true", "false"] {
        server.toy.refuse(RequestError::Busy { what: "agent a3".to_owned(), retry_after_ms: 5 });
        let path = format!("/v1/call/echo?stream={stream}");
        let refused = server.auth(Method::POST, &path).send().await.expect("response");
        problem(refused, ProblemKind::Busy).await;
    }
    let broken = server.auth(Method::POST, "/v1/call/broken").body("x").send().await;
    let error = problem(broken.expect("response"), ProblemKind::Agent).await;
    assert_eq!(error.detail, "the agent failed: it trapped");
}

#[tokio::test]
async fn call_times_out_and_disconnect_cancels() {
    let server = Server::open().await;
    let late = server.auth(Method::POST, "/v1/call/silent?deadline_ms=1").send().await;
    problem(late.expect("response"), ProblemKind::Timeout).await;
    let waiting = server.auth(Method::POST, "/v1/call/silent?deadline_ms=300000").send();
    let waiting = tokio::spawn(waiting);
    server.toy.until(|inside| inside.calls.len() == 2).await;
    assert_eq!(server.toy.inside().calls_dropped, 1, "the first was dropped at its deadline");
    waiting.abort();
    server.toy.until(|inside| inside.calls_dropped == 2).await;
}

#[tokio::test]
async fn blob_is_addressed_by_content() {
    let server = Server::open().await;
    let put = server.auth(Method::PUT, "/v1/blobs").body("content").send().await;
    let stored = json(put.expect("response"), 201).await;
    let name = Digest::of(b"content").to_string();
    assert_eq!(stored, serde_json::json!({ "sha256": name, "size": 7 }));
    let path = format!("/v1/blobs/{name}");
    let got = server.auth(Method::GET, &path).send().await.expect("response");
    assert_eq!(got.headers()["etag"], format!("\"{name}\"").as_str());
    assert_eq!(got.text().await.expect("a body"), "content");
    let head = server.auth(Method::HEAD, &path).send().await.expect("response");
    assert_eq!(
        (head.status().as_u16(), &head.headers()["content-length"]),
        (200, &"7".parse().expect("ascii"))
    );
    let absent =
        server.auth(Method::GET, &format!("/v1/blobs/{}", Digest::of(b"other"))).send().await;
    problem(absent.expect("response"), ProblemKind::NotFound).await;
    let nonsense = server.auth(Method::GET, "/v1/blobs/abc").send().await.expect("response");
    problem(nonsense, ProblemKind::Invalid).await;
}

/// A 503 after the call has run would make its client run it again.
#[tokio::test]
async fn reply_as_events_is_served_when_streams_use_their_whole_budget() {
    // Streams may use seven of eight connections.
    let options = ApiOptions { connections_max: 8, ..ApiOptions::new(TOKEN) };
    let server = Server::with(FakeNode::default(), options).await;
    let mut watches = Vec::new();
    for _ in 0..7 {
        let watch = server.auth(Method::GET, "/v1/locks/app/k?watch=true").send().await;
        watches.push(watch.and_then(reqwest::Response::error_for_status).expect("a stream"));
    }
    let call = server.auth(Method::POST, "/v1/call/echo").header("quorate-reply", "events");
    let reply = call.body("hello").send().await.expect("response");
    assert_eq!(reply.status(), 200);
    assert!(reply.text().await.expect("events").contains("hello"));
}
