//! `/v1/call/{capability}`: routes a call to an agent and buffers or streams the reply.
//!
//! A buffered reply reports its agent, policy epoch and attempts in headers. A streamed reply
//! learns them last, so it uses trailers. A stream that fails midway omits the final chunk, which
//! every HTTP client reports as an error.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONTENT_TYPE, HeaderName, HeaderValue, TRAILER};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use quorate_types::http::{HEADER_AGENT, HEADER_ATTEMPTS, HEADER_POLICY_EPOCH};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::service::Source;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{AgentId, PolicyEpoch, RequestError};
use tokio::time::Instant;

use crate::server::{
    ApiError, ApiResult, Context, DEADLINE_MS_DEFAULT, Params, Segment, Shared, body, state::GRACE,
    state::checked_deadline, state::timed_out,
};

type Routing = (AgentId, PolicyEpoch, u32);

pub(crate) async fn call(
    State(api): State<Shared>,
    Segment(capability): Segment<String>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let known = ["capability", "namespace", "deadline_ms", "idempotent", "stream", "key"];
    let params = params.only(&known)?;
    let deadline_ms = match params.one::<u64>("deadline_ms")? {
        Some(given) => checked_deadline(Some(given))?,
        None => ctx.deadline_or(DEADLINE_MS_DEFAULT),
    };
    let streamed = params.one::<bool>("stream")?.unwrap_or(false);
    let limit = u64::try_from(CALL_BYTES_MAX).unwrap_or(u64::MAX);
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let spec = CallSpec {
        namespace: params.one("namespace")?.unwrap_or_else(|| NAMESPACE_DEFAULT.to_owned()),
        capabilities: std::iter::once(capability).chain(params.all("capability")).collect(),
        content_type: content_type.unwrap_or("application/octet-stream").to_owned(),
        body: body::read(&headers, body, "the body of a call", limit).await?,
        deadline_ms,
        idempotent: params.one::<bool>("idempotent")?.unwrap_or(false),
        trace: ctx.trace,
        key: params.one("key")?,
    };
    let mut source = Events {
        until: Instant::now() + Duration::from_millis(deadline_ms) + GRACE,
        source: api.node.call(spec),
    };
    // Wait for the first event before sending headers, so that an error keeps its status code.
    let first = source.next().await?;
    if streamed { Ok(stream_of(source, first)) } else { buffered(source, first).await }
}

struct Events {
    source: Box<dyn Source<Result<CallEvent, RequestError>>>,
    until: Instant,
}

impl Events {
    async fn next(&mut self) -> Result<CallEvent, ApiError> {
        let event = tokio::time::timeout_at(self.until, self.source.next()).await;
        let cut = || RequestError::Agent("the reply ended unexpectedly".to_owned());
        Ok(event.map_err(|_elapsed| timed_out())?.ok_or_else(cut)??)
    }
}

async fn buffered(mut source: Events, first: CallEvent) -> ApiResult {
    let mut reply = BytesMut::new();
    let mut event = first;
    let routing = loop {
        match event {
            CallEvent::Done { agent, policy_epoch, attempts } => {
                break (agent, policy_epoch, attempts);
            }
            CallEvent::Chunk(chunk) => {
                if reply.len() + chunk.len() > CALL_BYTES_MAX {
                    return Err(RequestError::TooLarge {
                        what: "the reply".to_owned(),
                        got: u64::try_from(reply.len() + chunk.len()).unwrap_or(u64::MAX),
                        limit: u64::try_from(CALL_BYTES_MAX).unwrap_or(u64::MAX),
                    }
                    .into());
                }
                reply.extend_from_slice(&chunk);
            }
        }
        event = source.next().await?;
    };
    let mut response = (StatusCode::OK, reply.freeze()).into_response();
    add_headers(response.headers_mut(), routing);
    Ok(response)
}

fn add_headers(headers: &mut HeaderMap, (agent, epoch, attempts): Routing) {
    let values = [
        (HEADER_AGENT, agent.to_string()),
        (HEADER_POLICY_EPOCH, epoch.0.to_string()),
        (HEADER_ATTEMPTS, attempts.to_string()),
    ];
    for (name, value) in values {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
}

fn stream_of(source: Events, first: CallEvent) -> Response {
    let frames = stream::unfold(Some((source, Some(first))), |step| async move {
        let (mut source, peeked) = step?;
        let event = match peeked {
            Some(event) => Ok(event),
            None => source.next().await,
        };
        match event {
            Ok(CallEvent::Chunk(chunk)) => Some((Ok(Frame::data(chunk)), Some((source, None)))),
            Ok(CallEvent::Done { agent, policy_epoch, attempts }) => {
                let mut trailers = HeaderMap::new();
                add_headers(&mut trailers, (agent, policy_epoch, attempts));
                Some((Ok::<Frame<Bytes>, io::Error>(Frame::trailers(trailers)), None))
            }
            Err(error) => {
                let detail = error.problem().detail.clone();
                tracing::info!(detail, "streamed reply aborted");
                // The error closes the connection at once, so let buffered data flush first.
                tokio::task::yield_now().await;
                Some((Err(io::Error::other(detail)), None))
            }
        }
    });
    let trailer = [HEADER_AGENT, HEADER_POLICY_EPOCH, HEADER_ATTEMPTS].join(", ");
    let headers = [(CONTENT_TYPE, "application/octet-stream".to_owned()), (TRAILER, trailer)];
    (headers, Body::new(StreamBody::new(frames))).into_response()
}
