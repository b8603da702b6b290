//! Middleware for all routes. Assigns a trace id and checks the host name and token; then renders
//! errors, adds the trace and buffering headers, and records the latency and the audit line.

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http_body::Body as _;
use quorate_types::TraceId;
use quorate_types::http::{HEADER_DRAINING, HEADER_TRACE, TraceParent};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::NodePhase;
use quorate_types::ticket::TICKET_PREFIX;
use tracing::Instrument as _;

use crate::server::access::{Access, HostedCaller, Narrowing, bearer, bearer_or_api_key, ticket};
use crate::server::audit::AuditLine;
use crate::server::connection::{Slot, run_within_budget};
use crate::server::cors::AllowedOrigin;
use crate::server::error::{ApiError, render};
use crate::server::response_body::charge;
use crate::server::route::Route;
use crate::server::spans::{run_in_span, warn_of_tracestate};
use crate::server::state::{Api, Shared};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACE: HeaderName = HeaderName::from_static(HEADER_TRACE);
/// With the value `no`, tells nginx to pass a response on as it arrives.
pub(crate) const HEADER_BUFFERING: &str = "x-accel-buffering";

/// Liveness and readiness paths. They need no token, because health checkers have none.
pub(crate) const HEALTH_PATH: &str = "/healthz";
pub(crate) const READY_PATH: &str = "/readyz";

/// The start of the paths that pass an HTTP request to an agent.
pub(crate) const PASSTHROUGH_PREFIX: &str = "/v1/http/";

/// Wraps a route of the router, which finds the caller and the trace id in the extensions.
pub(crate) async fn middleware(
    State((api, table)): State<(Shared, &'static [Route])>,
    request: Request,
    next: Next,
) -> Response {
    let (matched, slot) = (request.extensions().get::<MatchedPath>().cloned(), Slot::of(&request));
    let route = matched.as_ref().map_or("none", MatchedPath::as_str);
    if request.method() == Method::OPTIONS {
        let row = table.iter().find(|row| row.path == route && row.ticket.is_some());
        if let Some(origin) = AllowedOrigin::of(&api, row, request.headers()) {
            return origin.preflight();
        }
    }

    let row = table.iter().find(|row| row.path == route && row.method.serves(request.method()));
    let run = |access, trace, mut request: Request| {
        request.extensions_mut().insert::<Access>(access);
        request.extensions_mut().insert::<TraceId>(trace);
        next.run(request)
    };
    around(&api, route, row, slot.as_deref(), request, run).await
}

/// Checks a request for the pattern `route`, lets `run` answer it, and completes the response.
pub(crate) async fn around<F: Future<Output = Response> + Send>(
    api: &Shared,
    route: &str,
    row: Option<&Route>,
    slot: Option<&Slot>,
    mut request: Request,
    run: impl FnOnce(Access, TraceId, Request) -> F + Send,
) -> Response {
    let started = Instant::now();
    let (parent, given) = trace_parent(api, request.headers());
    let trace = parent.trace;
    // The subscriber formats the fields of every enabled span, whether or not anything is logged.
    let span = tracing::debug_span!("request", method = %request.method(), route, %trace);
    async move {
        let method = request.method().clone();
        let audit = row.and_then(|row| AuditLine::attach(api, row, trace, &mut request));

        let origin = AllowedOrigin::of(api, row, request.headers());
        let admitted = match request.extensions().get::<HostedCaller>() {
            Some(HostedCaller(token)) => Ok(Access::Hosted(Arc::clone(token))),
            None => admit(api, row, origin.as_ref(), request.headers(), request.uri()).await,
        };
        let admitted = admitted.map(|access| match request.extensions().get::<Narrowing>() {
            Some(narrowing) => narrowing.apply(access),
            None => access,
        });
        let response = match admitted {
            Ok(access) => {
                if let Some(audit) = &audit {
                    audit.set_caller(&access);
                }
                let tracer = api.node.tracer();
                if tracer.is_some() {
                    warn_of_tracestate(request.headers());
                }
                let answer =
                    run_within_budget(slot, request, |request| run(access, trace, request));
                match tracer {
                    Some(tracer) => {
                        let answer = Box::pin(answer);
                        run_in_span(tracer, (parent, given), (&method, route), answer).await
                    }
                    None => answer.await,
                }
            }
            Err(error) => error.into_response(),
        };
        if let Some(audit) = audit {
            audit.answer(&response);
        }

        let mut response = charge(finish_response(response, parent), || api.account(slot));
        announce_drain(&mut response, api.node.phase());
        if let Some(origin) = origin {
            origin.share(&mut response);
        }

        let (status, took) = (response.status().as_u16(), started.elapsed());
        api.metrics.record(method.as_str(), route, status, took);
        if status == 500 {
            tracing::error!(%method, route, %trace, "request failed with an internal error");
        }
        tracing::debug!(status, took_us = took.as_micros(), "answered");
        response
    }
    .instrument(span)
    .await
}

/// This server's span: in the caller's trace if exactly one valid header names it, else in a new one.
/// Returns that header too.
fn trace_parent(api: &Api, headers: &HeaderMap) -> (TraceParent, Option<TraceParent>) {
    let mut given = headers.get_all(TRACEPARENT).iter();
    let given = given.next().filter(|_first| given.next().is_none());
    let given = given.and_then(|header| TraceParent::parse(header.to_str().ok()?));
    let fresh = api.ids.trace();
    let span = u64::try_from(fresh.0 & u128::from(u64::MAX)).unwrap_or(1).max(1);
    (given.map_or(TraceParent::sampled(fresh, span), |given| TraceParent { span, ..given }), given)
}

async fn admit(
    api: &Api,
    row: Option<&Route>,
    origin: Option<&AllowedOrigin>,
    headers: &HeaderMap,
    uri: &Uri,
) -> Result<Access, ApiError> {
    // A probe addresses a node by whatever name or address it knows, and must not wait for a quorum.
    if [HEALTH_PATH, READY_PATH].contains(&uri.path()) {
        let known = bearer(headers).and_then(|token| Access::look_up(api, token).ok()?);
        return Ok(known.unwrap_or_default());
    }

    // A token of the cluster has no place in another site's page.
    let has_ticket = || bearer(headers).is_some_and(|token| token.starts_with(TICKET_PREFIX));
    check_host(api, headers, uri, origin.is_some() && has_ticket())?;
    if crate::ui::serves(uri.path()) {
        return Ok(Access::Anonymous);
    }

    let is_passthrough = uri.path().starts_with(PASSTHROUGH_PREFIX);
    let token = if is_passthrough { bearer_or_api_key(headers) } else { bearer(headers) };
    let access = Access::authenticate(api, token).await?;
    if let Some(claims) = access.ticket() {
        ticket::check_route(claims, row)?;
    }
    Ok(access)
}

/// Blocks DNS rebinding. A foreign page can make a browser send requests here through a name that
/// resolves to this address, but `Host` or `Origin` then names the foreign site.
fn check_host(
    api: &Api,
    headers: &HeaderMap,
    uri: &Uri,
    is_origin_allowed: bool,
) -> Result<(), ApiError> {
    let allowed = |host: &str| {
        is_loopback(host) || api.options.allowed_hosts.iter().any(|pattern| matches(pattern, host))
    };
    let text = |name| headers.get(name).map(|header| header.to_str().unwrap_or("?"));
    let host = uri.authority().map(Authority::as_str).or_else(|| text(HOST)).unwrap_or_default();
    let origin = text(ORIGIN).filter(|origin| !is_origin_allowed && !allowed(of_origin(origin)));

    let (foreign, other_way) = if !allowed(without_port(host)) {
        (format!("host `{host}`"), "")
    } else if let Some(origin) = origin {
        (format!("origin `{origin}`"), "; a page with a ticket needs `api.allowed_origins`")
    } else {
        return Ok(());
    };
    Err(ApiError::from(Problem::new(
        ProblemKind::Forbidden,
        format!("{foreign} is not allowed"),
        format!(
            "use a loopback address or one of {}, or add the name to `api.allowed_hosts`{other_way}",
            api.options.allowed_hosts.join(", ")
        ),
    )))
}

/// The address that `host` spells, if it is not a name.
fn address(host: &str) -> Option<IpAddr> {
    let text = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    text.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// Whether `host` is a literal loopback address, which no foreign name can be rebound to.
fn is_loopback(host: &str) -> bool {
    address(host).is_some_and(|address| address.is_loopback())
}

/// Whether `host` matches an entry of `allowed_hosts`: a name, an address, `*.suffix` or `*`.
fn matches(pattern: &str, host: &str) -> bool {
    if let Some(allowed) = address(pattern) {
        return address(host) == Some(allowed);
    }
    let normal = |name: &str| name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let (pattern, host) = (normal(without_port(pattern)), normal(host));
    match pattern.strip_prefix('*') {
        Some(suffix) if suffix.is_empty() || suffix.starts_with('.') => host.ends_with(suffix),
        Some(_) | None => pattern == host,
    }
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

/// Tells the client to use another node. Behind a load balancer, that takes a new connection.
fn announce_drain(response: &mut Response, phase: NodePhase) {
    let headers = response.headers_mut();
    if phase != NodePhase::Serving {
        headers.insert(HEADER_DRAINING, HeaderValue::from_static("1"));
    }
    if phase == NodePhase::Stopping {
        // An upgrade has this header already.
        headers.entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
    }
}

fn finish_response(mut response: Response, parent: TraceParent) -> Response {
    if let Some(error) = response.extensions_mut().remove::<ApiError>() {
        let mut headers = std::mem::take(response.headers_mut());
        headers.remove(CONTENT_LENGTH);
        response = render(error, parent.trace);
        response.headers_mut().extend(headers);
    }
    if response.body().size_hint().exact().is_none() {
        response.headers_mut().insert(HEADER_BUFFERING, HeaderValue::from_static("no"));
    }
    // The text is `00-TRACE-SPAN-FLAGS`, with 32, 16 and 2 digits.
    let mut text = [0_u8; 55];
    write!(text.as_mut_slice(), "{parent}").ok();
    for (name, value) in [(TRACEPARENT, &text[..]), (TRACE, &text[3..35])] {
        if let Ok(value) = HeaderValue::from_bytes(value) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::{matches, of_origin, without_port};

    #[test]
    fn allowed_host_is_a_name_an_address_or_a_suffix() {
        for (pattern, host, expected) in [
            ("Node-1.example", "node-1.EXAMPLE.", true),
            ("node-1.example:7400", "node-1.example", true),
            ("node-1.example", "node-1.example.org", false),
            ("fd00::1", "[fd00:0::1]", true),
            ("10.0.0.1", "10.0.0.11", false),
            ("*.svc", "a.b.svc", true),
            ("*.svc", "svc", false),
            ("*.svc", "notsvc", false),
            ("*", "anything", true),
        ] {
            assert_eq!(matches(pattern, host), expected, "{pattern} {host}");
        }
    }

    #[test]
    fn host_is_compared_without_port() {
        assert_eq!(without_port("localhost:7400"), "localhost");
        assert_eq!(without_port("[::1]:7400"), "[::1]");
        assert_eq!(without_port("[::1]"), "[::1]");
        assert_eq!(of_origin("http://evil.example:80"), "evil.example");
        assert_eq!(of_origin("null"), "null");
    }
}
