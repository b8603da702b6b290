//! The trace span of an HTTP request.

use std::sync::{Arc, Once};

use axum::http::{HeaderMap, Method};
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

/// Warns of the first `tracestate` header. Neither a task's record nor a call's frame has a field
/// for it.
pub(crate) fn warn_of_tracestate(headers: &HeaderMap) {
    static WARNED: Once = Once::new();
    if headers.get("tracestate").is_some_and(|state| !state.is_empty()) {
        WARNED.call_once(|| {
            tracing::warn!(
                "a request has a `tracestate`, which is neither exported nor passed to agents; \
                 only `traceparent` is. This is logged once"
            );
        });
    }
}

fn warn_of_task_sampling() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "a task does not store its caller's sampled flag, so the sampling ratio selects the \
             spans of its attempts, and has overruled a caller. This is logged once"
        );
    });
}

/// Runs a request inside the span `own`, which ends when the response's headers are ready.
pub(crate) async fn run_in_span(
    tracer: &Arc<dyn Tracer>,
    (own, given): (TraceParent, Option<TraceParent>),
    (method, route): (&Method, &str),
    answer: BorrowedFuture<'_, Response>,
) -> Response {
    let (trace, parent) = (own.trace, given.and_then(TraceParent::parent));
    let starts_work = *method == Method::POST && STARTS_WORK.contains(&route);
    // A caller without a span sets the sampled flag without having decided anything.
    let is_sampled = if parent.is_none() && own.is_sampled() {
        tracer.samples(trace)
    } else {
        tracer.samples_child(trace, own.is_sampled())
    };
    if starts_work && route == "/v1/tasks" && is_sampled != tracer.samples(trace) {
        warn_of_task_sampling();
    }
    let active = (is_sampled && (parent.is_some() || starts_work)).then(|| {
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
