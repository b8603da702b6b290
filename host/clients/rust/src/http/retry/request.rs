//! A request, with the rules for its retries, and its encoding for one attempt.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{
    API_VERSION, HEADER_API_VERSION, HEADER_DEADLINE_MS, name_of_segment, path_segment, traceparent,
};
use quorate_types::problem::Problem;
use quorate_types::{RequestError, TraceId};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, Url};
use serde::Serialize;

use crate::error::ClientError;
use crate::http::connector::Sender;

/// Minimum timeout of one attempt, so that a short deadline is not split into useless slices.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryMode {
    /// Always, because the request is idempotent.
    Always,
    /// Only if the node definitely did not accept the request.
    IfNotAccepted,
}

#[derive(Clone, Debug)]
pub(crate) struct HttpRequest {
    pub(super) method: Method,
    path: Vec<String>,
    query: Vec<(&'static str, String)>,
    headers: Vec<(&'static str, String)>,
    body: Option<(String, Bytes)>,
    /// A counter of the body's bytes that have been sent.
    pub(crate) sent: Option<Arc<AtomicU64>>,
    pub(super) retry: RetryMode,
    pub(super) trace: Option<TraceId>,
    pub(super) timeout: Option<Duration>,
    pub(super) busy_max: Duration,
    pub(super) outages_max: u32,
    pub(super) rounds_max: usize,
    pub(super) attempt_timeout_min: Duration,
    streaming: bool,
    pub(super) prefers_leader: bool,
}

impl HttpRequest {
    /// Creates a request. Each path segment is percent-encoded separately.
    pub(crate) fn new(method: Method, path: &[&str]) -> Self {
        Self {
            method,
            path: path.iter().map(ToString::to_string).collect(),
            query: Vec::new(),
            headers: Vec::new(),
            body: None,
            sent: None,
            retry: RetryMode::Always,
            trace: None,
            timeout: None,
            busy_max: Duration::MAX,
            outages_max: u32::MAX,
            rounds_max: usize::MAX,
            attempt_timeout_min: ATTEMPT_TIMEOUT_MIN,
            streaming: false,
            prefers_leader: false,
        }
    }

    pub(crate) fn get(path: &[&str]) -> Self {
        Self::new(Method::GET, path)
    }

    pub(crate) fn post(path: &[&str]) -> Self {
        Self::new(Method::POST, path)
    }

    pub(crate) fn query(mut self, name: &'static str, value: impl ToString) -> Self {
        self.query.push((name, value.to_string()));
        self
    }

    pub(crate) fn query_if(mut self, name: &'static str, value: Option<impl ToString>) -> Self {
        self.query.extend(value.map(|value| (name, value.to_string())));
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn json<T: Serialize>(self, body: &T) -> Result<Self, ClientError> {
        let bytes = serde_json::to_vec(body).map_err(|error| ClientError::Setup(error.into()))?;
        Ok(self.body("application/json", bytes.into()))
    }

    pub(crate) fn body(mut self, content_type: &str, body: Bytes) -> Self {
        self.body = Some((content_type.to_owned(), body));
        self
    }

    pub(crate) fn retry(mut self, retry: RetryMode) -> Self {
        self.retry = retry;
        self
    }

    pub(crate) fn trace(mut self, trace: TraceId) -> Self {
        self.trace = Some(trace);
        self
    }

    pub(crate) fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Stops retrying once nodes have answered `Busy` for this long and every node was tried. The
    /// rest of the timeout is reserved for the transfer itself.
    pub(crate) fn busy_max(mut self, busy_max: Duration) -> Self {
        self.busy_max = busy_max;
        self
    }

    /// Stops retrying once nodes have answered `Unavailable` or `Timeout` this many times.
    pub(crate) fn outages_max(mut self, outages_max: u32) -> Self {
        self.outages_max = outages_max;
        self
    }

    /// Stops retrying once every node has been tried this many times.
    pub(crate) fn rounds_max(mut self, rounds_max: usize) -> Self {
        self.rounds_max = rounds_max;
        self
    }

    /// Sets the minimum timeout of one attempt, e.g. for a long poll, which is silent by design.
    pub(crate) fn attempt_timeout_min(mut self, attempt_timeout_min: Duration) -> Self {
        self.attempt_timeout_min = attempt_timeout_min;
        self
    }

    /// Tries the leader first, if a response has named it.
    pub(crate) fn prefer_leader(mut self) -> Self {
        self.prefers_leader = true;
        self
    }

    /// Marks the response as an endless stream, so that no deadline is sent to the node.
    pub(crate) fn streaming(mut self) -> Self {
        self.streaming = true;
        self
    }

    /// Refuses a name that a node would read as another: in a path, `/.` is the spelling of `.`.
    pub(super) fn check_path(&self) -> Result<(), ClientError> {
        for name in &self.path {
            let segment = path_segment(name);
            let read = name_of_segment(&segment);
            if read != name {
                let reason =
                    format!("in a URL, the name `{name}` means `{read}`; use another name");
                return Err(Problem::from(RequestError::Invalid(reason)).into());
            }
        }
        Ok(())
    }

    pub(super) fn url_at(&self, node: &Url) -> Url {
        let mut url = node.clone();
        let path: String = self.path.iter().map(|name| encode_segment(name)).collect();
        url.set_path(&(node.path().trim_end_matches('/').to_owned() + &path));
        if !self.query.is_empty() {
            url.query_pairs_mut().extend_pairs(&self.query);
        }
        url
    }

    pub(crate) fn build(
        &self,
        sender: &Sender,
        url: &Url,
        attempt_timeout: Duration,
        trace: TraceId,
    ) -> reqwest::RequestBuilder {
        let parent = crate::http::trace::current().filter(|parent| parent.trace == trace);
        let parent = parent.map_or_else(
            || traceparent(trace, crate::http::trace::no_parent(trace)),
            |one| one.to_string(),
        );
        let mut builder =
            sender.request(self.method.clone(), url.clone()).header("traceparent", parent);
        builder = builder.header(HEADER_API_VERSION, API_VERSION);
        if !self.streaming {
            builder =
                builder.header(HEADER_DEADLINE_MS, attempt_timeout.as_millis().max(1).to_string());
        }
        for (name, value) in &self.headers {
            builder = builder.header(*name, value);
        }
        if let Some((content_type, body)) = &self.body {
            builder = builder.header(CONTENT_TYPE, content_type);
            builder = crate::http::upload::with_body(builder, body.clone(), self.sent.clone());
        }
        builder
    }
}

/// Encodes a name as `/SEGMENT`. The URL parser would drop tabs, line breaks and dot segments.
fn encode_segment(name: &str) -> String {
    let mut encoded = "/".to_owned();
    for byte in path_segment(name).bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:@".contains(&byte) {
            encoded.push(byte.into());
        } else {
            encoded += &format!("%{byte:02X}");
        }
    }
    encoded
}
