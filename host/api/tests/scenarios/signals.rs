//! The warning for a signal that its task does not wait for.

use quorate_types::RequestError;
use serde_json::{Value, json};

use crate::server::{Server, json as body_of};

const TASK: &str = "t0000000000000001";

/// A server whose task has a journal of `entries` entries, and waits for the last of them.
async fn waiting_for(name: &str, kind: &str, entries: u32) -> Server {
    let server = Server::open().await;
    body_of(server.post("/v1/tasks", &json!({ "capabilities": ["x"] })).await, 201).await;

    let summary = json!({ "entries": entries, "settled": entries - 1, "cancelling": false });
    let fields = json!({ "workflow": summary, "waiting": { "need": 1, "on": [name] } });
    let earlier = json!({ "name": "sent", "kind": "signal", "seq": 1, "created": 1, "settled": 1 });
    let awaited = json!({ "name": name, "kind": kind, "seq": 2, "created": 2 });
    let journal = json!({ "entries": [earlier, awaited], "more": false });
    let workflow = serde_json::from_value(json!([fields, journal])).expect("a workflow");
    server.toy.act(|inside| inside.workflow = Some(workflow));
    server
}

/// Sends a signal. Returns its warning, and the number of requests that the node got.
async fn signal(server: &Server, name: &str) -> (Option<String>, usize) {
    server.toy.inside().asked.clear();
    let response = server.send(&format!("PUT /v1/tasks/{TASK}/signals/{name}"), &[], "{}").await;
    assert_eq!(response.status(), 204);

    let warning = response.headers().get("quorate-warning");
    let warning = warning.map(|text| text.to_str().expect("ASCII").to_owned());
    (warning, server.toy.inside().asked.len())
}

#[tokio::test]
async fn signal_with_another_name_is_sent_with_a_warning() {
    let server = waiting_for("approval", "signal", 2).await;

    for name in ["Approval", "approve"] {
        let warning = signal(&server, name).await.0.expect("a warning");
        let expected = format!(r#"the task waits for "approval", not for "{name}""#);
        assert!(warning.starts_with(&expected), "{warning}");
    }
    assert_eq!(signal(&server, "approval").await, (None, 2), "one read and the write");
    assert_eq!(signal(&server, "sent").await.0, None, "a repeat");

    let params = json!({ "name": "signal_task", "arguments": { "id": TASK, "name": "Approval" } });
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    let answer: Value = body_of(server.post("/mcp", &call).await, 200).await;
    let warning = answer["result"]["structuredContent"]["warnings"][0].as_str();
    assert!(warning.is_some_and(|text| text.contains(r#"waits for "approval""#)), "{answer}");
}

#[tokio::test]
async fn early_signal_to_a_task_that_waits_for_a_child_gets_no_warning() {
    let server = waiting_for("draft", "child", 2).await;

    assert_eq!(signal(&server, "approval").await.0, None);
}

#[tokio::test]
async fn long_journal_is_not_read_to_check_a_name() {
    let server = waiting_for("approval", "signal", 10_000).await;

    assert!(matches!(signal(&server, "Approval").await, (Some(_), 2)));
    assert_eq!(signal(&server, "other").await, (None, 2));
}

#[tokio::test]
async fn failed_check_does_not_fail_the_signal() {
    let server = waiting_for("approval", "signal", 2).await;
    server.toy.refuse(RequestError::Unavailable("no server answers".to_owned()));

    assert_eq!(signal(&server, "Approval").await, (None, 2));
}
