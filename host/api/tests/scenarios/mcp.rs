//! `/mcp`: the protocol's revisions and errors, the token's role and namespaces, tool names, and
//! the size of answers.

use std::collections::BTreeSet;

use quorate_types::problem::ProblemKind;
use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Server, TOKEN, json as body_of, problem};

fn message(method: &str, params: &Value) -> String {
    json!({ "jsonrpc": "2.0", "id": 7, "method": method, "params": params }).to_string()
}

async fn rpc(server: &Server, token: &str, method: &str, params: &Value) -> Value {
    let response = server.send_as(token, "POST /mcp", &[], &message(method, params)).await;
    let response = body_of(response, 200).await;
    assert_eq!(response["id"], 7);
    response
}

pub(crate) async fn tool(server: &Server, token: &str, name: &str, arguments: Value) -> Value {
    let params = json!({ "name": name, "arguments": arguments });
    rpc(server, token, "tools/call", &params).await["result"].take()
}

async fn issue(server: &Server, role: &str, namespaces: &[&str]) -> String {
    let body = json!({ "name": role, "role": role, "namespaces": namespaces });
    let issued = body_of(server.post("/v1/tokens", &body).await, 201).await;
    issued["token"].as_str().expect("a secret").to_owned()
}

#[tokio::test]
async fn revision_is_negotiated_or_refused() {
    let server = Server::open().await;
    for (wanted, chosen) in [("2025-03-26", "2025-03-26"), ("1999-01-01", "2025-11-25")] {
        let response =
            rpc(&server, TOKEN, "initialize", &json!({ "protocolVersion": wanted })).await;
        assert_eq!(response["result"]["protocolVersion"], chosen);
    }
    assert_eq!(rpc(&server, TOKEN, "ping", &json!({})).await["result"], json!({}));
    for (method, in_header, in_body, status, code) in [
        ("server/discover", "2026-07-28", "2026-07-28", 200, None),
        ("server/discover", "2099-01-01", "2099-01-01", 400, Some(-32022)),
        ("server/discover", "2025-11-25", "2026-07-28", 400, Some(-32020)),
        ("prompts/list", "2026-07-28", "2026-07-28", 404, Some(-32601)),
    ] {
        let params = json!({ "_meta": { "io.modelcontextprotocol/protocolVersion": in_body } });
        let headers = [("mcp-protocol-version", in_header)];
        let response = server.send("POST /mcp", &headers, &message(method, &params)).await;
        assert_eq!(body_of(response, status).await["error"]["code"].as_i64(), code);
    }
}

#[tokio::test]
async fn bad_messages_and_arguments_get_errors() {
    let server = Server::open().await;
    for (body, code) in [
        ("{", -32700),
        ("[]", -32600),
        (r#"{"id": 1, "method": "ping"}"#, -32600),
        (r#"{"jsonrpc": "2.0", "id": null, "method": "ping"}"#, -32600),
    ] {
        let response = body_of(server.send("POST /mcp", &[], body).await, 400).await;
        assert_eq!(response["error"]["code"], code, "{body}");
    }
    let notification = r#"{"jsonrpc": "2.0", "method": "notifications/initialized"}"#;
    assert_eq!(server.send("POST /mcp", &[], notification).await.status(), 202);
    problem(server.send("GET /mcp", &[], "").await, ProblemKind::MethodNotAllowed).await;
    problem(server.send("POST /mcp?namespce=a", &[], "{}").await, ProblemKind::Invalid).await;
    let unknown = rpc(&server, TOKEN, "tools/call", &json!({ "name": "get_tsak" })).await;
    assert_eq!(unknown["error"]["code"], -32602);

    for (name, arguments, cause) in [
        ("call", json!({ "capabilities": [] }), "`capabilities` is empty"),
        ("call_echo", json!({ "inputt": "x" }), "did you mean `input`"),
        ("call_echo", json!({ "input": "x", "input_base64": "eA==" }), "both set"),
        ("call_echo", json!({ "input_base64": "!" }), "not base64"),
        ("call_echo", json!({ "content_type": "a\nb" }), "control characters"),
        ("watch_task", json!({ "id": "t1", "timeout_ms": 0 }), "`timeout_ms`"),
        ("get_task", json!({ "id": 1 }), "`id`"),
        ("list_tasks", json!({ "bytes_max": 10 }), "at least 4000"),
        ("read_more", json!({ "source": "reply", "id": "x", "path": "/reply" }), "not a digest"),
        ("read_more", json!({ "source": "state", "id": "x", "path": "/value" }), "`id`"),
        ("get_session", json!({ "capability": "chat", "session": "" }), "`session` is empty"),
        ("read_task_events", json!({ "id": "t1", "timeout_ms": 0 }), "`timeout_ms`"),
        ("why", json!({ "id": "../../tokens?" }), "the path is invalid"),
    ] {
        let result = tool(&server, TOKEN, name, arguments).await;
        let text = result["content"][0]["text"].as_str().expect("text");
        assert!(result["isError"] == true && text.contains(cause), "{name}: {result}");
        assert_eq!(result["structuredContent"]["status"], 400, "{name}: {result}");
    }
    assert!(server.toy.inside().calls.is_empty());
}

#[tokio::test]
async fn tools_have_the_role_and_namespaces_of_the_token() {
    let server = Server::open().await;
    let anonymous = server.anon(Method::POST, "/mcp").body(message("ping", &json!({})));
    problem(anonymous.send().await.expect("response"), ProblemKind::Unauthorized).await;
    let foreign = server.send("POST /mcp", &[("origin", "http://other.example")], "{}").await;
    problem(foreign, ProblemKind::Forbidden).await;

    let viewer = issue(&server, "viewer", &[]).await;
    let listed = rpc(&server, &viewer, "tools/list", &json!({})).await;
    let tools = listed["result"]["tools"].as_array().expect("tools");
    let names: Vec<_> = tools.iter().filter_map(|tool| tool["name"].as_str()).collect();
    assert_eq!(
        names,
        [
            "find_agents",
            "get_task",
            "watch_task",
            "list_tasks",
            "why",
            "task_tree",
            "read_task_events",
            "list_sessions",
            "get_session",
            "get_session_state",
            "read_session_events",
            "read_more"
        ]
    );

    let worker = issue(&server, "worker", &["team"]).await;
    let task = json!({ "capabilities": ["x"], "input": { "n": 1 } });
    let own = tool(&server, &worker, "submit_task", task.clone()).await;
    let own = json!({ "id": own["structuredContent"]["id"] });
    let read = tool(&server, &worker, "get_task", own.clone()).await;
    let spec = &read["structuredContent"]["spec"];
    assert_eq!(
        json!([spec["namespace"], spec["content_type"], spec["input"]["text"]]),
        json!(["team", "application/json", r#"{"n":1}"#])
    );
    let other = tool(&server, TOKEN, "submit_task", task.clone()).await;
    let other = json!({ "id": other["structuredContent"]["id"] });
    for (token, name, arguments) in [
        (&viewer, "submit_task", task),
        (&viewer, "call_echo", json!({})),
        (&worker, "cancel_task", own),
        (&worker, "call_echo", json!({ "namespace": "default" })),
        (&worker, "find_agents", json!({ "namespace": "default" })),
        (&worker, "watch_task", other.clone()),
        (&worker, "read_more", json!({ "source": "task", "id": other["id"], "path": "/spec" })),
        (&viewer, "send_to_session", json!({ "capability": "x", "session": "s" })),
        (&viewer, "signal_session", json!({ "capability": "x", "session": "s", "name": "go" })),
        (&worker, "remove_session", json!({ "capability": "x", "session": "s" })),
        (&worker, "list_sessions", json!({ "namespace": "default" })),
        (&worker, "read_task_events", other.clone()),
        (&worker, "why", other),
    ] {
        let result = tool(&server, token, name, arguments).await;
        assert!(
            result["isError"] == true && result["structuredContent"]["status"] == 403,
            "{name}: {result}"
        );
    }
    assert!(server.toy.inside().calls.is_empty());
}

/// Runs a tool that succeeds, and checks that both forms of its answer fit 24,000 bytes.
async fn bounded(server: &Server, name: &str, arguments: Value) -> Value {
    let mut result = tool(server, TOKEN, name, arguments).await;
    let text = result["content"][0]["text"].as_str().expect("text");
    assert_eq!(result["isError"], false, "{name}: {text}");
    assert!(text.len().max(result["structuredContent"].to_string().len()) <= 24_000, "{name}");
    result["structuredContent"].take()
}

/// The text that follows the part of the field `path` that `answer` has.
async fn rest(server: &Server, answer: &Value, path: &str) -> String {
    let notes = answer["truncated"].as_array().expect("notes");
    let mut note = notes.iter().find(|note| note["read_more"]["path"] == path).expect(path).clone();
    let mut text = String::new();
    while let Some(arguments) = note.get("read_more").cloned() {
        note = bounded(server, "read_more", arguments).await;
        text += note["data"]["text"].as_str().expect("text");
    }
    text
}

async fn register(server: &Server, name: &str, capabilities: &[String]) {
    let worker = json!({ "name": name, "capabilities": capabilities, "slots": 1 });
    assert!(server.post("/v1/agents", &worker).await.status().is_success());
}

#[tokio::test]
async fn every_capability_has_its_own_portable_tool_name() {
    let server = Server::open().await;
    let odd = ["email.send", "email_send", "email send", "email_send-baf96db4164b", "größe"];
    let mut capabilities = odd.map(str::to_owned).to_vec();
    capabilities.extend((0..120).map(|n| format!("{}{n}", "long".repeat(60))));
    for (n, some) in capabilities.chunks(64).enumerate() {
        register(&server, &format!("w{n}"), some).await;
    }
    let (mut names, mut cursor) = (Vec::new(), Value::Null);
    loop {
        let mut page = rpc(&server, TOKEN, "tools/list", &json!({ "cursor": cursor })).await;
        assert!(page.to_string().len() <= 75_000);
        let tools = page["result"]["tools"].as_array().expect("tools");
        names.extend(tools.iter().map(|tool| tool["name"].as_str().expect("a name").to_owned()));
        cursor = page["result"]["nextCursor"].take();
        if cursor.is_null() {
            break;
        }
    }
    let portable = regex::Regex::new("^[A-Za-z0-9_-]{1,64}$").expect("a pattern");
    assert!(names.iter().all(|name| portable.is_match(name)), "{names:?}");
    let distinct: BTreeSet<_> = names.iter().collect();
    assert_eq!((distinct.len(), names.len()), (19 + capabilities.len(), 19 + capabilities.len()));
    for (name, capability) in [
        ("call-email_send-baf96db4164b", "email.send"),
        ("call_email_send-baf96db4164b", "email_send-baf96db4164b"),
        ("call_email_send", "email_send"),
        ("call_email.send", "email.send"),
    ] {
        tool(&server, TOKEN, name, json!({})).await;
        let call = server.toy.inside().calls.pop().expect(name);
        assert_eq!(call.capabilities, [capability]);
    }
    let absent = tool(&server, TOKEN, "call-email_send-000000000000", json!({})).await;
    assert_eq!(absent["structuredContent"]["status"], 404);
}

#[tokio::test]
async fn long_reply_and_input_are_truncated_and_read_more_gives_the_rest() {
    let server = Server::open().await;
    register(&server, "w", &["echo".to_owned()]).await;
    let long: String = (0..10_000).map(|n| format!("{n} \"é\"\n")).collect();
    let reply = bounded(&server, "call_echo", json!({ "input": long, "bytes_max": 24_000 })).await;
    let start = reply["reply"]["text"].as_str().expect("text").to_owned();
    assert_eq!(start + &rest(&server, &reply, "/reply").await, long);
    assert_eq!(server.toy.inside().calls.len(), 1, "the call is not repeated");
    let cut = tool(&server, TOKEN, "call_echo", json!({ "input": long })).await;
    assert!(cut["content"][0]["text"].as_str().expect("text").contains("read_more"));
    let arguments = json!({ "input": long, "bytes_max": 1_000_000 });
    assert_eq!(tool(&server, TOKEN, "call_echo", arguments).await["content"][0]["text"], long);

    // The second input is a blob, of which the task has only the reference.
    for input in ["é".repeat(30_000), long] {
        let task = json!({ "capabilities": ["x"], "input": input });
        let id = bounded(&server, "submit_task", task).await["id"].take();
        for name in ["get_task", "cancel_task"] {
            let task = bounded(&server, name, json!({ "id": id, "bytes_max": 24_000 })).await;
            let start = task["spec"]["input"]["text"].as_str().unwrap_or_default().to_owned();
            assert_eq!(start + &rest(&server, &task, "/spec/input").await, input);
        }
    }
}

#[tokio::test]
async fn structured_content_of_one_call_or_task_is_whole_without_a_limit() {
    let server = Server::open().await;
    register(&server, "w", &["echo".to_owned()]).await;
    let long = "x".repeat(30_000);
    let task = json!({ "capabilities": ["x"], "input": long });
    let id = bounded(&server, "submit_task", task).await["id"].take();

    for (name, arguments, field) in [
        ("call_echo", json!({ "input": long }), "/reply/text"),
        ("get_task", json!({ "id": id }), "/spec/input/text"),
        ("watch_task", json!({ "id": id, "timeout_ms": 1 }), "/spec/input/text"),
        ("cancel_task", json!({ "id": id, "bytes_max": null }), "/spec/input/text"),
    ] {
        let result = tool(&server, TOKEN, name, arguments).await;
        let data = &result["structuredContent"];
        assert_eq!(data.pointer(field), Some(&json!(long)), "{name}");
        assert_eq!(data.get("truncated"), None, "{name}");

        let text = result["content"][0]["text"].as_str().expect("text");
        assert!(text.len() <= 24_000 && text.contains("read_more"), "{name}");
    }
}

#[tokio::test]
async fn large_listing_has_shorter_pages_that_skip_nothing() {
    let server = Server::open().await;
    let capabilities: Vec<_> = (0..20).map(|n| format!("{n:0200}")).collect();
    for n in 0..30 {
        register(&server, &format!("w{n}"), &capabilities).await;
    }
    let (mut agents, mut cursor) = (Vec::new(), Value::Null);
    loop {
        let arguments = json!({ "limit": 1000, "cursor": cursor });
        let mut page = bounded(&server, "find_agents", arguments).await;
        agents.append(page["agents"].as_array_mut().expect("agents"));
        cursor = page["cursor"].take();
        if cursor.is_null() {
            break;
        }
    }
    let ids: Vec<_> = agents.iter().filter_map(|agent| agent["id"].as_u64()).collect();
    assert_eq!(ids, (1..=30).collect::<Vec<u64>>());
    let whole = rest(&server, &agents[0], "/spec/capabilities").await;
    assert_eq!(whole, json!(capabilities).to_string());
}

#[tokio::test]
async fn errors_that_quote_the_request_are_bounded() {
    let server = Server::open().await;
    let huge = "x".repeat(200_000);
    for (method, params) in [
        (huge.as_str(), json!({})),
        ("ping", json!({ "_meta": { "io.modelcontextprotocol/protocolVersion": huge } })),
        ("tools/call", json!({ "name": huge })),
        ("tools/call", json!({ "name": "list_tasks", "arguments": { "limit": huge } })),
        ("tools/call", json!({ "name": "list_tasks", "arguments": { "bytes_max": huge } })),
    ] {
        let response = rpc(&server, TOKEN, method, &params).await;
        assert!(response["error"].is_object() || response["result"]["isError"] == true);
        assert!(response.to_string().len() <= 2 * 24_000);
    }
}

#[tokio::test]
async fn name_header_is_decoded_before_it_is_compared() {
    let server = Server::open().await;
    for (name, header, status) in [
        ("call_é", "=?base64?Y2FsbF/DqQ==?=", 200),
        ("why", "=?base64?d2h5?=", 200),
        ("why", "why", 200),
        ("get_task", "=?base64?d2h5?=", 400),
        ("why", "=?BASE64?d2h5?=", 400),
        ("call_é", "=?base64?Y2FsbF/DqQ?=", 400),
        ("=?base64?!?=", "=?base64?!?=", 400),
    ] {
        let body = message("tools/call", &json!({ "name": name }));
        let headers = [("mcp-protocol-version", "2026-07-28"), ("mcp-name", header)];
        let response = body_of(server.send("POST /mcp", &headers, &body).await, status).await;
        assert_eq!(response["error"]["code"].as_i64(), (status == 400).then_some(-32020));
    }
}

#[tokio::test]
async fn valid_traceparent_in_meta_is_preferred_to_the_header() {
    let server = Server::open().await;
    let (in_header, in_meta) = ("1".repeat(32), "2".repeat(32));
    let parent = |trace: &str| format!("00-{trace}-00f067aa0ba902b7-01");
    for (meta, trace) in [(parent(&in_meta), &in_meta), ("invalid".to_owned(), &in_header)] {
        let (meta, task) = (json!({ "traceparent": meta }), json!({ "capabilities": ["x"] }));
        let params = json!({ "name": "submit_task", "arguments": task, "_meta": meta });
        let (header, body) = (parent(&in_header), message("tools/call", &params));
        let response = server.send("POST /mcp", &[("traceparent", header.as_str())], &body).await;
        let id = body_of(response, 200).await["result"]["structuredContent"]["id"].take();
        let task = bounded(&server, "get_task", json!({ "id": id })).await;
        assert_eq!(task["spec"]["trace"], trace.as_str());
    }
}
