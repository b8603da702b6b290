//! The steps and the outgoing requests in the trace of a component's run.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_types::TraceId;
use quorate_types::http::{TraceParent, traceparent};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::collector::{Receiver, Span, named, start_node};
use crate::guests::wasi::Probe;
use crate::harness::{self, Program, client, finished};

const TRACE: TraceId = TraceId(0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736);
const CALLER: u64 = 0xb7ad_6b71_6920_3331;
const SECRET: &str = "correct-horse-battery";
/// The header that the component sets on its last request.
const OWN_HEADER: &str = "00-11111111111111111111111111111111-2222222222222222-01";

/// The `traceparent` headers of each request, by the first segment of its path.
type Headers = BTreeMap<String, Vec<String>>;

/// Starts a server that answers `/missing` with 404, and hangs up on `/cut`. Returns its host.
async fn start_server(received: Arc<Mutex<Headers>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let host = listener.local_addr().expect("bound").to_string();

    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let route = request.uri().path().split('/').nth(1).expect("a path").to_owned();
        let headers = request.headers().get_all("traceparent").iter();
        let headers = headers.map(|header| header.to_str().expect("ASCII").to_owned());
        received.lock().entry(route.clone()).or_default().extend(headers);

        let status = if route == "missing" { 404 } else { 200 };
        let response = hyper::Response::builder().status(status).body(Empty::<Bytes>::new());
        std::future::ready(match route.as_str() {
            "cut" => Err(io::Error::other("hanging up")),
            _ => Ok(response.expect("a response")),
        })
    });
    tokio::spawn(async move {
        while let Ok((stream, _peer)) = listener.accept().await {
            let stream = TokioIo::new(stream);
            tokio::spawn(http1::Builder::new().serve_connection(stream, service.clone()));
        }
    });
    host
}

/// A finished run of the component, on a node that may still be exporting its spans.
struct Run {
    received: Headers,
    host: String,
    _node: Program,
    _dir: tempfile::TempDir,
}

async fn run(variables: &[(&str, &str)]) -> Run {
    let received = Arc::default();
    let host = start_server(Arc::clone(&received)).await;
    let dir = tempfile::tempdir().expect("a folder");
    let (node, url, token) = start_node(dir.path(), std::slice::from_ref(&host), variables);

    let file = Probe::Traced.path().display().to_string();
    let deploy = format!("agent deploy {file} --http {host} --secret KEY");
    for command in [format!("secret set KEY {SECRET}"), deploy] {
        let (code, output) = harness::quorate(&command, std::slice::from_ref(&url), &token);
        assert_eq!(code, Some(0), "{output}");
    }

    let task = json!({ "capabilities": ["traced"], "input": host, "retry": { "backoff_ms": 1 } });
    let request = harness::http().post(format!("{url}/v1/tasks")).bearer_auth(&token);
    let request = request.header("traceparent", traceparent(TRACE, CALLER)).json(&task);
    let answer: Value = request.send().await.expect("an answer").json().await.expect("JSON");
    let id = answer["id"].as_str().and_then(|id| id.parse().ok());
    finished(&client([url], &token), id.unwrap_or_else(|| panic!("{answer}"))).await;

    let received = received.lock().clone();
    Run { received, host, _node: node, _dir: dir }
}

fn child_of<'a>(spans: &'a [Span], parent: &Span) -> &'a Span {
    spans.iter().find(|span| span.parent == Some(parent.id)).expect("a child")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_has_the_steps_that_ran_and_their_requests() {
    let (receiver, endpoint) = Receiver::start().await;
    let variables =
        [("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()), ("OTEL_BSP_SCHEDULE_DELAY", "50")];
    let run = run(&variables).await;

    let tree = [
        "POST /v1/tasks",
        " task submit",
        "  task attempt",
        "   agent run",
        "    step fetch",
        "     POST",
        "    step flaky",
        "     GET",
        "    step look-up",
        "     GET",
        "  task attempt",
        "   agent run",
        "    GET",
        "    step flaky",
        "  task wait",
    ];
    let spans = receiver.expect(TRACE, Some(CALLER), &tree);
    assert!(!format!("{spans:?}").contains(SECRET), "{spans:#?}");

    let fetch = named(&spans, "step fetch");
    let look_up = named(&spans, "step look-up");
    let tries = spans.iter().filter(|span| span.name == "step flaky");
    let failed: Vec<_> = tries.filter(|span| span.error.is_some()).collect();
    let [flaky] = failed[..] else { panic!("one try fails: {spans:#?}") };
    assert_eq!(fetch.error, None);
    assert_eq!(look_up.error.as_deref(), Some("[redacted] is unknown"));
    assert_eq!(flaky.error.as_deref(), Some("the agent failed: no answer"));

    let (address, port) = run.host.split_once(':').expect("a port");
    for (route, step, method, status, error) in [
        ("path", fetch, "POST", Some("200"), None),
        ("missing", look_up, "GET", Some("404"), Some("404")),
        ("cut", flaky, "GET", None, Some("Cut")),
    ] {
        let request = child_of(&spans, step);
        let mut expected = BTreeMap::from([
            ("http.request.method", method),
            ("server.address", address),
            ("server.port", port),
        ]);
        expected.extend(status.map(|status| ("http.response.status_code", status)));
        expected.extend(error.map(|error| ("error.type", error)));
        let found = request.attributes.iter().map(|(key, value)| (key.as_str(), value.as_str()));

        assert_eq!(found.collect::<BTreeMap<_, _>>(), expected);
        assert_eq!(request.error.as_deref(), error);
        assert_eq!(run.received[route], [traceparent(TRACE, request.id)]);
    }
    assert_eq!(run.received["own"], [OWN_HEADER]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_carry_the_trace_id_without_an_exporter() {
    let run = run(&[]).await;

    let header = TraceParent::without_parent(TRACE, true).to_string();
    for route in ["path", "missing", "cut"] {
        assert_eq!(run.received[route], [header.as_str()], "{route}");
    }
    assert_eq!(run.received["own"], [OWN_HEADER]);
}
