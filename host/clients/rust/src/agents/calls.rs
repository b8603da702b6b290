//! Calls to agents, with a buffered or a streamed reply.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{
    HEADER_AGENT, HEADER_ATTEMPTS, HEADER_POLICY_EPOCH, HEADER_REPLY, HEADER_TRACE, REPLY_EVENTS,
    ReplyChunk, ReplyEnd,
};
use quorate_types::problem::Problem;
use quorate_types::routing::CallHints;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::tolerant::read_response;
use quorate_types::{AgentId, Payload, PolicyEpoch, TraceId};
use reqwest::Response;
use reqwest::header::HeaderMap;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::response::OpenResponse;
use crate::http::retry::{GRACE, HttpRequest, RetryMode};
use crate::http::sse::{Frame, Parser, SseError};

/// A call to an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallRequest {
    /// The call's namespace.
    pub namespace: String,
    /// The capabilities that the agent must have; at least one.
    pub capabilities: Vec<String>,
    /// Media type of the body.
    pub content_type: String,
    /// At most `CALL_BYTES_MAX`.
    pub body: Bytes,
    /// The total timeout, across all nodes and retries.
    pub deadline: Duration,
    /// Whether the call may safely run twice.
    pub idempotent: bool,
    /// The affinity key. A policy that supports affinity sends calls with equal keys to one agent.
    pub key: Option<String>,
}

impl CallRequest {
    /// Creates a call that needs this capability, times out after 10 s and runs at most once.
    pub fn new(capability: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self {
            namespace: NAMESPACE_DEFAULT.to_owned(),
            capabilities: vec![capability.into()],
            content_type: "application/octet-stream".to_owned(),
            body: body.into(),
            deadline: Duration::from_secs(10),
            idempotent: false,
            key: None,
        }
    }
}

/// The inputs of routing that a call has besides its [key](CallRequest::key). Only balancing
/// policies read them.
///
/// ```no_run
/// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
/// use quorate_client::{CallOptions, CallRequest};
/// let options = CallOptions::default().label("tier", "gold").cost(900);
/// client.call_with(&CallRequest::new("chat", "hello"), &options).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct CallOptions {
    pub(crate) hints: CallHints,
}

impl CallOptions {
    /// Adds a label.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.hints.labels.insert(name.into(), value.into());
        self
    }

    /// Sets an estimate of the effort, in a unit that the policy expects.
    pub fn cost(mut self, cost: u32) -> Self {
        self.hints.cost = Some(cost);
        self
    }
}

/// An agent's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallReply {
    /// The reply body.
    pub body: Bytes,
    /// The agent.
    pub agent: AgentId,
    /// The policy epoch that chose the agent.
    pub policy_epoch: PolicyEpoch,
    /// Attempts that the node made, from 1.
    pub attempts: u32,
    /// The trace.
    pub trace: TraceId,
}

/// A streamed reply. A truncated reply always ends with an error.
#[derive(Debug)]
pub struct CallStream {
    response: Response,
    url: String,
    /// The call's timeout. A node ends the reply by then, so a longer silence is a stall.
    deadline: Duration,
    parser: Parser,
    frames: VecDeque<Frame>,
    end: Option<ReplyEnd>,
    has_failed: bool,
    /// The trace.
    pub trace: TraceId,
}

impl CallStream {
    /// The next chunk, or `None` at the end.
    pub async fn next(&mut self) -> Option<Result<Bytes, ClientError>> {
        if self.has_failed {
            return None;
        }
        self.advance().await.inspect_err(|_error| self.has_failed = true).transpose()
    }

    /// The agent that replied, once the reply has ended.
    pub const fn end(&self) -> Option<ReplyEnd> {
        self.end
    }

    async fn advance(&mut self) -> Result<Option<Bytes>, ClientError> {
        while self.end.is_none() {
            if let Some(frame) = self.frames.pop_front() {
                match frame.event.as_str() {
                    "chunk" => match self.parse::<ReplyChunk>(&frame)?.chunk {
                        Payload::Inline(bytes) => return Ok(Some(bytes)),
                        Payload::Blob { .. } => return Err(self.garbled("a chunk is a blob")),
                    },
                    "done" => self.end = Some(self.parse(&frame)?),
                    "problem" => return Err(self.parse::<Problem>(&frame)?.into()),
                    _later_event => {}
                }
                continue;
            }
            let url = &self.url;
            let cut = |source| ClientError::Unreachable { url: url.clone(), source };
            let after = self.deadline;
            let stalled = |_elapsed| ClientError::Timeout { url: url.clone(), after };
            let next = tokio::time::timeout(after + GRACE, self.response.chunk()).await;
            let bytes = next.map_err(stalled)?.map_err(cut)?;

            let mut frames = Vec::new();
            match bytes.map(|bytes| self.parser.push(&bytes, &mut frames)) {
                Some(Ok(())) => self.frames.extend(frames),
                Some(Err(SseError::Garbled(what))) => return Err(self.garbled(what)),
                Some(Err(SseError::Lost)) | None => {
                    return Err(self.garbled("the reply was cut off"));
                }
            }
        }
        Ok(None)
    }

    fn parse<T: DeserializeOwned>(&self, frame: &Frame) -> Result<T, ClientError> {
        read_response(|| serde_json::from_str(&frame.data))
            .map_err(|error| self.garbled(&error.to_string()))
    }

    fn garbled(&self, what: &str) -> ClientError {
        ClientError::Garbled { url: self.url.clone(), what: what.to_owned() }
    }
}

impl Client {
    /// Calls an agent and returns its whole reply.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let reply = client.call(&quorate_client::CallRequest::new("echo", "hello")).await?;
    /// println!("{} replied {:?}", reply.agent, reply.body);
    /// # Ok(()) }
    /// ```
    pub async fn call(&self, call: &CallRequest) -> Result<CallReply, ClientError> {
        self.call_with(call, &CallOptions::default()).await
    }

    /// Like [`Self::call`], with labels and a cost.
    pub async fn call_with(
        &self,
        call: &CallRequest,
        options: &CallOptions,
    ) -> Result<CallReply, ClientError> {
        self.send_call(call_request(call, options, false)).await
    }

    /// Like [`Self::call`], but fails at once, as not found, if no registered agent could ever serve
    /// the call. [`Self::call`] waits for such an agent to register.
    pub async fn try_call(&self, call: &CallRequest) -> Result<CallReply, ClientError> {
        self.try_call_with(call, &CallOptions::default()).await
    }

    /// Like [`Self::try_call`], with labels and a cost.
    pub async fn try_call_with(
        &self,
        call: &CallRequest,
        options: &CallOptions,
    ) -> Result<CallReply, ClientError> {
        self.send_call(call_request(call, options, false).query("wait", false)).await
    }

    async fn send_call(&self, request: HttpRequest) -> Result<CallReply, ClientError> {
        let (headers, body, url) = self.send_for_parts(request).await?;
        let reply = (|| {
            Some(CallReply {
                body,
                agent: header(&headers, HEADER_AGENT)?,
                policy_epoch: header(&headers, HEADER_POLICY_EPOCH)?,
                attempts: header(&headers, HEADER_ATTEMPTS)?,
                trace: header(&headers, HEADER_TRACE)?,
            })
        })();
        reply.ok_or_else(|| missing_header(&url))
    }

    /// Calls an agent and streams its reply.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let call = quorate_client::CallRequest::new("chat", "hello");
    /// let mut reply = client.call_stream(&call).await?;
    /// while let Some(chunk) = reply.next().await {
    ///     println!("{:?}", chunk?);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn call_stream(&self, call: &CallRequest) -> Result<CallStream, ClientError> {
        self.call_stream_with(call, &CallOptions::default()).await
    }

    /// Like [`Self::call_stream`], with labels and a cost.
    pub async fn call_stream_with(
        &self,
        call: &CallRequest,
        options: &CallOptions,
    ) -> Result<CallStream, ClientError> {
        self.open_call(call_request(call, options, true), call.deadline).await
    }

    /// Like [`Self::try_call`], but streams the reply.
    pub async fn try_call_stream(&self, call: &CallRequest) -> Result<CallStream, ClientError> {
        self.try_call_stream_with(call, &CallOptions::default()).await
    }

    /// Like [`Self::try_call_stream`], with labels and a cost.
    pub async fn try_call_stream_with(
        &self,
        call: &CallRequest,
        options: &CallOptions,
    ) -> Result<CallStream, ClientError> {
        self.open_call(call_request(call, options, true).query("wait", false), call.deadline).await
    }

    async fn open_call(
        &self,
        request: HttpRequest,
        deadline: Duration,
    ) -> Result<CallStream, ClientError> {
        let request = request.header(HEADER_REPLY, REPLY_EVENTS);
        let OpenResponse { response, url } = self.send_for_headers(request).await?;
        let trace = header(response.headers(), HEADER_TRACE).ok_or_else(|| missing_header(&url))?;

        Ok(CallStream {
            response,
            url: url.to_string(),
            deadline,
            parser: Parser::default(),
            frames: VecDeque::new(),
            end: None,
            has_failed: false,
            trace,
        })
    }
}

fn call_request(call: &CallRequest, options: &CallOptions, stream: bool) -> HttpRequest {
    let (first, more) = call
        .capabilities
        .split_first()
        .map_or(("", &[][..]), |(first, more)| (first.as_str(), more));
    let request = HttpRequest::post(&["v1", "call", first])
        .query("namespace", &call.namespace)
        .query("idempotent", call.idempotent)
        .query("stream", stream)
        .query_if("cost", options.hints.cost)
        .body(&call.content_type, call.body.clone())
        .timeout(call.deadline);
    let request = call.key.iter().fold(request, |request, key| request.query("key", key));
    let labels = options.hints.labels.iter().map(|(name, value)| format!("{name}={value}"));
    let request = labels.fold(request, |request, label| request.query("label", label));
    more.iter()
        .fold(request, |request, name| request.query("capability", name))
        .retry(if call.idempotent { RetryMode::Always } else { RetryMode::IfNotAccepted })
}

fn header<T: std::str::FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

fn missing_header(url: &reqwest::Url) -> ClientError {
    let what = "the reply has no agent or trace header".to_owned();
    ClientError::Garbled { url: url.to_string(), what }
}
