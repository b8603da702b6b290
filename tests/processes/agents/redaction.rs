//! Plants secrets in each kind of component, and searches all that the weakest tokens can read.

use std::time::Duration;

use quorate_node::builtin::testing::SESSION_PROBE;
use serde_json::{Value, json};

use super::sessions::{submit, turn};
use crate::guests::wasi::Probe;
use crate::harness::{TestCluster, assert_mentions, finished, http, write_file};

/// Every viewer can read an input, so these are texts that the probes produce by themselves.
const SECRETS: [(&str, &str); 5] = [
    ("API_KEY", "correct-horse"),
    ("EVENT", "xxxxxxxxxxxxxxxxxxxxxxxx"),
    ("STEP_FAILURE", "a command failed"),
    ("ERROR", "expected a number"),
    ("PORT", "5432"),
];

/// The kinds of WASI program, with the name and capability of each one's deployment.
const PROGRAMS: [(&str, Probe); 4] = [
    ("module", Probe::Module),
    ("command", Probe::Command),
    ("handler", Probe::Handler),
    ("agent", Probe::Agent),
];

/// A stream that may never end is read for this long.
const STREAM_TIME: Duration = Duration::from_millis(500);

async fn send(request: reqwest::RequestBuilder, token: &str) -> String {
    let mut response = request.bearer_auth(token).send().await.expect("a response");
    let is_stream =
        response.headers().get("content-type").is_some_and(|it| it == "text/event-stream");
    if !is_stream || response.url().query() == Some("follow=false") {
        return response.text().await.expect("a body");
    }

    let deadline = tokio::time::Instant::now() + STREAM_TIME;
    let mut body = Vec::new();
    while let Ok(Ok(Some(part))) = tokio::time::timeout_at(deadline, response.chunk()).await {
        body.extend_from_slice(&part);
    }
    String::from_utf8_lossy(&body).into_owned()
}

fn token_in(answer: &str) -> String {
    let created: Value =
        serde_json::from_str(answer.lines().next().expect("a line")).expect(answer);
    created["token"].as_str().expect(answer).to_owned()
}

/// Every route with the method GET, for each of the tasks, and for each agent and deployment.
async fn readable_paths(cluster: &TestCluster, tasks: &[String]) -> Vec<String> {
    let get = async |path: &str| -> Value {
        let request = http().get(format!("{}{path}", cluster.urls()[0]));
        let response = request.bearer_auth(cluster.token()).send().await.expect("a response");
        response.json().await.expect("JSON")
    };
    let listed = get("/v1/agents").await;
    let agents = listed["agents"].as_array().expect("agents").iter();
    let agents: Vec<_> = agents.map(|it| it["id"].to_string().replace('"', "")).collect();
    let mut names = PROGRAMS.map(|(name, _probe)| name.to_owned()).to_vec();
    names.extend(["session-probe", "ann", "default"].map(str::to_owned));

    let mut paths = Vec::new();
    let document = get("/v1/openapi.json").await;
    for (path, methods) in document["paths"].as_object().expect("paths") {
        if methods.get("get").is_none() {
            continue;
        }

        let path =
            path.replace("{capability}", "chat").replace("}/events", "}/events?follow=false");
        let ids = if path.starts_with("/v1/agents") { &agents[..] } else { tasks };
        let (parameter, values) =
            if path.contains("{id}") { ("{id}", ids) } else { ("{name}", &names[..]) };
        paths.extend(values.iter().map(|value| path.replace(parameter, value)));
    }
    paths.dedup();
    paths
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn no_route_shows_the_secret_of_a_component() {
    let cluster = TestCluster::of(1).await;
    let url = cluster.urls().remove(0);
    let post = |path: &str, body: Value| http().post(format!("{url}{path}")).json(&body);
    for (name, value) in SECRETS {
        let id = quorate_types::queue::ScopedName::new("default", name);
        cluster.client.set_secret(&id, value).await.expect("stored");
    }
    let flags = SECRETS.map(|(name, _value)| format!("--secret {name}")).join(" ");
    let plugin = write_file(cluster.dir(), "probe.wasm", SESSION_PROBE);
    cluster.run(&format!("agent deploy {plugin} {flags}"));
    for (name, probe) in PROGRAMS {
        let file = probe.path().display().to_string();
        cluster.run(&format!("agent deploy {file} --name {name} --capability {name} {flags}"));
    }

    let viewer = token_in(&cluster.run("token create viewer --role viewer -o jsonl"));
    let only = PROGRAMS.map(|(name, _probe)| format!("--call-only {name}")).join(" ");
    let caller = token_in(&cluster.run(&format!("token create caller {only} -o jsonl")));
    let ticket = post("/v1/sessions/chat/ann/tickets", json!({"allow": ["events"]}));
    let ticket = token_in(&send(ticket, cluster.token()).await);

    let order = r#"{"order":154321}"#;
    let script = format!("flood 1 24; step ask flood 1 24; step pay fail; emit {order}");
    let emitting = submit(&cluster, Some("ann"), &script).await;
    assert_eq!(turn(&cluster, "ann", "name").await, "ann");
    let failing = submit(&cluster, None, "fill key many").await;
    finished(&cluster.client, failing).await;

    let mut tasks = vec![emitting.to_string(), failing.to_string()];
    let mut answers = Vec::new();
    for (name, _probe) in PROGRAMS {
        let retry = json!({"attempts_max": 1});
        let leak = json!({"capabilities": [name], "input": "leak API_KEY", "retry": retry});
        let answer = send(post("/v1/tasks", leak), cluster.token()).await;
        let submitted: Value = serde_json::from_str(&answer).expect("JSON");
        let task = submitted["id"].as_str().expect(&answer).to_owned();
        finished(&cluster.client, task.parse().expect("an id")).await;
        tasks.push(task);

        let path = format!("/v1/call/{name}");
        for token in [&*caller, cluster.token()] {
            let call = http().post(format!("{url}{path}")).body("leak API_KEY");
            answers.push((path.clone(), send(call, token).await));
        }
    }

    for path in readable_paths(&cluster, &tasks).await {
        for token in [&viewer, &ticket, &caller] {
            answers.push((path.clone(), send(http().get(format!("{url}{path}")), token).await));
        }
    }

    // Ids and times may contain the short number.
    for (path, answer) in &answers {
        for (_name, value) in SECRETS.iter().filter(|(name, _value)| *name != "PORT") {
            assert!(!answer.contains(value), "{path} shows `{value}`: {answer}");
        }
    }

    let shown = |wanted: &str| -> String {
        answers.iter().filter(|(path, _answer)| path == wanted).map(|it| it.1.as_str()).collect()
    };
    for (name, _probe) in PROGRAMS {
        assert_mentions(&shown(&format!("/v1/call/{name}")), &["cannot use [redacted]"]);
        let logs = shown(&format!("/v1/deployments/{name}/logs"));
        assert_mentions(&logs, &["the value is [redacted]"]);
    }
    assert_mentions(&shown(&format!("/v1/tasks/{failing}")), &["[redacted]"]);
    assert_mentions(&shown(&format!("/v1/tasks/{emitting}/journal")), &["[redacted]"]);
    let events = shown(&format!("/v1/tasks/{emitting}/events?follow=false"));
    assert_mentions(&events, &["[redacted]", "154321"]);
}
