//! `/mcp`: the protocol's revisions and errors, and the token's role and namespaces.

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

async fn tool(server: &Server, token: &str, name: &str, arguments: Value) -> Value {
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
    assert_eq!(names, ["find_agents", "get_task", "watch_task", "list_tasks", "why"]);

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
