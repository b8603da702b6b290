//! Names that a URL's path cannot carry.

use quorate_types::problem::ProblemKind;
use serde_json::json;

use super::workflows::Api;
use crate::harness::TestCluster;

#[tokio::test(flavor = "multi_thread")]
async fn name_that_no_url_can_address_is_refused() {
    let cluster = TestCluster::of(1).await;
    let api = Api::at(&cluster, 0);
    let agent = api.register("work", 1).await;
    api.ok("POST /v1/tasks", json!({ "capabilities": ["work"] })).await;
    let (parent, token, _spec) = api.lease(&agent).await;
    let journal = format!("POST {parent}/journal");

    for name in ["/.", "/.."] {
        let sent = cluster.client.session("chat", name).send("hi").await;
        assert_eq!(sent.expect_err(name).kind(), Some(ProblemKind::Invalid));

        let turn = json!({ "capabilities": ["chat"], "session": name });
        let queued = json!({ "capabilities": ["chat"], "queue": name });
        let child = json!({ "token": token, "entries": [{ "name": "a", "child": queued }] });
        let worker =
            |swarm| json!({ "name": "w", "capabilities": ["a"], "slots": 1, "swarms": [swarm] });
        for (line, body) in [
            ("POST /v1/tasks", json!({ "tasks": [turn] })),
            ("POST /v1/tasks", turn),
            ("POST /v1/tasks", json!({ "capabilities": [name], "session": "a" })),
            ("POST /v1/schedules", json!({ "name": "a", "cron": "0 0 * * *", "task": queued })),
            ("POST /v1/tasks", queued),
            (journal.as_str(), child),
            ("POST /v1/agents", json!({ "name": name, "capabilities": ["a"], "slots": 1 })),
            ("POST /v1/agents", worker(name)),
            ("PUT /v1/deployments/a", json!({ "digest": "00".repeat(32), "swarms": [name] })),
            ("POST /v1/tokens", json!({ "name": name, "role": "viewer" })),
        ] {
            let (status, answer) = api.send(line, &body).await;
            assert_eq!(status, 400, "{line} {body}: {answer}");
            assert!(answer.to_string().contains("which a URL reads as"), "{line}: {answer}");
        }
    }
    assert_eq!(api.get("/v1/sessions").await["sessions"], json!([]));
}
