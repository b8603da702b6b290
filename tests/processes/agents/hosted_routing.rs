//! Hosted agents with HTTP pass-through, labels and metrics.

use std::fs;
use std::path::Path;

use quorate_types::Digest;
use quorate_types::problem::ProblemKind;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::guests::reporting_agent;
use crate::guests::wasi::Probe;
use crate::harness::{TestCluster, create_cluster, http, until_async, write_file};

/// Sends a request to the last node.
async fn send(env: &TestCluster, method: Method, path: &str, body: impl Into<String>) -> Response {
    let url = format!("{}{path}", env.urls().pop().expect("a node"));
    let request = http().request(method, url).bearer_auth(env.token()).header("x-a", "1");
    request.body(body.into()).send().await.expect("a response")
}

/// The only agent with this capability, as the last node shows it.
async fn agent_with(env: &TestCluster, capability: &str) -> Option<Value> {
    let response = send(env, Method::GET, &format!("/v1/agents?capability={capability}"), "").await;
    let listing: Value = serde_json::from_str(&response.text().await.ok()?).ok()?;
    listing["agents"].get(0).cloned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn hosted_handlers_take_http_requests_if_they_opt_in() {
    let create = |dir: &Path| {
        let cluster = create_cluster(dir, 3, Vec::new());
        let table = format!(
            "\n[[agent]]\nname = 'site'\nplugin = '{}'\ncapabilities = ['site']\n\
             passthrough = true\nlabels = {{ zone = 'a' }}\n",
            Probe::Handler.path().display()
        );
        let config = cluster.log_file(0).with_file_name("node.toml");
        let text = fs::read_to_string(&config).expect("a config") + &table;
        fs::write(config, text).expect("writable");
        cluster
    };
    let env = TestCluster::launch(create).await;
    let site = until_async("the agent registers", async || agent_with(&env, "site").await).await;
    assert_eq!((&site["labels"], &site["passthrough"]), (&json!({ "zone": "a" }), &json!(true)));

    let echo = send(&env, Method::PUT, "/v1/http/site/echo/a?b=c", "x".repeat(2_000_000)).await;
    assert_eq!(echo.headers()["echo-x-a"], "1");
    assert!(!echo.headers().contains_key("echo-authorization"));
    assert_eq!(echo.text().await.expect("a body"), "Method::Put /echo/a?b=c 2000000");
    let blob = env.client.get_blob(Digest::of("x".repeat(2_000_000).as_bytes())).await;
    assert_eq!(blob.expect_err("the body is not stored").kind(), Some(ProblemKind::NotFound));
    let large = send(&env, Method::POST, "/v1/http/site", "stream 9").await;
    assert_eq!(large.bytes().await.expect("a body").len(), 9 << 20);

    let refusal = ["`passthrough` needs a `wasi:http` handler"];
    env.exits("agent deploy dev-echo --passthrough", 2, &refusal);
    let file = write_file(env.dir(), "web.wasm", &Probe::Handler.bytes());
    env.run(&format!("agent deploy {file} --passthrough"));
    for status in [404, 500] {
        let response = send(&env, Method::POST, "/v1/http/web/", format!("status {status}")).await;
        assert_eq!(response.status(), status);
        assert_eq!(response.text().await.expect("a body"), format!("STATUS {status}"));
    }

    let trapped = send(&env, Method::POST, "/v1/http/web/", "panic before the head").await;
    assert_eq!(trapped.status(), 502);
    assert!(trapped.text().await.expect("a problem").contains("before the head"));
    env.exits("call web --input request", 0, &["/web "]);
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_change_without_a_restart_and_metrics_outlive_the_work() {
    let env = TestCluster::of(1).await;
    let file = write_file(env.dir(), "digger.wasm", &reporting_agent());
    env.exits(&format!("plugin run {file} --input queue"), 0, &["metrics [queue=5]"]);
    env.exits(&format!("agent deploy {file} --on a=1 --on a=2"), 2, &["two values"]);
    env.run(&format!("agent deploy {file} --no-grants --label zone=a"));
    env.run("call dig --input queue");
    let before = agent_with(&env, "dig").await.expect("a replica");
    assert_eq!(before["labels"], json!({ "zone": "a" }));

    let relabel = format!("agent deploy {file} --no-grants --label zone=b");
    env.exits(&relabel, 0, &["labels: zone=a -> zone=b"]);
    env.exits("agent deployments digger", 0, &["zone=b"]);
    let after = agent_with(&env, "dig").await.expect("a replica");
    assert_eq!(after["labels"], json!({ "zone": "b" }));
    assert_eq!((&after["id"], &after["incarnation"]), (&before["id"], &before["incarnation"]));

    // The agent is idle, so only its node can make the report younger.
    let mut oldest = 0;
    let repeated = until_async("the report is repeated", async || {
        let agent = agent_with(&env, "dig").await?;
        let age = agent["metrics_age_ms"].as_u64()?;
        oldest = oldest.max(age);
        (age + 500 < oldest).then_some(agent)
    });
    assert_eq!(repeated.await["metrics"], json!({ "queue": 5.0 }));
}
