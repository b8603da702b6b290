//! The spans that the nodes of a cluster export to an OTLP receiver.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_client::CallRequest;
use quorate_types::http::{Exchange, Registration, TraceParent, traceparent};
use quorate_types::span::SpanId;
use quorate_types::{Payload, TraceId};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::collector::{Receiver, named, start_node};
use crate::guests;
use crate::harness::{self, Program, TIMEOUT, agent, client, create_cluster, until_async};

/// The span of the application that sends the requests.
const CALLER: u64 = 0xb7ad_6b71_6920_3331;

/// An agent that calls its own capability, without a body, if its input is not empty.
const RELAYS: &str = "(if (local.get 10) (then
      (call $call (i32.const 80) (i32.const 3) (i32.const 0) (i32.const 0) (i32.const 0)
        (i32.const 0) (i32.const 60000) (i32.const 0) (i32.const 384))))
    (call $inline (i32.const 64) (i32.const 6))";

/// Node 1 takes the requests, node 2 has the external worker, and node 3 hosts the agent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_calls_and_broadcasts_each_give_one_connected_trace() {
    let (receiver, endpoint) = Receiver::start().await;
    let dir = tempfile::tempdir().expect("a folder");
    let plugin = dir.path().join("digger.wasm");
    std::fs::write(&plugin, guests::agent(&["call"], RELAYS)).expect("writable");
    let mut digger = agent("digger", plugin.to_str().expect("UTF-8"), 4);
    digger.swarms.push("crew".to_owned());
    let cluster = create_cluster(dir.path(), 3, vec![Vec::new(), Vec::new(), vec![digger]]);
    let (urls, token, data) = (cluster.urls(), cluster.token(), dir.path().display().to_string());
    let context = dir.path().join("context.json").display().to_string();
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
        ("QUORATE_CONTEXT", &context),
    ];
    let arguments = ["dev", "--nodes", "3", "--data", &data, "-o", "json"];
    let mut dev = Program::start(&arguments, dir.path().join("dev.log"), &variables);
    dev.first_json();
    let post = async |path: &str, header: String, body: Value| {
        let request = harness::http().post(format!("{}{path}", urls[0])).bearer_auth(token);
        let request = request.header("traceparent", header).header("quorate-deadline-ms", "50000");
        let response = request.json(&body).send().await.expect("an answer");
        assert!(response.status().is_success(), "{path}: {:?}", response.text().await);
    };
    let from_caller = |trace| traceparent(TraceId(trace), CALLER);

    post("/v1/tasks", from_caller(1), json!({ "capabilities": ["dig"] })).await;
    let tree = ["POST /v1/tasks", " task submit", "  task attempt", "   agent run", "  task wait"];
    let spans = receiver.expect(TraceId(1), Some(CALLER), &tree);
    assert_eq!(named(&spans, "task submit").node, "n1");
    assert_eq!(named(&spans, "agent run").node, "n3");
    assert!(spans.iter().all(|span| span.error.is_none()), "{spans:#?}");

    post("/v1/call/dig", from_caller(2).replace("-01", "-00"), json!({})).await;
    post("/v1/call/dig", from_caller(3), json!({})).await;
    let tree = ["POST /v1/call/{capability}", " call", "  agent run", "   call", "    agent run"];
    receiver.expect(TraceId(3), Some(CALLER), &tree);
    assert!(receiver.spans().iter().all(|span| span.trace != TraceId(2)), "it was not sampled");

    post("/v1/swarms/crew/broadcast?replies=true", from_caller(4), json!({})).await;
    let route = "POST /v1/swarms/{name}/broadcast";
    let tree = [route, " broadcast", "  agent run", "   call", "    agent run"];
    receiver.expect(TraceId(4), Some(CALLER), &tree);

    // An external worker can continue each attempt of a task.
    let second = client([urls[1].clone()], token);
    let registration = Registration { calls: true, ..Registration::new("outside", ["lift"], 1) };
    let worker = second.register_worker(&registration).await.expect("registered");
    let poll = Exchange::new(worker.incarnation, 1, 1_000);
    let work = async || second.exchange(worker.id, &poll).await.expect("work");
    let span_of = |header: Option<String>| TraceParent::parse(&header?)?.parent();
    post("/v1/tasks", from_caller(5), json!({ "capabilities": ["lift"] })).await;
    let failed = until_async("a lease", async || work().await.leases.pop()).await;
    second.fail(failed.lease.task, failed.lease.token, "too heavy", true).await.expect("reported");
    let done = until_async("a second lease", async || work().await.leases.pop()).await;
    second.complete(done.lease.task, done.lease.token, Payload::default()).await.expect("reported");
    let tree =
        ["POST /v1/tasks", " task submit", "  task attempt", "  task attempt", "  task wait"];
    let spans = receiver.expect(TraceId(5), Some(CALLER), &tree);
    for (grant, error) in [(failed, Some("too heavy")), (done, None)] {
        let parent = span_of(grant.traceparent());
        let attempt = spans.iter().find(|span| Some(SpanId(span.id)) == parent).expect("exported");
        assert_eq!((attempt.name.as_str(), attempt.error.as_deref()), ("task attempt", error));
    }

    // The Rust client names a trace but records no span, so the request's span is the root.
    let first = client([urls[0].clone()], token);
    let call = CallRequest { deadline: TIMEOUT, ..CallRequest::new("lift", "x") };
    let (reply, header) = tokio::join!(first.call(&call), async {
        let call = until_async("a call", async || work().await.calls.pop()).await;
        second.reply(call.id, Ok(Payload::default())).await.expect("accepted");
        call.traceparent
    });
    let trace = reply.expect("a reply").trace;
    let spans = receiver.expect(trace, None, &["POST /v1/call/{capability}", " call"]);
    assert_eq!(span_of(header), Some(SpanId(named(&spans, "call").id)));

    let traces: BTreeSet<TraceId> = receiver.spans().iter().map(|span| span.trace).collect();
    assert_eq!(traces.len(), 5, "polls, reports and probes start no trace");
}

/// The number of the node's warnings that contain `text`.
fn warnings(dir: &Path, text: &str) -> usize {
    let log = std::fs::read_to_string(dir.join("node-1/log.jsonl")).expect("a log");
    log.lines().filter(|line| line.contains("WARN") && line.contains(text)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standard_variables_are_followed_or_give_a_warning() {
    let (receiver, endpoint) = Receiver::start().await;
    let dir = tempfile::tempdir().expect("a folder");
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
        ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
        ("OTEL_TRACES_SAMPLER_ARG", "0"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", ""),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=a%20b%2541"),
        ("OTEL_RESOURCE_ATTRIBUTES", "a=b%20c,service.name=replaced"),
        ("OTEL_SERVICE_NAME", "billing"),
    ];
    let (_dev, url, token) = start_node(dir.path(), &[], &variables);
    let post = async |path: &str, headers: &[(&str, &str)], body: &Value| {
        let mut request = harness::http().post(format!("{url}{path}")).bearer_auth(&token);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = request.json(body).send().await.expect("an answer");
        assert!(response.status().is_success(), "{path}");
        response.text().await.expect("a body");
    };
    let from_caller = |trace| traceparent(TraceId(trace), CALLER);
    let task = json!({ "capabilities": ["dig"] });
    let tool_call = |trace| {
        let meta = json!({ "traceparent": from_caller(trace), "tracestate": "a=b" });
        let params = json!({ "name": "submit_task", "arguments": task, "_meta": meta });
        json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params })
    };

    let (unsampled, sampled) = (from_caller(1).replace("-01", "-00"), from_caller(2));
    post("/v1/tasks", &[], &task).await;
    post("/v1/tasks", &[("traceparent", unsampled.as_str())], &task).await;
    post("/v1/tasks", &[("traceparent", sampled.as_str())], &task).await;
    let spans = receiver.expect(TraceId(2), Some(CALLER), &["POST /v1/tasks", " task submit"]);
    let origin = ["a", "service.name", "x-key"].map(|key| spans[0].origin[key].as_str());
    assert_eq!(origin, ["b c", "billing", "a b%41"]);

    post("/mcp", &[], &tool_call(3)).await;
    receiver.expect(TraceId(3), Some(CALLER), &["POST /v1/tasks", " task submit"]);
    // `quorate mcp` relays with this method.
    client([url.clone()], &token).mcp(&tool_call(4), None).await.expect("an answer");
    receiver.expect(TraceId(4), Some(CALLER), &["POST /mcp", " POST /v1/tasks", "  task submit"]);

    let traces: BTreeSet<TraceId> = receiver.spans().iter().map(|span| span.trace).collect();
    assert_eq!(traces, BTreeSet::from([2, 3, 4].map(TraceId)), "only sampled parents are followed");
    for text in ["PROTOCOL=grpc", "COMPRESSION", "tracestate", "calls only", "overruled a caller"] {
        assert_eq!(warnings(dir.path(), text), 1, "{text}");
    }
}

#[tokio::test]
async fn node_runs_with_an_https_collector_and_no_ca_certificates() {
    let collector = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = format!("https://{}", collector.local_addr().expect("bound"));
    let (dir, empty) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir());
    let empty = empty.expect("a folder");
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("SSL_CERT_FILE", "/dev/null"),
        ("SSL_CERT_DIR", empty.path().to_str().expect("UTF-8")),
    ];
    let (_dev, url, token) = start_node(dir.path(), &[], &variables);
    let request = harness::http().get(format!("{url}/v1/tasks")).bearer_auth(token);
    assert_eq!(request.send().await.expect("an answer").status(), 200);
    assert_eq!(warnings(dir.path(), "install ca-certificates"), 1);
}
