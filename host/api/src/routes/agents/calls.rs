//! `/v1/call/{capability}`: routes a call to an agent and buffers or streams the reply.
//!
//! A buffered reply reports its agent, policy epoch and attempts in headers. A streamed reply
//! learns them last, so it uses trailers. A stream that fails midway omits the final chunk, which
//! an HTTP/1.1 client reports as an error. Only a reply in server-sent events can give the cause,
//! and marks its end in a way that survives any proxy.

use std::time::Duration;
use std::{io, iter};

use axum::Extension;
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderName, HeaderValue, TRAILER};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use quorate_types::error::check_size;
use quorate_types::http::{
    HEADER_AGENT, HEADER_ATTEMPTS, HEADER_POLICY_EPOCH, HEADER_REPLY, REPLY_EVENTS, ReplyChunk,
    ReplyEnd, capability_warning,
};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::member::Labels;
use quorate_types::problem::Problem;
use quorate_types::routing::CallHints;
use quorate_types::service::Source;
use quorate_types::span::{self, SpanContext, SpanId};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::worker_stream::{RUNNER_DEADLINE_MS, RunnerCall};
use quorate_types::{AgentId, ErrorCode, Payload, PolicyEpoch, RequestError, TraceId};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::routes::tasks::task_output::split_event;
use crate::server::access::Access;
use crate::server::answer::raw_answer;
use crate::server::connection::CallInProgress;
use crate::server::input::deadline;
use crate::server::operation::OCTET_STREAM;
use crate::server::response_body::Charged;
use crate::server::response_budget::Account;
use crate::server::sse::{EventData, sse};
use crate::server::state::{GRACE, deadline_error};
use crate::server::{Api, ApiError, ApiResult, Input};

const AGENT: HeaderName = HeaderName::from_static(HEADER_AGENT);
const POLICY_EPOCH: HeaderName = HeaderName::from_static(HEADER_POLICY_EPOCH);
const ATTEMPTS: HeaderName = HeaderName::from_static(HEADER_ATTEMPTS);

type Routing = (AgentId, PolicyEpoch, u32);

raw_answer! {
    /// An agent's reply, whole or streamed.
    CallReply, |operation| operation
        .bytes(200, OCTET_STREAM, "The agent's reply.")
        .header::<String>(200, HEADER_AGENT, "The agent that answered, such as `a7`.")
        .header::<PolicyEpoch>(200, HEADER_POLICY_EPOCH, "The policy epoch that chose the agent.")
        .header::<u32>(200, HEADER_ATTEMPTS, "The attempts that the call took.")
}

pub(crate) async fn call(input: &Input) -> ApiResult<CallReply> {
    let params = &input.params;
    let capabilities: Vec<String> =
        iter::once(input.segment.clone()).chain(params.all("capability")).collect();
    // A worker chooses its handler by any of them, so a further capability must be allowed too.
    for capability in &capabilities {
        input.access.check_call(capability, "a call")?;
    }

    let deadline_ms = params.text("deadline_ms").map_or(Ok(input.deadline()), deadline)?;
    let streamed = params.flag("stream")?.unwrap_or(false);
    let wants_events = wants_events(&input.parts.headers)?;
    let limit = u64::try_from(CALL_BYTES_MAX).unwrap_or(u64::MAX);
    let content_type = input.parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let mut spec = CallSpec {
        namespace: input.namespace(),
        capabilities,
        content_type: content_type.unwrap_or("application/octet-stream").to_owned(),
        body: input.bytes("the body of a call", limit).await?,
        deadline_ms,
        idempotent: params.flag("idempotent")?.unwrap_or(false),
        trace: input.trace,
        parent: None,
        key: params.one("key")?,
        broadcast: None,
        hints: hints(&params.all("label"), params.one("cost")?)?,
        http: None,
    };
    spec.set_caller(input.access.actor());
    input.warn_of_capabilities(&spec.capabilities);
    let warning = spec.capabilities.iter().find_map(|name| capability_warning(name));
    let started = Instant::now();
    if params.flag("wait")? == Some(false) {
        super::agent_search::check_servable(input, &spec).await?;
        let spent_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        spec.deadline_ms = deadline_ms.saturating_sub(spent_ms).max(1);
    }
    let until = started + Duration::from_millis(deadline_ms);
    // A buffered reply is read as it arrives, and is charged once it is whole.
    let reader = (wants_events || streamed).then(|| input.account.clone());
    let mut source = Events::start(&input.api, &input.access, reader, spec, until)?;
    // Wait for the first event before sending headers, so that an error keeps its status code.
    let first = source.next().await.map_err(|error| match (warning, error.problem()) {
        (Some(warning), problem) => {
            Problem { next: format!("{warning}; {}", problem.next), ..problem.clone() }.into()
        }
        (None, _problem) => error,
    })?;
    Ok(CallReply(match (wants_events, streamed) {
        (true, _) => events_of(source, first),
        (false, true) => stream_of(source, first),
        (false, false) => buffered(source, first).await?,
    }))
}

/// Calls a runner for a worker's `run_code`. A runner is a pure function, so the call is idempotent.
pub(crate) async fn call_runner(input: &Input, call: RunnerCall) -> ApiResult<Bytes> {
    check_size("the request to a runner", call.request.len(), CALL_BYTES_MAX)?;
    let mut spec = CallSpec {
        namespace: call.namespace,
        capabilities: vec![call.language.runner_capability()],
        content_type: "application/json".to_owned(),
        body: call.request,
        deadline_ms: RUNNER_DEADLINE_MS,
        idempotent: true,
        trace: call.trace,
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    };
    spec.set_caller(input.access.actor());

    let until = Instant::now() + Duration::from_millis(RUNNER_DEADLINE_MS);
    super::agent_search::check_servable(input, &spec).await?;

    // The call would otherwise be a second root of the task's trace.
    let is_recorded = input.api.node.tracer().is_some_and(|tracer| tracer.samples(call.trace));
    let attempt = call.token.map(|token| SpanId::of_attempt(call.task, token));
    let context = SpanContext { trace: call.trace, span: attempt.filter(|_span| is_recorded) };
    let start = Box::pin(async { Events::start(&input.api, &input.access, None, spec, until) });

    let mut source = span::within(Some(context), start).await?;
    let first = source.next().await?;
    whole_reply(source, first).await.map(|(reply, _routing)| reply)
}

/// Parses and validates a call's labels, each of which is `NAME=VALUE`.
pub(super) fn hints(
    labels: &[impl AsRef<str>],
    cost: Option<u32>,
) -> ApiResult<Option<Box<CallHints>>> {
    let mut parsed = Labels::new();
    for label in labels.iter().map(AsRef::as_ref) {
        let Some((name, value)) = label.split_once('=') else {
            let detail = format!("the label `{label}` has no value");
            return Err(ApiError::invalid(detail, "write it as NAME=VALUE"));
        };
        if parsed.insert(name.to_owned(), value.to_owned()).is_some_and(|other| other != value) {
            let detail = format!("the label `{name}` is repeated with different values");
            return Err(ApiError::invalid(detail, "send it once"));
        }
    }
    let hints = CallHints::of(parsed, cost);
    hints.as_deref().map(CallHints::check).transpose()?;
    Ok(hints)
}

fn wants_events(headers: &HeaderMap) -> Result<bool, ApiError> {
    match headers.get(HEADER_REPLY) {
        None => Ok(false),
        Some(value) if value == REPLY_EVENTS => Ok(true),
        Some(value) => Err(ApiError::invalid(
            format!("the header {HEADER_REPLY} has the unknown value {value:?}"),
            format!("set it to `{REPLY_EVENTS}`, or omit it"),
        )),
    }
}

/// The data of an event of a call's reply.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum ReplyEvent {
    Chunk(ReplyChunk),
    Done(ReplyEnd),
}

impl EventData for ReplyEvent {
    const NAMES: &'static [&'static str] = &["chunk", "done"];

    fn name(&self) -> &'static str {
        match self {
            Self::Chunk(_) => "chunk",
            Self::Done(_) => "done",
        }
    }
}

fn events_of(source: Events, first: CallEvent) -> Response {
    let events = stream::unfold(Some((source, Some(first))), |step| async move {
        let (mut source, peeked) = step?;
        let event = match peeked {
            Some(event) => Ok(event),
            None => source.next().await,
        };
        Some(match event {
            Ok(CallEvent::Chunk(mut rest)) => {
                let chunk = Payload::Inline(split_event(&mut rest));
                let rest = (!rest.is_empty()).then_some(CallEvent::Chunk(rest));
                (Ok((None, ReplyEvent::Chunk(ReplyChunk { chunk }))), Some((source, rest)))
            }
            Ok(CallEvent::Done { agent, policy_epoch, attempts }) => {
                (Ok((None, ReplyEvent::Done(ReplyEnd { agent, policy_epoch, attempts }))), None)
            }
            Ok(CallEvent::Head { .. } | CallEvent::Rejected(_)) => (Err(unexpected_head()), None),
            Err(error) => (Err(error), None),
        })
    });
    (Extension(CallInProgress), sse(events)).into_response()
}

/// Only an HTTP request gets a head, or a rejection as an event.
fn unexpected_head() -> ApiError {
    ApiError::unexpected("a chunk")
}

/// The events of a call in progress. Dropping them cancels it.
pub(super) struct Events {
    source: Box<dyn Source<Result<CallEvent, RequestError>>>,
    until: Instant,
    idempotent: bool,
    trace: TraceId,
    /// Whether the caller may read why an agent has failed.
    shows_causes: bool,
    _permit: OwnedSemaphorePermit,
}

impl Events {
    /// `reader` is the account of a client that reads the chunks at its own pace.
    pub(super) fn start(
        api: &Api,
        access: &Access,
        reader: Option<Account>,
        spec: CallSpec,
        deadline: Instant,
    ) -> ApiResult<Self> {
        // A larger body has a budget of its own.
        let bytes = if spec.body.len() > CALL_BYTES_MAX { 0 } else { spec.body.len() };
        Ok(Self {
            until: deadline + GRACE,
            idempotent: spec.idempotent,
            trace: spec.trace,
            shows_causes: access.call_only().is_none(),
            _permit: api.admission.admit_call(bytes)?,
            source: match reader {
                Some(account) => api.node.call_within(spec, Box::new(account)),
                None => api.node.call(spec),
            },
        })
    }

    async fn next(&mut self) -> Result<CallEvent, ApiError> {
        let event = self.next_raw().await;
        // The middleware cannot add the trace id to a problem within a stream.
        event.map_err(|error| Problem { trace: Some(self.trace), ..error.into() }.into())
    }

    /// Like [`Self::next`], but returns the node's error unconverted.
    pub(super) async fn next_raw(&mut self) -> Result<CallEvent, RequestError> {
        let event = tokio::time::timeout_at(self.until, self.source.next()).await;
        let cut = || RequestError::Agent("the reply ended unexpectedly".to_owned());
        let late = |_elapsed| match self.idempotent {
            true => deadline_error(),
            false => {
                RequestError::Timeout(RequestError::with_doubt("no reply before the deadline"))
            }
        };
        event.map_err(late)?.ok_or_else(cut)?.map_err(|error| self.for_caller(error))
    }

    /// An agent's error is meant for its developers, and may quote anything, such as a password.
    fn for_caller(&self, error: RequestError) -> RequestError {
        if self.shows_causes || !matches!(error, RequestError::Agent(_)) {
            return error;
        }

        let code = error.code();
        let cause = ErrorCode::unmark(error.to_string());
        tracing::info!(trace = %self.trace, cause, "a call failed; its caller is not told the cause");

        let reason = "this token may not read the cause; the node logs it with the trace id";
        RequestError::Agent(code.mark(reason))
    }
}

async fn buffered(source: Events, first: CallEvent) -> ApiResult {
    let (reply, routing) = whole_reply(source, first).await?;
    let mut response = (StatusCode::OK, reply).into_response();
    add_headers(response.headers_mut(), routing);
    Ok(response)
}

async fn whole_reply(mut source: Events, first: CallEvent) -> ApiResult<(Bytes, Routing)> {
    let mut reply = Bytes::new();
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
                reply = joined(reply, chunk);
            }
            CallEvent::Head { .. } | CallEvent::Rejected(_) => return Err(unexpected_head()),
        }
        event = source.next().await?;
    };
    Ok((reply, routing))
}

/// Appends a chunk to a reply. Most replies are one chunk, which is not copied.
pub(crate) fn joined(reply: Bytes, chunk: Bytes) -> Bytes {
    if reply.is_empty() {
        return chunk;
    }
    // From the third chunk on, this reuses the buffer and its spare capacity.
    let mut whole = BytesMut::from(reply);
    whole.extend_from_slice(&chunk);
    whole.freeze()
}

pub(super) fn add_headers(headers: &mut HeaderMap, (agent, epoch, attempts): Routing) {
    if let Ok(agent) = HeaderValue::from_str(&agent.to_string()) {
        headers.insert(AGENT, agent);
    }
    headers.insert(POLICY_EPOCH, epoch.0.into());
    headers.insert(ATTEMPTS, attempts.into());
}

/// The error that ends a streamed response without its final chunk.
pub(crate) async fn abort(error: &ApiError) -> io::Error {
    let detail = error.problem().detail.clone();
    tracing::info!(detail, "streamed response aborted");
    // The error closes the connection at once, so let buffered data flush first.
    tokio::task::yield_now().await;
    io::Error::other(detail)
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
            Ok(CallEvent::Head { .. } | CallEvent::Rejected(_)) => {
                Some((Err(abort(&unexpected_head()).await), None))
            }
            Err(error) => Some((Err(abort(&error).await), None)),
        }
    });
    let trailer = [HEADER_AGENT, HEADER_POLICY_EPOCH, HEADER_ATTEMPTS].join(", ");
    let headers = [(CONTENT_TYPE, "application/octet-stream".to_owned()), (TRAILER, trailer)];
    (Extension(Charged), headers, Body::new(StreamBody::new(frames))).into_response()
}
