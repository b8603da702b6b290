//! Fuzzes `POST /mcp` with a sequence of messages, over a loopback connection to the API of the
//! in-memory test node. Each message gets no answer, or one well-formed JSON-RPC response.

#![no_main]

mod corpus;
mod server;

use std::time::Duration;

use hyper::StatusCode;
use libfuzzer_sys::fuzz_target;
use quorate_types::TaskId;
use serde_json::{Map, Value, json};

use self::server::{SERVER, WAIT_MAX};

fn message(method: &str, params: Value) -> Vec<u8> {
    json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }).to_string().into()
}

fn example(name: &str, schema: &Value) -> Value {
    let kind = schema["type"].as_str().or_else(|| schema["type"][0].as_str());
    match kind {
        _any if schema["enum"].is_array() => schema["enum"][0].clone(),
        _any if matches!(name, "id" | "task") => json!(TaskId::new(0, 1).to_string()),
        Some("integer" | "number") => json!(1),
        Some("boolean") => json!(true),
        Some("array") => json!([example(name, &schema["items"])]),
        Some("object") => arguments(schema, |_name| true),
        Some(_) | None => json!("echo"),
    }
}

fn arguments(schema: &Value, is_wanted: impl Fn(&str) -> bool) -> Value {
    let fields = schema["properties"].as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _schema)| is_wanted(name));
    Map::from_iter(fields.map(|(name, schema)| (name.clone(), example(name, schema)))).into()
}

/// Seeds a call of each tool with its required arguments, and one for each optional argument.
fn seed() {
    let meta = json!({ "_meta": {
        "io.modelcontextprotocol/protocolVersion": "2026-07-28",
        "traceparent": "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01",
    }});
    let list = message("tools/list", json!({}));
    corpus::seed(&message("server/discover", meta));
    let initialize = message("initialize", json!({ "protocolVersion": "2025-06-18" }));
    corpus::seed(&corpus::join([&initialize, &message("ping", Value::Null), &list]));
    let mut server = SERVER.lock();
    server.reset();
    let (_status, listed) = server.post("/mcp", &list, Duration::MAX).expect("no wait");
    let listed: Value = serde_json::from_slice(&listed).expect("JSON");
    for tool in listed["result"]["tools"].as_array().expect("tools") {
        let schema = &tool["inputSchema"];
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        let names = schema["properties"].as_object().into_iter().flat_map(Map::keys);
        for optional in names.map(String::as_str).chain([""]) {
            let given =
                arguments(schema, |name| name == optional || required.contains(&json!(name)));
            corpus::seed(&message(
                "tools/call",
                json!({ "name": tool["name"], "arguments": given }),
            ));
        }
    }
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    let mut server = SERVER.lock();
    server.reset();
    for message in corpus::split(bytes).take(4) {
        let Some((status, body)) = server.post("/mcp", message, WAIT_MAX) else { return };
        if status == StatusCode::ACCEPTED {
            assert!(body.is_empty());
            continue;
        }
        assert!(matches!(status.as_u16(), 200 | 400), "{status}: {body:?}");
        let response: Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(response["jsonrpc"], "2.0", "{response}");
        assert!(response["result"].is_object() != response["error"]["code"].is_i64(), "{response}");
    }
});
