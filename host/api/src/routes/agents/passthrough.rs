//! `/v1/http/{capability}/{path}`: passes any HTTP request to an agent, and streams its response.
//!
//! The method, the query and the headers belong to the agent. So this route has no row in the route
//! table, which would check them, and takes its own options from `quorate-*` headers.

mod body;
mod request;
mod response;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use futures::FutureExt as _;
use percent_encoding::percent_decode_str;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::{ErrorCode, RequestError, TraceId};
use tokio::time::Instant;

pub(crate) use self::body::read_body;
use super::calls::Events;
use crate::server::access::Access;
use crate::server::body::{drain, is_sent_unasked};
use crate::server::connection::Slot;
use crate::server::middleware::PASSTHROUGH_PREFIX as PREFIX;
use crate::server::{ApiError, ApiResult, Shared};

/// With the value `false`, tells the `openai` and `anthropic` packages not to repeat a request.
const HEADER_SHOULD_RETRY: &str = "x-should-retry";

/// The time for which a stopping node waits for a response's head after its drain. A second later it
/// would close the connection, and clients take that as a reason to repeat even a POST.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(4);

pub(crate) fn router() -> Router<Shared> {
    let paths = ["{capability}", "{capability}/", "{capability}/{*path}"];
    paths.iter().fold(Router::new(), |all, path| all.route(&format!("{PREFIX}{path}"), any(serve)))
}

async fn serve(State(api): State<Shared>, request: Request) -> Response {
    let (mut parts, mut content) = request.into_parts();
    let access = parts.extensions.remove::<Access>().unwrap_or_default();
    let response = forward(api, access, &parts, &mut content).await.into_response();
    if is_sent_unasked(&parts.headers) {
        drain(&mut content).await;
    }
    response
}

async fn forward(api: Shared, access: Access, parts: &Parts, content: &mut Body) -> ApiResult {
    access.check_call(&capability_of(parts), "an HTTP request to an agent")?;
    // The first asks for a tunnel, and the second would echo the upstream's credential.
    if [Method::CONNECT, Method::TRACE].contains(&parts.method) {
        let detail = format!("the method {} is not passed on", parts.method);
        let next = "send the request to the server itself";
        return Err(Problem::new(ProblemKind::MethodNotAllowed, detail, next).into());
    }

    let trace = parts.extensions.get::<TraceId>().copied().unwrap_or_default();
    let spec = request::call_of(&api, &access, parts, content, trace).await?;
    let (deadline, idempotent) = (Duration::from_millis(spec.deadline_ms), spec.idempotent);
    let reader = api.account(Slot::among(&parts.extensions));
    let events = Events::start(&api, &access, Some(reader), spec, Instant::now() + deadline)?;

    let is_head = parts.method == Method::HEAD;
    let mut closing = api.closing();
    let stopped = async {
        closing.wait().await;
        api.options.drained().await;
        tokio::time::sleep(SHUTDOWN_WAIT).await;
        let reason = RequestError::with_doubt("the node stopped before the agent answered");
        Err(response::explain(RequestError::Unavailable(reason)))
    };
    let result = tokio::select! {
        result = response::relay(Arc::clone(&api), access, events, is_head) => result,
        result = stopped => result,
    };

    let has_failed_in_doubt = match &result {
        // With 503 or a status of `--retry-on`, a server says that it has not taken the request.
        Ok(response) => {
            response.status().is_server_error()
                && response.status() != StatusCode::SERVICE_UNAVAILABLE
                && response.extensions().get::<response::Refused>().is_none()
        }
        // A node that stops ends its calls as unavailable, whether or not they have started.
        Err(error) => {
            let has_drained = api.options.drained().now_or_never().is_some();
            api.is_closing() && has_drained || may_have_run(error)
        }
    };

    let mut response = result.into_response();
    if has_failed_in_doubt && !idempotent {
        let header = response.headers_mut().entry(HEADER_SHOULD_RETRY);
        header.or_insert(HeaderValue::from_static("false"));
    }
    Ok(response)
}

/// The capability in the path. If it is not UTF-8, the request fails later.
fn capability_of(parts: &Parts) -> Cow<'_, str> {
    let rest = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    let encoded = rest.split('/').next().unwrap_or_default();
    percent_decode_str(encoded).decode_utf8_lossy()
}

fn may_have_run(error: &ApiError) -> bool {
    let problem = error.problem();
    // These kinds have the code `InDoubt` unless no attempt has started.
    let reports_doubt =
        matches!(problem.kind, ProblemKind::Busy | ProblemKind::Unavailable | ProblemKind::Timeout);
    !reports_doubt || problem.code() == ErrorCode::InDoubt
}
