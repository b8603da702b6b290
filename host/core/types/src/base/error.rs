//! The error type of every request to a node.
//!
//! The ledger stores the errors of key-value writes and hashes their text into the state digest.
//! Only the messages of `Unavailable`, `Timeout`, `Agent` and `Compacted` may therefore change, and
//! an error that the ledger returns is never [marked](ErrorCode::mark) with a code.

mod code;
pub mod stored;

use serde::{Deserialize, Serialize};

pub use self::code::ErrorCode;

/// The end of the reason for a call that must not simply be repeated.
const IN_DOUBT: &str =
    "the call is not idempotent and may have run, so check its effect before repeating it";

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

fn advise(cause: &str, reason: &str) -> String {
    let is_in_doubt = ErrorCode::InDoubt.is_marked_in(reason);
    let advice = if is_in_doubt { "" } else { "; it is safe to try again" };
    format!("{cause}: {reason}{advice}")
}

/// The first of `cases` that the reason is marked with, or whose stored wording it has.
fn first_case(cases: &[ErrorCode], reason: &str) -> Option<ErrorCode> {
    let applies = |code: &ErrorCode| code.is_marked_in(reason) || stored::has_code(reason, *code);
    cases.iter().copied().find(applies)
}

impl RequestError {
    /// The error's stable cause.
    pub fn code(&self) -> ErrorCode {
        use ErrorCode as Code;

        match self {
            Self::Invalid(_) => Code::Invalid,
            Self::NotFound(_) => Code::NotFound,
            Self::Conflict(reason) => {
                let cases = [Code::ConditionFailed, Code::NeedsUpgrade];
                first_case(&cases, reason).unwrap_or(Code::Conflict)
            }
            Self::Busy { .. } => Code::Busy,
            Self::Full { .. } => Code::Full,
            Self::Unavailable(reason) => {
                first_case(&[Code::InDoubt], reason).unwrap_or(Code::Unavailable)
            }
            Self::Timeout(reason) => first_case(&[Code::InDoubt], reason).unwrap_or(Code::Timeout),
            Self::Agent(reason) => first_case(&[Code::InputRefused], reason).unwrap_or(Code::Agent),
            Self::TooLarge { .. } => Code::TooLarge,
            Self::Compacted(_) => Code::Compacted,
            Self::Across(_) => Code::Across,
            Self::Denied(reason) => {
                let cases = [Code::AskAServer, Code::PermissionDenied, Code::UntrustedPublisher];
                first_case(&cases, reason).unwrap_or(Code::Denied)
            }
        }
    }

    /// Extends the reason of `Unavailable` or `Timeout` for a call that must not simply be repeated.
    pub fn with_doubt(reason: &str) -> String {
        format!("{}; {IN_DOUBT}", ErrorCode::InDoubt.mark(reason))
    }

    /// Whether the error ends a call that is not idempotent and may have run.
    pub fn is_in_doubt(&self) -> bool {
        self.code() == ErrorCode::InDoubt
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

#[cfg(test)]
mod tests {
    use super::*;

    type Variant = fn(String) -> RequestError;

    const CASES: [(Variant, ErrorCode); 6] = [
        (RequestError::Conflict, ErrorCode::NeedsUpgrade),
        (RequestError::Unavailable, ErrorCode::InDoubt),
        (RequestError::Timeout, ErrorCode::InDoubt),
        (RequestError::Agent, ErrorCode::InputRefused),
        (RequestError::Denied, ErrorCode::PermissionDenied),
        (RequestError::Denied, ErrorCode::AskAServer),
    ];

    #[test]
    fn code_reaches_another_node_whatever_the_wording() {
        for (variant, code) in CASES {
            let sent = crate::cbor::encode(&variant(code.mark("quite another wording")));
            let received: RequestError = crate::cbor::decode(&sent, 1024).expect("decoded");

            assert_eq!(received.code(), code);
            assert_ne!(variant("quite another wording".to_owned()).code(), code);
        }
    }

    #[test]
    fn stored_errors_get_their_codes_from_their_wording() {
        let input = RequestError::Agent("the agent refused its input: not JSON".to_owned());
        let key = RequestError::Conflict("key `a` is not as expected: it exists".to_owned());
        let plugin = RequestError::Denied("a key that this cluster does not trust".to_owned());

        assert_eq!(input.code(), ErrorCode::InputRefused);
        assert_eq!(key.code(), ErrorCode::ConditionFailed);
        assert_eq!(plugin.code(), ErrorCode::UntrustedPublisher);
    }

    #[test]
    fn key_cannot_choose_the_code_of_a_failed_condition() {
        let key = ErrorCode::NeedsUpgrade.mark("a");
        let error = RequestError::Conflict(format!("key `{key}` is not as expected: it exists"));
        assert_eq!(error.code(), ErrorCode::ConditionFailed);
    }
}
