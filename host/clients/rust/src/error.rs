//! The client's error type.

use std::time::Duration;

use quorate_types::ErrorCode;
use quorate_types::problem::{Problem, ProblemKind};

use crate::http::tls::TlsFailure;

/// The start of a [`ClientError::Garbled`] for a 413 that is not a node's.
const TOO_LARGE: &str = "HTTP status 413";

fn advice(what: &str) -> &'static str {
    if what.starts_with(TOO_LARGE) {
        "a proxy limits the size of requests, as nginx does with `client_max_body_size`"
    } else {
        "check that this is a quorate node"
    }
}

/// The reason why a request failed. Branch on the variant, [`ClientError::kind`] and
/// [`ClientError::code`].
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// A node rejected the request.
    #[error("{}", .0.detail)]
    Refused(Box<Problem>),
    /// No node was reachable, or the connection broke during a request that is unsafe to retry.
    #[error("cannot reach {url}")]
    Unreachable {
        /// The last node tried.
        url: String,
        /// The connection error.
        #[source]
        source: reqwest::Error,
    },
    /// A native stream could not be connected, or TLS failed: see [`ClientError::is_tls`].
    #[error("cannot connect to {url}")]
    Broken {
        /// The node.
        url: String,
        /// The connection error.
        #[source]
        source: std::io::Error,
    },
    /// Nodes were reached, and none answered in time.
    #[error("{url} did not answer within {after:?}")]
    Timeout {
        /// The last node tried.
        url: String,
        /// The timeout that elapsed.
        after: Duration,
    },
    /// A node URL is invalid.
    #[error("invalid node URL `{0}`; use https://HOST:PORT or http://HOST:PORT")]
    Address(String),
    /// The server's response does not follow the Quorate protocol.
    #[error("unexpected response from {url}: {what}; {}", advice(.what))]
    Garbled {
        /// The server.
        url: String,
        /// The defect in the response.
        what: String,
    },
    /// Creating the client or encoding a request failed.
    #[error("cannot create the HTTP client")]
    Setup(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The event stream broke, and there is no revision to resume from.
    #[error("the event stream of {url} broke and cannot be resumed; events may have been missed")]
    Gap {
        /// The node that was read.
        url: String,
    },
}

impl ClientError {
    /// Whether a node's certificate was rejected, or only one side speaks TLS. A retry cannot help.
    pub fn is_tls(&self) -> bool {
        self.tls_failure().is_some()
    }

    fn tls_failure(&self) -> Option<&TlsFailure> {
        let Self::Broken { source, .. } = self else { return None };
        source.get_ref()?.downcast_ref()
    }

    /// Whether the token or the CA that has failed is being replaced, so that a retry may succeed.
    pub(crate) fn awaits_credentials(&self) -> bool {
        if let Self::Refused(problem) = self {
            return problem.kind == ProblemKind::Unauthorized && problem.retry_after_ms.is_some();
        }
        self.tls_failure().is_some_and(|failure| failure.awaits_ca)
    }

    /// Whether a proxy in front of the node refused the request for its size.
    pub fn is_too_large_for_proxy(&self) -> bool {
        matches!(self, Self::Garbled { what, .. } if what.starts_with(TOO_LARGE))
    }

    /// The problem's stable code, which refines its kind, if a node rejected the request.
    pub fn code(&self) -> Option<ErrorCode> {
        if let Self::Refused(problem) = self { Some(problem.code()) } else { None }
    }

    /// The problem's kind, if a node rejected the request.
    pub fn kind(&self) -> Option<ProblemKind> {
        match self {
            Self::Refused(problem) => Some(problem.kind),
            Self::Unreachable { .. }
            | Self::Broken { .. }
            | Self::Timeout { .. }
            | Self::Address(_)
            | Self::Garbled { .. }
            | Self::Setup(_)
            | Self::Gap { .. } => None,
        }
    }
}

impl From<Problem> for ClientError {
    fn from(problem: Problem) -> Self {
        Self::Refused(Box::new(problem))
    }
}
