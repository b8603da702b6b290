//! Admission control: the requests that a full node refuses, and the client's reaction.

use std::time::Duration;

use quorate_client::{CallRequest, Client, ClientOptions};
use quorate_types::kv::key::group_of;
use quorate_types::problem::ProblemKind;
use quorate_types::{Digest, Request, RequestError, ShardLayout};
use reqwest::Method;
use serde_json::json;
use tokio::task::JoinSet;

use crate::native::{NAMESPACE, link};
use crate::server::{Server, TOKEN, json as body_of, problem};
use crate::toy::task;

#[tokio::test]
async fn full_node_refuses_writes_but_serves_probes_and_workers() {
    let server = Server::open().await;
    // Sixteen large writes fill the gate, and the node holds them.
    server.toy.act(|inside| inside.slow = true);
    let mut held = JoinSet::new();
    let put = |n| json!({ "put": { "key": format!("slow/{n}"), "value": "x".repeat(50_000) } });
    for _batch in 0..16 {
        let batch = json!({ "ops": [put(1), put(2), put(3)] });
        let request = server.auth(Method::POST, "/v1/kv:batch").json(&batch);
        held.spawn(request.header("quorate-deadline-ms", "300000").send());
    }
    server.toy.until(|inside| inside.asked.len() == 16).await;

    let refused = server.send("PUT /v1/kv/app/a", &[("quorate-deadline-ms", "20")], "x").await;
    assert_eq!(refused.status(), 429);
    assert_eq!(refused.headers()["retry-after"], "1");
    problem(refused, ProblemKind::Busy).await;
    let options = ClientOptions::new([server.url.clone()], Some(TOKEN.to_owned()));
    let hasty = Client::new(ClientOptions { timeout: Duration::from_secs(4), ..options });
    let session = hasty.expect("an address").connect_stream().await.expect("connected");
    let refused = session.put(NAMESPACE, "app/a", "x".into()).await.expect_err("refused");
    assert_eq!(refused.kind(), Some(ProblemKind::Busy), "{refused}");
    assert_eq!(server.toy.inside().asked.len(), 16, "a refused write never reaches the node");

    assert_eq!(server.send("GET /readyz", &[], "").await.status(), 200);
    let session = link(&server).await;
    session.grant(NAMESPACE, "app", Duration::from_secs(600)).await.expect("leases pass");
    server.register("w", &["echo"], 1).await;
    let id = session.submit(vec![task("echo", "x")]).await.expect("answered").remove(0);
    let poll = json!({ "incarnation": 1, "max": 1 });
    body_of(server.post("/v1/agents/1/leases", &poll).await, 200).await;
    let complete = format!("/v1/tasks/{}/complete", id.expect("submitted").id);
    assert_eq!(server.post(&complete, &json!({ "token": 1 })).await.status(), 204);
    let metrics = server.send("GET /metrics", &[], "").await.text().await.expect("text");
    assert!(metrics.contains("quorate_api_admission_refused_total{work=\"key_writes\"} 2\n"));

    server.toy.act(|inside| inside.slow = false);
    for response in held.join_all().await {
        assert_eq!(response.expect("a response").status(), 200);
    }
    assert_eq!(server.send("PUT /v1/kv/app/a", &[], "x").await.status(), 200);
}

#[tokio::test]
async fn writes_to_a_shard_without_a_leader_do_not_keep_out_other_writes() {
    let server = Server::open().await;
    let layout = ShardLayout::new(4).expect("a layout");
    let shard = |segment: &str| group_of(layout, "default", segment);
    server.toy.act(|inside| {
        inside.layout = layout;
        inside.leaderless = Some(shard("slow"));
    });

    // Sixteen large writes would fill the gate.
    let mut held = JoinSet::new();
    let put = |n| json!({ "put": { "key": format!("slow/{n}"), "value": "x".repeat(50_000) } });
    for _batch in 0..16 {
        let batch = json!({ "ops": [put(1), put(2), put(3)] });
        let request = server.auth(Method::POST, "/v1/kv:batch").json(&batch);
        held.spawn(request.header("quorate-deadline-ms", "300000").send());
    }
    server.toy.until(|inside| inside.asked.len() == 16).await;

    let healthy = (0..100).map(|n| format!("app{n}")).find(|it| shard(it) != shard("slow"));
    let line = format!("PUT /v1/kv/{}/a", healthy.expect("a segment of another shard"));
    assert_eq!(server.send(&line, &[], "x").await.status(), 200);
}

#[tokio::test]
async fn submissions_that_wait_for_blobs_do_not_keep_out_other_submissions() {
    let server = Server::open().await;
    server.toy.act(|inside| inside.stuck_blob_checks = Some(0));

    // Two such batches have all the tasks that the gate admits.
    let mut held = JoinSet::new();
    let remote = json!({ "capabilities": ["a"], "input": { "blob": Digest::of(b"x"), "size": 1 } });
    for _batch in 0..2 {
        let batch = json!({ "tasks": vec![remote.clone(); 512] });
        let request = server.auth(Method::POST, "/v1/tasks").json(&batch);
        held.spawn(request.header("quorate-deadline-ms", "300000").send());
    }
    server.toy.until(|inside| inside.stuck_blob_checks == Some(2)).await;

    let inline = json!({ "capabilities": ["a"], "input": "x" });
    assert_eq!(server.post("/v1/tasks", &inline).await.status(), 201);
}

#[tokio::test]
async fn session_repeats_busy_requests_after_the_pause() {
    let server = Server::open().await;
    let session = link(&server).await;
    let refuse = |retry_after_ms| {
        server.toy.refuse(RequestError::Busy { what: "the queue".to_owned(), retry_after_ms });
    };
    refuse(50);
    session.put(NAMESPACE, "app/a", "x".into()).await.expect("put");
    let asked = server.toy.inside().asked.clone();
    let [(first @ Request::Kv(_), first_ms), (second, second_ms)] = asked.as_slice() else {
        panic!("{asked:?}")
    };
    assert_eq!(first, second, "the retry has the same request id");
    assert!(second_ms + 50 <= *first_ms, "the pause counts against the deadline");

    refuse(1);
    assert!(session.submit(vec![task("echo", "x")]).await.expect("answered")[0].is_ok());
    refuse(1);
    let call = CallRequest::new("echo", "hello");
    assert_eq!(session.call(&call).await.expect("a reply").body, "hello");
    refuse(u64::MAX);
    assert_eq!(session.call(&call).await.expect_err("no time").kind(), Some(ProblemKind::Busy));
}
