//! Every route that writes honours `Idempotency-Key` on a real cluster with several shards, and an
//! issued token works on every node until it is revoked. A worker node answers every route as a
//! server does.

use std::collections::BTreeSet;
use std::net::TcpListener;

use quorate_types::join::JoinToken;
use quorate_types::kv;
use quorate_types::service::Consistency;
use serde_json::{Value, json};

use crate::guests;
use crate::harness::{
    TestCluster, client, create_sharded_cluster, http, start_all, until_async, worker,
};

/// A request line and a body.
type Request = (String, String);
/// A status and a JSON body, or null.
type Answer = (u16, Value);

const SKIP_TIME: &str = "POST /v1/tasks:skip-time";
const COMPACT: &str = "POST /v1/cluster/compact";
const SEND_TURN: &str = "POST /v1/sessions/{capability}/{name}/turns";

/// A keyed write with its answer, and a different request for the same route.
struct Write {
    route: &'static str,
    request: Request,
    other: Request,
    answer: Answer,
}

struct Walk {
    http: reqwest::Client,
    urls: Vec<String>,
    token: String,
    writes: Vec<Write>,
}

impl Walk {
    async fn send(&self, node: usize, key: Option<&str>, (line, body): &Request) -> Answer {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        until_async(line, async || {
            let url = format!("{}{path}", self.urls[node]);
            let mut request = self.http.request(method.parse().expect("a method"), url);
            if let Some(key) = key {
                request = request.header("idempotency-key", key);
            }
            let request = request.bearer_auth(&self.token).header("quorate-deadline-ms", "50000");
            let request = request.header("content-type", "application/json").body(body.clone());
            let response = request.send().await.expect("the node answers");
            let status = response.status().as_u16();
            let body = response.json().await.unwrap_or_default();
            // An election is in progress.
            (status != 503).then_some((status, body))
        })
        .await
    }

    /// Sends a request without a key, which must succeed.
    async fn plain(&self, request: &str) -> Value {
        let (status, body) = self.send(0, None, &split(request)).await;
        assert!(status < 300, "{request}: {body}");
        body
    }

    /// Sends `request` under a new key. Replacing `from` with `to` makes it a different request.
    async fn attempt(
        &mut self,
        route: &'static str,
        request: &str,
        [from, to]: [&str; 2],
    ) -> Answer {
        let (other, request) = (split(&request.replace(from, to)), split(request));
        assert_ne!(request, other, "{route}");
        let answer = self.send(0, Some(&format!("k{}", self.writes.len())), &request).await;
        self.writes.push(Write { route, request, other, answer: answer.clone() });
        answer
    }

    async fn write(&mut self, route: &'static str, request: &str, change: [&str; 2]) -> Value {
        let (status, body) = self.attempt(route, request, change).await;
        assert!(status < 300, "{request}: {body}");
        body
    }

    /// The parts of the state that only a write changes.
    async fn state(&self) -> Vec<Value> {
        let mut state = Vec::new();
        for (path, list, fields) in [
            ("tasks", "tasks", &["id", "state", "failures"][..]),
            ("agents", "agents", &["id", "incarnation"]),
            ("deployments", "deployments", &["name", "desired"]),
            ("sessions", "sessions", &["name", "idle_ms", "open_turns"]),
            ("secrets", "secrets", &["name", "updated"]),
            ("swarms", "swarms", &["name"]),
            ("queues", "queues", &["name", "paused"]),
            ("schedules", "schedules", &["name", "paused", "created"]),
            ("quotas", "quotas", &["name", "quota"]),
            ("kv", "keys", &["key", "modified"]),
            ("leases", "leases", &["lease"]),
            ("locks", "seats", &["name", "holder"]),
            ("elections", "seats", &["name", "holder"]),
            ("policies", "policies", &["name", "epoch"]),
            ("tokens", "tokens", &["name", "created"]),
            ("audit", "entries", &["index"]),
            ("decisions", "decisions", &["height"]),
        ] {
            let items = self.plain(&format!("GET /v1/{path}")).await[list].take();
            let items = items.as_array().expect("a list");
            assert!(!items.is_empty(), "the walk leaves some {path}");
            state.extend(
                items
                    .iter()
                    .map(|item| fields.iter().map(|name| item[name].clone()).collect::<Value>()),
            );
        }
        state
    }

    async fn submit(&self, queue: &str) -> String {
        let task = format!(r#"POST /v1/tasks {{"queue": "{queue}", "capabilities": ["{queue}"]}}"#);
        text(&self.plain(&task).await["id"])
    }

    /// Submits a task for the worker, and returns its id and the token of its lease.
    async fn lease_task(&self, worker: &Value) -> (String, String) {
        (self.submit("work").await, self.next_token(worker).await)
    }

    /// Returns the token of the worker's next lease.
    async fn next_token(&self, worker: &Value) -> String {
        let id = &worker["id"];
        let incarnation = &worker["incarnation"];
        let poll = format!(
            r#"POST /v1/agents/{id}/leases {{"incarnation": {incarnation}, "wait_ms": 1000, "holding": []}}"#
        );
        let token = async || self.plain(&poll).await["leases"][0]["lease"]["token"].as_u64();
        until_async("a lease", token).await.to_string()
    }
}

/// Splits `METHOD PATH [BODY]`.
fn split(request: &str) -> Request {
    let end = request.match_indices(' ').nth(1).map_or(request.len(), |(at, _space)| at);
    (request[..end].to_owned(), request[end..].trim().to_owned())
}

fn text(value: &Value) -> String {
    value.as_str().expect("text").to_owned()
}

async fn tasks_and_agents(walk: &mut Walk) {
    let register = |name: &str, more: &str| {
        format!(
            r#"POST /v1/agents {{"name": "{name}", "capabilities": ["work"], "slots": 1{more}}}"#
        )
    };
    let worker = walk.write("POST /v1/agents", &register("one", ""), ["one", "two"]).await;
    walk.write("POST /v1/tasks", r#"POST /v1/tasks {"capabilities": ["x"]}"#, ["x", "y"]).await;
    walk.write(
        "POST /v1/tasks",
        r#"POST /v1/tasks {"tasks": [{"capabilities": ["x"]}]}"#,
        ["x", "y"],
    )
    .await;
    let (done, token) = walk.lease_task(&worker).await;
    let complete = format!(r#"POST /v1/tasks/{done}/complete {{"token": {token}, "result": "x"}}"#);
    walk.write("POST /v1/tasks/{id}/complete", &complete, ["x", "y"]).await;
    let (deferred, token) = walk.lease_task(&worker).await;
    let defer = format!(
        r#"POST /v1/tasks/{deferred}/defer {{"token": {token}, "delay_ms": 3600000, "reason": "x"}}"#
    );
    walk.write("POST /v1/tasks/{id}/defer", &defer, ["x", "y"]).await;
    let (paused, token) = walk.lease_task(&worker).await;
    let pause = format!(r#"POST /v1/tasks/{paused}/pause {{"token": {token}, "reason": "x"}}"#);
    walk.write("POST /v1/tasks/{id}/pause", &pause, ["x", "y"]).await;
    let (dead, token) = walk.lease_task(&worker).await;
    let fail = format!(
        r#"POST /v1/tasks/{dead}/fail {{"token": {token}, "reason": "x", "retry": false}}"#
    );
    walk.write("POST /v1/tasks/{id}/fail", &fail, ["x", "y"]).await;
    walk.write("DELETE /v1/tasks/{id}", &format!("DELETE /v1/tasks/{dead}"), [&dead, &done]).await;

    // Each write is undone afterwards, so that a repeat which took effect would show.
    let [first, second] = [walk.submit("a").await, walk.submit("b").await];
    let cancel = |task: &str| format!("POST /v1/tasks/{task}/cancel");
    walk.write("POST /v1/tasks/{id}/cancel", &cancel(&first), [&first, &second]).await;
    walk.plain(&format!("POST /v1/tasks/{first}/retry")).await;
    walk.plain(&cancel(&second)).await;
    let retry = format!("POST /v1/tasks/{second}/retry");
    walk.write("POST /v1/tasks/{id}/retry", &retry, [&second, &first]).await;
    walk.plain(&cancel(&second)).await;
    let root = walk.submit("tree").await;
    walk.plain(&cancel(&root)).await;
    let remove = format!("DELETE /v1/tasks/{root}/tree");
    walk.write("DELETE /v1/tasks/{id}/tree", &remove, [&root, &second]).await;
    for (route, queue) in [("POST /v1/tasks:remove", "old"), ("POST /v1/tasks:retry", "new")] {
        walk.plain(&cancel(&walk.submit(queue).await)).await;
        let request = format!("{route}?state=cancelled&queue={queue}");
        assert_eq!(walk.write(route, &request, [queue, "b"]).await["count"], 1, "{route}");
        walk.plain(&cancel(&walk.submit(queue).await)).await;
    }

    walk.plain(&register("primary", "")).await;
    let standby = walk.plain(&register("spare", r#", "standby_for": "primary""#)).await;
    let promote = format!("POST /v1/agents/a{}/promote", standby["id"]);
    walk.write("POST /v1/agents/{id}/promote", &promote, ["/promote", "0/promote"]).await;
    let leave = format!("DELETE /v1/agents/{}?incarnation={}", worker["id"], worker["incarnation"]);
    walk.write("DELETE /v1/agents/{id}", &leave, ["=", "=9"]).await;
}

async fn deployments_and_swarms(walk: &mut Walk) {
    let component = guests::agent(&[], "(call $internal)");
    let blob = client([walk.urls[0].clone()], &walk.token).put_blob(component.into()).await;
    let digest = blob.expect("stored").sha256;
    // No node has this label, so the deployments stay as they are.
    let body = json!({ "digest": digest, "replicas": 1, "on": { "pool": "none" } });
    let deploy = |name: &str| format!("PUT /v1/deployments/{name} {body}");
    walk.write("PUT /v1/deployments/{name}", &deploy("x"), ["none", "other"]).await;
    for name in ["scaled", "gone"] {
        walk.plain(&deploy(name)).await;
    }
    let scale = r#"POST /v1/deployments/scaled/scale {"replicas": 2}"#;
    walk.write("POST /v1/deployments/{name}/scale", scale, ["2", "3"]).await;

    let next = guests::agent(&[], "(call $inline (i32.const 0) (i32.const 0))");
    let blob = client([walk.urls[0].clone()], &walk.token).put_blob(next.into()).await;
    let next = blob.expect("stored").sha256;
    walk.plain(&deploy("undone")).await;
    walk.plain(&deploy("undone").replace(&digest.to_string(), &next.to_string())).await;
    let rollback = "POST /v1/deployments/undone/rollback";
    walk.write("POST /v1/deployments/{name}/rollback", rollback, ["undone", "scaled"]).await;

    let undeploy = "DELETE /v1/deployments/gone";
    walk.write("DELETE /v1/deployments/{name}", undeploy, ["gone", "scaled"]).await;
    walk.plain(&deploy("gone")).await;

    let change =
        |verb: &str, swarm: &str| format!(r#"POST /v1/swarms/{swarm}/{verb} {{"agent": "spare"}}"#);
    walk.write("POST /v1/swarms/{name}/join", &change("join", "left"), ["left", "other"]).await;
    walk.plain(&change("leave", "left")).await;
    walk.plain(&change("join", "x")).await;
    walk.write("POST /v1/swarms/{name}/leave", &change("leave", "x"), ["x", "other"]).await;
    walk.plain(&change("join", "x")).await;
}

async fn workflows(walk: &mut Walk) {
    let worker = r#"POST /v1/agents {"name": "flow", "capabilities": ["work"], "slots": 2}"#;
    let worker = walk.plain(worker).await;
    // A repeated write answers with the entries after `after`, so each write gets a task of its own.
    let suspend =
        r#""after": 9, "entries": [{"name": "x", "signal": true}], "suspend": {"on": ["x"]}"#;
    let (task, token) = walk.lease_task(&worker).await;
    let write = format!(r#"POST /v1/tasks/{task}/journal {{"token": {token}, {suspend}}}"#);
    walk.write("POST /v1/tasks/{id}/journal", &write, ["x", "y"]).await;
    let (task, token) = walk.lease_task(&worker).await;
    let writes = format!(r#"{{"writes": [{{"task": "{task}", "token": {token}, {suspend}}}]}}"#);
    walk.write("POST /v1/tasks:journal", &format!("POST /v1/tasks:journal {writes}"), ["x", "y"])
        .await;
    let signal = format!(r#"PUT /v1/tasks/{task}/signals/other {{"value": "x"}}"#);
    walk.write("PUT /v1/tasks/{id}/signals/{name}", &signal, ["x", "y"]).await;

    let (task, token) = walk.lease_task(&worker).await;
    let step = r#""entries": [{"name": "pay", "value": "1"}]"#;
    walk.plain(&format!(r#"POST /v1/tasks/{task}/journal {{"token": {token}, {step}}}"#)).await;
    let cancel = format!("POST /v1/tasks/{task}/cancel?grace_ms=0");
    walk.plain(&cancel).await;
    let supply = format!(r#"PUT /v1/tasks/{task}/steps/pay {{"value": "true"}}"#);
    walk.write("PUT /v1/tasks/{id}/steps/{name}", &supply, ["true", "null"]).await;
    walk.plain(&cancel).await;

    let graph =
        r#"POST /v1/tasks:graph {"tasks": [{"name": "a", "task": {"capabilities": ["x"]}}]}"#;
    walk.write("POST /v1/tasks:graph", graph, ["x", "y"]).await;
    walk.submit("doomed").await;
    let cancel = "POST /v1/tasks:cancel?queue=doomed";
    assert_eq!(walk.write("POST /v1/tasks:cancel", cancel, ["doomed", "b"]).await["count"], 1);
    walk.submit("doomed").await;
}

async fn sessions(walk: &mut Walk) {
    let worker = r#"POST /v1/agents {"name": "talk", "capabilities": ["chat"], "slots": 1}"#;
    let worker = walk.plain(worker).await;
    let send = r#"POST /v1/sessions/chat/a/turns {"input": "x"}"#;
    let turn = text(&walk.write(SEND_TURN, send, ["x", "y"]).await["id"]);
    let token = walk.next_token(&worker).await;
    let wait = r#""entries": [{"name": "x", "signal": true}, {"name": "never", "signal": true}],
        "suspend": {"on": ["x", "never"]}"#;
    walk.plain(&format!(r#"POST /v1/tasks/{turn}/journal {{"token": {token}, {wait}}}"#)).await;
    let signal = r#"POST /v1/sessions/chat/a/signal {"name": "x"}"#;
    walk.write("POST /v1/sessions/{capability}/{name}/signal", signal, ["x", "y"]).await;

    walk.plain("POST /v1/sessions/idle/stopped/turns {}").await;
    walk.plain("POST /v1/sessions/idle/stopped/turns {}").await;
    let stop = "POST /v1/sessions/idle/stopped/stop {}";
    walk.write("POST /v1/sessions/{capability}/{name}/stop", stop, ["stopped", "other"]).await;

    let settings = r#"POST /v1/sessions/chat/a/settings {"idle_ms": 7000000}"#;
    walk.write("POST /v1/sessions/{capability}/{name}/settings", settings, ["7", "8"]).await;
    walk.plain(&settings.replace('7', "9")).await;
    walk.plain("POST /v1/sessions/idle/gone/turns {}").await;
    let remove = "DELETE /v1/sessions/idle/gone?force=true";
    walk.write("DELETE /v1/sessions/{capability}/{name}", remove, ["gone", "other"]).await;
    walk.plain("POST /v1/sessions/idle/gone/turns {}").await;
}

async fn secrets(walk: &mut Walk) {
    walk.write("PUT /v1/secrets/{name}", "PUT /v1/secrets/X first", ["first", "second"]).await;
    walk.plain("PUT /v1/secrets/GONE value").await;
    walk.write("DELETE /v1/secrets/{name}", "DELETE /v1/secrets/GONE", ["GONE", "X"]).await;
    walk.plain("PUT /v1/secrets/GONE value").await;
}

async fn queues_and_schedules(walk: &mut Walk) {
    let add = |name: &str| {
        let body = json!({ "name": name, "cron": "0 0 0 1 1 * 2999", "paused": true, "task": {} });
        format!("POST /v1/schedules {body}")
    };
    walk.write("POST /v1/schedules", &add("x"), ["2999", "2998"]).await;
    for name in ["one", "two", "gone"] {
        walk.plain(&add(name)).await;
    }
    let replace = add("one").replace("POST /v1/schedules", "PUT /v1/schedules/one");
    walk.write("PUT /v1/schedules/{name}", &replace, ["2999", "2998"]).await;
    walk.write("DELETE /v1/schedules/{name}", "DELETE /v1/schedules/gone", ["gone", "one"]).await;
    walk.plain(&add("gone")).await;
    for (route, name, undo) in [
        ("POST /v1/queues/{name}/pause", "one", ["pause", "resume"]),
        ("POST /v1/queues/{name}/resume", "two", ["resume", "pause"]),
        ("POST /v1/schedules/{name}/pause", "one", ["pause", "resume"]),
        ("POST /v1/schedules/{name}/resume", "two", ["resume", "pause"]),
    ] {
        let request = route.replace("{name}", name);
        walk.write(route, &request, undo).await;
        walk.plain(&request.replace(undo[0], undo[1])).await;
    }
}

async fn quotas(walk: &mut Walk) {
    let set = |name: &str| format!(r#"PUT /v1/quotas/{name} {{"queue": "q", "running": 70}}"#);
    walk.write("PUT /v1/quotas/{name}", &set("x"), ["7", "8"]).await;
    for name in ["one", "gone"] {
        walk.plain(&set(name)).await;
    }
    walk.write("DELETE /v1/quotas/{name}", "DELETE /v1/quotas/gone", ["gone", "one"]).await;
    walk.plain(&set("gone")).await;
    walk.plain(&set("x").replace('7', "9")).await;
}

async fn gossip_keys(walk: &mut Walk) {
    for (route, request) in [
        ("PUT /v1/gossip/{key}", "PUT /v1/gossip/app/k v"),
        ("DELETE /v1/gossip/{key}", "DELETE /v1/gossip/app/k"),
        (
            "POST /v1/gossip:batch",
            r#"POST /v1/gossip:batch {"writes": [{"key": "app/k", "value": "v"}]}"#,
        ),
    ] {
        walk.write(route, request, ["app", "other"]).await;
    }
    // A node knows an idempotency key once the write has reached it.
    for node in 0..walk.urls.len() {
        let read = async || {
            let (_status, entry) = walk.send(node, None, &split("GET /v1/gossip/app/k")).await;
            (entry["clock"] == walk.writes.last()?.answer.1["results"][0]["done"]["clock"])
                .then_some(())
        };
        until_async("the writes spread", read).await;
    }
}

async fn keys_and_locks(walk: &mut Walk) {
    let grant = r#"POST /v1/leases {"segment": "app", "ttl_ms": 600000}"#;
    let lease = text(&walk.write("POST /v1/leases", grant, ["app", "b"]).await["lease"]);
    let spare = text(&walk.plain(grant).await["lease"]);
    walk.write("DELETE /v1/leases/{id}", &format!("DELETE /v1/leases/{spare}"), [&spare, &lease])
        .await;
    let put = r#"[{"put": {"key": "app/k", "value": "v"}}]"#;
    for (route, request) in [
        ("PUT /v1/kv/{key}", "PUT /v1/kv/app/k v".to_owned()),
        ("DELETE /v1/kv/{key}", "DELETE /v1/kv/app/k".to_owned()),
        ("DELETE /v1/kv", "DELETE /v1/kv?prefix=app/".to_owned()),
        ("POST /v1/kv:txn", format!(r#"POST /v1/kv:txn {{"then": {put}}}"#)),
        ("POST /v1/kv:batch", format!(r#"POST /v1/kv:batch {{"ops": {put}}}"#)),
    ] {
        // Some of these partition keys are in another shard.
        for other in ["a", "b", "c", "d"] {
            walk.write(route, &request, ["app", other]).await;
        }
    }
    for (kind, take, leave) in [
        ("locks", "POST /v1/locks/{name}", "DELETE /v1/locks/{name}"),
        ("elections", "POST /v1/elections/{name}", "DELETE /v1/elections/{name}"),
    ] {
        let acquire =
            |name| format!(r#"POST /v1/{kind}/app/{name} {{"lease": "{lease}", "wait_ms": 9}}"#);
        let release = |name| format!("DELETE /v1/{kind}/app/{name}?lease={lease}");
        walk.write(take, &acquire("free"), ["free", "other"]).await;
        walk.plain(&release("free")).await;
        walk.write(leave, &release("held"), ["held", "other"]).await;
        walk.plain(&acquire("held")).await;
    }
    let proclaim = format!(r#"PUT /v1/elections/app/held {{"lease": "{lease}", "value": "x"}}"#);
    walk.write("PUT /v1/elections/{name}", &proclaim, ["x", "y"]).await;
    walk.plain(&proclaim.replace('x', "z")).await;
}

async fn administration(walk: &mut Walk, silent: &TcpListener) {
    walk.write("PUT /v1/blobs", "PUT /v1/blobs x", ["x", "y"]).await;
    walk.write("POST /v1/blobs", "POST /v1/blobs x", ["x", "y"]).await;
    let plan = json!({ "stages": [{ "share_ppm": 1, "span_ms": 600_000 }], "soak_ms": 600_000 });
    let apply = json!({ "builtin": "round-robin", "name": "x", "allow_slow": true, "plan": plan });
    let apply = format!("POST /v1/policies/balancer {apply}");
    let applied = walk.write("POST /v1/policies/{slot}", &apply, ["\"x\"", "\"y\""]).await;
    for route in [
        "POST /v1/policies/{slot}/promote",
        "POST /v1/policies/{slot}/keep",
        "POST /v1/policies/{slot}/rollback",
    ] {
        let request = format!(
            "{}?epoch={}",
            route.replace("{slot}", "balancer"),
            applied["rollout"]["epoch"]
        );
        walk.write(route, &request, ["=", "=9"]).await;
    }
    let scoped = "/v1/policies/balancer%2Fcapability=x";
    walk.plain(&format!(r#"POST {scoped} {{"builtin": "round-robin", "allow_slow": true}}"#)).await;
    walk.write("DELETE /v1/policies/{slot}", &format!("DELETE {scoped}"), ["=x", "=y"]).await;
    let key = quorate_signing::publisher_of(&[7; 32]);
    let trust =
        format!(r#"POST /v1/plugins {{"trust": {{"key": "{key}", "name": "x", "grants": []}}}}"#);
    walk.write("POST /v1/plugins", &trust, ["x", "y"]).await;
    walk.plain(&format!(r#"POST /v1/plugins {{"distrust": "{key}"}}"#)).await;
    let decide = r#"POST /v1/decisions {"topic": "budget", "value": "1200"}"#;
    walk.write("POST /v1/decisions", decide, ["1200", "999"]).await;
    // An amendment without signatures fails, but still takes its key.
    let amend = r#"POST /v1/council/members {"amendment": "x"}"#;
    assert_eq!(walk.attempt("POST /v1/council/members", amend, ["x", "y"]).await.0, 400);

    let stored = r#"PUT /v1/cluster/backup/last {"taken": 5}"#;
    walk.write("PUT /v1/cluster/backup/last", stored, ["5", "6"]).await;

    let issue = r#"POST /v1/tokens {"name": "x", "role": "viewer"}"#;
    walk.write("POST /v1/tokens", issue, ["x", "y"]).await;
    walk.write("DELETE /v1/tokens/{name}", "DELETE /v1/tokens/x", ["x", "y"]).await;
    walk.plain(issue).await;
    let invite = r#"POST /v1/cluster/invitations {"uses": 2}"#;
    let id = text(&walk.write("POST /v1/cluster/invitations", invite, ["2", "3"]).await["id"]);
    let revoke = format!("DELETE /v1/cluster/invitations/{id}");
    walk.write("DELETE /v1/cluster/invitations/{id}", &revoke, [&id, "other"]).await;
    for route in ["POST /v1/cluster/members/{id}/drain", "DELETE /v1/cluster/members/{id}/drain"] {
        walk.write(route, &route.replace("{id}", "4"), ["4", "3"]).await;
    }

    let peer = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";
    let address = silent.local_addr().expect("bound");
    let add = json!({ "id": 9, "name": "ninth", "peer": peer, "address": address });
    for (route, body, change) in [
        ("PUT /v1/cluster/voters", json!({ "group": 0, "voters": [1, 2, 3] }), ["3", "4"]),
        ("POST /v1/cluster/leader", json!({ "group": 0, "to": 2 }), ["2", "3"]),
        ("POST /v1/cluster/members", add, ["ninth", "other"]),
    ] {
        walk.write(route, &format!("{route} {body}"), change).await;
    }
    walk.write("DELETE /v1/cluster/members/{id}", "DELETE /v1/cluster/members/9", ["9", "4"]).await;

    let peer = "12D3KooWEFzN5fuQxYqiY52q2GiXiKgq2AJCJDKJCTTVmPE96V3D";
    let add = json!({ "id": 10, "name": "w", "peer": peer, "address": address, "role": "worker" });
    walk.plain(&format!("POST /v1/cluster/members {add}")).await;
    let restrict = r#"PUT /v1/cluster/members/10/restriction {"namespaces": ["one", "two"]}"#;
    walk.write("PUT /v1/cluster/members/{id}/restriction", restrict, ["two", "six"]).await;
    // A repeat that took effect would now be refused, because a node cannot gain a namespace.
    walk.plain(&restrict.replace(r#", "two""#, "")).await;

    // This cluster has no secret to rotate. `cluster::joining::rotation` repeats a start that works.
    for (route, body) in [
        ("POST /v1/cluster/secret", json!({ "secret": "7".repeat(32) })),
        ("PUT /v1/cluster/secret/phase", json!({ "new": "7".repeat(16), "phase": "issue" })),
    ] {
        assert_eq!(walk.attempt(route, &format!("{route} {body}"), ["7", "8"]).await.0, 409);
    }
}

/// Issues a token at one node, uses it at the others at once, and revokes it.
async fn token_lifetime(admin: &Walk) {
    let issued = admin.plain(r#"POST /v1/tokens {"name": "ops", "role": "operator"}"#).await;
    let (urls, token) = (admin.urls.clone(), text(&issued["token"]));
    let ops = Walk { http: http(), urls, token, writes: Vec::new() };
    let apply = r#"POST /v1/policies/balancer {"builtin": "round-robin", "allow_slow": true}"#;
    let (status, body) = ops.send(3, None, &split(apply)).await;
    assert_eq!(status, 200, "{body}");
    assert_eq!(ops.send(2, None, &split("GET /v1/tokens")).await.0, 403);
    for (query, expected) in [("", &["ops"][..]), ("?actors=true", &["admin", "ops"])] {
        let audit = admin.plain(&format!("GET /v1/audit{query}")).await;
        let entries = audit["entries"].as_array().expect("a list");
        let actors: BTreeSet<_> =
            entries.iter().filter_map(|entry| entry["actor"].as_str()).collect();
        assert!(actors.iter().eq(expected), "{audit}");
    }
    let events = ops.http.get(format!("{}/v1/events", ops.urls[3])).bearer_auth(&ops.token);
    let events = events.send().await.expect("the node answers");
    admin.plain("DELETE /v1/tokens/ops").await;
    assert!(events.text().await.expect("the stream ends").contains("was revoked"));
    for node in 0..ops.urls.len() {
        let rejected =
            async || (ops.send(node, None, &split("GET /v1/members")).await.0 == 401).then_some(());
        until_async("the token is rejected", rejected).await;
    }
}

/// The status, the content type and the top-level JSON fields of the response to a GET.
async fn outline(walk: &Walk, node: usize, path: &str) -> (u16, String, Vec<String>) {
    until_async(path, async || {
        let request = walk.http.get(format!("{}{path}", walk.urls[node]));
        let response = request.bearer_auth(&walk.token).send().await.expect("the node answers");
        let kind = response.headers().get("content-type").and_then(|kind| kind.to_str().ok());
        let (status, kind) = (response.status().as_u16(), kind.unwrap_or_default().to_owned());
        let mut fields = Vec::new();
        if kind.contains("json") {
            let body: serde_json::Map<_, _> = response.json().await.expect("an object");
            // Only a council member reports `seat`.
            fields.extend(body.keys().filter(|name| *name != "seat").cloned());
        } else if kind != "text/event-stream" {
            response.bytes().await.expect("the whole body");
        }
        (status != 503).then_some((status, kind, fields))
    })
    .await
}

/// Compares the first node's answer to every GET route with the second's.
async fn reads_agree(walk: &Walk) {
    let task = text(&walk.plain("GET /v1/tasks?state=completed").await["tasks"][0]["id"]);
    let agent = walk.plain("GET /v1/agents").await["agents"][0]["id"].to_string();
    let lease = text(&walk.plain("GET /v1/leases").await["leases"][0]["lease"]);
    let blob = text(&walk.plain("PUT /v1/blobs x").await["sha256"]);
    let known = [
        ("tasks/{id}", format!("tasks/{task}")),
        ("agents/{id}", format!("agents/{agent}")),
        ("leases/{id}", format!("leases/{lease}")),
        ("locks/{name}", "locks/app/held".to_owned()),
        ("elections/{name}", "elections/app/held".to_owned()),
        ("kv:watch", "kv:watch?prefix=app/".to_owned()),
        ("{sha256}", blob),
        ("{slot}", "balancer".to_owned()),
        ("{height}", "1".to_owned()),
        ("{key}", "app/k".to_owned()),
        ("{name}", "x".to_owned()),
    ];
    let (routes, mut succeeded) = (walk.plain("GET /v1").await["routes"].take(), 0);
    for route in routes.as_array().expect("a list").iter().filter(|it| it["method"] == "GET") {
        let path =
            known.iter().fold(text(&route["path"]), |path, (from, to)| path.replace(from, to));
        let answer = outline(walk, 0, &path).await;
        assert_eq!(answer, outline(walk, 1, &path).await, "{path}");
        succeeded += usize::from(answer.0 == 200);
    }
    assert!(succeeded >= 35, "only {succeeded} routes had something to read");

    let stream = client([walk.urls[0].clone()], &walk.token).connect_stream().await;
    let (stream, value) = (stream.expect("the native stream opens"), kv::Value("v".into()));
    stream.put("default", "app/native", value.clone()).await.expect("stored");
    let read = stream.get("default", "app/native", Consistency::Linearizable).await;
    assert_eq!(read.expect("an answer").0.map(|record| record.value), Some(value));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn repeated_key_gets_the_recorded_answer_on_every_route() {
    walk_every_route(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_answers_every_route_as_a_server_does() {
    walk_every_route(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_key_skips_time_once() {
    let cluster = TestCluster::of(1).await;
    let token = cluster.token().to_owned();
    let walk = Walk { http: http(), urls: cluster.urls(), token, writes: Vec::new() };
    let worker = r#"POST /v1/agents {"name": "flow", "capabilities": ["work"], "slots": 1}"#;
    let (task, token) = walk.lease_task(&walk.plain(worker).await).await;
    let nap = r#""entries": [{"name": "nap", "sleep_ms": 86400000}], "suspend": {"on": ["nap"]}"#;
    let journal = format!("/v1/tasks/{task}/journal");
    walk.plain(&format!(r#"POST {journal} {{"token": {token}, {nap}}}"#)).await;

    let skip = split(&format!("{SKIP_TIME}?ms=50000000"));
    for _repeat in 0..2 {
        let answer = walk.send(0, Some("once"), &skip).await;
        assert_eq!(answer, (200, json!({ "skipped_ms": 50_000_000 })));
    }
    assert!(walk.plain(&format!("GET {journal}")).await["entries"][0]["settled"].is_null());
}

/// With `at_worker`, a worker gets the first request of each kind, and servers get the repeats.
/// A compaction erases recorded answers, so it must precede the other writes.
async fn compaction(walk: &Walk) {
    let (status, body) = walk.send(0, Some("compact"), &split(COMPACT)).await;
    assert_eq!((status, &body["complete"]), (200, &json!(true)), "{body}");
    assert_eq!(walk.send(1, Some("compact"), &split(COMPACT)).await, (status, body));
}

async fn walk_every_route(at_worker: bool) {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_sharded_cluster(dir.path(), 4, 2, Vec::new());
    if at_worker {
        cluster.add_workers(&vec![worker(&[], Vec::new()); 2]).expect("the workers' configs");
    }
    start_all(&mut cluster).await;
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (mut urls, token) = (cluster.urls(), cluster.token().to_owned());
    if at_worker {
        urls.swap(0, 4);
        urls.swap(3, 5);
    }
    let mut walk = Walk { http: http(), urls, token, writes: Vec::new() };
    let raise = "POST /v1/cluster/feature-level";
    compaction(&walk).await;
    walk.write(raise, &format!("{raise} {{}}"), ["{}", r#"{"to": 1}"#]).await;
    tasks_and_agents(&mut walk).await;
    deployments_and_swarms(&mut walk).await;
    secrets(&mut walk).await;
    workflows(&mut walk).await;
    sessions(&mut walk).await;
    queues_and_schedules(&mut walk).await;
    quotas(&mut walk).await;
    gossip_keys(&mut walk).await;
    keys_and_locks(&mut walk).await;
    administration(&mut walk, &silent).await;

    let routes = walk.plain("GET /v1").await["routes"].take();
    let writing =
        routes.as_array().expect("a list").iter().filter(|route| route["effect"] == "write");
    let writing: BTreeSet<_> = writing
        .map(|route| format!("{} {}", text(&route["method"]), text(&route["path"])))
        .collect();
    // Skipping time needs a cluster with one shard, so it has a test of its own.
    let walked = walk.writes.iter().map(|write| write.route).chain([SKIP_TIME, COMPACT]);
    assert_eq!(writing, walked.map(str::to_owned).collect());

    let before = walk.state().await;
    for (number, Write { route, request, other, answer }) in walk.writes.iter().enumerate() {
        let key = format!("\"k{number}\"");
        let (status, body) = walk.send(1, Some(&key), request).await;
        match *route {
            // The seeds in a join token follow the member list.
            "POST /v1/cluster/invitations" => {
                let secret =
                    |body: &Value| text(&body["token"]).parse::<JoinToken>().expect("valid").secret;
                assert_eq!((status, secret(&body)), (201, secret(&answer.1)));
            }
            "POST /v1/tasks" | SEND_TURN => {
                let first = answer.1.to_string().replace("false", "true");
                assert_eq!((status, body.to_string()), (200, first), "the task existed");
            }
            "POST /v1/tasks:graph" => {
                assert_eq!((&body["tasks"], &body["existed"]), (&answer.1["tasks"], &json!(true)));
            }
            _ if answer.0 == 400 || route.contains("cluster/secret") => {
                assert_eq!(status, answer.0, "{request:?}: {body}")
            }
            _ => assert_eq!(&(status, body), answer, "{request:?}"),
        }
        let (status, body) = walk.send(2, Some(&key), other).await;
        let names_key = body["detail"].as_str().is_some_and(|detail| detail.contains("key"));
        assert!(status == 409 && names_key, "{other:?}: {body}");
    }
    assert_eq!(walk.state().await, before, "no repeat took effect");
    if at_worker {
        reads_agree(&walk).await;
    }
    token_lifetime(&walk).await;
}
