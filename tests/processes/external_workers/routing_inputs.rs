//! The labels, weights, metrics, keys and costs that the Rust client and the CLI send.

use std::sync::atomic::{AtomicU32, Ordering};

use quorate_client::{CallOptions, CallRequest, Job, TaskRouting as _, Worker};
use quorate_types::http::DetailedDecisions;
use quorate_types::routing::hash_key;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{TaskSpec, TaskState};

use crate::harness::{TestCluster, assert_mentions, finished, http, until_async};

/// The key and the cost of each decision, oldest first.
async fn recorded_inputs(cluster: &TestCluster) -> Vec<(Option<u64>, Option<u32>)> {
    let url = format!("{}/v1/policies/balancer/decisions", cluster.urls()[0]);
    let response = http().get(url).bearer_auth(cluster.token()).send().await.expect("a response");
    let recorded: DetailedDecisions = response.json().await.expect("decisions");
    recorded.decisions.iter().map(|one| (one.inputs.key, one.inputs.cost)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn routing_inputs_reach_the_node() {
    let cluster = TestCluster::of(1).await;
    let client = &cluster.client;
    let reads = AtomicU32::new(0);
    let worker = Worker::new(client.clone())
        .label("zone", "a")
        .weight(3)
        .metrics(move || {
            assert!(reads.fetch_add(1, Ordering::Relaxed) > 0, "on purpose");
            [("queue", 4.0)]
        })
        .task("copy", |job: Job| async move { Ok(job.data) });
    tokio::spawn(worker.run_until(std::future::pending()));

    let reported = until_async("metrics, after the function has panicked once", async || {
        let info = client.agent_infos(&[], Linearizable).await.expect("a list").pop()?;
        (!info.routing.metrics.is_empty()).then_some(info.routing)
    });
    let routing = reported.await;
    assert_eq!(routing.labels["zone"], "a");
    assert_eq!(routing.weight, Some(3));
    assert_eq!(routing.metrics["queue"].get(), Some(4.0));

    let session = client.connect_stream().await.expect("a stream");
    let call = CallRequest { key: Some("k".to_owned()), ..CallRequest::new("copy", "hi") };
    let costing = |cost| CallOptions::default().label("tier", "gold").cost(cost);
    client.call_with(&call, &costing(1)).await.expect("a reply");
    session.call_with(&call, &costing(2)).await.expect("a reply");
    cluster.run("call copy -i hi --key k --label tier=gold --cost 3");

    let spec = TaskSpec { capabilities: vec!["copy".to_owned()], ..TaskSpec::default() };
    let task = client.submit(spec.with_routing_key("k").with_cost(4)).await.expect("accepted").id;
    assert_eq!(finished(client, task).await.state, TaskState::Completed);
    cluster.run("task submit -c copy -i hi --routing-key k --cost 5 --wait");

    let expected: Vec<_> = (1..=5).map(|cost| (Some(hash_key("k")), Some(cost))).collect();
    assert_eq!(recorded_inputs(&cluster).await, expected);

    // The default policy reads no label, so a refusal shows that each transport carries them.
    let long = "x".repeat(257);
    let too_long = CallOptions::default().label("tier", &long);
    let refusals =
        [client.call_with(&call, &too_long).await, session.call_with(&call, &too_long).await];
    for refusal in refusals {
        assert_mentions(&refusal.expect_err("too long").to_string(), &["label `tier`"]);
    }
    cluster.exits(&format!("call copy -i hi --label tier={long}"), 2, &["label `tier`"]);
}
