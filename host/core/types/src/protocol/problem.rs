//! HTTP errors in the `application/problem+json` format (RFC 9457), and their construction from a
//! [`RequestError`]. Clients branch on the kind or the code, never on the message.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize, Serializer};

pub use crate::error::stored::INPUT_REFUSED;
use crate::error::{ErrorCode, RequestError};
use crate::id::TraceId;
use crate::limits::{INLINE_BYTES_MAX, KEY_BYTES_MAX, KV_VALUE_BYTES_MAX};

/// The start of a denial that concerns the caller's token, not its content.
pub const PERMISSION_DENIED: &str = "permission denied: ";
/// A part of the message with which a worker node refuses a request that only a server may serve.
pub const ASK_A_SERVER: &str = "send the request to a server";

/// The codes that refine a kind, each with its title. A [`Problem`] holds its code in its title, and
/// both sides translate with their own copy of this table.
const REFINED: [(ErrorCode, &str); 12] = [
    (ErrorCode::ConditionFailed, "Condition failed"),
    (ErrorCode::NeedsUpgrade, "Feature level too low"),
    (ErrorCode::InDoubt, "Outcome unknown"),
    (ErrorCode::AskAServer, "Not served by a worker node"),
    (ErrorCode::PermissionDenied, "Permission denied"),
    (ErrorCode::InputRefused, "Input refused"),
    (ErrorCode::PreconditionFailed, "Precondition failed"),
    (ErrorCode::NoSuchRoute, "Unknown route"),
    (ErrorCode::UnknownName, "Unknown name"),
    (ErrorCode::UntrustedPublisher, "Publisher not trusted"),
    (ErrorCode::BodyTooSlow, "Request body too slow"),
    (ErrorCode::UnsupportedEncoding, "Unsupported encoding"),
];

/// The machine-readable kind of a problem.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum ProblemKind {
    /// The request is invalid.
    #[serde(rename = "urn:quorate:problem:invalid")]
    Invalid,
    /// The bearer token is missing or unknown.
    #[serde(rename = "urn:quorate:problem:unauthorized")]
    Unauthorized,
    /// The token's role or namespaces do not allow the request, or the host name is not served.
    #[serde(rename = "urn:quorate:problem:forbidden")]
    Forbidden,
    /// The cluster does not trust the submitted content.
    #[serde(rename = "urn:quorate:problem:denied")]
    Denied,
    /// The resource does not exist.
    #[serde(rename = "urn:quorate:problem:not-found")]
    NotFound,
    /// The route does not support this method.
    #[serde(rename = "urn:quorate:problem:method-not-allowed")]
    MethodNotAllowed,
    /// The request conflicts with the current state.
    #[serde(rename = "urn:quorate:problem:conflict")]
    Conflict,
    /// The requested revision has been compacted.
    #[serde(rename = "urn:quorate:problem:compacted")]
    Compacted,
    /// An atomic operation spans several partition keys.
    #[serde(rename = "urn:quorate:problem:across-segments")]
    Across,
    /// The request exceeds a size limit.
    #[serde(rename = "urn:quorate:problem:too-large")]
    TooLarge,
    /// A queue is full. The request was not accepted.
    #[serde(rename = "urn:quorate:problem:busy")]
    Busy,
    /// A capacity is exhausted, and waiting will not help. The request was not accepted.
    #[serde(rename = "urn:quorate:problem:full")]
    Full,
    /// The node hit an internal error, which is a bug.
    #[serde(rename = "urn:quorate:problem:internal")]
    Internal,
    /// The agent failed.
    #[serde(rename = "urn:quorate:problem:agent")]
    Agent,
    /// No quorum is reachable.
    #[serde(rename = "urn:quorate:problem:unavailable")]
    Unavailable,
    /// The deadline passed.
    #[serde(rename = "urn:quorate:problem:timeout")]
    Timeout,
}

impl ProblemKind {
    /// The code of a problem of this kind that has no more specific one.
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::Invalid => ErrorCode::Invalid,
            Self::Unauthorized => ErrorCode::Unauthorized,
            Self::Forbidden => ErrorCode::Forbidden,
            Self::Denied => ErrorCode::Denied,
            Self::NotFound => ErrorCode::NotFound,
            Self::MethodNotAllowed => ErrorCode::MethodNotAllowed,
            Self::Conflict => ErrorCode::Conflict,
            Self::Compacted => ErrorCode::Compacted,
            Self::Across => ErrorCode::Across,
            Self::TooLarge => ErrorCode::TooLarge,
            Self::Busy => ErrorCode::Busy,
            Self::Full => ErrorCode::Full,
            Self::Internal => ErrorCode::Internal,
            Self::Agent => ErrorCode::Agent,
            Self::Unavailable => ErrorCode::Unavailable,
            Self::Timeout => ErrorCode::Timeout,
        }
    }

    /// The usual HTTP status and title of the kind.
    pub const fn status_and_title(self) -> (u16, &'static str) {
        match self {
            Self::Invalid => (400, "Invalid request"),
            Self::Unauthorized => (401, "Authentication required"),
            Self::Forbidden => (403, "Host name not allowed"),
            Self::Denied => (403, "Not trusted"),
            Self::NotFound => (404, "Not found"),
            Self::MethodNotAllowed => (405, "Method not allowed"),
            Self::Conflict => (409, "Conflict with the current state"),
            Self::Across => (400, "Spans several partition keys"),
            Self::Compacted => (410, "Revision compacted"),
            Self::TooLarge => (413, "Too large"),
            Self::Busy => (429, "Queue full"),
            Self::Internal => (500, "Internal error"),
            Self::Agent => (502, "Agent failed"),
            Self::Unavailable => (503, "No quorum"),
            Self::Timeout => (504, "Timed out"),
            Self::Full => (507, "Capacity exhausted"),
        }
    }
}

/// An error as `application/problem+json` (RFC 9457). Its JSON form also has its [code](Self::code).
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "ProblemBody")]
pub struct Problem {
    /// The kind, as a URN.
    pub kind: ProblemKind,
    /// A short description of the code.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// The cause of this occurrence.
    pub detail: String,
    /// The suggested next step.
    pub next: String,
    /// The trace id of the failed request.
    pub trace: Option<TraceId>,
    /// Time to wait before a retry, milliseconds.
    pub retry_after_ms: Option<u64>,
    /// The exceeded limit, bytes.
    pub limit_bytes: Option<u64>,
}

/// An error as `application/problem+json` (RFC 9457).
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Problem")]
struct ProblemBody {
    /// The kind, as a URN.
    #[serde(rename = "type")]
    kind: ProblemKind,
    /// The stable cause: the kind's name, or a more specific one. Later releases add codes.
    #[serde(skip_serializing_if = "String::is_empty", default)]
    #[schemars(!skip_serializing_if)]
    code: String,
    /// A short description of the code.
    title: String,
    /// The HTTP status.
    status: u16,
    /// The cause of this occurrence.
    detail: String,
    /// The suggested next step.
    #[serde(skip_serializing_if = "String::is_empty", default)]
    next: String,
    /// The trace id of the failed request.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    trace: Option<TraceId>,
    /// Time to wait before a retry, milliseconds.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    retry_after_ms: Option<u64>,
    /// The exceeded limit, bytes.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    limit_bytes: Option<u64>,
}

impl JsonSchema for Problem {
    fn schema_name() -> Cow<'static, str> {
        ProblemBody::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        ProblemBody::json_schema(generator)
    }
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The native stream's frames omit a code that says no more than the kind.
        let is_implied = !serializer.is_human_readable() && self.code() == self.kind.code();
        let code = if is_implied { String::new() } else { self.code().name().to_owned() };

        let Self { kind, title, status, detail, next, trace, retry_after_ms, limit_bytes } =
            self.clone();
        ProblemBody { kind, code, title, status, detail, next, trace, retry_after_ms, limit_bytes }
            .serialize(serializer)
    }
}

impl From<ProblemBody> for Problem {
    fn from(body: ProblemBody) -> Self {
        let ProblemBody {
            kind,
            code,
            title,
            status,
            detail,
            next,
            trace,
            retry_after_ms,
            limit_bytes,
        } = body;
        let problem =
            Self { kind, title, status, detail, next, trace, retry_after_ms, limit_bytes };

        // The native stream omits a code that the kind implies, and a later release may add codes.
        problem.with_code(ErrorCode::from_name(&code).unwrap_or(kind.code()))
    }
}

impl Problem {
    /// Creates a problem with its cause (`detail`) and a suggested `next` step.
    pub fn new(kind: ProblemKind, detail: impl Into<String>, next: impl Into<String>) -> Self {
        let (status, title) = kind.status_and_title();
        Self {
            kind,
            title: title.to_owned(),
            status,
            detail: detail.into(),
            next: next.into(),
            trace: None,
            retry_after_ms: None,
            limit_bytes: None,
        }
    }

    /// The stable cause, on which a program can branch.
    pub fn code(&self) -> ErrorCode {
        let refined = REFINED.into_iter().find(|(_code, title)| *title == self.title);
        refined.map_or(self.kind.code(), |(code, _title)| code)
    }

    /// Sets a code that refines the kind, and its title.
    #[must_use]
    pub fn with_code(self, code: ErrorCode) -> Self {
        if self.code() == code {
            return self;
        }
        let refined = REFINED.into_iter().find(|(known, _title)| *known == code);
        let title = refined.map_or(self.kind.status_and_title().1, |(_code, title)| title);
        Self { title: title.to_owned(), ..self }
    }

    /// Sets a status that is more specific than the kind's. Clients reject unknown kinds, so a new
    /// case of a problem keeps an existing kind.
    #[must_use]
    pub fn with_status(self, status: u16, title: &str) -> Self {
        Self { status, title: title.to_owned(), ..self }
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        let code = error.code();
        let detail = ErrorCode::unmark(error.to_string());
        let problem = match error {
            RequestError::Invalid(_) => Self::new(
                ProblemKind::Invalid,
                detail,
                "correct the request; GET /v1 lists the routes",
            ),
            RequestError::NotFound(_) => {
                let next = "check the id, or list the existing resources";
                Self::new(ProblemKind::NotFound, detail, next)
            }
            RequestError::Conflict(_) if code == ErrorCode::NeedsUpgrade => {
                Self::new(ProblemKind::Conflict, detail, "repeat the request after the raise")
            }
            RequestError::Conflict(_) => {
                Self::new(ProblemKind::Conflict, detail, "read the current state before retrying")
            }
            RequestError::Busy { retry_after_ms, .. } => Self {
                retry_after_ms: Some(retry_after_ms),
                ..Self::new(
                    ProblemKind::Busy,
                    detail,
                    "the request was not accepted; wait and retry",
                )
            },
            RequestError::Full { next, .. } => Self::new(ProblemKind::Full, detail, next),
            RequestError::Unavailable(_) => Self {
                // Longer than an election (150-300 ms) takes in the default profile.
                retry_after_ms: Some(500),
                ..Self::new(
                    ProblemKind::Unavailable,
                    detail,
                    "retry, on another node if possible; check that a majority of voters is running",
                )
            },
            RequestError::Timeout(_) => {
                let next = "retry, with a longer quorate-deadline-ms if the deadline was short";
                Self::new(ProblemKind::Timeout, detail, next)
            }
            RequestError::Agent(_) => Self::new(
                ProblemKind::Agent,
                detail,
                "check the input; GET /v1/agents lists the agents and their capabilities",
            ),
            RequestError::TooLarge { limit, .. } => Self {
                limit_bytes: Some(limit),
                ..Self::new(ProblemKind::TooLarge, detail, too_large_advice(limit))
            },
            RequestError::Across(_) => Self::new(
                ProblemKind::Across,
                detail,
                "split the request by partition key (a key's first segment), or use one partition key",
            ),
            RequestError::Denied(_) if code == ErrorCode::AskAServer => {
                let next = "send the request to a server; GET /v1/members lists their addresses";
                Self::new(ProblemKind::Forbidden, detail, next)
            }
            RequestError::Denied(_) if code == ErrorCode::PermissionDenied => {
                let next = "check the namespace, or ask an admin for a token that allows this";
                Self::new(ProblemKind::Forbidden, detail, next)
            }
            RequestError::Denied(_) => Self::new(
                ProblemKind::Denied,
                detail,
                "GET /v1/audit records the denial; GET /v1/plugins lists the trusted publishers",
            ),
            RequestError::Compacted(_) => {
                let next = "list again, then watch from the list's revision";
                Self::new(ProblemKind::Compacted, detail, next)
            }
        };

        let problem = problem.with_code(code);
        if code != ErrorCode::InDoubt {
            return problem;
        }
        let next = "check whether the call took effect; a call by capability is repeated for you \
                    if you send idempotent=true";
        Self { retry_after_ms: None, next: next.to_owned(), ..problem }
    }
}

/// The next step for a `TooLarge` error. The limit's size identifies what was too large.
fn too_large_advice(limit: u64) -> &'static str {
    const CONTENT: u64 = INLINE_BYTES_MAX as u64;
    const _: () = assert!(INLINE_BYTES_MAX == KV_VALUE_BYTES_MAX, "both are content");
    const _: () = assert!(KEY_BYTES_MAX < INLINE_BYTES_MAX, "names are shorter than content");
    match limit {
        ..CONTENT => "use a shorter name",
        CONTENT => "store it with PUT /v1/blobs and refer to it by its sha256",
        _whole => "split the request into smaller ones",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CALL_BYTES_MAX, COMMAND_BYTES_MAX, NAMESPACE_BYTES_MAX};

    #[test]
    fn problem_keeps_the_retry_delay_and_limit() {
        let busy = RequestError::Busy { what: "queue `a`".to_owned(), retry_after_ms: 70 };
        let problem = Problem::from(busy);
        assert_eq!((problem.status, problem.retry_after_ms), (429, Some(70)));
        let unavailable = Problem::from(RequestError::Unavailable("no leader".to_owned()));
        assert_eq!(
            (unavailable.status, unavailable.retry_after_ms),
            (503, Some(500)),
            "after an election"
        );
        let large = RequestError::TooLarge { what: "input".to_owned(), got: 9, limit: 8 };
        let problem = Problem::from(large);
        assert_eq!((problem.status, problem.limit_bytes), (413, Some(8)));
        assert!(problem.detail.contains("the limit is 8"), "{}", problem.detail);
    }

    #[test]
    fn code_survives_any_rewording_on_the_way() {
        for code in
            ErrorCode::ALL.iter().copied().filter(|code| REFINED.iter().any(|it| it.0 == *code))
        {
            let sent = Problem::new(ProblemKind::Conflict, "cause", "next").with_code(code);
            let mut json = serde_json::to_value(&sent).expect("encoded");
            assert_eq!(json["code"], code.name());

            json["title"] = "Permission denied".into();
            json["detail"] = "another wording".into();
            let received: Problem = serde_json::from_value(json).expect("decoded");
            assert_eq!(received.code(), code);
        }
    }

    #[test]
    fn absent_or_unknown_code_is_that_of_the_kind() {
        let absent = serde_json::json!({
            "type": "urn:quorate:problem:conflict", "title": "", "status": 409, "detail": "cause",
        });
        let mut unknown = absent.clone();
        unknown["code"] = "of-a-later-release".into();

        for json in [absent, unknown] {
            let problem: Problem = serde_json::from_value(json).expect("decoded");
            assert_eq!(problem.code(), ErrorCode::Conflict);
        }
    }

    #[test]
    fn detail_does_not_repeat_the_code() {
        let problem =
            Problem::from(RequestError::Conflict(ErrorCode::NeedsUpgrade.mark("too new")));
        assert_eq!((problem.code(), &*problem.detail), (ErrorCode::NeedsUpgrade, "too new"));
    }

    #[test]
    fn too_large_advice_depends_on_the_limit() {
        let next = |limit: usize| {
            let limit = u64::try_from(limit).expect("small");
            Problem::from(RequestError::TooLarge { what: "it".to_owned(), got: limit + 1, limit })
                .next
        };
        for name in [KEY_BYTES_MAX, NAMESPACE_BYTES_MAX] {
            assert!(next(name).contains("shorter"), "a name cannot be a blob: {}", next(name));
        }
        for content in [INLINE_BYTES_MAX, KV_VALUE_BYTES_MAX] {
            assert!(next(content).contains("/v1/blobs"), "{}", next(content));
        }
        for whole in [CALL_BYTES_MAX, COMMAND_BYTES_MAX, 64 << 20] {
            assert!(next(whole).contains("split"), "{}", next(whole));
        }
    }

    #[test]
    fn full_error_has_a_next_step_and_no_retry_delay() {
        let next = || "delete some".to_owned();
        let problem =
            Problem::from(RequestError::Full { what: "the store".to_owned(), next: next() });
        assert_eq!((problem.status, problem.retry_after_ms, problem.next), (507, None, next()));
        assert_eq!(problem.detail, "the store is full; delete some");
    }
}
