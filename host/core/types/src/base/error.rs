//! The error type of every request to a node.
//!
//! The ledger stores the errors of key-value writes and hashes their text into the state digest.
//! Only the messages of `Unavailable`, `Timeout`, `Agent` and `Compacted` may therefore change.

use serde::{Deserialize, Serialize};

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum RequestError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The named resource does not exist.
    #[error("{0} does not exist")]
    NotFound(String),
    /// The current state forbids the request: a reused key, a stale token or a fenced incarnation.
    #[error("{0}")]
    Conflict(String),
    /// A queue is full. The request was not accepted.
    #[error("{what} is full; try again in {retry_after_ms} ms")]
    Busy {
        /// The full queue.
        what: String,
        /// Time to wait before a retry, milliseconds.
        retry_after_ms: u64,
    },
    /// A capacity is exhausted, and waiting will not help. The request was not accepted.
    #[error("{what} is full; {next}")]
    Full {
        /// The exhausted resource.
        what: String,
        /// A way to free capacity.
        next: String,
    },
    /// No quorum is reachable. The request is not known to have had an effect. A retry is safe
    /// unless [`Self::is_in_doubt`].
    #[error("{}", advise("no leader with a quorum could be reached", .0))]
    Unavailable(String),
    /// The deadline passed. A write may or may not have been applied. A retry is safe unless
    /// [`Self::is_in_doubt`].
    #[error("{}", advise("request timed out", .0))]
    Timeout(String),
    /// The agent failed.
    #[error("the agent failed: {0}")]
    Agent(String),
    /// A part of the request exceeds a size limit.
    #[error("{what} has {got} bytes; the limit is {limit}")]
    TooLarge {
        /// The oversized part.
        what: String,
        /// The part's size, bytes.
        got: u64,
        /// The limit, bytes.
        limit: u64,
    },
    /// The requested history has been compacted.
    #[error("{0} has been compacted; list again and watch from that revision")]
    Compacted(String),
    /// An atomic operation spans several partition keys.
    #[error("{0}")]
    Across(String),
    /// The cluster does not trust the submitted content. No option overrides this.
    #[error("{0}")]
    Denied(String),
}

const IN_DOUBT: &str =
    "the call is not idempotent and may have run, so check its effect before repeating it";

fn advise(cause: &str, reason: &str) -> String {
    let advice = if reason.ends_with(IN_DOUBT) { "" } else { "; it is safe to try again" };
    format!("{cause}: {reason}{advice}")
}

impl RequestError {
    /// Extends the reason of `Unavailable` or `Timeout` for a call that must not simply be repeated.
    pub fn with_doubt(reason: &str) -> String {
        format!("{reason}; {IN_DOUBT}")
    }

    /// Whether the error ends a call that is not idempotent and may have run.
    pub fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Unavailable(reason) | Self::Timeout(reason) if reason.ends_with(IN_DOUBT))
    }
}

/// Fails with `TooLarge` if `bytes` exceeds `limit`. `what` names the checked part in the error.
pub fn check_size(what: &str, bytes: usize, limit: usize) -> Result<(), RequestError> {
    if bytes <= limit {
        return Ok(());
    }
    let [got, limit] = [bytes, limit].map(|size| u64::try_from(size).unwrap_or(u64::MAX));
    Err(RequestError::TooLarge { what: what.to_owned(), got, limit })
}
