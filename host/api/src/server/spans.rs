//! The trace span of an HTTP request.

use std::sync::Arc;

use axum::http::Method;
use axum::response::Response;
use quorate_types::http::TraceParent;
use quorate_types::service::BorrowedFuture;
use quorate_types::span::{self, ActiveSpan, Span, SpanContext, SpanId, SpanKind, Tracer};

use crate::server::metrics::method_label;

/// The routes whose POST starts a trace. Other requests are recorded only inside a caller's span,
/// because polls, heartbeats and scrapes would otherwise outnumber all other traces.
const STARTS_WORK: [&str; 6] = [
    "/v1/tasks",
    "/v1/call/{capability}",
    "/v1/agents/{id}/call",
    "/v1/swarms/{name}/broadcast",
    "/v1/swarms/{name}/call",
    "/mcp",
];

/// Runs a request inside the span `own`, which ends when the response's headers are ready.
pub(crate) async fn run_in_span(
    tracer: &Arc<dyn Tracer>,
    (own, given): (TraceParent, Option<TraceParent>),
    (method, route): (&Method, &str),
    answer: BorrowedFuture<'_, Response>,
) -> Response {
    let (trace, parent) = (own.trace, given.and_then(TraceParent::parent));
    let starts_work = *method == Method::POST && STARTS_WORK.contains(&route);
    let is_recorded = own.is_sampled() && (parent.is_some() || starts_work);
    let active = (is_recorded && tracer.samples(trace)).then(|| {
        let method = method_label(method.as_str());
        let name = format!("{method} {route}");
        let span = Span::new((trace, SpanId(own.span)), parent, SpanKind::Server, name);
        ActiveSpan::start(
            tracer,
            span.text("http.request.method", method).text("http.route", route),
        )
    });
    let context = SpanContext { trace, span: active.as_ref().map(ActiveSpan::id) };
    let response = span::within(Some(context), answer).await;
    if let Some(active) = active {
        let status = response.status();
        let error = status.is_server_error().then(|| status.to_string());
        active.end(|span| {
            Span { error, ..span }.number("http.response.status_code", status.as_u16())
        });
    }
    response
}
