//! The credential of a scraper.

use quorate_types::access::{hash_call_secret, hash_metrics_secret, hash_secret};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::workflows::Api;
use crate::harness::{TestCluster, assert_mentions, http, worker};

#[tokio::test(flavor = "multi_thread")]
async fn metrics_token_reads_only_metrics() {
    let cluster = TestCluster::with_workers(1, &[worker(&[], Vec::new())]).await;
    let admin = Api::at(&cluster, 0);
    let created = block_in_place(|| cluster.run("token create prometheus --metrics-only -o jsonl"));
    let created = created.lines().find(|line| line.starts_with('{')).expect("a token");
    let created: Value = serde_json::from_str(created).expect("JSON");
    let token = created["token"].as_str().expect("a secret");
    let urls = cluster.urls();
    let status = async |url: &str, method: &str, path: &str| {
        let request = http().request(method.parse().expect("a method"), format!("{url}{path}"));
        request.bearer_auth(token).send().await.expect("an answer").status().as_u16()
    };

    for url in &urls {
        assert_eq!(status(url, "GET", "/metrics").await, 200);
        assert_eq!(status(url, "GET", "/metrics?scope=cluster").await, 200);
    }
    for route in admin.get("/v1").await["routes"].as_array().expect("routes") {
        let method = route["method"].as_str().expect("a method");
        let path = route["path"].as_str().expect("a path").replace(['{', '}'], "");
        if !route["role"].is_null() && path != "/metrics" {
            assert_eq!(status(&urls[0], method, &path).await, 403, "{method} {path}");
        }
    }
    for path in ["/mcp", "/v1/http/GET%20%2Fmetrics/", "/v1/call/GET%20%2Fmetrics"] {
        assert_eq!(status(&urls[0], "POST", path).await, 403, "{path}");
    }

    // A node of an earlier release looks the token up under these hashes, and must miss it.
    let secret = token.as_bytes();
    assert!(
        ![hash_secret(secret), hash_call_secret(secret)].contains(&hash_metrics_secret(secret))
    );

    let listed = admin.get("/v1/tokens").await["tokens"][0].take();
    assert_eq!((&listed["metrics_only"], &listed["call_only"]), (&json!(true), &Value::Null));
    assert_mentions(&block_in_place(|| cluster.run("token ls -o table")), &["metrics-only"]);

    for body in [
        json!({ "name": "a", "metrics_only": true, "role": "viewer" }),
        json!({ "name": "a", "metrics_only": true, "namespaces": ["team"] }),
        json!({ "name": "a", "call_only": ["GET /metrics"] }),
    ] {
        assert_eq!(admin.send("POST /v1/tokens", &body).await.0, 400, "{body}");
    }

    admin.ok("DELETE /v1/tokens/prometheus", Value::Null).await;
    assert_eq!(status(&urls[0], "GET", "/metrics").await, 401);
}
