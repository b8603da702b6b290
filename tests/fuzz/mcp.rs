//! Fuzzes `POST /mcp` with a sequence of messages, over a loopback connection to the API of the
//! in-memory test node. Each message gets no answer, or one well-formed JSON-RPC response.

#![no_main]

mod corpus;
#[allow(dead_code, reason = "the API's tests use the rest")]
#[path = "../../host/api/tests/scenarios/toy/mod.rs"]
mod toy;

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use libfuzzer_sys::fuzz_target;
use parking_lot::Mutex;
use quorate_api::{ApiOptions, serve};
use quorate_types::TaskId;
use serde_json::{Map, Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use self::toy::{FakeNode, FakeState};

const TOKEN: &str = "fuzzed";
/// Some tools wait for a task or an agent. The target hangs up on those.
const WAIT_MAX: Duration = Duration::from_millis(20);

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_all().build().expect("a runtime"));
static SERVER: LazyLock<Mutex<Server>> = LazyLock::new(|| Mutex::new(Server::start()));

struct Server {
    node: FakeNode,
    address: SocketAddr,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Server {
    fn start() -> Self {
        let listener = RUNTIME.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let (node, address) = (FakeNode::default(), listener.local_addr().expect("bound"));
        let (service, never) = (Arc::new(node.clone()), Box::pin(std::future::pending()));
        RUNTIME.spawn(serve(listener, service, ApiOptions::new(TOKEN), never));
        Self { node, address, connection: None }
    }

    async fn connect(&self) -> SendRequest<Full<Bytes>> {
        let stream = TcpStream::connect(self.address).await.expect("the server listens");
        stream.set_nodelay(true).expect("a TCP socket");
        let (sender, connection) = handshake(TokioIo::new(stream)).await.expect("a connection");
        tokio::spawn(connection);
        sender
    }

    /// Returns `None` if the request waits.
    fn post(&mut self, path: &str, body: &[u8], wait: Duration) -> Option<(StatusCode, Bytes)> {
        let request = Request::post(path)
            .header("host", self.address.to_string())
            .header("authorization", format!("Bearer {TOKEN}"))
            .header("content-type", "application/json")
            .body(Full::new(Bytes::copy_from_slice(body)));
        let exchange = async {
            let mut sender = match self.connection.take().filter(|it| !it.is_closed()) {
                Some(sender) => sender,
                None => self.connect().await,
            };
            sender.ready().await.expect("the connection is open");
            let response = sender.send_request(request.expect("a request")).await;
            let (head, body) = response.expect("a response").into_parts();
            let body = body.collect().await.expect("a whole body").to_bytes();
            self.connection = Some(sender);
            (head.status, body)
        };
        RUNTIME.block_on(async { tokio::time::timeout(wait, exchange).await.ok() })
    }

    /// Starts from one worker and one task.
    fn reset(&mut self) {
        *self.node.inside() = FakeState::default();
        for (path, body) in [
            ("/v1/agents", r#"{"name": "w", "capabilities": ["echo"], "slots": 1}"#),
            ("/v1/tasks", r#"{"capabilities": ["echo"], "input": {"text": "x"}}"#),
        ] {
            let (status, answer) =
                self.post(path, body.as_bytes(), Duration::MAX).expect("no wait");
            assert!(status.is_success(), "{path}: {answer:?}");
        }
    }
}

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
