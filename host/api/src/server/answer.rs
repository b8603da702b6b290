//! The types that handlers return. Each both renders a response and describes it, so the OpenAPI
//! document follows from the handlers' signatures.

pub(crate) use axum::Json;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, ETAG, LOCATION};
pub(crate) use axum::response::NoContent;
use axum::response::{IntoResponse, Response};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;

use crate::server::operation::{JSON, Operation};
use crate::server::{ApiError, ApiResult, Input};

/// A successful response.
pub(crate) trait Answer: IntoResponse {
    /// Declares every status, header and body that a value of this type can become.
    fn describe(operation: &mut Operation<'_>);
}

/// Describes a handler by its signature, without calling it.
pub(crate) fn describe<'a, A: Answer, F: Future<Output = ApiResult<A>>>(
    operation: &mut Operation<'_>,
    _handler: impl FnOnce(&'a Input) -> F,
) {
    A::describe(operation);
}

/// Like [`describe`], for a handler that takes a JSON body.
pub(crate) fn describe_with_body<'a, B: JsonSchema, A: Answer, F: Future<Output = ApiResult<A>>>(
    operation: &mut Operation<'_>,
    _handler: impl FnOnce(&'a Input, B) -> F,
) {
    operation.accepts_json(SchemaGenerator::subschema_for::<B>);
    A::describe(operation);
}

/// Defines an answer that wraps a response which its handler builds by hand.
macro_rules! raw_answer {
    ($(#[$doc:meta])* $name:ident, |$operation:ident| $describe:expr $(,)?) => {
        $(#[$doc])*
        pub(crate) struct $name(axum::response::Response);

        impl axum::response::IntoResponse for $name {
            fn into_response(self) -> axum::response::Response {
                self.0
            }
        }

        impl $crate::server::answer::Answer for $name {
            fn describe($operation: &mut $crate::server::operation::Operation<'_>) {
                $describe;
            }
        }
    };
}
pub(crate) use raw_answer;

impl<T: Serialize + JsonSchema> Answer for Json<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.json::<T>(200, "Success.");
    }
}

/// Like [`Json`], for a body of many megabytes. A buffer that grew to that size by doubling would
/// take twice the memory that the response is charged for.
pub(crate) struct LargeJson<T> {
    pub(crate) body: T,
    /// The size of the body's values, before they are escaped.
    pub(crate) content_bytes: usize,
}

impl<T: Serialize> IntoResponse for LargeJson<T> {
    fn into_response(self) -> Response {
        // This is enough for base64, or for escaping a third of the text.
        let mut json = Vec::with_capacity(self.content_bytes / 3 * 4 + 1024);
        match serde_json::to_writer(&mut json, &self.body) {
            Ok(()) => ([(CONTENT_TYPE, JSON)], json).into_response(),
            Err(_not_json) => ApiError::unexpected("a JSON body").into_response(),
        }
    }
}

impl<T: Serialize + JsonSchema> Answer for LargeJson<T> {
    fn describe(operation: &mut Operation<'_>) {
        Json::<T>::describe(operation);
    }
}

impl Answer for NoContent {
    fn describe(operation: &mut Operation<'_>) {
        operation.empty(204, "Success.");
    }
}

/// One of two answers.
pub(crate) enum Either<L, R> {
    Left(L),
    Right(R),
}

impl<L: IntoResponse, R: IntoResponse> IntoResponse for Either<L, R> {
    fn into_response(self) -> Response {
        match self {
            Self::Left(answer) => answer.into_response(),
            Self::Right(answer) => answer.into_response(),
        }
    }
}

impl<L: Answer, R: Answer> Answer for Either<L, R> {
    fn describe(operation: &mut Operation<'_>) {
        L::describe(operation);
        R::describe(operation);
    }
}

const LOCATION_DESCRIPTION: &str = "The resource's path.";

/// 201 with a new resource.
pub(crate) struct Created<T> {
    pub(crate) location: String,
    pub(crate) body: T,
}

impl<T: Serialize> IntoResponse for Created<T> {
    fn into_response(self) -> Response {
        (StatusCode::CREATED, [(LOCATION, self.location)], Json(self.body)).into_response()
    }
}

impl<T: Serialize + JsonSchema> Answer for Created<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.json::<T>(201, "The resource was created.");
        operation.header::<String>(201, "Location", LOCATION_DESCRIPTION);
    }
}

/// Like [`Created`], but 200 if the resource existed before the request.
pub(crate) struct CreatedOrFound<T> {
    pub(crate) existed: bool,
    pub(crate) created: Created<T>,
}

impl<T: Serialize> IntoResponse for CreatedOrFound<T> {
    fn into_response(self) -> Response {
        let status = if self.existed { StatusCode::OK } else { StatusCode::CREATED };
        (status, self.created).into_response()
    }
}

impl<T: Serialize + JsonSchema> Answer for CreatedOrFound<T> {
    fn describe(operation: &mut Operation<'_>) {
        Created::<T>::describe(operation);
        operation.json::<T>(200, "Success.");
        operation.header::<String>(200, "Location", LOCATION_DESCRIPTION);
    }
}

/// An answer with the resource's `ETag`, if the resource exists.
pub(crate) struct Tagged<A> {
    /// The tag, without quotes.
    pub(crate) tag: Option<String>,
    pub(crate) answer: A,
}

impl<A: IntoResponse> IntoResponse for Tagged<A> {
    fn into_response(self) -> Response {
        (self.tag.map(|tag| [(ETAG, format!("\"{tag}\""))]), self.answer).into_response()
    }
}

impl<A: Answer> Answer for Tagged<A> {
    fn describe(operation: &mut Operation<'_>) {
        A::describe(operation);
        for status in operation.statuses() {
            operation.header::<String>(status, "ETag", "The tag for If-Match and If-None-Match.");
        }
    }
}

/// 304: the caller's copy is current.
pub(crate) struct NotModified;

impl IntoResponse for NotModified {
    fn into_response(self) -> Response {
        StatusCode::NOT_MODIFIED.into_response()
    }
}

impl Answer for NotModified {
    fn describe(operation: &mut Operation<'_>) {
        operation.empty(304, "The resource matches If-None-Match.");
    }
}
