//! Exports trace spans to an OpenTelemetry collector, as OTLP over HTTP with protobuf.
//!
//! Spans arrive finished and with their ids, so they bypass the SDK's tracer and go straight to its
//! batch processor. That has a thread of its own and a queue of `OTEL_BSP_MAX_QUEUE_SIZE` spans. A
//! slow or absent collector costs the spans that overflow the queue, and delays nothing.

#![forbid(unsafe_code)]

mod environment;
mod sampler;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry::trace::{self as otel, SpanContext, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanEvents, SpanLinks, SpanProcessor as _,
};
use quorate_types::rng::Rng;
use quorate_types::span::{Attribute, Span, SpanId, SpanKind, Tracer};
use quorate_types::text::error_chain;
use quorate_types::time::micros;
use quorate_types::{NodeId, Time, TraceId};
use reqwest::blocking::Client;
use reqwest::{Certificate, Url};

use self::environment::{Environment, Settings};
use self::sampler::Sampler;

/// The longest time for which an unreachable collector delays a node's shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const TRACES_PATH: &str = "/v1/traces";

/// A failure to set up the exporter.
#[derive(Debug, thiserror::Error)]
pub enum OtlpError {
    /// The endpoint is not an HTTP URL.
    #[error("`{0}` is not the URL of an OTLP/HTTP collector, such as http://localhost:4318")]
    Endpoint(String),
    /// There are no CA certificates with which to verify an `https` collector.
    #[error(
        "cannot load CA certificates: {0}; install ca-certificates, or set \
         OTEL_EXPORTER_OTLP_CERTIFICATE to a PEM file with the collector's CA"
    )]
    Certificates(String),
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
}

/// The node's settings for the exporter. OpenTelemetry's environment variables supply the rest.
#[derive(Clone, Debug)]
pub struct OtlpOptions {
    /// The collector, if the config file names one.
    pub endpoint: Option<Endpoint>,
    /// The largest share of trace ids that are selected, from 0 to 1.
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
    sampler: Sampler,
    last_id: AtomicU64,
}

impl OtlpTracer {
    /// Starts the exporter's threads without contacting the collector, and logs a warning for each
    /// variable that it does not follow. Returns `None` if export is off. Blocks briefly, so do not
    /// call it from an async task.
    pub fn start(options: OtlpOptions) -> Result<Option<Self>, OtlpError> {
        let OtlpOptions { endpoint, sample_ratio, cluster, node, seed } = options;
        let mut environment = Environment::new(std::env::vars_os().map(|(name, value)| {
            (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
        }));
        let settings = environment.settings(endpoint, sample_ratio);
        for warning in &environment.warnings {
            tracing::warn!("{warning}");
        }
        let Some(settings) = settings else { return Ok(None) };
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(http_client(&settings)?)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(settings.endpoint.0.as_str())
            .with_timeout(settings.timeout)
            .with_headers(settings.headers.into_iter().collect())
            .build()
            .map_err(|error| OtlpError::Start(error.to_string()))?;
        let attributes = settings.attributes.into_iter();
        let resource = Resource::builder_empty()
            .with_service_name("quorate")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", node.to_string()))
            .with_attribute(KeyValue::new("quorate.cluster", cluster))
            .with_attributes(attributes.map(|(key, value)| KeyValue::new(key, value)));
        let batching = BatchConfigBuilder::default()
            .with_scheduled_delay(settings.schedule_delay)
            .with_max_queue_size(settings.queue_size)
            .with_max_export_batch_size(settings.batch_size)
            .build();
        let mut batches = BatchSpanProcessor::builder(exporter).with_batch_config(batching).build();
        batches.set_resource(&resource.build());
        let scope = InstrumentationScope::builder("quorate").build();
        Ok(Some(Self { batches, scope, sampler: settings.sampler, last_id: AtomicU64::new(seed) }))
    }

    /// Sends the queued spans and stops the exporter. Blocks for at most two seconds.
    pub fn shutdown(&self) {
        if let Err(error) = self.batches.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "cannot export the last spans");
        }
    }
}

fn http_client(settings: &Settings) -> Result<Client, OtlpError> {
    let client = Client::builder().timeout(settings.timeout).no_proxy();
    if settings.endpoint.0.scheme() == "http" {
        // Loading the system's CAs fails on a machine that has none.
        let client = client.tls_certs_only(std::iter::empty());
        return client.build().map_err(|error| OtlpError::Start(error_chain(&error)));
    }
    let client = match &settings.certificate {
        Some(path) => client.tls_certs_only(read_certificates(path)?),
        None => client,
    };
    client.build().map_err(|error| OtlpError::Certificates(error_chain(&error)))
}

fn read_certificates(path: &Path) -> Result<Vec<Certificate>, OtlpError> {
    let failed = |cause: String| OtlpError::Certificates(format!("{}: {cause}", path.display()));
    let pem = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    let found = Certificate::from_pem_bundle(&pem).ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| failed("not a list of PEM certificates".to_owned()))
}

impl Tracer for OtlpTracer {
    fn samples(&self, trace: TraceId) -> bool {
        self.sampler.samples(trace)
    }

    fn samples_child(&self, trace: TraceId, parent_is_sampled: bool) -> bool {
        self.sampler.samples_child(trace, parent_is_sampled)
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
}
