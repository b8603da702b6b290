//! `/v1/blobs`: content-addressed storage, keyed by SHA-256.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use bytes::Bytes;
use quorate_types::http::Stored;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::{Digest, Payload, RequestError};
use std::time::Duration;

use crate::server::{Api, ApiError, ApiResult, Context, Segment, Shared, body, state::timed_out};

/// A blob is fsynced on two nodes; the largest takes seconds.
const DEADLINE_MS_DEFAULT: u64 = 60_000;

pub(crate) async fn store(
    api: &Api,
    ctx: Context,
    headers: &HeaderMap,
    mut body: Body,
    what: &str,
    limit: u64,
) -> Result<Stored, ApiError> {
    let declared_length = body::declared_length(headers, &mut body, what, limit).await?;
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let _permit = api.blob_permit(declared_length, deadline_ms).await?;
    let content = body::read(headers, body, what, limit).await?;
    let size = u64::try_from(content.len()).unwrap_or(u64::MAX);
    let sha256 = with_deadline(deadline_ms, api.node.put_blob(content)).await?;
    Ok(Stored { sha256, size })
}

/// Checks that a blob exists here or on a peer, so no acknowledged record waits for a missing one.
pub(crate) async fn check_exists(
    api: &Api,
    what: &str,
    payload: &Payload,
    deadline_ms: u64,
) -> Result<(), ApiError> {
    let Payload::Blob { digest, size } = payload else { return Ok(()) };
    let _permit = api.blob_permit(*size, deadline_ms).await?;
    let found =
        tokio::time::timeout(Duration::from_millis(deadline_ms), api.node.get_blob(*digest));
    let content = match found.await {
        Ok(Ok(content)) => content,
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
    let got = u64::try_from(content.len()).unwrap_or(u64::MAX);
    if got != *size {
        return Err(ApiError::invalid(
            format!("{what} refers to blob {digest}, which has {got} bytes, not {size}"),
            "use the size that PUT /v1/blobs returned",
        ));
    }
    Ok(())
}

async fn with_deadline<T>(
    deadline_ms: u64,
    answer: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, ApiError> {
    let answer = tokio::time::timeout(Duration::from_millis(deadline_ms), answer).await;
    Ok(answer.map_err(|_elapsed| timed_out())??)
}

/// `PUT /v1/blobs`, `POST /v1/blobs`
pub(crate) async fn put(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let stored = store(&api, ctx, &headers, body, "the blob", BLOB_BYTES_MAX).await?;
    let location = [("location", format!("/v1/blobs/{}", stored.sha256))];
    Ok((StatusCode::CREATED, location, Json(stored)).into_response())
}

/// `GET /v1/blobs/{sha256}`, and `HEAD`
pub(crate) async fn get(
    State(api): State<Shared>,
    Segment(digest): Segment<Digest>,
    ctx: Context,
) -> ApiResult {
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let content: Bytes = with_deadline(deadline_ms, api.node.get_blob(digest)).await?;
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (ETAG, format!("\"{digest}\"")),
        // Blobs are content-addressed, so they never change.
        (CACHE_CONTROL, "private, max-age=31536000, immutable".to_owned()),
    ];
    Ok((headers, content).into_response())
}
