//! Sends one call to the upstream, and streams the response to the node.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use futures::FutureExt as _;
use quorate_types::passthrough::{
    HEADER_REFUSED, Headers, RequestHead, ResponseHead, drop_hop_by_hop, header_text,
};
use quorate_types::text::printable;
use quorate_types::worker::WorkerCall;
use quorate_worker::{Failure, Fault, Source, Start};
use reqwest::Response;
use reqwest::header::TRANSFER_ENCODING;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::upstream::{Upstream, UpstreamError};
use crate::client::Client;
use crate::http::retry::HttpRequest;
use crate::worker_loop::channel::fault_of;
use crate::worker_loop::core::Port;

/// The largest part, bytes. Even with every byte escaped, it fits the 1 MiB that proxies often allow
/// a request. The upstream is not read while this much is unsent.
const PART_BYTES_MAX: usize = 128 << 10;
/// The time to read a streamed body, which may have 64 MiB.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const BODY_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The longest silence within the body of a refusal, for which its request waits before it moves on.
const REFUSAL_IDLE_MAX: Duration = Duration::from_secs(1);
/// The part of an error's body that the caller of an ordinary call is shown, bytes.
const EXCERPT_BYTES: usize = 512;

/// The reason why a response was not delivered.
#[derive(Debug, thiserror::Error)]
enum RelayError {
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error("cannot fetch the body of the request: {0}")]
    Input(String),
    /// The upstream has answered an ordinary call, which has no status, with a failure.
    #[error("the upstream answered {status}: {excerpt}")]
    Status { status: u16, excerpt: String },
    #[error("cannot pass the upstream's response on: {0}")]
    Node(Fault),
    #[error("the call has ended")]
    Ended,
}

impl RelayError {
    fn of(fault: Fault) -> Self {
        if fault.has_ended() { Self::Ended } else { Self::Node(fault) }
    }
}

/// Serves a call until it ends. That drops the future, which closes the upstream's connection.
pub(super) async fn run(client: Client, upstream: Arc<Upstream>, start: Start, port: Port) {
    let Source::Call(call, head) = start.source else { unreachable!("a proxy takes no tasks") };
    let relay = Relay {
        client,
        upstream,
        port: &port,
        call,
        head: head.map(|head| *head),
        input: start.input,
    };
    port.run(relay.serve()).await;
}

struct Relay<'a> {
    client: Client,
    upstream: Arc<Upstream>,
    port: &'a Port,
    call: Arc<WorkerCall>,
    /// Absent from an ordinary call.
    head: Option<RequestHead>,
    input: Bytes,
}

impl Relay<'_> {
    async fn serve(self) -> Result<Bytes, Failure> {
        // A request that never started may go to another agent, whatever its method.
        let hand_back = |reason: String| Failure::deferred(reason, Duration::ZERO);
        if !self.upstream.is_available() {
            return Err(hand_back("the upstream is unavailable".to_owned()));
        }
        let Err(error) = self.forward().await else { return Ok(Bytes::new()) };

        let reason = error.to_string();
        Err(match error {
            RelayError::Upstream(UpstreamError::NotConnected(_)) => {
                self.upstream.set_unavailable(&reason);
                hand_back(reason)
            }
            // The caller has gone.
            RelayError::Ended => return Ok(Bytes::new()),
            RelayError::Upstream(UpstreamError::BadRequest(_)) => Failure::permanent(reason),
            RelayError::Status { status, .. } if status < 500 => Failure::permanent(reason),
            // This only blames the agent. The node never repeats a call that is not idempotent.
            RelayError::Upstream(_)
            | RelayError::Status { .. }
            | RelayError::Input(_)
            | RelayError::Node(_) => Failure::retryable(reason),
        })
    }

    async fn forward(&self) -> Result<(), RelayError> {
        let input = Box::pin(self.input()).await?;
        let response = self.upstream.send(self.request_head(), input).await?;
        let mut head = response_head(&response);
        let mut body = Body::new(response, self.upstream.idle_timeout());
        if self.head.is_some() && self.upstream.is_refusal(head.status) {
            mark_as_refusal(&mut head);
            body.idle_timeout = body.idle_timeout.min(REFUSAL_IDLE_MAX);
            // With its head, the request can move on even if the body fails.
            self.send_part(Some(head), Bytes::new(), false).await?;
            return self.stream(None, body).await;
        }

        if self.head.is_none() && !(200..300).contains(&head.status) {
            return Err(RelayError::Status { status: head.status, excerpt: body.excerpt().await });
        }
        self.stream(Some(head), body).await
    }

    async fn input(&self) -> Result<Bytes, RelayError> {
        let Some(size) = self.head.as_ref().and_then(|head| head.streamed_bytes) else {
            return Ok(self.input.clone());
        };

        let request = HttpRequest::get(&["v1", "calls", &self.call.id.to_string(), "body"]);
        let body = loop {
            let read = self.client.send_for_bytes(request.clone().timeout(BODY_TIMEOUT)).await;
            match read.map_err(|error| fault_of(&error)) {
                Ok((body, _url)) => break body,
                Err(fault) if fault.is_transient() => sleep(BODY_RETRY_PAUSE).await,
                Err(fault) => return Err(RelayError::Input(fault.to_string())),
            }
        };

        // A proxy in between can hide that the node has cut the body short.
        if body.len() as u64 != size {
            return Err(RelayError::Input(format!("got {} of {size} bytes", body.len())));
        }
        Ok(body)
    }

    /// An ordinary call becomes a POST to the base URL.
    fn request_head(&self) -> RequestHead {
        let mut head = self.head.clone().unwrap_or_else(|| {
            let headers = vec![("content-type".to_owned(), self.call.content_type.clone())];
            RequestHead::new("POST".to_owned(), String::new(), None, headers)
        });

        // The upstream's span belongs under the node's, and not beside it.
        if let Some(parent) = &self.call.traceparent {
            head.headers.retain(|(name, _value)| name != "traceparent");
            head.headers.push(("traceparent".to_owned(), parent.clone()));
        }
        head
    }

    /// Keeps one part in flight. Whatever arrives meanwhile forms the next part.
    async fn stream(
        &self,
        mut head: Option<ResponseHead>,
        mut body: Body,
    ) -> Result<(), RelayError> {
        loop {
            if head.is_none() {
                body.wait_for_data().await;
            }
            body.read_ready().await;

            // Until the head is sent, the node can still retry, or give the error a status.
            if (head.is_some() || body.unsent.is_empty())
                && let Some(error) = body.failure.take()
            {
                return Err(error.into());
            }

            self.upstream.note_answer();
            let chunk = body.take_part();
            let end = body.is_complete && body.unsent.is_empty();
            tokio::select! {
                biased;
                sent = self.send_part(head.take(), chunk, end) => sent?,
                never = body.read_ahead() => match never {},
            }

            if end {
                return Ok(());
            }
        }
    }

    /// Returns once the caller is ready for the next part.
    async fn send_part(
        &self,
        head: Option<ResponseHead>,
        chunk: Bytes,
        end: bool,
    ) -> Result<(), RelayError> {
        self.port.with(|worker, job| {
            worker.response(job).map(|response| response.send(head, chunk, end))
        });

        let accepted =
            |port: &Port| port.with(|worker, job| Some(worker.response(job)?.accepted()));
        self.port.until(accepted).await.ok_or(RelayError::Ended)?.map_err(RelayError::of)
    }
}

fn response_head(response: &Response) -> ResponseHead {
    let fields = response.headers().iter();
    let mut headers: Headers =
        fields.map(|(name, value)| (name.to_string(), header_text(value.as_bytes()))).collect();

    // A transfer coding overrides the length (RFC 9112, 6.3).
    if response.headers().contains_key(TRANSFER_ENCODING) {
        headers.retain(|(name, _value)| name != "content-length");
    }
    drop_hop_by_hop(&mut headers);
    headers.retain(|(name, _value)| name != HEADER_REFUSED);
    ResponseHead::new(response.status().as_u16(), headers)
}

fn mark_as_refusal(head: &mut ResponseHead) {
    let date = head.header("retry-after").and_then(|text| httpdate::parse_http_date(text).ok());
    let until_date = date.and_then(|date| date.duration_since(SystemTime::now()).ok());
    let pause_ms = head.retry_after_ms().map(u128::from).or(until_date.map(|it| it.as_millis()));
    head.headers.push((HEADER_REFUSED.to_owned(), pause_ms.unwrap_or(0).to_string()));
}

/// The body of the upstream's response, and the bytes that have been read ahead.
struct Body {
    response: Response,
    idle_timeout: Duration,
    unsent: BytesMut,
    is_complete: bool,
    failure: Option<UpstreamError>,
}

impl Body {
    fn new(response: Response, idle_timeout: Duration) -> Self {
        Self { response, idle_timeout, unsent: BytesMut::new(), is_complete: false, failure: None }
    }

    fn wants_more(&self) -> bool {
        !self.is_complete && self.failure.is_none() && self.unsent.len() < PART_BYTES_MAX
    }

    /// Reads one chunk. Dropping the future loses nothing.
    async fn read(&mut self) {
        match self.response.chunk().await {
            Ok(Some(chunk)) => self.unsent.extend_from_slice(&chunk),
            Ok(None) => self.is_complete = true,
            Err(error) => self.failure = Some(UpstreamError::cut(error)),
        }
    }

    /// Only this wait has a timeout, so a slow reader never makes the upstream look stalled.
    async fn wait_for_data(&mut self) {
        while self.unsent.is_empty() && self.wants_more() {
            if timeout(self.idle_timeout, self.read()).await.is_err() {
                self.failure = Some(UpstreamError::Stalled(self.idle_timeout));
            }
        }
    }

    /// Reads what has already arrived, so that a small response takes one part.
    async fn read_ready(&mut self) {
        while self.wants_more() {
            if self.read().now_or_never().is_some() {
                continue;
            }
            // The connection's own task passes on one chunk each time that it runs.
            yield_now().await;
            if self.read().now_or_never().is_none() {
                return;
            }
        }
    }

    async fn read_ahead(&mut self) -> Infallible {
        while self.wants_more() {
            self.read().await;
        }
        pending().await
    }

    fn take_part(&mut self) -> Bytes {
        self.unsent.split_to(self.unsent.len().min(PART_BYTES_MAX)).freeze()
    }

    /// The start of the body, on one line.
    async fn excerpt(&mut self) -> String {
        self.wait_for_data().await;
        self.read_ready().await;

        self.unsent.truncate(EXCERPT_BYTES);
        let text = String::from_utf8_lossy(&self.unsent);
        printable(&text.split_whitespace().collect::<Vec<_>>().join(" "))
    }
}
