//! Exports trace spans to an OpenTelemetry collector, as OTLP over HTTP with protobuf.
//!
//! Spans arrive finished and with their ids, so they bypass the SDK's tracer and go straight to its
//! batch processor. That has a thread of its own and a queue of `OTEL_BSP_MAX_QUEUE_SIZE` spans. A
//! slow or absent collector costs the spans that overflow the queue, and delays nothing.

#![forbid(unsafe_code)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry::trace::{self as otel, SpanContext, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{
    BatchSpanProcessor, SpanData, SpanEvents, SpanLinks, SpanProcessor as _,
};
use quorate_types::rng::Rng;
use quorate_types::span::{Attribute, Span, SpanId, SpanKind, Tracer};
use quorate_types::time::micros;
use quorate_types::{NodeId, Time, TraceId};
use reqwest::Url;

/// The timeout of one export request, which is OTLP's default.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time for which an unreachable collector delays a node's shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const TRACES_PATH: &str = "/v1/traces";

/// A failure to set up the exporter.
#[derive(Debug, thiserror::Error)]
pub enum OtlpError {
    /// The endpoint is not an HTTP URL.
    #[error("`{0}` is not the URL of an OTLP/HTTP collector, such as http://localhost:4318")]
    Endpoint(String),
    /// The HTTP client or the exporter did not start.
    #[error("cannot start the OTLP exporter: {0}")]
    Start(String),
}

/// The URL to which spans are sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(Url);

impl Endpoint {
    /// Parses a collector's URL, and appends `/v1/traces` unless its path ends in that.
    pub fn parse(text: &str) -> Result<Self, OtlpError> {
        let Self(mut url) = Self::exact(text)?;
        let base = url.path().trim_end_matches('/').trim_end_matches(TRACES_PATH);
        let path = format!("{base}{TRACES_PATH}");
        url.set_path(&path);
        Ok(Self(url))
    }

    fn exact(text: &str) -> Result<Self, OtlpError> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        url.map(Self).ok_or_else(|| OtlpError::Endpoint(text.to_owned()))
    }

    /// Returns the endpoint that OpenTelemetry's environment variables name, unless they turn
    /// tracing off.
    pub fn from_environment() -> Option<Result<Self, OtlpError>> {
        let is =
            |name, value: &str| variable(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
        if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
            return None;
        }
        let exact = variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").map(|url| Self::exact(&url));
        exact.or_else(|| variable("OTEL_EXPORTER_OTLP_ENDPOINT").map(|url| Self::parse(&url)))
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// The exporter's settings.
#[derive(Clone, Debug)]
pub struct OtlpOptions {
    /// The collector.
    pub endpoint: Endpoint,
    /// The share of traces that are recorded, from 0 to 1.
    pub sample_ratio: f64,
    /// The cluster's id.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
    /// A random number, from which span ids derive.
    pub seed: u64,
}

/// A [`Tracer`] that sends batches of spans to a collector.
#[derive(Debug)]
pub struct OtlpTracer {
    batches: BatchSpanProcessor,
    scope: InstrumentationScope,
    sample_ratio: f64,
    last_id: AtomicU64,
}

impl OtlpTracer {
    /// Starts the exporter's threads without contacting the collector. Blocks briefly, so do not
    /// call it from an async task.
    pub fn start(options: OtlpOptions) -> Result<Self, OtlpError> {
        let OtlpOptions { endpoint: Endpoint(url), sample_ratio, cluster, node, seed } = options;
        let mut client = reqwest::blocking::Client::builder().timeout(EXPORT_TIMEOUT).no_proxy();
        if url.scheme() == "http" {
            // Loading the system's CAs fails on a machine that has none.
            client = client.tls_certs_only(std::iter::empty());
        }
        let client = client
            .build()
            .map_err(|error| OtlpError::Start(quorate_types::text::error_chain(&error)))?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(client)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(url.as_str())
            .build()
            .map_err(|error| OtlpError::Start(error.to_string()))?;
        let resource = Resource::builder_empty()
            .with_service_name("quorate")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", node.to_string()))
            .with_attribute(KeyValue::new("quorate.cluster", cluster))
            .with_detector(Box::new(EnvResourceDetector::new()))
            .with_attributes(
                variable("OTEL_SERVICE_NAME").map(|it| KeyValue::new("service.name", it)),
            );
        let mut batches = BatchSpanProcessor::builder(exporter).build();
        batches.set_resource(&resource.build());
        let scope = InstrumentationScope::builder("quorate").build();
        Ok(Self { batches, scope, sample_ratio, last_id: AtomicU64::new(seed) })
    }

    /// Sends the queued spans and stops the exporter. Blocks for at most two seconds.
    pub fn shutdown(&self) {
        if let Err(error) = self.batches.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "cannot export the last spans");
        }
    }
}

/// Hashes both halves of the id, because some generators vary only one. Zero is not a trace.
fn is_sampled(trace: TraceId, ratio: f64) -> bool {
    let mix = |bits: u64| Rng::new(bits).next_u64();
    let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(u64::MAX);
    let hash = mix(mix(half(trace.0 >> 64)) ^ half(trace.0));
    let share = f64::from(u32::try_from(hash >> 32).unwrap_or(u32::MAX)) / 2_f64.powi(32);
    trace != TraceId::default() && share < ratio
}

impl Tracer for OtlpTracer {
    fn samples(&self, trace: TraceId) -> bool {
        is_sampled(trace, self.sample_ratio)
    }

    fn new_id(&self) -> SpanId {
        SpanId(Rng::new(self.last_id.fetch_add(1, Ordering::Relaxed)).next_u64().max(1))
    }

    fn now(&self) -> Time {
        Time(micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
    }

    fn export(&self, span: Span, start: Time, end: Time) {
        let Span { trace, id, parent, kind, name, attributes, error } = span;
        let span_id = |SpanId(id)| otel::SpanId::from_bytes(id.to_be_bytes());
        let trace = otel::TraceId::from_bytes(trace.0.to_be_bytes());
        let (flags, state) = (TraceFlags::SAMPLED, TraceState::default());
        let attributes = attributes.into_iter().map(|(key, value)| match value {
            Attribute::Text(text) => KeyValue::new(key, text),
            Attribute::Number(number) => KeyValue::new(key, number),
        });
        self.batches.on_end(SpanData {
            span_context: SpanContext::new(trace, span_id(id), flags, false, state),
            parent_span_id: parent.map_or(otel::SpanId::INVALID, span_id),
            parent_span_is_remote: matches!(kind, SpanKind::Server | SpanKind::Consumer)
                && parent.is_some(),
            span_kind: match kind {
                SpanKind::Server => otel::SpanKind::Server,
                SpanKind::Client => otel::SpanKind::Client,
                SpanKind::Producer => otel::SpanKind::Producer,
                SpanKind::Consumer => otel::SpanKind::Consumer,
                SpanKind::Internal => otel::SpanKind::Internal,
            },
            name: name.into(),
            start_time: UNIX_EPOCH + start.since(Time::ZERO),
            end_time: UNIX_EPOCH + end.max(start).since(Time::ZERO),
            attributes: attributes.collect(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: error.map_or(Status::Unset, Status::error),
            instrumentation_scope: self.scope.clone(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_gets_the_traces_path_once() {
        for (given, used) in [
            ("http://localhost:4318", "http://localhost:4318/v1/traces"),
            ("https://example.com/otlp/", "https://example.com/otlp/v1/traces"),
            ("http://localhost:4318/v1/traces", "http://localhost:4318/v1/traces"),
        ] {
            assert_eq!(Endpoint::parse(given).expect(given).0.as_str(), used);
        }
        for invalid in ["", "localhost:4318", "grpc://localhost:4317", "http://"] {
            assert!(Endpoint::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn sampling_keeps_its_ratio_whichever_half_of_the_id_varies() {
        for shift in [0, 64] {
            let kept = |ratio| {
                (1..=10_000_u128).filter(|id| is_sampled(TraceId(id << shift), ratio)).count()
            };
            assert_eq!((kept(0.0), kept(1.0)), (0, 10_000));
            assert!((2_300..2_700).contains(&kept(0.25)), "{}", kept(0.25));
        }
        assert!(!is_sampled(TraceId::default(), 1.0));
    }
}
