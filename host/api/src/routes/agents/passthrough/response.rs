//! Turns the events of a call into an HTTP response that never looks complete unless it is.

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures::stream;
use quorate_types::RequestError;
use quorate_types::passthrough::{Headers, drop_hop_by_hop, header_bytes};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::routing::Rejection;
use quorate_types::view::CallEvent;

use crate::routes::agents::calls::{Events, abort, add_headers};
use crate::server::access::Access;
use crate::server::connection::CallInProgress;
use crate::server::response_body::Charged;
use crate::server::{ApiError, ApiResult, Shared};

/// Headers that a browser would apply to the node's whole origin, which the dashboard shares.
const ORIGIN_WIDE: [&str; 7] = [
    "alt-svc",
    "clear-site-data",
    "nel",
    "report-to",
    "service-worker-allowed",
    "set-cookie",
    "strict-transport-security",
];

/// The extension of a response with which the server says that it has not started the request.
#[derive(Clone, Copy)]
pub(super) struct Refused;

/// Waits for the head, and returns a response that streams the body.
pub(super) async fn relay(api: Shared, access: Access, events: Events, is_head: bool) -> ApiResult {
    let mut source = ResponseBody { api, access, events, bytes_left: None, has_ended: false };
    let first = source.next_event().await?;
    if let CallEvent::Rejected(rejection) = first {
        return Err(rejected(rejection));
    }
    let CallEvent::Head { head, agent, policy_epoch, attempts } = first else {
        return Err(ApiError::unexpected("the head of a response"));
    };
    let status = StatusCode::from_u16(head.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let is_refusal = head.is_refusal();
    let mut headers = passed_on(head.headers);
    add_headers(&mut headers, (agent, policy_epoch, attempts));
    source.bytes_left = take_length(&mut headers)?;
    if let Some(length) = source.bytes_left.filter(|_length| status != StatusCode::NO_CONTENT) {
        headers.insert(CONTENT_LENGTH, length.into());
    }

    let has_no_body = [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&status);
    let body = if is_head || has_no_body || source.bytes_left == Some(0) {
        // The head is then the whole response, so it waits for the call's end.
        while !source.next_event().await?.is_last() {}
        Body::from_stream(stream::empty::<Result<Bytes, std::io::Error>>())
    } else {
        Body::from_stream(stream::unfold(Some(source), |source| async move {
            let mut source = source?;
            match source.next_chunk().await {
                Ok(chunk) => Some((Ok(chunk?), Some(source))),
                Err(error) => Some((Err(abort(&error).await), None)),
            }
        }))
    };

    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response.extensions_mut().insert(CallInProgress);
    response.extensions_mut().insert(Charged);
    if is_refusal {
        response.extensions_mut().insert(Refused);
    }
    Ok(response)
}

/// The headers that the caller gets.
fn passed_on(mut headers: Headers) -> HeaderMap {
    drop_hop_by_hop(&mut headers);
    let is_passed = |name: &str| !name.starts_with("quorate-") && !ORIGIN_WIDE.contains(&name);
    let convert = |(name, value): &(String, String)| {
        let value = HeaderValue::from_bytes(&header_bytes(value)?).ok()?;
        Some((HeaderName::try_from(name).ok()?, value))
    };
    let mut passed: HeaderMap =
        headers.iter().filter(|(name, _value)| is_passed(name)).filter_map(convert).collect();

    // A browser enforces every policy that it is sent, so the agent's own cannot lift this one.
    passed.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    passed.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    passed
}

/// Removes `Content-Length`, and returns its value.
fn take_length(headers: &mut HeaderMap) -> ApiResult<Option<u64>> {
    let values = headers.get_all(CONTENT_LENGTH).iter();
    let mut lengths = values.map(|value| value.to_str().ok()?.trim().parse::<u64>().ok());
    let length = match lengths.next() {
        None => None,
        Some(first @ Some(_)) if lengths.all(|other| other == first) => first,
        Some(_) => return Err(malformed("has an invalid Content-Length")),
    };
    headers.remove(CONTENT_LENGTH);
    Ok(length)
}

fn rejected(Rejection { status, message, retry_after_ms }: Rejection) -> ApiError {
    let kind = match status {
        401 | 403 => ProblemKind::Denied,
        404 => ProblemKind::NotFound,
        409 => ProblemKind::Conflict,
        413 => ProblemKind::TooLarge,
        429 => ProblemKind::Busy,
        500.. => ProblemKind::Unavailable,
        _other => ProblemKind::Invalid,
    };

    let mut problem = Problem::new(kind, message, "change the request, or try again later");
    "Rejected by the policy".clone_into(&mut problem.title);
    problem.status = status;
    problem.retry_after_ms = retry_after_ms.map(u64::from);
    problem.into()
}

fn malformed(fault: &str) -> ApiError {
    explain(RequestError::Agent(format!("the agent's response {fault}")))
}

/// Rewords an error whose usual text blames the quorum or the input, or names a query parameter.
pub(super) fn explain(error: RequestError) -> ApiError {
    let mut problem = Problem::from(error.clone());
    if error.is_in_doubt() || matches!(error, RequestError::Agent(_)) {
        "check whether the request took effect; one with the header `quorate-idempotent: true` is \
         repeated for you"
            .clone_into(&mut problem.next);
    } else if matches!(error, RequestError::Unavailable(_)) {
        "No agent available".clone_into(&mut problem.title);
        "check the capability and the namespace, or try again".clone_into(&mut problem.next);
    }

    // The usual detail puts a sentence about the quorum before the reason.
    if matches!(error, RequestError::Unavailable(_))
        && let Some((_cause, reason)) = problem.detail.split_once(": ")
    {
        problem.detail = reason.to_owned();
    }
    problem.into()
}

struct ResponseBody {
    api: Shared,
    access: Access,
    events: Events,
    /// The rest of the length that the head has announced.
    bytes_left: Option<u64>,
    has_ended: bool,
}

impl ResponseBody {
    async fn next_event(&mut self) -> ApiResult<CallEvent> {
        self.access.while_valid(&self.api, self.events.next_raw()).await?.map_err(explain)
    }

    /// The next chunk, or `None` after the last one.
    async fn next_chunk(&mut self) -> ApiResult<Option<Bytes>> {
        let chunk = self.read().await?;
        // The last announced byte completes the response, so it waits for the call's end.
        while self.bytes_left == Some(0) && self.read().await?.is_some() {}
        Ok(chunk)
    }

    async fn read(&mut self) -> ApiResult<Option<Bytes>> {
        if self.has_ended {
            return Ok(None);
        }
        match (self.next_event().await?, &mut self.bytes_left) {
            (CallEvent::Chunk(chunk), Some(left)) => {
                let rest = u64::try_from(chunk.len()).ok().and_then(|size| left.checked_sub(size));
                *left = rest.ok_or_else(|| malformed("is longer than its Content-Length"))?;
                Ok(Some(chunk))
            }
            (CallEvent::Chunk(chunk), None) => Ok(Some(chunk)),
            (CallEvent::Done { .. }, None | Some(0)) => {
                self.has_ended = true;
                Ok(None)
            }
            (CallEvent::Done { .. }, Some(_)) => {
                Err(malformed("is shorter than its Content-Length"))
            }
            (CallEvent::Head { .. } | CallEvent::Rejected(_), _) => {
                Err(ApiError::unexpected("a chunk"))
            }
        }
    }
}
