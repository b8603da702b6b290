//! HTTP requests that fail over between nodes until success, a permanent error or the deadline.

mod request;

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_types::http::{HEADER_IDEMPOTENCY_KEY, HEADER_WARNING};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::text::error_chain;
use quorate_types::{RequestError, TraceId};
use reqwest::header::HeaderMap;
use reqwest::{Method, Response, StatusCode, Url};
use serde::de::DeserializeOwned;

pub(crate) use self::request::{HttpRequest, RetryMode};
use crate::client::Client;
use crate::error::ClientError;
use crate::http::connector::{REFUSED_PAUSE, Sender};
use crate::http::response::{Answer, BodyTimeouts, OpenResponse};

/// Extra time after a deadline for the node's own timeout error to arrive.
pub(crate) const GRACE: Duration = Duration::from_millis(500);
/// Timeout of a quorum probe. A node with a quorum answers a key read far sooner.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause after trying every node, unless a node sent a retry delay.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// The same pause after an answer that is not a node's, which may come from a rate limiter.
const FOREIGN_PAUSE: Duration = Duration::from_millis(250);

/// With less time, a silent leader would leave none for the node that is known to answer.
const DETOUR_TIMEOUT_MIN: Duration = Duration::from_secs(3);

enum Attempt {
    Succeeded(Response),
    /// A retry may succeed, later or on another node.
    Retryable {
        error: ClientError,
        after: Option<Duration>,
    },
    Fatal(ClientError),
}

impl Client {
    /// Adds a new idempotency key, which every retry repeats, so that the write takes effect once.
    pub(crate) fn once(&self, request: HttpRequest) -> HttpRequest {
        request.header(HEADER_IDEMPOTENCY_KEY, self.new_idempotency_key())
    }

    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        request: HttpRequest,
    ) -> Result<T, ClientError> {
        self.send_for_body(request, Answer::json::<T>).await
    }

    pub(crate) async fn send_discarding(&self, request: HttpRequest) -> Result<(), ClientError> {
        self.send_for_body(request, Answer::confirmation).await
    }

    /// Like [`Self::send_discarding`], and returns the node's warnings about the request.
    pub(crate) async fn send_for_warnings(
        &self,
        request: HttpRequest,
    ) -> Result<Vec<String>, ClientError> {
        self.send_for_body(request, |answer| {
            let headers = answer.headers.get_all(HEADER_WARNING);
            let texts = headers.iter().filter_map(|value| value.to_str().ok());
            let warnings = texts.map(str::to_owned).collect();
            answer.confirmation().map(|()| warnings)
        })
        .await
    }

    pub(crate) async fn send_for_bytes(
        &self,
        request: HttpRequest,
    ) -> Result<(Bytes, Url), ClientError> {
        self.send_for_parts(request).await.map(|(_headers, bytes, url)| (bytes, url))
    }

    pub(crate) async fn send_for_parts(
        &self,
        request: HttpRequest,
    ) -> Result<(HeaderMap, Bytes, Url), ClientError> {
        let answer = self.send_for_body(request, Answer::require_node).await?;
        Ok((answer.headers, answer.body, answer.url))
    }

    pub(crate) async fn send_for_headers(
        &self,
        request: HttpRequest,
    ) -> Result<OpenResponse, ClientError> {
        self.send_and_read(request, |open: OpenResponse, _timeouts| open.require_node()).await
    }

    async fn send_for_body<T>(
        &self,
        request: HttpRequest,
        decode: fn(Answer) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let read = move |open: OpenResponse, timeouts: BodyTimeouts| async move {
            open.read(timeouts).await.and_then(decode)
        };
        self.send_and_read(request, read).await
    }

    /// Sends the request until `read` accepts a successful response, or a retry is unsafe or futile.
    pub(crate) async fn send_and_read<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        request: HttpRequest,
        read: impl Fn(OpenResponse, BodyTimeouts) -> F,
    ) -> Result<T, ClientError> {
        request.check_path()?;

        let started = Instant::now();
        let total = request.timeout.unwrap_or(self.0.timeout);
        let trace = request.trace.unwrap_or_else(|| self.request_trace());
        let nodes = self.0.nodes.len();
        let (mut tried, mut untrusted, mut busy_since) = (0, 0, None);
        // The error of a write that may have taken effect, which a later `Busy` must not deny.
        let mut uncertain = None;
        let mut outages = 0;
        let may_detour = request.prefers_leader && total >= DETOUR_TIMEOUT_MIN;
        let mut leader = may_detour.then(|| self.0.leader.get()).flatten();
        leader.take_if(|leader| self.0.draining.contains(*leader));
        loop {
            let hinted = leader.take().filter(|leader| *leader != self.preferred() % nodes);
            let node = hinted.unwrap_or_else(|| self.preferred() % nodes);
            let url = self.url(node, &request);
            let remaining = total.saturating_sub(started.elapsed());
            let tried_once = self.try_once(&request, &url, remaining, trace).await;
            let (error, after, retryable) = match tried_once {
                Attempt::Succeeded(response) => {
                    self.0.leader.learn(node, response.headers(), &self.0.nodes, Instant::now());
                    let timeouts = BodyTimeouts {
                        total: total.saturating_sub(started.elapsed()) + GRACE,
                        idle: self.attempt_timeout(&request, remaining) + GRACE,
                    };
                    match read(OpenResponse { response, url }, timeouts).await {
                        Ok(value) => return Ok(value),
                        Err(error) => {
                            (error, Some(FOREIGN_PAUSE), request.retry == RetryMode::Always)
                        }
                    }
                }
                Attempt::Fatal(error) if error.kind().is_some() => return Err(error),
                // No node has answered, so the next request should try another.
                Attempt::Fatal(error) => (error, None, false),
                Attempt::Retryable { error, after } => (error, after, true),
            };
            if request.prefers_leader {
                self.0.leader.on_failure(node, Instant::now());
            }
            // The preferred node is tried next, so an attempt at the leader is no part of a round.
            if hinted.is_some() && retryable && started.elapsed() < total {
                uncertain = may_have_applied(&error).then_some(error);
                continue;
            }
            tried += 1;
            // Another node may have a valid certificate, but only a new CA repairs this one.
            let is_untrusted = error.is_tls() && !error.awaits_credentials();
            untrusted = if is_untrusted { untrusted + 1 } else { 0 };
            if untrusted >= nodes {
                return Err(error);
            }
            // Advance only if no concurrent request has, or the two would skip a healthy node.
            if self.preferred() % nodes == node {
                self.prefer(node + 1);
            }
            outages += u32::from(is_outage(&error));
            if !retryable || outages >= request.outages_max || tried / nodes >= request.rounds_max {
                return Err(error);
            }
            let is_busy = error.kind() == Some(ProblemKind::Busy);
            if is_busy
                && busy_since.get_or_insert_with(Instant::now).elapsed() >= request.busy_max
                && tried >= nodes
            {
                return Err(error);
            }
            let pause =
                if tried % nodes == 0 { after.unwrap_or(ROUND_PAUSE) } else { Duration::ZERO };
            if started.elapsed().saturating_add(pause) >= total {
                return Err(uncertain.filter(|_earlier| is_busy).unwrap_or(error));
            }
            if request.method != Method::GET && may_have_applied(&error) {
                uncertain = Some(error);
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Prefers the next node after a broken stream, and pauses. Without the pause, the client would
    /// spin on a node that closes every stream while it shuts down.
    pub(crate) async fn fail_over(&self) {
        self.prefer(self.preferred() + 1);
        tokio::time::sleep(ROUND_PAUSE).await;
    }

    /// If `node` cannot serve a linearizable read, returns the first other node that can.
    pub(crate) async fn find_node_with_quorum(&self, node: usize) -> Option<usize> {
        if self.has_quorum(node).await {
            return None;
        }
        let nodes = self.0.nodes.len();
        for other in (1..nodes).map(|step| (node + step) % nodes) {
            if self.has_quorum(other).await {
                return Some(other);
            }
        }
        None
    }

    async fn has_quorum(&self, node: usize) -> bool {
        // The key does not have to exist. A token that may not read it can still ask for readiness.
        for path in [&["v1", "kv", "quorate"][..], &["readyz"]] {
            let request = HttpRequest::get(path).attempt_timeout_min(PROBE_TIMEOUT);
            let url = self.url(node, &request);
            match self.try_once(&request, &url, PROBE_TIMEOUT, self.new_trace_id()).await {
                Attempt::Succeeded(_found) => return true,
                Attempt::Fatal(error)
                    if matches!(
                        error.kind(),
                        Some(ProblemKind::Forbidden | ProblemKind::Denied)
                    ) => {}
                Attempt::Fatal(error) => return error.kind() == Some(ProblemKind::NotFound),
                Attempt::Retryable { .. } => return false,
            }
        }
        false
    }

    pub(crate) fn url(&self, node: usize, request: &HttpRequest) -> Url {
        request.url_at(&self.0.nodes[node])
    }

    /// If other nodes can be tried, one gets half of the remaining time.
    fn attempt_timeout(&self, request: &HttpRequest, remaining: Duration) -> Duration {
        if self.0.nodes.len() > 1 && request.retry == RetryMode::Always {
            (remaining / 2).max(request.attempt_timeout_min).min(remaining)
        } else {
            remaining
        }
    }

    async fn try_once(
        &self,
        request: &HttpRequest,
        url: &Url,
        remaining: Duration,
        trace: TraceId,
    ) -> Attempt {
        // A node also answers 401 to a call that outlasts its token, so a refusal does not prove
        // that nothing ran. A request with only one chance gets the newest token instead.
        let connector = &self.0.connector;
        let is_repeatable = request.retry == RetryMode::Always;
        let sender = if is_repeatable { connector.sender() } else { connector.newest_sender() };

        match self.try_with(&sender, request, url, remaining, trace).await {
            Attempt::Succeeded(response) => {
                // The health probes need no token.
                if !matches!(url.path(), "/healthz" | "/readyz") {
                    connector.on_accepted();
                }
                Attempt::Succeeded(response)
            }
            Attempt::Retryable { mut error, after } => {
                connector.on_error(&sender, &mut error);
                let after = error.awaits_credentials().then_some(REFUSED_PAUSE).or(after);
                Attempt::Retryable { error, after }
            }
            Attempt::Fatal(mut error) => {
                connector.on_error(&sender, &mut error);
                retry_if(is_repeatable && error.awaits_credentials(), error, Some(REFUSED_PAUSE))
            }
        }
    }

    async fn try_with(
        &self,
        sender: &Sender,
        request: &HttpRequest,
        url: &Url,
        remaining: Duration,
        trace: TraceId,
    ) -> Attempt {
        let attempt_timeout = self.attempt_timeout(request, remaining);
        let sent = request.build(sender, url, attempt_timeout, trace).send();
        let answered = match tokio::time::timeout(attempt_timeout + GRACE, sent).await {
            Ok(answered) => answered,
            Err(_elapsed) => {
                let error = ClientError::Timeout { url: url.to_string(), after: attempt_timeout };
                return retry_if(request.retry == RetryMode::Always, error, None);
            }
        };
        if let Ok(response) = &answered {
            self.leave_if_draining(response);
        }

        match answered {
            Ok(response) if response.status().is_success() => Attempt::Succeeded(response),
            Ok(response) => classify_error(request, url, response).await,
            Err(source) if source.is_builder() => {
                let what = format!("invalid header value: {}", error_chain(&source));
                Attempt::Fatal(Problem::from(RequestError::Invalid(what)).into())
            }
            Err(source) => {
                if let Some(error) = crate::http::tls::failure(&source) {
                    return retry_if(
                        source.is_connect() || request.retry == RetryMode::Always,
                        error,
                        None,
                    );
                }
                // A connection that was never established carried no request.
                let not_sent = source.is_connect();
                let error = ClientError::Unreachable { url: url.to_string(), source };
                retry_if(not_sent || request.retry == RetryMode::Always, error, None)
            }
        }
    }
}

/// Whether a node may have accepted the attempt that ended with this retryable error.
pub(crate) fn may_have_applied(error: &ClientError) -> bool {
    let not_sent = matches!(error, ClientError::Unreachable { source, .. } if source.is_connect());
    !not_sent && !error.is_tls() && error.kind() != Some(ProblemKind::Busy)
}

/// Whether a node has answered that it cannot reach the servers that the request needs.
pub(crate) fn is_outage(error: &ClientError) -> bool {
    matches!(error.kind(), Some(ProblemKind::Unavailable | ProblemKind::Timeout))
}

/// The effect of a request that a node has answered with a problem.
#[derive(Clone, Copy)]
pub(crate) enum Effect {
    /// The request was not accepted.
    Refused,
    /// The request may still have taken effect.
    Unknown,
    /// The request has failed, and would fail again.
    Failed,
}

impl Effect {
    pub(crate) const fn of(kind: ProblemKind) -> Self {
        match kind {
            ProblemKind::Busy => Self::Refused,
            ProblemKind::Unavailable | ProblemKind::Timeout => Self::Unknown,
            ProblemKind::Invalid
            | ProblemKind::Unauthorized
            | ProblemKind::Forbidden
            | ProblemKind::Denied
            | ProblemKind::NotFound
            | ProblemKind::MethodNotAllowed
            | ProblemKind::Conflict
            | ProblemKind::Across
            | ProblemKind::Compacted
            | ProblemKind::TooLarge
            | ProblemKind::Full
            | ProblemKind::Internal
            | ProblemKind::Agent => Self::Failed,
        }
    }
}

fn retry_if(retryable: bool, error: ClientError, after: Option<Duration>) -> Attempt {
    if retryable { Attempt::Retryable { error, after } } else { Attempt::Fatal(error) }
}

async fn classify_error(request: &HttpRequest, url: &Url, response: Response) -> Attempt {
    let answer = OpenResponse { response, url: url.clone() }.read_error().await;
    let Ok(problem) = serde_json::from_slice::<Problem>(&answer.body) else {
        // A proxy may have forwarded the request, whatever its page says.
        let retryable = request.retry == RetryMode::Always && !answer.is_json_from_node();
        // Another node may have another proxy, but waiting does not raise a size limit.
        let is_too_large = answer.status == StatusCode::PAYLOAD_TOO_LARGE;
        let after = if is_too_large { Duration::MAX } else { FOREIGN_PAUSE };
        return retry_if(retryable, answer.garbled("without a problem body"), Some(after));
    };
    let retryable = match Effect::of(problem.kind) {
        Effect::Refused => true,
        Effect::Unknown => request.retry == RetryMode::Always,
        Effect::Failed => false,
    };
    let after = problem.retry_after_ms.map(Duration::from_millis);
    retry_if(retryable, problem.into(), after)
}

#[cfg(test)]
mod tests {
    use quorate_types::council::Proposal;
    use quorate_types::http::Register;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::ClientOptions;

    /// Runs `request` against a server that loses its first response, and returns what it received.
    async fn attempts(request: impl AsyncFnOnce(&Client)) -> Vec<String> {
        let problem = Problem::from(RequestError::Conflict("final".to_owned()));
        let problem = serde_json::to_string(&problem).expect("JSON");
        attempts_ending_with(&format!("HTTP/1.1 409 Conflict\r\n\r\n{problem}"), request).await
    }

    async fn attempts_ending_with(last: &str, request: impl AsyncFnOnce(&Client)) -> Vec<String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = listener.local_addr().expect("bound").to_string();
        let client = Client::new(ClientOptions::new([url], None)).expect("valid");
        let serve = async {
            let mut received = Vec::new();
            for response in ["", last] {
                let (mut stream, _peer) = listener.accept().await.expect("a connection");
                let mut bytes = Vec::new();
                // Each request ends with its JSON body.
                while !bytes.ends_with(b"}") {
                    assert_ne!(stream.read_buf(&mut bytes).await.expect("a request"), 0);
                }
                stream.write_all(response.as_bytes()).await.expect("written");
                received.push(String::from_utf8(bytes).expect("text"));
            }
            received
        };
        tokio::join!(serve, request(&client)).0
    }

    #[tokio::test]
    async fn retry_repeats_a_generated_key() {
        let after = |text: &str, label: &str| {
            let rest = text.split_once(label).expect("a key").1;
            rest.split(['\r', '"']).next().expect("a value").to_owned()
        };
        let (namespace, name) = ("default".to_owned(), "w".to_owned());
        let worker = Register { namespace, name, capabilities: Vec::new(), slots: 1 };
        let sent = attempts(async |client| drop(client.register(&worker).await)).await;
        assert_eq!(after(&sent[0], "idempotency-key: "), after(&sent[1], "idempotency-key: "));

        let proposal =
            Proposal { topic: "door".to_owned(), value: "open".into(), key: String::new() };
        let mut keys = Vec::new();
        for _decision in 0..2 {
            let sent = attempts(async |client| drop(client.decide(&proposal).await)).await;
            keys.extend(sent.iter().map(|text| after(text, r#""key":""#)));
        }
        assert!(keys[0] == keys[1] && keys[2] == keys[3] && keys[0] != keys[2], "{keys:?}");
    }

    #[tokio::test]
    async fn write_with_a_lost_response_does_not_end_as_busy() {
        let busy = RequestError::Busy { what: "the queue".to_owned(), retry_after_ms: 3_600_000 };
        let problem = serde_json::to_string(&Problem::from(busy)).expect("JSON");
        let response = format!("HTTP/1.1 429 Too Many Requests\r\n\r\n{problem}");
        attempts_ending_with(&response, async |client| {
            let write = HttpRequest::post(&["v1", "tasks"]).body("application/json", "{}".into());
            let error = client.send_discarding(write).await.expect_err("no success");
            assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
        })
        .await;
    }

    #[tokio::test]
    async fn signal_returns_the_warnings_of_the_node() {
        let response = "HTTP/1.1 204 No Content\r\nquorate-warning: waits for \"go\"\r\n\r\n";
        attempts_ending_with(response, async |client| {
            let task = quorate_types::TaskId::new(0, 1);
            let warnings = client.signal_with_warnings(task, "Go", Bytes::new()).await;
            assert_eq!(warnings.expect("accepted"), ["waits for \"go\""]);
        })
        .await;
    }

    #[test]
    fn path_addresses_each_name_exactly() {
        let client =
            Client::new(ClientOptions::new(["127.0.0.1:1".to_owned()], None)).expect("valid");
        for (name, encoded) in [
            ("a/../b", "a%2F..%2Fb"),
            ("..", "%2F.."),
            ("a\tb\n", "a%09b%0A"),
            ("%2e?é", "%252e%3F%C3%A9"),
        ] {
            let url = client.url(0, &HttpRequest::post(&["v1", "call", name]));
            assert_eq!(url.path(), format!("/v1/call/{encoded}"));
        }
    }
}
