//! `/v1/blobs`: content-addressed storage, keyed by SHA-256.

use std::time::Duration;

use axum::http::header::{ACCEPT_RANGES, CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quorate_types::error::check_size;
use quorate_types::http::Stored;
use quorate_types::limits::{BLOB_BYTES_MAX, INLINE_BYTES_MAX};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::{Digest, Payload, RequestError};
use tokio::sync::OwnedSemaphorePermit;

use crate::server::answer::{Answer, Created, Tagged, raw_answer};
use crate::server::operation::{OCTET_STREAM, Operation};
use crate::server::preconditions::{Conditional, failed};
use crate::server::state::timed_out;
use crate::server::{Api, ApiError, ApiResult, Input, body};

/// A blob is fsynced on a majority of the voters; the largest takes seconds.
const DEADLINE_MS_DEFAULT: u64 = 60_000;

/// Reads the body within the budget for blobs in flight. The permit must outlive the content.
pub(crate) async fn receive(
    input: &Input,
    what: &str,
    limit: u64,
) -> Result<(Bytes, OwnedSemaphorePermit), ApiError> {
    let (api, headers, mut body) = (&input.api, &input.parts.headers, input.take_body());
    let declared_length = body::declared_length(headers, &mut body, what, limit).await?;
    let permit = api.blob_permit(declared_length, input.deadline_or(DEADLINE_MS_DEFAULT)).await?;
    Ok((body::read(api, headers, body, what, limit).await?, permit))
}

pub(crate) async fn store(input: &Input, content: Bytes) -> Result<Stored, ApiError> {
    let size = u64::try_from(content.len()).unwrap_or(u64::MAX);
    Ok(Stored { sha256: with_deadline(input, input.api.node.put_blob(content)).await?, size })
}

/// Checks that a payload fits the log, or that a majority of the voters have its blob, so that no
/// acknowledged record waits for a missing one.
pub(crate) async fn check_payload(
    input: &Input,
    what: &str,
    payload: &Payload,
) -> Result<(), ApiError> {
    check_payload_within(&input.api, input.deadline(), what, payload).await
}

pub(crate) async fn check_payload_within(
    api: &Api,
    deadline_ms: u64,
    what: &str,
    payload: &Payload,
) -> Result<(), ApiError> {
    let (digest, size) = match payload {
        Payload::Inline(bytes) => return Ok(check_size(what, bytes.len(), INLINE_BYTES_MAX)?),
        Payload::Blob { digest, size } => (digest, size),
    };
    let _permit = api.blob_permit(*size, deadline_ms).await?;
    let found = tokio::time::timeout(
        Duration::from_millis(deadline_ms),
        api.node.retain_blob(*digest, deadline_ms),
    );
    let got = match found.await {
        Ok(Ok(got)) => got,
        Ok(Err(RequestError::NotFound(_))) => {
            return Err(ApiError::from(Problem::new(
                ProblemKind::NotFound,
                format!("{what} refers to blob {digest}, which no reachable node has"),
                "upload the blob with PUT /v1/blobs, then retry",
            )));
        }
        Ok(Err(error)) => return Err(error.into()),
        Err(_elapsed) => return Err(timed_out()),
    };
    if got != *size {
        return Err(ApiError::invalid(
            format!("{what} refers to blob {digest}, which has {got} bytes, not {size}"),
            "use the size that PUT /v1/blobs returned",
        ));
    }
    Ok(())
}

async fn with_deadline<T>(
    input: &Input,
    answer: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, ApiError> {
    let timeout = Duration::from_millis(input.deadline_or(DEADLINE_MS_DEFAULT));
    let answer = tokio::time::timeout(timeout, answer).await;
    Ok(answer.map_err(|_elapsed| timed_out())??)
}

/// `PUT` and `POST`. Preconditions refer to the blob that the body would become.
pub(crate) async fn put(input: &Input) -> ApiResult<Tagged<Created<Stored>>> {
    let (content, _permit) = receive(input, "the blob", BLOB_BYTES_MAX).await?;
    let stored = if input.key.is_none() && input.preconditions.is_empty() {
        store(input, content).await?
    } else {
        let digest = Digest::of_yielding(&content).await;
        let upload = async {
            check_preconditions(input, digest).await?;
            store(input, content).await
        };
        input.once(input.identity(&input.key_scope(), &digest), upload).await?
    };
    let answer = Created { location: format!("/v1/blobs/{}", stored.sha256), body: stored };
    Ok(Tagged { tag: Some(stored.sha256.to_string()), answer })
}

async fn check_preconditions(input: &Input, digest: Digest) -> Result<(), ApiError> {
    if input.preconditions.is_empty() {
        return Ok(());
    }
    let current = match with_deadline(input, input.api.node.blob_bytes(digest)).await {
        Ok(_size) => Some(digest.to_string()),
        Err(error) if error.problem().kind == ProblemKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let allowed = input.preconditions.allow_write(current.as_deref());
    if allowed { Ok(()) } else { Err(failed(&format!("blob {digest}"))) }
}

raw_answer! {
    /// A blob's content.
    Blob, |operation| operation.bytes(200, OCTET_STREAM, "The blob.")
}

/// An answer that a client may cache for good. Blobs are content-addressed, so they never change.
pub(crate) struct Immutable<A>(A);

impl<A: IntoResponse> IntoResponse for Immutable<A> {
    fn into_response(self) -> Response {
        ([(CACHE_CONTROL, "private, max-age=31536000, immutable")], self.0).into_response()
    }
}

impl<A: Answer> Answer for Immutable<A> {
    fn describe(operation: &mut Operation<'_>) {
        A::describe(operation);
        for status in operation.statuses() {
            operation.header::<String>(status, "Cache-Control", "Allows caching without limit.");
        }
    }
}

/// `GET` and `HEAD`.
pub(crate) async fn get(input: &Input) -> ApiResult<Immutable<Conditional<Blob>>> {
    let digest: Digest = input.id()?;
    let content: Bytes = with_deadline(input, input.api.node.get_blob(digest)).await?;
    let headers = [(CONTENT_TYPE, OCTET_STREAM), (ACCEPT_RANGES, "none")];
    let whole = Blob((headers, content).into_response());
    input.preconditions.read(&format!("blob {digest}"), digest.to_string(), whole).map(Immutable)
}
