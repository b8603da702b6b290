//! The only module that matches the text of our own errors. It has two reasons to do so:
//!
//! - Releases up to feature level 25 send no codes, and match these phrases themselves. Messages
//!   keep the phrases for as long as a cluster can be upgraded from those releases.
//! - The ledger stores some errors and reasons, and hashes their text into the state digest. They
//!   can carry no code and cannot be reworded, so their writers take the phrases from here.

use super::ErrorCode;

/// A part of the message that refuses a request above the cluster's level.
pub const NEEDS_UPGRADE: &str = "requires a higher feature level";
/// The start of a denial that concerns the caller's token, not its content.
pub const PERMISSION_DENIED: &str = "permission denied: ";
/// A part of the message with which a worker node refuses a request that only a server may serve.
pub const ASK_A_SERVER: &str = "send the request to a server";
/// The end of the reason for a call that must not simply be repeated.
pub(super) const IN_DOUBT: &str =
    "the call is not idempotent and may have run, so check its effect before repeating it";

/// Stored: the start of a failure in which a hosted agent blames the caller's input.
pub const INPUT_REFUSED: &str = "the agent refused its input: ";
/// Stored: follows the key in the error of a write whose condition is false.
pub const NOT_AS_EXPECTED: &str = "is not as expected: ";
/// Stored: a part of the error for a plugin of an unknown publisher.
pub const NOT_TRUSTED: &str = "this cluster does not trust";
/// Stored: a part of the error for a replica that was moved before it registered.
pub const NOT_PLACED: &str = "is not placed on node";
/// Stored: the start of the reason for retiring a primary whose standby was promoted.
pub const FENCED: &str = "its standby `";
/// Stored: the start of the outcome of an attempt that its worker deferred.
pub const DEFERRED: &str = "deferred";

/// Stored: whether a worker's reason for a failed attempt names this step, in any client's quotes.
pub fn names_failed_step(reason: &str, step: &str) -> bool {
    ['`', '"', '\''].iter().any(|it| reason.contains(&format!("step {it}{step}{it} failed")))
}

/// Whether a reason without a code has the wording of `code`.
pub(crate) fn has_wording_of(code: ErrorCode, reason: &str) -> bool {
    if code == ErrorCode::NeedsUpgrade {
        reason.contains(NEEDS_UPGRADE)
    } else if code == ErrorCode::InDoubt {
        reason.trim_end().ends_with(IN_DOUBT)
    } else if code == ErrorCode::PermissionDenied {
        reason.starts_with(PERMISSION_DENIED)
    } else if code == ErrorCode::AskAServer {
        reason.contains(ASK_A_SERVER)
    } else if code == ErrorCode::InputRefused {
        reason.trim_start_matches("the agent failed: ").starts_with(INPUT_REFUSED)
    } else if code == ErrorCode::ConditionFailed {
        reason.starts_with("key `") && reason.contains(&format!("` {NOT_AS_EXPECTED}"))
    } else if code == ErrorCode::NoSuchRoute {
        reason == "unknown route" || reason.starts_with("no such route")
    } else if code == ErrorCode::UntrustedPublisher {
        reason.contains(NOT_TRUSTED)
    } else {
        false
    }
}

/// The code of a problem from a node that sends none. `general` is that of the problem's kind.
pub(crate) fn code_of_problem(general: ErrorCode, detail: &str, next: &str) -> Option<ErrorCode> {
    use ErrorCode as Code;

    let cases = [
        (Code::Conflict, Code::ConditionFailed),
        (Code::Conflict, Code::NeedsUpgrade),
        (Code::Conflict, Code::AskAServer),
        (Code::Forbidden, Code::AskAServer),
        (Code::Forbidden, Code::PermissionDenied),
        (Code::Denied, Code::UntrustedPublisher),
        (Code::NotFound, Code::NoSuchRoute),
        (Code::Agent, Code::InputRefused),
        (Code::Unavailable, Code::InDoubt),
        (Code::Timeout, Code::InDoubt),
    ];
    let worded = cases.iter().find(|(of, code)| *of == general && has_wording_of(*code, detail));
    let lists_names = next.contains("known are: ").then_some(Code::UnknownName);
    worded.map(|(_general, code)| *code).or(lists_names)
}

/// Whether the ledger refused a replica's registration because the replica has moved.
pub fn is_not_placed(reason: &str) -> bool {
    reason.contains(NOT_PLACED)
}

/// Whether an agent was retired because its standby was promoted.
pub fn is_fenced(reason: &str) -> bool {
    reason.starts_with(FENCED)
}

/// Whether an attempt ended because its worker deferred the task.
pub fn is_deferred(outcome: &str) -> bool {
    outcome.starts_with(DEFERRED)
}

/// Whether an attempt was deferred with the text of a `Busy` or `Full` error as its reason.
pub fn is_deferred_for_space(outcome: &str) -> bool {
    is_deferred(outcome) && outcome.contains(" is full; ")
}
