//! The workflow protocol on real nodes, over plain HTTP.

use serde_json::{Value, json};

use crate::harness::{TestCluster, http, start_all, until_async, worker};

/// Requests to one node with one token.
pub(super) struct Api {
    http: reqwest::Client,
    url: String,
    token: String,
}

impl Api {
    pub(super) fn at(cluster: &TestCluster, node: usize) -> Self {
        Self { http: http(), url: cluster.urls().remove(node), token: cluster.token().to_owned() }
    }

    /// Repeats the request during an election.
    pub(super) async fn send(&self, line: &str, body: &Value) -> (u16, Value) {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        until_async(line, async || {
            let url = format!("{}{path}", self.url);
            let request = self.http.request(method.parse().expect("a method"), url);
            let request = request.bearer_auth(&self.token).header("quorate-deadline-ms", "50000");
            let request = request.header("accept", "application/json, text/event-stream");
            let request = if body.is_null() { request } else { request.json(body) };
            let response = request.send().await.expect("the node answers");
            let status = response.status().as_u16();
            let body = response.json().await.unwrap_or_default();
            (status != 503).then_some((status, body))
        })
        .await
    }

    pub(super) async fn ok(&self, line: &str, body: Value) -> Value {
        let (status, answer) = self.send(line, &body).await;
        assert!(status < 300, "{line}: {answer}");
        answer
    }

    pub(super) async fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null).await
    }

    pub(super) async fn register(&self, capability: &str, slots: u32) -> Value {
        let name = format!("{capability}-worker");
        let body = json!({ "name": name, "capabilities": [capability], "slots": slots });
        self.ok("POST /v1/agents", body).await
    }

    async fn leases(&self, agent: &Value, max: u32) -> Vec<Value> {
        let line = format!("POST /v1/agents/{}/leases", agent["id"]);
        let poll = json!({ "incarnation": agent["incarnation"], "max": max, "wait_ms": 1000 });
        until_async("a lease", async || {
            let leases = self.ok(&line, poll.clone()).await["leases"].take();
            leases.as_array().filter(|leases| !leases.is_empty()).cloned()
        })
        .await
    }

    /// Returns the path of a leased task, its token and its spec.
    pub(super) async fn lease(&self, agent: &Value) -> (String, Value, Value) {
        let mut grant = self.leases(agent, 1).await.remove(0);
        (path_of(&grant["lease"]["task"]), grant["lease"]["token"].take(), grant["spec"].take())
    }

    async fn tool(&self, name: &str, arguments: Value) -> Value {
        let params = json!({ "name": name, "arguments": arguments });
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        self.ok("POST /mcp", call).await["result"]["structuredContent"].take()
    }
}

fn path_of(id: &Value) -> String {
    format!("/v1/tasks/{}", id.as_str().expect("an id"))
}

#[tokio::test(flavor = "multi_thread")]
async fn one_slot_at_a_worker_node_runs_a_parent_and_its_child() {
    let cluster = TestCluster::with_workers(1, &[worker(&[], Vec::new())]).await;
    let api = Api::at(&cluster, 1);
    let agent = api.register("work", 1).await;
    let spec = json!({ "capabilities": ["work"], "queue": "orders", "priority": 7 });
    let id = api.ok("POST /v1/tasks", spec).await["id"].take();
    let (parent, token, spec) = api.lease(&agent).await;
    let entries = json!([
        { "name": "charge", "value": "receipt" },
        { "name": "ship", "child": { "capabilities": ["work"], "input": "book" } },
        { "name": "nap", "sleep_ms": 1 },
        { "name": "ok/by finance", "signal": true, "timeout_ms": 3_600_000 },
    ]);
    let suspend = json!({ "on": ["ship", "nap", "ok/by finance"] });
    let write = json!({ "token": token, "entries": entries, "suspend": suspend });
    assert_eq!(api.ok(&format!("POST {parent}/journal"), write).await["suspended"], true);
    let late = json!({ "token": token, "entries": [{ "name": "late", "value": "" }] });
    assert_eq!(api.send(&format!("POST {parent}/journal"), &late).await.0, 409);

    let (child, token, child_spec) = api.lease(&agent).await;
    for field in ["queue", "priority", "trace"] {
        assert_eq!(child_spec[field], spec[field], "{field}");
    }
    api.ok(&format!("POST {child}/complete"), json!({ "token": token, "result": "sent" })).await;
    let only_signal = json!({ "need": 1, "on": ["ok/by finance"] });
    let waits = async || (api.get(&parent).await["waiting"] == only_signal).then_some(());
    until_async("the end of the sleep", waits).await;
    let roots = api.get("/v1/tasks?roots=true").await["tasks"].take();
    assert_eq!((roots.as_array().map(Vec::len), &roots[0]["waiting"]), (Some(1), &only_signal));
    let tree = api.tool("task_tree", json!({ "id": id })).await;
    assert_eq!(tree["tasks"][1]["workflow"]["name"], "ship", "{tree}");

    let signal = json!({ "id": id, "name": "ok/by finance", "value": { "ok": true } });
    assert_eq!(api.tool("signal_task", signal).await["id"], id);
    assert_eq!(api.lease(&agent).await.0, parent);
    let journal = api.get(&format!("{parent}/journal")).await["entries"].take();
    let values = journal.as_array().expect("a list").iter();
    let values: Vec<_> = values.filter_map(|entry| entry["value"]["text"].as_str()).collect();
    assert_eq!(values, ["receipt", "sent", r#"{"ok":true}"#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_of_one_namespace_cannot_reach_another_through_a_journal() {
    let cluster = TestCluster::of(1).await;
    let admin = Api::at(&cluster, 0);
    let agent = admin.register("work", 1).await;
    let id = admin.ok("POST /v1/tasks", json!({ "capabilities": ["work"] })).await["id"].take();
    let (task, token, _spec) = admin.lease(&agent).await;
    let new = json!({ "name": "team", "role": "worker", "namespaces": ["team"] });
    let secret = admin.ok("POST /v1/tokens", new).await["token"].take();
    let team = Api { token: secret.as_str().expect("a token").to_owned(), ..Api::at(&cluster, 0) };

    let step = json!([{ "name": "a", "value": "" }]);
    let writes = json!({ "writes": [{ "task": id, "token": token, "entries": step }] });
    let refused = team.ok("POST /v1/tasks:journal", writes).await;
    assert_eq!(refused["results"][0]["problem"]["status"], 403, "{refused}");
    assert_eq!(team.send(&format!("PUT {task}/signals/a"), &json!({})).await.0, 403);
    for entry in [
        json!({ "name": "a", "child": { "namespace": "team" } }),
        json!({ "name": "a", "value": "", "sleep_ms": 1 }),
        json!({ "name": "a", "sleep_ms": 1, "timeout_ms": 1 }),
        json!({ "name": "a" }),
    ] {
        let write = json!({ "token": token, "entries": [entry] });
        assert_eq!(admin.send(&format!("POST {task}/journal"), &write).await.0, 400, "{entry}");
    }
    assert_eq!(admin.get(&format!("{task}/journal")).await["entries"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn hundred_thousand_waiting_tasks_hold_no_slot_and_survive_a_restart() {
    const TASKS: usize = 100_000;
    const BATCH: usize = 500;
    let mut cluster = TestCluster::of(3).await;
    let api = Api::at(&cluster, 0);
    let (agent, mut ids) = (api.register("work", 500).await, Vec::new());
    let wait = json!([{ "name": "go", "signal": true }]);
    while ids.len() < TASKS {
        let tasks = vec![json!({ "capabilities": ["work"] }); BATCH];
        api.ok("POST /v1/tasks", json!({ "tasks": tasks })).await;
        let target = ids.len() + BATCH;
        while ids.len() < target {
            let leases = api.leases(&agent, 500).await;
            let write = |grant: &Value| {
                let (task, token) = (&grant["lease"]["task"], &grant["lease"]["token"]);
                json!({ "task": task, "token": token, "entries": wait, "suspend": { "on": ["go"] } })
            };
            let writes: Vec<_> = leases.iter().map(write).collect();
            let answer = api.ok("POST /v1/tasks:journal", json!({ "writes": writes })).await;
            for (write, result) in writes.iter().zip(answer["results"].as_array().expect("a list"))
            {
                assert_eq!(result["written"]["suspended"], true, "{result}");
                ids.push(write["task"].clone());
            }
        }
    }
    for node in 0..3 {
        cluster.kill_node(node).expect("a running node");
    }
    start_all(&mut cluster).await;
    let api = Api::at(&cluster, 1);
    let queue = api.get("/v1/queues/default").await;
    assert_eq!((&queue["counts"], &queue["depth"]), (&json!({ "queued": TASKS }), &json!(0)));
    let agent = api.register("work", 3).await;
    for task in [0, TASKS / 2, TASKS - 1].map(|at| path_of(&ids[at])) {
        api.ok(&format!("PUT {task}/signals/go"), json!({})).await;
        assert_eq!(api.lease(&agent).await.0, task);
    }
}
