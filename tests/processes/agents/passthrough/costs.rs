//! Counts the HTTP requests that a proxy sends, and the blobs that a request's body leaves.

use quorate_types::http::Registration;
use quorate_types::problem::ProblemKind;
use quorate_types::routing::AgentProfile;
use quorate_types::{Digest, Payload};
use reqwest::Method;
use serde_json::{Value, json};

use super::lifecycle::open_stream;
use super::{request, send, served, status_and_text};
use crate::harness::{TestCluster, http, metric, until_async};

async fn requests_to(cluster: &TestCluster, method: &str, route: &str, status: u16) -> u64 {
    let labels = format!(r#"method="{method}",route="{route}",status="{status}""#);
    let sample = format!("quorate_api_request_seconds_count{{{labels}}}");
    metric(&cluster.client, &sample).await.unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_take_no_http_request_and_pass_a_stalled_response() {
    let cluster = TestCluster::of(1).await;
    let (mut mock, _proxy) = served(&cluster, "tokens", "");
    until_async("the proxy has opened its stream", async || {
        (requests_to(&cluster, "GET", "/v1/stream", 101).await > 0).then_some(())
    })
    .await;

    // This response has no end, and its caller reads nothing.
    let (mut endless, _unread) = open_stream(&cluster, &mut mock, "tokens").await;
    let flood = async {
        loop {
            endless.chunk(&"x".repeat(64 << 10)).await;
        }
    };
    let tokens = async {
        let (mut received, mut response) = open_stream(&cluster, &mut mock, "tokens").await;
        let before = requests_to(&cluster, "POST", "/v1/calls/{id}/response", 204).await;
        for token in (0..100).map(|nth| format!("token {nth}")) {
            received.chunk(&token).await;
            assert_eq!(response.chunk().await.expect("no cut").expect("a chunk"), token);
        }
        requests_to(&cluster, "POST", "/v1/calls/{id}/response", 204).await - before
    };

    let requests = tokio::select! {
        () = flood => unreachable!(),
        requests = tokens => requests,
    };
    assert_eq!(requests, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_with_a_large_image_store_no_blob() {
    let cluster = TestCluster::of(1).await;
    let (mut mock, _proxy) = served(&cluster, "vision", "");

    let mut body = vec![7; 2 << 20];
    for turn in 0..20 {
        body.push(turn);
        let sent = send(request(&cluster, Method::POST, "vision").body(body.clone()));
        let mut received = mock.next().await;
        assert!(received.body == body, "{} other bytes arrived", received.body.len());
        let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 4";
        received.write(&format!("{head}\r\n\r\nseen")).await;
        assert_eq!(status_and_text(sent).await, (200, "seen".to_owned()));

        let blob = cluster.client.get_blob(Digest::of(&body)).await;
        assert_eq!(blob.expect_err("no blob").kind(), Some(ProblemKind::NotFound));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_without_streamed_bodies_gets_a_blob() {
    let cluster = TestCluster::of(1).await;
    let profile = AgentProfile::new(Default::default(), None, true);
    let registration = Registration::new("older", ["upload"], 1);
    let agent = cluster.client.register_worker_with(&registration, &profile).await.expect("taken");
    let post = async |path: String, body: Value| {
        let post = http().post(format!("{}/v1/{path}", cluster.urls()[0]));
        let response = post.bearer_auth(cluster.token()).body(body.to_string()).send().await;
        response.expect("an answer").error_for_status().expect("accepted").text().await
    };

    let body = vec![7; 3 << 19];
    let sent = send(request(&cluster, Method::POST, "upload").body(body.clone()));
    let poll = json!({ "incarnation": agent.incarnation, "max": 1, "wait_ms": 30_000 });
    let work = post(format!("agents/{}/exchange", agent.id), poll).await.expect("a body");
    let call = serde_json::from_str::<Value>(&work).expect("JSON")["calls"][0].take();

    let input: Payload = serde_json::from_value(call["input"].clone()).expect("a payload");
    assert_eq!(input, Payload::Blob { digest: Digest::of(&body), size: 3 << 19 });
    assert_eq!(call["http"].get("streamed_bytes"), None);

    let id = call["id"].as_str().expect("an id");
    let part = json!({ "head": { "status": 200 }, "chunk": "stored", "end": true });
    post(format!("calls/{id}/response"), part).await.expect("no body");
    assert_eq!(status_and_text(sent).await, (200, "stored".to_owned()));
}
