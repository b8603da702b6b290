//! Walks over every row of the route table, as `GET /v1` serves it.

use quorate_types::Digest;
use quorate_types::access::Role;
use quorate_types::problem::{Problem, ProblemKind};
use reqwest::Response;
use serde::Deserialize;

use crate::server::{Server, json, problem};

const TASK: &str = "t0000000000000001";
pub(crate) const LEASE: &str = "l0000000000000000";
const PEER: &str = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN";

/// The query and body of the routes that need one. A walk fails for a route that lacks its row.
const SAMPLES: &[(&str, &str, &str)] = &[
    ("POST /v1/tasks", "", r#"{"capabilities": ["a"]}"#),
    ("POST /v1/tasks/{id}/renew", "", r#"{"token": 1}"#),
    ("POST /v1/tasks/{id}/complete", "", r#"{"token": 1, "result": "r"}"#),
    ("POST /v1/tasks/{id}/fail", "", r#"{"token": 1, "reason": "r"}"#),
    ("POST /v1/tasks/{id}/defer", "", r#"{"token": 1, "delay_ms": 5}"#),
    ("POST /v1/tasks/{id}/pause", "", r#"{"token": 1, "reason": "r"}"#),
    ("POST /v1/tasks:cancelling", "", r#"{"ids": ["TASK"]}"#),
    ("POST /v1/tasks/{id}/progress", "", r#"{"token": 1, "done_ppm": 5}"#),
    ("POST /v1/tasks/{id}/output", "", r#"{"token": 1, "offset": 0, "chunk": "r"}"#),
    ("POST /v1/tasks:report", "", r#"{"reports": [{"task": "TASK", "renew": {"token": 1}}]}"#),
    ("POST /v1/calls/{id}/output", "", r#"{"offset": 0, "chunk": "r"}"#),
    ("POST /v1/calls/{id}/response", "", r#"{"head": {"status": 200}, "end": true}"#),
    ("POST /v1/calls/{id}/defer", "", r#"{"delay_ms": 5}"#),
    ("POST /v1/tasks:remove", "state=cancelled", ""),
    ("POST /v1/tasks:cancel", "state=queued", ""),
    ("POST /v1/tasks:skip-time", "ms=5", ""),
    (
        "POST /v1/tasks/{id}/journal",
        "",
        r#"{"token": 1, "entries": [{"name": "a", "value": "r"}]}"#,
    ),
    ("POST /v1/tasks:wait", "", r#"{"ids": ["TASK"], "wait_ms": 0}"#),
    ("POST /v1/tasks:journal", "", r#"{"writes": [{"task": "TASK", "token": 1}]}"#),
    ("PUT /v1/tasks/{id}/signals/{name}", "", r#"{"value": "r"}"#),
    ("PUT /v1/tasks/{id}/steps/{name}", "", r#"{"value": "true"}"#),
    ("POST /v1/tasks:graph", "", r#"{"tasks": [{"name": "a", "task": {"capabilities": ["a"]}}]}"#),
    ("POST /v1/tasks/{id}/events", "", r#"{"token": 1, "events": [{"seq": 1, "data": "r"}]}"#),
    ("GET /v1/tasks/{id}/state", "token=1", ""),
    ("POST /v1/sessions/{capability}/{name}/turns", "", r#"{"input": "r"}"#),
    ("POST /v1/sessions/{capability}/{name}/signal", "", r#"{"name": "s", "value": "r"}"#),
    ("POST /v1/sessions/{capability}/{name}/stop", "", r#"{"turn": "TASK"}"#),
    ("POST /v1/sessions/{capability}/{name}/tickets", "", r#"{"allow": ["events"]}"#),
    ("POST /v1/sessions/{capability}/{name}/settings", "", r#"{"idle_ms": 5}"#),
    ("PUT /v1/quotas/{name}", "", r#"{"queue": "a", "rate": "20/s"}"#),
    ("POST /v1/schedules", "", r#"{"name": "s", "cron": "@daily", "task": {"queue": "a"}}"#),
    ("PUT /v1/schedules/{name}", "", r#"{"name": "s", "cron": "@daily", "task": {"queue": "a"}}"#),
    ("POST /v1/agents", "", r#"{"name": "w", "capabilities": ["a"], "slots": 1}"#),
    ("DELETE /v1/agents/{id}", "incarnation=1", ""),
    ("POST /v1/agents/{id}/heartbeat", "", r#"{"incarnation": 1}"#),
    ("POST /v1/agents/{id}/metrics", "", r#"{"incarnation": 1, "metrics": {"queue": 2}}"#),
    ("POST /v1/agents/{id}/leases", "", r#"{"incarnation": 1}"#),
    ("POST /v1/agents/{id}/exchange", "", r#"{"incarnation": 1}"#),
    ("PUT /v1/deployments/{name}", "", r#"{"digest": "{sha256}", "replicas": 2}"#),
    ("POST /v1/deployments/{name}/check", "", r#"{"digest": "{sha256}"}"#),
    ("POST /v1/deployments/{name}/scale", "", r#"{"replicas": 3}"#),
    ("PUT /v1/secrets/{name}", "", "value"),
    ("POST /v1/swarms/{name}/join", "", r#"{"agent": "a1"}"#),
    ("POST /v1/swarms/{name}/leave", "", r#"{"agent": "a1"}"#),
    ("POST /v1/calls/{id}/reply", "", r#"{"result": "r"}"#),
    (
        "POST /v1/cluster/members",
        "",
        r#"{"id": 2, "name": "n", "peer": "PEER", "address": "127.0.0.1:1"}"#,
    ),
    ("PUT /v1/cluster/members/{id}/restriction", "", r#"{"namespaces": ["team"]}"#),
    ("POST /v1/cluster/secret", "", r#"{"secret": "0123456789abcdef0123456789abcdef"}"#),
    ("PUT /v1/cluster/secret/phase", "", r#"{"new": "00000000000000ab", "phase": "issue"}"#),
    ("PUT /v1/cluster/voters", "", r#"{"group": 0, "voters": [1]}"#),
    ("PUT /v1/cluster/backup/last", "", r#"{"taken": 5}"#),
    ("POST /v1/cluster/invitations", "", "{}"),
    ("POST /v1/tokens", "", r#"{"name": "new", "role": "viewer"}"#),
    ("POST /v1/cluster/leader", "", r#"{"group": 0}"#),
    ("POST /v1/cluster/feature-level", "", "{}"),
    ("POST /v1/policies/{slot}", "name=p", "component"),
    ("POST /v1/policies/{slot}/promote", "epoch=1", ""),
    ("POST /v1/policies/{slot}/keep", "epoch=1", ""),
    ("POST /v1/policies/{slot}/rollback", "epoch=1", ""),
    ("POST /v1/plugins", "", r#"{"remove": ["p", "1.0.0"]}"#),
    ("POST /v1/decisions", "", r#"{"topic": "t", "value": "v"}"#),
    ("POST /v1/council/members", "", r#"{"amendment": "a"}"#),
    ("DELETE /v1/kv", "prefix=app/", ""),
    ("POST /v1/kv:txn", "", r#"{"then": [{"put": {"key": "app/k", "value": "v"}}]}"#),
    ("POST /v1/kv:batch", "", r#"{"ops": [{"put": {"key": "app/k", "value": "v"}}]}"#),
    ("GET /v1/kv:watch", "key=app/k", ""),
    ("POST /v1/gossip:batch", "", r#"{"writes": [{"key": "app/k", "value": "v"}]}"#),
    ("POST /v1/leases", "", r#"{"segment": "app", "ttl_ms": 5000}"#),
    ("POST /v1/locks/{name}", "", r#"{"lease": "LEASE"}"#),
    ("DELETE /v1/locks/{name}", "lease=LEASE", ""),
    ("POST /v1/elections/{name}", "", r#"{"lease": "LEASE"}"#),
    ("PUT /v1/elections/{name}", "", r#"{"lease": "LEASE", "value": "v"}"#),
    ("DELETE /v1/elections/{name}", "lease=LEASE", ""),
];

#[derive(Debug, Deserialize)]
pub(crate) struct Route {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) what: String,
    pub(crate) params: Vec<String>,
    repeatable: Vec<String>,
    pub(crate) role: Option<Role>,
    pub(crate) scope: String,
    pub(crate) shared: bool,
    pub(crate) effect: String,
    pub(crate) audited: String,
    pub(crate) body: String,
    preconditions: bool,
    lenient: bool,
}

impl Route {
    pub(crate) fn name(&self) -> String {
        format!("{} {}", self.method, self.path)
    }

    /// A valid request line with these further parameters, and a valid body.
    pub(crate) fn sample(&self, more: &str) -> (String, String) {
        let sample = SAMPLES.iter().find(|(name, ..)| *name == self.name());
        let (_name, query, body) = sample.copied().unwrap_or_default();
        let id = match self.scope.as_str() {
            "task" => TASK,
            "lease" => LEASE,
            "call" => "c1-1-0",
            _other => "1",
        };
        let digest = Digest::of(b"").to_string();
        let values = [
            ("tokens/{name}", "tokens/old"),
            ("deployments/{name}", "deployments/d"),
            ("secrets/{name}", "secrets/S"),
            ("signals/{name}", "signals/s"),
            ("steps/{name}", "steps/s"),
            ("swarms/{name}", "swarms/s"),
            ("queues/{name}", "queues/q"),
            ("quotas/{name}", "quotas/q"),
            ("schedules/{name}", "schedules/s"),
            ("{capability}/{name}", "chat/s"),
            ("{id}", id),
            ("{key}", "app/k"),
            ("{name}", "app/k"),
            ("{slot}", "balancer"),
            ("{capability}", "echo"),
            ("{height}", "1"),
            ("{sha256}", &digest),
            ("TASK", TASK),
            ("LEASE", LEASE),
            ("PEER", PEER),
        ];
        let fill =
            |text: String| values.iter().fold(text, |text, (from, to)| text.replace(from, to));
        (fill(format!("{}?{query}&{more}", self.name())), fill(body.to_owned()))
    }

    async fn send(&self, server: &Server, more: &str, headers: &[(&str, &str)]) -> Response {
        let (line, body) = self.sample(more);
        server.send(&line, headers, &body).await
    }

    /// Asserts that the response has this status, and that its detail contains `cause`.
    pub(crate) async fn rejects(&self, response: Response, status: u16, cause: &str) -> Problem {
        assert_eq!(response.status(), status, "{}: {cause}", self.name());
        let error: Problem = response.json().await.expect("a problem");
        assert!(error.detail.contains(cause), "{}: no `{cause}` in {error:?}", self.name());
        error
    }
}

pub(crate) async fn routes(server: &Server) -> Vec<Route> {
    let routes = server.get("/v1").await["routes"].take();
    let routes: Vec<Route> = serde_json::from_value(routes).expect("the table");
    assert!(routes.len() >= 70, "{}", routes.len());
    routes
}

/// Everything that the node was asked since the last call, as text.
pub(crate) fn seen(server: &Server) -> String {
    let mut inside = server.toy.inside();
    let asked: Vec<_> = inside.asked.drain(..).map(|(request, _deadline)| request).collect();
    let (calls, others) = (std::mem::take(&mut inside.calls), std::mem::take(&mut inside.others));
    format!("{asked:?}{calls:?}").replace("[]", "") + &others.concat()
}

/// Creates a task, an agent and a lease in namespace `team`.
pub(crate) async fn populate(server: &Server) {
    for (path, _query, body) in SAMPLES {
        if ["POST /v1/tasks", "POST /v1/agents", "POST /v1/leases"].contains(path) {
            json(server.send(&format!("{path}?namespace=team"), &[], body).await, 201).await;
        }
    }
    seen(server);
}

#[tokio::test]
async fn every_route_rejects_unknown_and_repeated_parameters() {
    let server = Server::open().await;
    for route in routes(&server).await {
        if route.lenient {
            assert!(!route.path.starts_with("/v1"), "only probes and scrapers may add parameters");
            let response = route.send(&server, "bogus=1&bogus=2&namespace=", &[]).await;
            assert_eq!(response.status(), 200, "{route:?}");
            assert_eq!(response.headers().get_all("quorate-warning").iter().count(), 2);
            continue;
        }
        route.rejects(route.send(&server, "bogus=1", &[]).await, 400, "`bogus`").await;
        let namespace = (route.scope != "cluster").then(|| "namespace".to_owned());
        for name in route.params.iter().chain(&namespace) {
            if !route.repeatable.contains(name) {
                let twice = route.send(&server, &format!("{name}=1&{name}=2"), &[]).await;
                route.rejects(twice, 400, &format!("duplicate query parameter `{name}`")).await;
            }
        }
        assert_eq!(seen(&server), "", "{}", route.name());
    }
}

#[tokio::test]
async fn every_route_honours_or_rejects_a_namespace() {
    for route in routes(&Server::open().await).await {
        let (server, name) = (Server::open().await, route.name());
        populate(&server).await;
        let other = route.send(&server, "namespace=other", &[]).await;
        let asked = seen(&server);
        match route.scope.as_str() {
            "cluster" if route.lenient => continue,
            "cluster" => {
                route.rejects(other, 400, "`namespace`").await;
                assert_eq!(asked, "", "{name}");
                continue;
            }
            // The server itself filters the events: see `events_are_filtered_by_namespace`.
            "namespace" if route.path == "/v1/events" => {}
            // Each task of the batch gets its own answer.
            "namespace"
                if ["journal", "wait", "cancelling", "report"]
                    .contains(&route.path.trim_start_matches("/v1/tasks:")) =>
            {
                let answer = other.text().await.expect("a body");
                assert!(answer.contains("not in namespace `other`, but in `team`"), "{answer}");
                assert!(!asked.contains("Write"), "{asked}");
            }
            "namespace" => {
                let forms = ["\"other\"", "SessionId(\"other\\0"];
                assert!(forms.iter().any(|form| asked.contains(form)), "{name}: {asked}");
                assert!(!asked.contains("namespace: \"default\""), "{name}: {asked}");
            }
            _id => {
                route.rejects(other, 404, "not in namespace `other`, but in `team`").await;
                assert!(
                    asked.ends_with("Stale)]") && !asked.contains("Stale), "),
                    "{name}: {asked}"
                );
                let own = route.send(&server, "namespace=team", &[]).await.status();
                // The agent is an external worker, which has no log.
                let refused = if name.ends_with("/logs") { 400 } else { 409 };
                assert!(own.is_success() || own == refused, "{name}: {own}");
            }
        }
        route.rejects(route.send(&server, "namespace=", &[]).await, 400, "empty").await;
    }
}

#[tokio::test]
async fn no_write_to_the_whole_cluster_ignores_a_namespace_in_its_body() {
    let server = Server::open().await;
    let mut routes = routes(&server).await;
    routes.retain(|route| route.scope == "cluster" && route.body == "json");
    assert!(routes.len() >= 10, "{routes:?}");

    for route in routes {
        let (line, body) = route.sample("");
        let mut body: serde_json::Value = serde_json::from_str(&body).expect("a sample");
        body["namespace"] = "other".into();

        let response = server.send(&line, &[], &body.to_string()).await;
        assert_eq!(response.status(), 400, "{line}");
        assert_eq!(seen(&server), "", "{line}");
    }
}

#[tokio::test]
async fn every_route_rejects_headers_and_bodies_that_it_cannot_honour() {
    let server = Server::open().await;
    for route in routes(&server).await {
        let mut cases = vec![
            ("Content-Encoding", "gzip", 415),
            ("Content-Range", "bytes 0-1/9", 400),
            ("If-Unmodified-Since", "Thu, 01 Jan 2026 00:00:00 GMT", 400),
        ];
        let tag = if route.preconditions { "\"unclosed" } else { "*" };
        cases.extend([("If-Match", tag, 400), ("If-None-Match", tag, 400)]);
        if route.what.starts_with("SSE") {
            cases.push(("Last-Event-ID", "yesterday", 400));
        } else if route.what.contains("SSE") {
            let watch = route.send(&server, "watch=true", &[("Last-Event-ID", "yesterday")]).await;
            route.rejects(watch, 400, "Last-Event-ID").await;
        }
        for (header, value, status) in cases {
            route.rejects(route.send(&server, "", &[(header, value)]).await, status, header).await;
        }
        if route.body == "none" {
            let with_body = server.send(&route.sample("").0, &[], r#"{"namespace": "a"}"#).await;
            route.rejects(with_body, 400, "no request body").await;
        }
        assert_eq!(seen(&server), "", "{}", route.name());
    }
}

#[tokio::test]
async fn every_route_with_preconditions_evaluates_them() {
    let server = Server::open().await;
    json(server.send("PUT /v1/kv/app/k", &[], "").await, 200).await;
    json(server.send("PUT /v1/blobs", &[], "").await, 201).await;
    for route in routes(&server).await.into_iter().filter(|route| route.preconditions) {
        let stale = route.send(&server, "", &[("If-Match", "\"other\"")]).await;
        route.rejects(stale, 412, "precondition failed").await;
        let exists = route.send(&server, "", &[("If-None-Match", "*")]).await;
        assert_eq!(exists.status(), if route.method == "GET" { 304 } else { 412 }, "{route:?}");
    }
}

/// `tests/processes/api/routes.rs` shows on a real cluster that the recorded answers are returned.
#[tokio::test]
async fn every_write_passes_its_key_to_the_node() {
    for route in routes(&Server::open().await).await {
        let (server, name) = (Server::open().await, route.name());
        if route.effect == "read" {
            continue;
        }
        let long = "k".repeat(1025);
        for (keys, status) in [
            (&[""][..], 400),
            (&["\"\""], 400),
            (&["\"open"], 400),
            (&["a", "b"], 400),
            (&[long.as_str()], 413),
        ] {
            let headers: Vec<_> = keys.iter().map(|key| ("Idempotency-Key", *key)).collect();
            route.rejects(route.send(&server, "", &headers).await, status, "Idempotency-Key").await;
        }
        let keyed = route.send(&server, "", &[("Idempotency-Key", "k1")]).await;
        match route.effect.as_str() {
            "call" | "liveness" | "reply" => {
                assert!(keyed.headers().contains_key("quorate-warning"), "{name}");
                assert_ne!(seen(&server), "", "{name} still runs");
            }
            _write => {
                let bare = key_in(&seen(&server));
                assert!(bare.is_some(), "{name} answered {} and sent no key", keyed.status());
                let both = [("Idempotency-Key", "\"k1\""), ("Idempotency-Key", "k1")];
                route.send(&server, "", &both).await;
                assert_eq!(key_in(&seen(&server)), bare, "{name}");
                route.send(&server, "", &[("Idempotency-Key", "k2")]).await;
                assert_ne!(key_in(&seen(&server)), bare, "{name}");
            }
        }
    }
}

/// The first key in the text of some requests, in any of the forms in which a node gets one.
fn key_in(requests: &str) -> Option<String> {
    let forms = [
        ("Idempotency { key", ")"),
        ("ClientId(", "seq: 0"),
        ("key: Some(", ")"),
        ("key: \"k", "\""),
    ];
    forms
        .into_iter()
        .find_map(|(start, end)| Some(requests.split_once(start)?.1.split_once(end)?.0.to_owned()))
}

#[tokio::test]
async fn no_route_takes_an_array_for_an_object_or_names_a_rust_type() {
    let server = Server::open().await;
    let is_plain = |text: &str| {
        let is_camel_case = |word: &str| {
            word.as_bytes()
                .windows(2)
                .any(|two| two[0].is_ascii_lowercase() && two[1].is_ascii_uppercase())
        };
        let jargon = ["struct", "enum", "u8", "u32", "u64", "usize", "tuple", "digit"];
        text.split(|c: char| !c.is_alphanumeric())
            .all(|word| !jargon.contains(&word) && !is_camel_case(word))
    };
    for route in routes(&server).await {
        let (line, body) = route.sample("");
        let mut requests = Vec::new();
        // The id of an invitation is any text, and a direct call also takes an agent's name.
        let is_text = route.path.contains("invitations") || route.path.ends_with("/call");
        let has_typed_id = route.path.contains("{id}") && !is_text;
        if has_typed_id || route.path.contains("{height}") {
            let line = route.name().replace("{id}", "x").replace("{height}", "x");
            requests.push((
                format!("{line}?{}", route.sample("").0.split_once('?').expect("a query").1),
                body.clone(),
            ));
        }
        for name in &route.params {
            if ["limit", "version", "modified", "after", "wait_ms"].contains(&name.as_str()) {
                requests.push((route.sample(&format!("{name}=x")).0, body.clone()));
            }
        }
        if route.body == "json" {
            let fields: serde_json::Map<_, _> = serde_json::from_str(&body).expect("a sample");
            let array = serde_json::to_string(&fields.values().collect::<Vec<_>>()).expect("JSON");
            let deep = format!("{{\"deep\": {}{}}}", "[".repeat(64), "]".repeat(64));
            route.rejects(server.send(&line, &[], &deep).await, 400, "64 levels").await;
            let mut bodies = vec![array, "7".to_owned(), "null".to_owned(), String::new()];
            for name in fields.keys() {
                let mut wrong = fields.clone();
                wrong.insert(name.clone(), serde_json::json!([[-1.5]]));
                bodies.push(serde_json::to_string(&wrong).expect("JSON"));
            }
            requests.extend(bodies.into_iter().map(|body| (line.clone(), body)));
        }
        for (line, body) in requests {
            let response = server.send(&line, &[], &body).await;
            assert_eq!(response.status(), 400, "{line} {body}");
            let error = problem(response, ProblemKind::Invalid).await;
            assert!(is_plain(&error.detail), "{line} {body}: {}", error.detail);
        }
    }
}
