//! One trace ID follows a request from the API through the log and the routing decision to the
//! plugin, as the logs of real nodes show.

use std::path::PathBuf;

use crate::guests;
use crate::harness::{
    self, Program, agent, client, create_cluster, leader_index, log_lines, until,
};
use reqwest::header::CONTENT_TYPE;
use serde_json::{Value, json};

const TASK_TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CALL_TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// An agent that logs and returns its name.
const LOGS_NAME: &str = "(call $log (i32.const 1) (i32.const 64) (i32.const 6))
    (call $inline (i32.const 64) (i32.const 6))";

/// A running cluster of three whose nodes log everything.
struct Traced {
    logs: Vec<PathBuf>,
    urls: Vec<String>,
    token: String,
    _dev: Program,
    _dir: tempfile::TempDir,
}

impl Traced {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let plugin = dir.path().join("digger.wasm");
        std::fs::write(&plugin, guests::agent(&["log"], LOGS_NAME)).expect("writable");
        // Only the third node hosts an agent, so that routing leads to another node.
        let digger = agent("digger", plugin.to_str().expect("UTF-8"), 4);
        let laid = create_cluster(dir.path(), 3, vec![Vec::new(), Vec::new(), vec![digger]]);
        let (token, data) = (laid.token().to_owned(), dir.path().display().to_string());
        let context = dir.path().join("context.json").display().to_string();
        let variables = [("QUORATE_LOG", "info,quorate=debug"), ("QUORATE_CONTEXT", &context)];
        let arguments = ["dev", "--nodes", "3", "--data", &data, "-o", "json"];
        let mut dev = Program::start(&arguments, dir.path().join("dev.log"), &variables);
        dev.first_json();
        let logs = (0..3).map(|at| laid.log_file(at).to_owned()).collect();
        Self { logs, urls: laid.urls(), token, _dev: dev, _dir: dir }
    }

    /// Sends a POST with this `traceparent` to a node.
    async fn post(&self, node: usize, path: &str, trace: &str, body: Value) -> reqwest::Response {
        let response = harness::http()
            .post(format!("{}{path}", self.urls[node]))
            .bearer_auth(&self.token)
            .header("traceparent", format!("00-{trace}-b7ad6b7169203331-01"))
            .header(CONTENT_TYPE, "application/json")
            .body(body.to_string())
            .send()
            .await
            .expect("an answer");
        assert!(response.status().is_success(), "{}", response.status());
        response
    }

    /// Waits for a node to log a line with this trace, target and message.
    #[track_caller]
    fn wait_for_log(&self, node: usize, trace: &str, target: &str, message: &str) -> Value {
        until(&format!("node {node} logs `{message}` of {target} under {trace}"), || {
            log_lines(&self.logs[node]).into_iter().find(|line| {
                line["target"].as_str().is_some_and(|found| found.starts_with(target))
                    && line["fields"]["message"] == message
                    && traces(line).contains(&trace)
            })
        })
    }
}

/// The trace IDs of a log line and of its enclosing spans.
fn traces(line: &Value) -> Vec<&str> {
    let spans = line["spans"].as_array().into_iter().flatten();
    let places = spans.chain([&line["fields"], &line["span"]]);
    places.filter_map(|index| index["trace"].as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_id_propagates_from_api_to_plugin() {
    let cluster = Traced::start();
    let everyone = client(cluster.urls.clone(), &cluster.token);
    let leads = leader_index(&everyone).await;
    let (first, hosts) = (if leads == 0 { 1 } else { 0 }, 2);

    let spec = json!({ "capabilities": ["dig"], "idempotency_key": "one" });
    cluster.post(first, "/v1/tasks", TASK_TRACE, spec).await;
    cluster.wait_for_log(first, TASK_TRACE, "quorate_api", "answered");
    let placed = cluster.wait_for_log(leads, TASK_TRACE, "quorate_kernel", "task placed");
    assert_eq!(placed["fields"]["policy"], "peak-ewma");
    assert_eq!(placed["fields"]["policy_epoch"], 0);
    cluster.wait_for_log(leads, TASK_TRACE, "quorate_kernel", "submission proposed");
    for node in 0..3 {
        cluster.wait_for_log(node, TASK_TRACE, "quorate_runtime", "applied");
    }
    cluster.wait_for_log(hosts, TASK_TRACE, "quorate_wasm", "work begins");
    cluster.wait_for_log(hosts, TASK_TRACE, "quorate::agent", "digger");
    cluster.wait_for_log(hosts, TASK_TRACE, "quorate_wasm", "work ended");

    let output = cluster.post(first, "/v1/call/dig", CALL_TRACE, json!({})).await;
    assert_eq!(output.text().await.expect("whole"), "digger");
    cluster.wait_for_log(first, CALL_TRACE, "quorate_api", "answered");
    let routed = cluster.wait_for_log(first, CALL_TRACE, "quorate_dispatch", "call routed");
    assert_eq!(routed["fields"]["node"], "n3");
    assert_eq!(routed["fields"]["policy_epoch"], 0);
    cluster.wait_for_log(hosts, CALL_TRACE, "quorate_wasm", "work begins");
    cluster.wait_for_log(hosts, CALL_TRACE, "quorate::agent", "digger");
    for node in 0..3 {
        let logged = log_lines(&cluster.logs[node]);
        let both =
            logged.iter().find(|line| traces(line).iter().any(|trace| *trace != traces(line)[0]));
        assert_eq!(both, None, "no line belongs to two traces");
    }
}
