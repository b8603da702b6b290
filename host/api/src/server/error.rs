//! The error type of all routes. The problem travels in the response's extensions until the
//! middleware, which knows the trace id, renders the body.

use axum::http::StatusCode;
use axum::http::header::{
    ACCEPT_ENCODING, CONNECTION, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE,
};
use axum::response::{IntoResponse, Response};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::{ErrorCode, RequestError, TraceId};

/// A problem that the middleware has yet to render.
#[derive(Clone, Debug)]
pub(crate) struct ApiError(Box<Problem>);

pub(crate) type ApiResult<T = Response> = Result<T, ApiError>;

impl ApiError {
    pub(crate) fn invalid(detail: impl Into<String>, next: impl Into<String>) -> Self {
        Self::from(Problem::new(ProblemKind::Invalid, detail, next))
    }

    /// Sets a code that refines the problem's kind.
    pub(crate) fn with_code(self, code: ErrorCode) -> Self {
        self.0.with_code(code).into()
    }

    /// Sets a code whose status differs from that of the problem's kind.
    pub(crate) fn with_code_and_status(self, code: ErrorCode, status: u16) -> Self {
        Problem { status, ..self.0.with_code(code) }.into()
    }

    /// A server-side limit was reached. The status is 503: the caller's rate is not at fault.
    pub(crate) fn overloaded(what: &str) -> Self {
        Self::unavailable(RequestError::Busy { what: what.to_owned(), retry_after_ms: 1000 })
    }

    /// An error with the status 503, whatever its kind.
    pub(crate) fn unavailable(error: RequestError) -> Self {
        Self::from(Problem { status: 503, ..Problem::from(error) })
    }

    /// The node returned a reply of another kind than `due`.
    pub(crate) fn unexpected(due: &'static str) -> Self {
        tracing::error!(due, "unexpected reply type from the node");
        Self::from(Problem::new(
            ProblemKind::Internal,
            "unexpected reply type from the node",
            "this is a bug: please report it with the trace id",
        ))
    }

    pub(crate) fn problem(&self) -> &Problem {
        &self.0
    }
}

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        Self(Box::new(problem))
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        Self::from(Problem::from(error))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = StatusCode::INTERNAL_SERVER_ERROR.into_response();
        response.extensions_mut().insert(self);
        response
    }
}

pub(crate) fn render(error: ApiError, trace: TraceId) -> Response {
    let problem = Problem { trace: Some(trace), ..*error.0 };
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = (status, axum::Json(&problem)).into_response();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    if let Some(after_ms) = problem.retry_after_ms {
        // The header has whole seconds only; the body has milliseconds.
        headers.insert(RETRY_AFTER, HeaderValue::from(after_ms.div_ceil(1000)));
    }
    if status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    }
    if status == StatusCode::REQUEST_TIMEOUT {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    if problem.kind == ProblemKind::Unauthorized {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"quorate\""));
    }
    response
}
