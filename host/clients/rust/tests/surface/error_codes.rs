//! The error codes, which refine the kinds of problems.

use std::fmt::{Debug, Display};
use std::hash::Hash;

use quorate_client::ClientError;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::{ErrorCode, RequestError};

traits! {
    [Copy + Debug + Display + Eq + Hash + Send + Sync] ErrorCode;
}

variants! {
    ErrorCode {
        Invalid {}, Unauthorized {}, Forbidden {}, Denied {}, NotFound {}, MethodNotAllowed {},
        Conflict {}, Compacted {}, Across {}, TooLarge {}, Busy {}, Full {}, Internal {}, Agent {},
        Unavailable {}, Timeout {}, NeedsUpgrade {}, InDoubt {}, PermissionDenied {}, AskAServer {},
        InputRefused {}, ConditionFailed {}, PreconditionFailed {}, NoSuchRoute {}, UnknownName {},
        UntrustedPublisher {}, BodyTooSlow {}, UnsupportedEncoding {}
    }
}

functions! {
    fn ClientError::code(&ClientError) -> Option<ErrorCode>;
    fn ErrorCode::from_name(&str) -> Option<ErrorCode>;
    fn ErrorCode::mark(ErrorCode, &str) -> String;
    fn ErrorCode::unmark(String) -> String;
    fn Problem::code(&Problem) -> ErrorCode;
    fn Problem::with_code(Problem, ErrorCode) -> Problem;
    fn RequestError::code(&RequestError) -> ErrorCode;
}

functions! {
    const fn ErrorCode::name(ErrorCode) -> &'static str;
    const fn ProblemKind::code(ProblemKind) -> ErrorCode;
}

const _: &[ErrorCode] = ErrorCode::ALL;

#[test]
fn error_codes_keep_their_names() {
    for name in include_str!("../../../../../tests/fixtures/surface/error-codes.txt").lines() {
        assert_eq!(ErrorCode::from_name(name).map(ErrorCode::name), Some(name));
    }
}
