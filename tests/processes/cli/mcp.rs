//! The framing of `quorate mcp`. `tests/mcp` runs the tools with the official client library.

use serde_json::{Value, json};

use super::shared::Shell;

fn tool_call(id: &str, name: &str, arguments: &Value) -> String {
    let params = json!({ "name": name, "arguments": arguments });
    json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": params }).to_string()
}

#[test]
fn stdio_answers_every_request_that_is_not_cancelled() {
    let shell = Shell::open("mcp");
    let task = shell.run("quorate task submit -c none -o json").is(0).json()["id"].clone();
    let lines = [
        tool_call("cancelled", "watch_task", &json!({ "id": task, "timeout_ms": 300_000 })),
        "not json".to_owned(),
        String::new(),
        "x".repeat(5 << 20),
        r#"{"jsonrpc": "2.0", "id": "methodless"}"#.to_owned(),
        r#"{"jsonrpc": "2.0", "method": "notifications/initialized"}"#.to_owned(),
        r#"{"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": "cancelled"}}"#
            .to_owned(),
        tool_call("list", "list_tasks", &json!({})),
    ];
    shell.write("messages", &lines.join("\n"));
    let ran = shell.run("quorate mcp < messages").is(0);
    let parse = |line: &str| serde_json::from_str::<Value>(line).expect("only JSON is printed");
    let responses: Vec<Value> = ran.out.lines().map(parse).collect();
    let summary: Vec<_> =
        responses.iter().map(|it| json!([it["id"], it["error"]["code"]])).collect();
    assert_eq!(
        json!(summary),
        json!([[null, -32700], [null, -32700], ["methodless", -32600], ["list", null]])
    );
    let listed = &responses[3]["result"]["structuredContent"]["tasks"];
    assert_eq!(listed[0]["id"], task, "the CLI's namespace is the tools' default");

    shell.write("ping", r#"{"jsonrpc": "2.0", "id": 1, "method": "ping"}"#);
    let refused = shell.run("quorate mcp --token wrong < ping").is(0).json();
    assert_eq!(refused["error"]["message"], "invalid bearer token");
}

#[test]
fn admin_token_gives_the_model_only_a_worker_in_one_namespace() {
    let shell = Shell::alone("mcp-rights");
    let submit = |flags: &str| {
        shell.run(&format!("quorate task submit -c none -o json {flags}")).is(0).json()["id"].take()
    };
    let (own, foreign) = (submit(""), submit("-n mcp-foreign"));
    let run = |flags: &str, tool: &str, arguments: Value| {
        shell.write("message", &tool_call("1", tool, &arguments));
        let mut response = shell.run(&format!("quorate mcp {flags} < message")).is(0).json();
        response["result"]["structuredContent"].take()
    };

    for (flags, tool, arguments) in [
        ("", "cancel_task", json!({ "id": own })),
        ("", "remove_session", json!({ "capability": "chat", "session": "a" })),
        ("", "get_task", json!({ "id": foreign })),
        ("", "list_tasks", json!({ "namespace": "mcp-foreign" })),
        ("--role viewer", "submit_task", json!({ "capabilities": ["none"] })),
        ("--role operator", "cancel_task", json!({ "id": foreign })),
    ] {
        let answer = run(flags, tool, arguments);
        assert_eq!(answer["status"], 403, "{flags} {tool}: {answer}");
    }

    shell.write("list", r#"{"jsonrpc": "2.0", "id": 1, "method": "tools/list"}"#);
    let listed = shell.run("quorate mcp < list").is(0).json()["result"]["tools"].take();
    let has_tool =
        |name: &str| listed.as_array().expect("tools").iter().any(|it| it["name"] == name);
    assert!(has_tool("submit_task") && !has_tool("cancel_task"), "{listed}");

    assert!(run("", "submit_task", json!({ "capabilities": ["none"] }))["id"].is_string());
    assert_eq!(run("--all-namespaces", "get_task", json!({ "id": foreign }))["state"], "queued");
    assert_eq!(run("--role operator", "cancel_task", json!({ "id": own }))["state"], "cancelled");

    // The flags add nothing to a token.
    let viewer =
        shell.run("quorate token create mcp-viewer --role viewer -n mcp-rights").is(0).word();
    let flags = format!("--token {viewer} --role admin --all-namespaces");
    assert_eq!(run(&flags, "submit_task", json!({ "capabilities": ["none"] }))["status"], 403);
    assert_eq!(run(&flags, "get_task", json!({ "id": foreign }))["status"], 403);
}
