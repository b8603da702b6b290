//! An external worker's step meets a namespace's cap on blobs.

use serde_json::json;

use super::workflows::Api;
use crate::harness::{TestCluster, until_async};

#[tokio::test(flavor = "multi_thread")]
async fn refused_step_is_reported_and_is_recorded_once_its_worker_drains() {
    let cluster = TestCluster::of(3).await;
    cluster.run("quota set cap --max-blob-bytes 1");

    let api = Api::at(&cluster, 2);
    let worker = api.register("report", 1).await;
    let spec = json!({ "capabilities": ["report"], "timeouts": { "heartbeat_ms": 600_000 } });
    api.ok("POST /v1/tasks", spec).await;
    let (task, token, _spec) = api.lease(&worker).await;

    let blob = cluster.client.put_blob(vec![7; 100_000].into()).await.expect("stored");
    let value = json!({ "blob": blob.sha256, "size": blob.size });
    let entry = json!({ "name": "render", "value": value });
    let body = json!({ "token": token, "entries": [entry] });
    let write = async || api.send(&format!("POST {task}/journal"), &body).await;

    for node in 0..3 {
        until_async("a finding", async || {
            let (status, problem) = write().await;
            assert_eq!(status, 507, "{problem}");
            let diagnosis = Api::at(&cluster, node).get("/v1/cluster/diagnosis?quick=true").await;
            diagnosis.to_string().contains("the bytes of blobs").then_some(())
        })
        .await;
    }

    // The leader hears of the drain with a delay.
    let poll = json!({
        "incarnation": worker["incarnation"], "max": 1, "wait_ms": 200, "max_leases": 0, "max_calls": 0,
    });
    until_async("the step's record", async || {
        api.ok(&format!("POST /v1/agents/{}/exchange", worker["id"]), poll.clone()).await;
        (write().await.0 == 200).then_some(())
    })
    .await;
    assert_eq!(api.get(&format!("{task}/journal")).await["entries"][0]["value"], value);
}
