//! A submission means the same on every transport, and at every node.

use quorate_client::GraphTask;
use quorate_types::http::{SubmitOutcome, SubmittedMany};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::view::Submitted;
use quorate_types::{Digest, Payload, TaskSpec};
use serde_json::{Value, json};

use crate::harness::{TestCluster, http, read_task, until_async, worker};

fn spec() -> TaskSpec {
    TaskSpec { capabilities: vec!["work".into()], ..TaskSpec::default() }
}

fn kinds(results: Vec<Result<Submitted, Box<Problem>>>) -> Vec<Option<ProblemKind>> {
    results.into_iter().map(|result| result.err().map(|problem| problem.kind)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn task_with_the_key_of_a_graph_is_a_conflict() {
    let cluster = TestCluster::of(1).await;
    let client = &cluster.client;
    let keyed = TaskSpec { idempotency_key: Some("nightly".into()), ..spec() };
    let graph = vec![GraphTask::new("a", keyed.clone()), GraphTask::new("b", spec()).after("a")];
    client.submit_graph(graph.clone()).await.expect("submitted");

    let conflict = Some(ProblemKind::Conflict);
    assert_eq!(client.submit(keyed.clone()).await.expect_err("a conflict").kind(), conflict);
    let batch = vec![keyed, spec()];
    assert_eq!(kinds(client.submit_many(batch.clone()).await.expect("answered")), [conflict, None]);
    let stream = client.connect_stream().await.expect("connected");
    assert_eq!(kinds(stream.submit(batch).await.expect("answered")), [conflict, None]);

    assert!(client.submit_graph(graph).await.expect("repeated").existed);
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_takes_and_refuses_the_same_inputs_as_http() {
    let cluster = TestCluster::sharded(1, 2).await;
    let client = &cluster.client;
    let stream = client.connect_stream().await.expect("connected");

    let stored = client.put_blob("stored".into()).await.expect("stored");
    let blob = |digest, size| TaskSpec { input: Payload::Blob { digest, size }, ..spec() };
    let blobs =
        vec![blob(Digest::of(b"missing"), 7), blob(stored.sha256, 6), blob(stored.sha256, 5)];
    let expected = [Some(ProblemKind::NotFound), None, Some(ProblemKind::Invalid)];
    assert_eq!(kinds(client.submit_many(blobs.clone()).await.expect("answered")), expected);
    assert_eq!(kinds(stream.submit(blobs).await.expect("answered")), expected);

    // Too much for one log entry, but the keys divide it between the shards.
    let large = |nth: u32| TaskSpec {
        input: Payload::Inline("x".repeat(60_000).into()),
        idempotency_key: Some(format!("large-{nth}")),
        ..spec()
    };
    let large: Vec<_> = (0..36).map(large).collect();
    assert_eq!(kinds(client.submit_many(large.clone()).await.expect("answered")), [None; 36]);
    assert_eq!(kinds(stream.submit(large).await.expect("answered")), [None; 36]);
}

/// A body of nearly 4 MiB, whose tasks exceed a frame once they have all their fields.
fn large_batch(label_value: impl Fn(usize) -> String) -> Value {
    let task = |nth| {
        let labels = (0..15).map(|label| (format!("label-{label}"), json!(label_value(nth))));
        json!({ "labels": serde_json::Map::from_iter(labels) })
    };
    json!({ "tasks": Vec::from_iter((0..1024).map(task)) })
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarding_node_answers_a_large_batch_as_the_leader_does() {
    let cluster = TestCluster::with_workers(1, &[worker(&[], Vec::new())]).await;
    let alike = large_batch(|_nth| "x".repeat(256));
    let distinct = large_batch(|nth| format!("{nth:0256}"));

    for url in cluster.urls() {
        let post = |body: &Value| {
            let request = http().post(format!("{url}/v1/tasks")).bearer_auth(cluster.token());
            request.header("quorate-deadline-ms", "30000").json(body).send()
        };
        // A worker node answers 503 until it has the cluster's state.
        let ready = async || post(&json!({})).await.ok().filter(|it| it.status().is_success());
        until_async("a node that takes tasks", ready).await;

        let response = post(&alike).await.expect("a response");
        assert_eq!(response.status(), 200, "{url}");
        let SubmittedMany { tasks } = response.json().await.expect("JSON");
        let SubmitOutcome::Submitted(last) = &tasks[1023] else { panic!("{:?}", tasks[1023]) };
        assert_eq!(read_task(&cluster.client, last.id).await.spec.labels.len(), 15);

        assert_eq!(post(&distinct).await.expect("a response").status(), 413, "{url}");
    }
}
