//! Middleware for all routes. Assigns a trace id and checks the host name and token; then renders
//! errors, adds trace headers and records the latency.

use std::net::IpAddr;
use std::time::Instant;

use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, ORIGIN};
use axum::http::{HeaderMap, Uri};
use axum::middleware::Next;
use axum::response::Response;
use quorate_types::http::{HEADER_TRACE, TraceParent};
use quorate_types::parse;
use quorate_types::problem::{Problem, ProblemKind};
use tracing::Instrument as _;

use crate::server::connection::run_within_budget;
use crate::server::error::{ApiError, render};
use crate::server::state::{Api, Shared};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACE: HeaderName = HeaderName::from_static(HEADER_TRACE);

/// Liveness and readiness paths. They need no token, because health checkers have none.
pub(crate) const HEALTH_PATH: &str = "/healthz";
pub(crate) const READY_PATH: &str = "/readyz";

pub(crate) async fn middleware(
    State(api): State<Shared>,
    mut request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let parent = trace_parent(&api, request.headers());
    let trace = parent.trace;
    request.extensions_mut().insert(trace);
    let route = request
        .extensions()
        .get::<MatchedPath>()
        .map_or("none".to_owned(), |path| path.as_str().to_owned());
    let span = tracing::info_span!("request", method = %request.method(), route, %trace);
    async move {
        let method = request.method().clone();
        let response = match admit(&api, &request) {
            Ok(()) => run_within_budget(request, next).await,
            Err(error) => render(error, trace),
        };
        let response = finish_response(response, parent);
        let (status, took) = (response.status().as_u16(), started.elapsed());
        api.metrics.record(method.as_str(), &route, status, took);
        tracing::debug!(status, took_us = took.as_micros(), "answered");
        response
    }
    .instrument(span)
    .await
}

/// This server's span: in the caller's trace if exactly one valid header names it, else in a new one.
fn trace_parent(api: &Api, headers: &HeaderMap) -> TraceParent {
    let mut given = headers.get_all(TRACEPARENT).iter();
    let given = given.next().filter(|_first| given.next().is_none());
    let given = given.and_then(|header| TraceParent::parse(header.to_str().ok()?));
    let fresh = api.ids.trace();
    let span = u64::try_from(fresh.0 & u128::from(u64::MAX)).unwrap_or(1).max(1);
    given.map_or(TraceParent::sampled(fresh, span), |given| TraceParent { span, ..given })
}

fn admit(api: &Api, request: &Request) -> Result<(), ApiError> {
    let headers = request.headers();
    check_host(api, headers, request.uri())?;
    if [HEALTH_PATH, READY_PATH].contains(&request.uri().path()) {
        return Ok(());
    }
    let detail = match bearer(headers) {
        Some(token) if api.options.token.is(token) => return Ok(()),
        Some(_wrong) => "invalid bearer token",
        None => "missing bearer token",
    };
    Err(ApiError::from(Problem::new(
        ProblemKind::Unauthorized,
        detail,
        "send `Authorization: Bearer TOKEN` with the token that the cluster was started with",
    )))
}

fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) =
        headers.get(AUTHORIZATION)?.as_bytes().split_at_checked(b"Bearer ".len())?;
    let token = str::from_utf8(token).ok().and_then(|text| parse::token(text).ok())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then_some(token.as_bytes())
}

/// Whether the request has a valid token, even on a path that needs none.
pub(crate) fn is_trusted(api: &Api, headers: &HeaderMap) -> bool {
    bearer(headers).is_some_and(|token| api.options.token.is(token))
}

/// Blocks DNS rebinding. A foreign page can make a browser send requests here through a name that
/// resolves to this address, but `Host` or `Origin` then names the foreign site.
fn check_host(api: &Api, headers: &HeaderMap, uri: &Uri) -> Result<(), ApiError> {
    let allowed = |host: &str| {
        is_loopback(host) || api.options.allowed_hosts.iter().any(|a| a.eq_ignore_ascii_case(host))
    };
    let text = |header: &HeaderValue| header.to_str().unwrap_or("?").to_owned();
    let named = uri.authority().map(ToString::to_string);
    let host = named.or_else(|| headers.get(HOST).map(text)).unwrap_or_default();
    let origin = headers.get(ORIGIN).map(text);
    let foreign = if !allowed(without_port(&host)) {
        format!("host `{host}`")
    } else if let Some(origin) = origin.filter(|origin| !allowed(of_origin(origin))) {
        format!("origin `{origin}`")
    } else {
        return Ok(());
    };
    Err(ApiError::from(Problem::new(
        ProblemKind::Forbidden,
        format!("{foreign} is not allowed"),
        format!("use a loopback address, or one of: {}", api.options.allowed_hosts.join(", ")),
    )))
}

/// Whether `host` is a literal loopback address, which no foreign name can be rebound to.
fn is_loopback(host: &str) -> bool {
    let address = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    address.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

fn of_origin(origin: &str) -> &str {
    without_port(origin.split_once("://").map_or(origin, |(_scheme, host)| host))
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        // A colon inside brackets belongs to an IPv6 address.
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        Some(_) | None => host,
    }
}

fn finish_response(mut response: Response, parent: TraceParent) -> Response {
    if let Some(error) = response.extensions_mut().remove::<ApiError>() {
        let mut headers = std::mem::take(response.headers_mut());
        headers.remove(CONTENT_LENGTH);
        response = render(error, parent.trace);
        response.headers_mut().extend(headers);
    }
    for (name, value) in [(TRACEPARENT, parent.to_string()), (TRACE, parent.trace.to_string())] {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::{of_origin, without_port};

    #[test]
    fn host_is_compared_without_port() {
        assert_eq!(without_port("localhost:7400"), "localhost");
        assert_eq!(without_port("[::1]:7400"), "[::1]");
        assert_eq!(without_port("[::1]"), "[::1]");
        assert_eq!(of_origin("http://evil.example:80"), "evil.example");
        assert_eq!(of_origin("null"), "null");
    }
}
