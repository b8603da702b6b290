//! HTTP requests that agents send to hosts outside the cluster.

use std::time::Duration;

use bytes::Bytes;

use crate::problem::Problem;
use crate::service::{ReplyFuture, Source};
use crate::view::LeaseGrant;
use crate::worker_stream::{WorkAnswer, WorkRequest};

/// The URL under which a worker from source reaches its own node.
pub const INTERNAL_URL: &str = "http://quorate.internal";

/// The largest body that a node holds whole for an agent, bytes.
pub const EGRESS_BYTES_MAX: usize = 8 << 20;

/// The chunks of a body. An error means that the body is incomplete.
pub type Chunks = Box<dyn Source<Result<Bytes, EgressError>>>;

/// Header names and values. A value need not be text.
pub type EgressHeaders = Vec<(String, Vec<u8>)>;

/// An outbound HTTP request.
pub struct EgressRequest {
    /// `GET`, `POST` and so on.
    pub method: String,
    /// `http://…` or `https://…`
    pub url: String,
    /// The headers, without those that frame the body.
    pub headers: EgressHeaders,
    /// The body, or its start.
    pub body: Bytes,
    /// The rest of the body, if the agent is still writing it.
    pub rest: Option<Chunks>,
    /// The length that the agent has declared for the whole body.
    pub length: Option<u64>,
    /// The time allowed for getting a connection.
    pub connect_timeout: Option<Duration>,
    /// The time allowed between having the whole request and getting the head of the response.
    pub response_timeout: Option<Duration>,
}

impl EgressRequest {
    /// Creates a request with a whole body and no timeouts.
    pub const fn new(method: String, url: String, headers: EgressHeaders, body: Bytes) -> Self {
        Self {
            method,
            url,
            headers,
            body,
            rest: None,
            length: None,
            connect_timeout: None,
            response_timeout: None,
        }
    }
}

/// The response to an outbound request, with any status.
pub struct EgressResponse {
    /// The HTTP status.
    pub status: u16,
    /// The headers.
    pub headers: EgressHeaders,
    /// The body. Dropping it before its end closes the connection.
    pub body: Chunks,
}

/// The failure of an outbound request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct EgressError {
    /// The class of the failure.
    pub kind: EgressErrorKind,
    /// The cause, for people.
    pub reason: String,
}

/// The ways in which an outbound request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EgressErrorKind {
    /// The request is malformed.
    Invalid,
    /// The agent may not reach the host.
    Denied,
    /// The node cannot send the request, or its proxy refuses to.
    Node,
    /// The host has refused the connection.
    Refused,
    /// The host's name is unknown, or no route leads to it.
    Unreachable,
    /// The host's certificate is not trusted.
    Certificate,
    /// The TLS handshake has failed for another reason.
    Tls,
    /// There was no connection in time.
    ConnectTimeout,
    /// There was no response in time. The server may have acted on the request.
    ResponseTimeout,
    /// The exchange has broken off. The server may have acted on the request.
    Cut,
}

impl EgressErrorKind {
    /// Creates an error of this kind.
    pub fn because(self, reason: impl Into<String>) -> EgressError {
        EgressError { kind: self, reason: reason.into() }
    }
}

/// The HTTP API, for requests from within the node's process.
pub trait LocalApi: Send + Sync + 'static {
    /// Answers a request of the hosted agent `agent`, which has the role `worker` in `namespace`.
    fn send(
        &self,
        namespace: &str,
        agent: &str,
        request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>>;

    /// Answers a request of the worker core that the node runs for `agent`, as on a worker's stream.
    /// The caller has checked that the request is about one of that agent's tasks.
    fn serve(
        &self,
        namespace: &str,
        agent: &str,
        request: WorkRequest,
    ) -> ReplyFuture<Result<WorkAnswer, Box<Problem>>>;

    /// Encodes a lease as a worker gets it from a poll.
    fn lease_json(&self, lease: LeaseGrant) -> Bytes;
}
