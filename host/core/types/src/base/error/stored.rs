//! The wording of the errors and reasons that the ledger stores.
//!
//! The ledger hashes their text into the state digest, so they can carry no code and can never be
//! reworded. Their writers take the phrases from here, and no other module matches an error's text.

use super::ErrorCode;

/// The start of a failure in which a hosted agent blames the caller's input.
pub const INPUT_REFUSED: &str = "the agent refused its input: ";
/// Follows the key in the error of a write whose condition is false.
pub const NOT_AS_EXPECTED: &str = "is not as expected: ";
/// A part of the error for a plugin of an unknown publisher.
pub const NOT_TRUSTED: &str = "this cluster does not trust";
/// A part of the error for a replica that was moved before it registered.
pub const NOT_PLACED: &str = "is not placed on node";
/// The start of the reason for retiring a primary whose standby was promoted.
pub const FENCED: &str = "its standby `";
/// The start of the outcome of an attempt that its worker deferred.
pub const DEFERRED: &str = "deferred";

/// Whether a worker's reason for a failed attempt names this step, in any client's quotes.
pub fn names_failed_step(reason: &str, step: &str) -> bool {
    ['`', '"', '\''].iter().any(|it| reason.contains(&format!("step {it}{step}{it} failed")))
}

/// Whether a reason is that of a stored error with this code.
pub(super) fn has_code(reason: &str, code: ErrorCode) -> bool {
    if code == ErrorCode::InputRefused {
        reason.trim_start_matches("the agent failed: ").starts_with(INPUT_REFUSED)
    } else if code == ErrorCode::ConditionFailed {
        reason.starts_with("key `") && reason.contains(&format!("` {NOT_AS_EXPECTED}"))
    } else if code == ErrorCode::UntrustedPublisher {
        reason.contains(NOT_TRUSTED)
    } else {
        false
    }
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
