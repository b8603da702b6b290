//! The audit trail: one line for each audited request, over every transport and for every outcome.

use std::cell::RefCell;
use std::io;

use bytes::BytesMut;
use quorate_api::AUDIT_TARGET;
use quorate_types::RequestError;
use quorate_types::access::Role;
use quorate_types::kv::{KvOperation, KvRequest, Op};
use quorate_types::stream_protocol::{ClientFrame, put_frame};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::mcp::tool;
use crate::roles::{exchange, issue};
use crate::server::{Server, TOKEN};
use crate::walks::{populate, routes, seen};

/// The `DELETE` routes that only give up something temporary.
const RELEASES: [&str; 3] = ["/v1/leases/{id}", "/v1/locks/{name}", "/v1/elections/{name}"];

thread_local! {
    /// A test and its server share one thread.
    static LINES: RefCell<Option<UnboundedSender<Value>>> = const { RefCell::new(None) };
}

struct ToTest;

impl io::Write for ToTest {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut event: Value = serde_json::from_slice(line)?;
        LINES.with_borrow(|lines| lines.as_ref()?.send(event["fields"].take()).ok());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The fields of the lines that this test's server writes from now on.
struct Trail(UnboundedReceiver<Value>);

impl Trail {
    fn open() -> Self {
        static SUBSCRIBER: std::sync::Once = std::sync::Once::new();
        SUBSCRIBER.call_once(|| {
            tracing_subscriber::fmt()
                .json()
                .with_env_filter(AUDIT_TARGET)
                .with_writer(|| ToTest)
                .init();
        });

        let (sender, receiver) = unbounded_channel();
        LINES.set(Some(sender));
        Self(receiver)
    }

    fn take(&mut self) -> Vec<Value> {
        std::iter::from_fn(|| self.0.try_recv().ok()).collect()
    }

    /// Asserts that exactly one line is new, and that it has these fields.
    #[track_caller]
    fn has_one(&mut self, expected: &Value) -> Value {
        let mut lines = self.take();
        assert_eq!(lines.len(), 1, "expected {expected}, got {lines:?}");

        let line = lines.remove(0);
        for (name, value) in expected.as_object().expect("fields") {
            assert_eq!(line[name], *value, "{name} in {line}");
        }
        line
    }
}

#[tokio::test]
async fn every_administrative_or_destructive_route_writes_one_line() {
    let server = Server::open().await;
    populate(&server).await;
    let viewer = issue(&server, "reader", Role::Viewer, &[]).await;
    let mut trail = Trail::open();

    for route in routes(&server).await {
        let (line, body) = route.sample("");
        seen(&server);
        let response = server.send(&line, &[], &body).await;

        // The table of the node's requests must agree with that of the routes.
        let asked = server.toy.inside().asked.clone();
        let roles = asked.iter().map(|(request, _deadline)| request.spec().role);
        let is_administrative = roles.chain([route.role]).any(|role| role >= Some(Role::Operator));
        let is_destructive = route.method == "DELETE" && !RELEASES.contains(&route.path.as_str());
        if !is_administrative && !is_destructive && route.audited != "always" {
            assert!(trail.take().is_empty(), "{line}");
            continue;
        }

        let trace = response.headers()["quorate-trace"].to_str().expect("text").to_owned();
        let is_success = response.status().is_success() && response.bytes().await.is_ok();
        let written = trail.has_one(&json!({
            "actor": "admin",
            "operation": route.name(),
            "path": line.split([' ', '?']).nth(1),
            "transport": "http",
            "trace": trace,
        }));
        assert_eq!(written["outcome"] == "ok", is_success, "{written}");

        server.send_as(&viewer, &line, &[], &body).await;
        trail.has_one(
            &json!({ "actor": "reader", "outcome": "denied", "code": "permission-denied" }),
        );
        server.send_as("wrong", &line, &[], &body).await;
        trail.has_one(&json!({ "actor": null, "outcome": "denied", "code": "unauthorized" }));
    }
}

#[tokio::test]
async fn line_names_the_target_but_no_payload_or_secret() {
    let server = Server::open().await;
    let token = issue(&server, "ci", Role::Viewer, &[]).await;
    let mut trail = Trail::open();

    let schedule = r#"{"name": "s", "cron": "@daily", "task": {"queue": "a", "input": "MARKER"}}"#;
    let txn =
        r#"{"then": [{"put": {"key": "a/k", "value": "MARKER"}}, {"delete": {"key": "a/j"}}]}"#;
    let gossip = r#"{"writes": [{"key": "a", "value": "MARKER"}, {"key": "b", "delete": true}]}"#;
    for (line, body, field, expected) in [
        ("PUT /v1/secrets/S?namespace=team", "MARKER", "namespace", "team"),
        ("POST /v1/schedules", schedule, "details", "name=s"),
        ("POST /v1/kv:txn", txn, "details", "key=a/j deleted=0"),
        ("POST /v1/gossip:batch", gossip, "details", "key=b"),
        ("POST /v1/cluster/secret", r#"{"MARKER": 1}"#, "outcome", "failed"),
        ("POST /v1/policies/balancer?name=p&config=MARKER&x=MARKER", "", "actor", "admin"),
        ("DELETE /v1/kv?prefix=a/%20b=c", "", "details", r#"prefix="a/ b=c" deleted=0"#),
        (&format!("DELETE /v1/tokens/{token}"), "", "path", "/v1/tokens/qtok1-[hidden]"),
        (&format!("DELETE /v1/tokens/{TOKEN}"), "", "path", "/v1/tokens/[hidden]"),
        ("GET /v1/cluster/backup?blobs=false", "", "outcome", "ok"),
    ] {
        server.send(line, &[], body).await.bytes().await.expect("a whole response");
        let written = trail.has_one(&json!({ field: expected })).to_string();
        assert!(["MARKER", TOKEN, &token].iter().all(|it| !written.contains(it)), "{written}");
    }
}

fn frame(op: Op) -> ClientFrame {
    let operations = vec![KvOperation::Op(op)];
    let request = KvRequest { namespace: "team".to_owned(), request_id: None, operations };
    ClientFrame::Kv { header: (1, 60_000), request }
}

#[tokio::test]
async fn native_stream_and_mcp_write_the_same_lines() {
    let server = Server::open().await;
    populate(&server).await;
    let viewer = issue(&server, "reader", Role::Viewer, &[]).await;
    server.send("PUT /v1/kv/app/k?namespace=team", &[], "v").await;
    let mut trail = Trail::open();

    exchange(&server, TOKEN, &[&frame(Op::Get { key: "app/k".to_owned() })]).await;
    assert!(trail.take().is_empty());

    let delete = frame(Op::DeleteRange { prefix: "app/".to_owned() });
    exchange(&server, &viewer, &[&delete]).await;
    trail.has_one(&json!({ "actor": "reader", "outcome": "denied", "details": "prefix=app/" }));
    exchange(&server, TOKEN, &[&delete]).await;
    trail.has_one(
        &json!({ "namespace": "team", "outcome": "ok", "details": "prefix=app/ deleted=1" }),
    );

    let mut body = BytesMut::new();
    put_frame(&mut body, &delete).expect("small");
    let response = server.auth(Method::POST, "/v1/stream").body(body.freeze()).send().await;
    response.expect("a response").bytes().await.expect("an answer");
    trail.has_one(&json!({ "operation": "kv", "transport": "stream", "outcome": "ok" }));

    for (token, outcome) in [(viewer.as_str(), "denied"), (TOKEN, "ok")] {
        tool(&server, token, "cancel_task", json!({ "id": "t0000000000000001" })).await;
        let written = trail.has_one(&json!({ "transport": "mcp", "outcome": outcome }));
        assert!(written["client"].as_str().is_some_and(|it| it.starts_with("127.0.0.1:")));
    }
}

#[tokio::test]
async fn outcome_is_unknown_after_a_timeout_or_a_disconnect() {
    let server = Server::open().await;
    let mut trail = Trail::open();

    server.toy.refuse(RequestError::Timeout("no quorum".to_owned()));
    server.send("DELETE /v1/quotas/q", &[], "").await;
    trail.has_one(&json!({ "outcome": "unknown", "code": "timeout" }));

    server.toy.inside().slow = true;
    let delete = frame(Op::Delete { key: "slow/k".to_owned(), expect: None });
    for transport in ["http", "stream"] {
        seen(&server);
        let frames = [&delete];
        let line = "DELETE /v1/kv/slow/k";
        tokio::select! {
            _ = server.send(line, &[], ""), if transport == "http" => panic!("answered"),
            _ = exchange(&server, TOKEN, &frames), if transport == "stream" => panic!("answered"),
            () = server.toy.until(|inside| !inside.asked.is_empty()) => {}
        }

        let written =
            tokio::time::timeout(std::time::Duration::from_secs(60), trail.0.recv()).await;
        let written = written.expect("a line in time").expect("an open trail");
        assert_eq!(written["transport"], transport);
        assert_eq!(written["code"], "interrupted");
    }
}
