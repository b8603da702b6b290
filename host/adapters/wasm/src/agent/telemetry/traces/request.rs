//! The span and the `traceparent` header of an outgoing HTTP request.
//!
//! The attributes follow OpenTelemetry's conventions for HTTP clients, without the URL. A path can
//! be a credential, as that of a webhook is.

use bytes::Bytes;
use http::Uri;
use quorate_types::http::TraceParent;
use quorate_types::http_egress::{Chunks, EgressError, EgressRequest, EgressResponse};
use quorate_types::service::{BorrowedFuture, Source};
use quorate_types::span::{ActiveSpan, Span, SpanKind};

use super::{Parent, Recorder};
use crate::agent::node::env::AgentEnv;

const HEADER_TRACEPARENT: &str = "traceparent";

/// Any other method is the program's own text, which is not exported.
const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

/// The longest name in DNS.
const HOST_BYTES_MAX: usize = 253;

/// Sends a request as a part of the trace of `parent`. Its span lasts until the response's body ends.
pub(in crate::agent) async fn send_http(
    env: &dyn AgentEnv,
    parent: Option<Parent>,
    mut request: EgressRequest,
) -> Result<EgressResponse, EgressError> {
    let recorder = match parent {
        None => return env.send_http(request).await,
        Some(Parent::Unrecorded(header)) => {
            add_traceparent(&mut request, header);
            return env.send_http(request).await;
        }
        Some(Parent::Recorded(recorder)) => recorder,
    };

    let span = ActiveSpan::start(&recorder.tracer, describe(&recorder, &request));
    add_traceparent(&mut request, TraceParent::sampled(recorder.trace, span.id().0));

    match env.send_http(request).await {
        Ok(response) => {
            let EgressResponse { status, body, .. } = response;
            let body = Box::new(TracedBody { body, status, span: Some(span) });
            Ok(EgressResponse { body, ..response })
        }
        Err(error) => {
            span.end(|span| failed(span, class_of(&error)));
            Err(error)
        }
    }
}

/// Keeps a header that the program has set.
fn add_traceparent(request: &mut EgressRequest, header: TraceParent) {
    let headers = &mut request.headers;
    if !headers.iter().any(|(name, _value)| name.eq_ignore_ascii_case(HEADER_TRACEPARENT)) {
        headers.push((HEADER_TRACEPARENT.to_owned(), header.to_string().into_bytes()));
    }
}

fn describe(recorder: &Recorder, request: &EgressRequest) -> Span {
    let method = METHODS.into_iter().find(|method| *method == request.method);
    let span = recorder
        .child(SpanKind::Client, method.unwrap_or("HTTP").to_owned())
        .text("http.request.method", method.unwrap_or("_OTHER"));

    let Ok(uri) = request.url.parse::<Uri>() else { return span };
    let (Some(scheme), Some(host)) = (uri.scheme_str(), uri.host()) else { return span };
    let default_port = if scheme == "https" { 443 } else { 80 };

    span.text("server.address", recorder.redactor.apply(host, HOST_BYTES_MAX))
        .number("server.port", uri.port_u16().unwrap_or(default_port))
}

/// The error's reason may quote the URL.
fn class_of(error: &EgressError) -> String {
    format!("{:?}", error.kind)
}

fn failed(span: Span, class: String) -> Span {
    let span = span.text("error.type", &class);
    Span { error: Some(class), ..span }
}

struct TracedBody {
    body: Chunks,
    status: u16,
    /// Taken at the end of the body.
    span: Option<ActiveSpan>,
}

impl TracedBody {
    fn end_span(&mut self, error: Option<&EgressError>) {
        let Some(active) = self.span.take() else { return };
        let status = self.status;
        let class = error.map(class_of).or_else(|| (status >= 400).then(|| status.to_string()));

        active.end(|span| {
            let span = span.number("http.response.status_code", status);
            match class {
                Some(class) => failed(span, class),
                None => span,
            }
        });
    }
}

impl Source<Result<Bytes, EgressError>> for TracedBody {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(async {
            let chunk = self.body.next().await;
            match &chunk {
                Some(Ok(_bytes)) => {}
                Some(Err(error)) => self.end_span(Some(error)),
                None => self.end_span(None),
            }
            chunk
        })
    }
}

/// A program need not read a body, so this is no failure.
impl Drop for TracedBody {
    fn drop(&mut self) {
        self.end_span(None);
    }
}
