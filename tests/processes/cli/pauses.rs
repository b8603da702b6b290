//! Commands for paused runs, versions and stops. The tests are the worker, over plain HTTP.

use serde_json::{Value, json};

use super::shared::Shell;
use crate::harness::until;

/// Registers the `chat` worker with further fields, and returns the path and token of its first task.
pub(super) fn lease(shell: &Shell, mut worker: Value) -> (String, Value) {
    worker["name"] = json!("w");
    worker["capabilities"] = json!(["chat"]);
    worker["slots"] = json!(1);
    let agent = shell.post(&format!("/v1/agents?namespace={}", shell.namespace), &worker);

    let path = format!("/v1/agents/{}/leases", agent["id"]);
    let poll = json!({ "incarnation": agent["incarnation"], "wait_ms": 1000 });
    let lease = until("a lease", || shell.post(&path, &poll).pointer("/leases/0/lease").cloned());
    (format!("/v1/tasks/{}", lease["task"].as_str().expect("an id")), lease["token"].clone())
}

#[test]
fn paused_turn_is_found_explained_and_retried_with_the_others() {
    let shell = Shell::open("outages");
    let run = |command: &str| shell.run(&format!("quorate {command}"));
    let turn = run("session send chat Ann-42 --heartbeat-timeout 10m").is(0).word();
    run("session send nobody bob").is(0);

    let (path, token) = lease(&shell, json!({ "version": "v1", "pausing": ["chat"] }));
    let entries = json!([
        { "name": "pay", "value": "" },
        { "name": "$failed/3/model", "value": "the model is down" },
    ]);
    shell.post(&format!("{path}/journal"), &json!({ "token": token, "entries": entries }));
    let agents = run("agent ls -o json").is(0).json();
    assert_eq!(agents["agents"][0]["version"], "v1", "{agents}");
    assert_eq!(agents["agents"][0]["version_runs"], 1, "{agents}");
    shell.post(&format!("{path}/pause"), &json!({ "token": token, "reason": "it diverged" }));

    let paused = run("task ls --paused").is(0).prints(&turn).prints("retrying (paused)");
    assert!(!paused.out.contains("nobody"), "{paused:?}");
    run(&format!("task why {turn}"))
        .is(0)
        .prints("version: v1")
        .prints("failing step: `model`, 3 tries: the model is down")
        .prints(&format!(
            "not `v1`, send its session a message, or run `quorate task retry {turn}`"
        ));
    run("doctor").prints("`outages` has 1 paused run").prints("task retry --paused -n outages");

    let found = run("session ls --search nN-4").is(0).prints("Ann-42").prints("paused");
    assert!(!found.out.contains("bob"), "{found:?}");

    run("task retry --paused --capability nobody").is(0).prints("0 tasks retried");
    run("task retry --paused").is(0).prints("1 task retried");
    run("session get chat Ann-42 -o json").is(0).prints(r#""queued""#);
}

#[test]
fn sender_may_stop_a_turn_only_if_its_handler_pauses() {
    let shell = Shell::open("stops");
    let run = |command: &str| shell.run(&format!("quorate {command}"));
    let secret =
        run("token create stopper --role worker -n stops -o json").is(0).json()["token"].clone();
    let as_sender = |command: &str| shell.run(&format!("QUORATE_TOKEN={secret} quorate {command}"));

    let plain = run("session send chat ann --heartbeat-timeout 10m").is(0).word();
    let pausing = run("session send chat ann --heartbeat-timeout 10m").is(0).word();
    let (path, token) = lease(&shell, json!({ "failing": ["chat"] }));
    as_sender("session stop chat ann").says("does not pause on failure needs operator");
    assert_eq!(shell.post("/v1/tasks:cancelling", &json!({ "ids": [plain] }))["ids"], json!([]));

    run("session stop chat ann").is(0).prints(&plain);
    let both = json!({ "ids": [plain, pausing] });
    assert_eq!(shell.post("/v1/tasks:cancelling", &both)["ids"], json!([plain]));
    shell.post(&format!("{path}/complete"), &json!({ "token": token }));

    lease(&shell, json!({ "failing": [] }));
    as_sender(&format!("session stop chat ann --turn {plain}")).is(0).prints("no unfinished turn");
    run("session get chat ann -o json").is(0).prints(r#""running""#);
    as_sender("session stop chat ann").is(0).prints(&pausing);
    run(&format!("task get {pausing}")).is(0).prints("in progress");
    as_sender("session stop chat nobody").is(3);
}
