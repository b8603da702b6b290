//! An OTLP receiver, and a node that may export to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use parking_lot::Mutex;
use prost::Message as _;
use quorate_types::TraceId;
use tokio::net::TcpListener;

use crate::harness::{Program, create_cluster, until};

#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) trace: TraceId,
    pub(super) id: u64,
    pub(super) parent: Option<u64>,
    pub(super) name: String,
    pub(super) attributes: BTreeMap<String, String>,
    pub(super) node: String,
    /// The resource's attributes, and the export request's headers.
    pub(super) origin: BTreeMap<String, String>,
    pub(super) error: Option<String>,
}

/// An OTLP/HTTP receiver on loopback.
#[derive(Clone, Default)]
pub(super) struct Receiver(Arc<Mutex<Vec<Span>>>);

impl Receiver {
    /// Returns a running receiver and its URL.
    pub(super) async fn start() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
        let receiver = Self::default();
        tokio::spawn(receiver.clone().serve(listener));
        (receiver, endpoint)
    }

    pub(super) fn spans(&self) -> Vec<Span> {
        self.0.lock().clone()
    }

    async fn serve(self, listener: TcpListener) {
        while let Ok((stream, _peer)) = listener.accept().await {
            let receiver = self.clone();
            let service = service_fn(move |request| receiver.clone().export(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn export(
        self,
        request: hyper::Request<Incoming>,
    ) -> hyper::Result<hyper::Response<Empty<Bytes>>> {
        assert_eq!(request.uri().path(), "/v1/traces");
        assert_eq!(request.headers()["content-type"], "application/x-protobuf");
        let headers = request.headers().clone();
        let body = request.into_body().collect().await?.to_bytes();
        for batch in ExportTraceServiceRequest::decode(body).expect("OTLP").resource_spans {
            let mut origin = BTreeMap::new();
            for (name, value) in &headers {
                origin.insert(name.to_string(), value.to_str().expect("ASCII").to_owned());
            }
            origin.extend(texts(batch.resource.expect("a resource").attributes));
            let node = origin["service.instance.id"].clone();
            for span in batch.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                assert!((1..=span.end_time_unix_nano).contains(&span.start_time_unix_nano));
                let id = |bytes: Vec<u8>| <[u8; 8]>::try_from(bytes).ok().map(u64::from_be_bytes);
                self.0.lock().push(Span {
                    trace: TraceId(u128::from_be_bytes(
                        span.trace_id.try_into().expect("16 bytes"),
                    )),
                    id: id(span.span_id).expect("8 bytes"),
                    parent: id(span.parent_span_id),
                    name: span.name,
                    attributes: texts(span.attributes),
                    node: node.clone(),
                    origin: origin.clone(),
                    error: span.status.map(|status| status.message).filter(|it| !it.is_empty()),
                });
            }
        }
        Ok(hyper::Response::new(Empty::new()))
    }

    /// Waits for a trace's spans, and asserts that they form this tree below `root`. Each line of
    /// `tree` is a span's name, indented by its depth, and siblings are in the order of their names,
    /// and then of their attributes.
    #[track_caller]
    pub(super) fn expect(&self, trace: TraceId, root: Option<u64>, tree: &[&str]) -> Vec<Span> {
        let mut spans = until(&format!("the spans of {tree:?}"), || {
            let spans: Vec<_> =
                self.0.lock().iter().filter(|it| it.trace == trace).cloned().collect();
            (spans.len() >= tree.len()).then_some(spans)
        });
        let ids: BTreeSet<u64> = spans.iter().map(|span| span.id).collect();
        assert_eq!((ids.len(), spans.len()), (tree.len(), tree.len()), "{spans:#?}");
        spans.sort_by(|one, other| {
            (&one.name, &one.attributes).cmp(&(&other.name, &other.attributes))
        });
        assert_eq!(outline(&spans, root), tree, "{spans:#?}");
        spans
    }
}

fn texts(attributes: Vec<KeyValue>) -> BTreeMap<String, String> {
    let text = |attribute: KeyValue| match attribute.value?.value {
        Some(any_value::Value::StringValue(text)) => Some((attribute.key, text)),
        Some(any_value::Value::IntValue(number)) => Some((attribute.key, number.to_string())),
        Some(_) | None => None,
    };
    attributes.into_iter().filter_map(text).collect()
}

fn outline(spans: &[Span], parent: Option<u64>) -> Vec<String> {
    let mut lines = Vec::new();
    for span in spans.iter().filter(|span| span.parent == parent) {
        lines.push(span.name.clone());
        lines.extend(outline(spans, Some(span.id)).iter().map(|line| format!(" {line}")));
    }
    lines
}

pub(super) fn named<'a>(spans: &'a [Span], name: &str) -> &'a Span {
    spans.iter().find(|span| span.name == name).expect(name)
}

/// Starts one node without agents, which allows requests to `hosts`. Returns it with its URL and its token.
pub(super) fn start_node(
    dir: &Path,
    hosts: &[String],
    variables: &[(&str, &str)],
) -> (Program, String, String) {
    let cluster = create_cluster(dir, 1, Vec::new());
    let (data, context) = (dir.display().to_string(), dir.join("context").display().to_string());
    let mut variables = variables.to_vec();
    variables.push(("QUORATE_CONTEXT", context.as_str()));
    let mut arguments = vec!["dev", "--nodes", "1", "--data", &data, "-o", "json"];
    arguments.extend(hosts.iter().flat_map(|host| ["--http", host]));
    let mut dev = Program::start(&arguments, dir.join("dev.log"), &variables);
    dev.first_json();
    (dev, cluster.urls()[0].clone(), cluster.token().to_owned())
}
