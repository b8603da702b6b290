//! `/v1/blobs`: content-addressed storage, keyed by SHA-256.
//!
//! A caller that is limited to namespaces reads only their blobs. A reference gives access, so every
//! value that such a caller stores must pass [`screen`] first.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::header::{ACCEPT_RANGES, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::try_join;
use futures::stream;
use quorate_types::error::check_size;
use quorate_types::http::Stored;
use quorate_types::kv::KvRequest;
use quorate_types::layers::Layers;
use quorate_types::limits::{BLOB_BYTES_MAX, INLINE_BYTES_MAX};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::BlobAccess;
use quorate_types::{Digest, Payload, RequestError};
use tokio::sync::OwnedSemaphorePermit;

use crate::routes::agents::calls::abort;
use crate::server::access::Access;
use crate::server::answer::{Answer, Created, Tagged, raw_answer};
use crate::server::blob_reader::BlobReader;
use crate::server::operation::{OCTET_STREAM, Operation};
use crate::server::preconditions::{Conditional, failed};
use crate::server::response_body::Charged;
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
    Ok(Stored { sha256: with_deadline(input, store_for_caller(input, content)).await?, size })
}

/// Stores a blob in the namespace of the query, or else in those of the caller.
async fn store_for_caller(input: &Input, content: Bytes) -> Result<Digest, RequestError> {
    let (node, deadline_ms) = (&input.api.node, input.deadline_or(DEADLINE_MS_DEFAULT));
    let named = input.named_namespace().map(|name| BTreeSet::from([name.to_owned()]));

    if let Some(own) = input.access.namespaces() {
        node.claim_blob(named.as_ref().unwrap_or(&own), &content, deadline_ms).await?;
        return node.put_blob(content).await;
    }
    let Some(named) = named else { return node.put_blob(content).await };

    // This caller's content needs no screening, so the owner is recorded during the upload.
    let own = async {
        let upload = BlobAccess::Upload(Digest::of_yielding(&content).await);
        node.access_blobs(&named, upload, deadline_ms).await
    };
    Ok(try_join(node.put_blob(content.clone()), own).await?.0)
}

/// Keeps a caller from gaining a blob through values that it is about to store. Fails with
/// `NotFound` if one of them is a blob that the caller may not read.
pub(crate) async fn screen(
    api: &Api,
    access: &Access,
    values: impl FnOnce() -> Vec<Payload>,
    deadline_ms: u64,
) -> Result<(), RequestError> {
    let Some(namespaces) = access.namespaces() else { return Ok(()) };
    api.node.screen_values(&namespaces, values(), deadline_ms).await
}

/// Like [`screen`], for the values of keys.
pub(crate) async fn screen_keys(
    api: &Api,
    access: &Access,
    requests: &[KvRequest],
    deadline_ms: u64,
) -> Result<(), RequestError> {
    let values = || {
        let values = requests.iter().flat_map(KvRequest::values);
        values.map(|value| Payload::Inline(value.0.clone())).collect()
    };
    screen(api, access, values, deadline_ms).await
}

/// Fails with `NotFound` if the caller may not read the blob.
pub(crate) async fn check_readable(input: &Input, digest: Digest) -> Result<(), RequestError> {
    let Some(namespaces) = input.access.namespaces() else { return Ok(()) };
    let deadline_ms = input.deadline_or(DEADLINE_MS_DEFAULT);
    input.api.node.access_blobs(&namespaces, BlobAccess::Read(digest), deadline_ms).await
}

/// Fails with `NotFound` if a component is a worker's manifest with a layer that the caller may not
/// read. The worker's code could otherwise read it for the caller.
pub(crate) async fn check_layers_readable(
    input: &Input,
    component: Digest,
) -> Result<(), ApiError> {
    if !input.access.is_limited() {
        return Ok(());
    }

    let deadline_ms = input.deadline_or(DEADLINE_MS_DEFAULT);
    let size = with_deadline(input, input.api.node.blob_bytes(component)).await?;
    let _permit = input.api.blob_permit(size, deadline_ms).await?;
    let content = with_deadline(input, input.api.node.get_blob(component)).await?;
    for layer in Layers::named_by(&content) {
        check_readable(input, layer).await?;
    }
    Ok(())
}

/// Checks that a payload fits the log, or that a majority of the voters have its blob, so that no
/// acknowledged record waits for a missing one. Also screens the payload.
pub(crate) async fn check_payload(
    input: &Input,
    what: &str,
    payload: &Payload,
) -> Result<(), ApiError> {
    check_payload_within(&input.api, &input.access, input.deadline(), what, payload).await
}

pub(crate) async fn check_payload_within(
    api: &Api,
    access: &Access,
    deadline_ms: u64,
    what: &str,
    payload: &Payload,
) -> Result<(), ApiError> {
    let screened = screen(api, access, || vec![payload.clone()], deadline_ms);
    let (digest, size) = match payload {
        Payload::Inline(bytes) => {
            check_size(what, bytes.len(), INLINE_BYTES_MAX)?;
            return Ok(screened.await?);
        }
        Payload::Blob { digest, size } => (digest, size),
    };
    let _permit = api.blob_permit(*size, deadline_ms).await?;
    let found = tokio::time::timeout(Duration::from_millis(deadline_ms), async {
        screened.await?;
        api.node.retain_blob(*digest, deadline_ms).await
    });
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

pub(crate) async fn with_deadline<T>(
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
    let size = async {
        check_readable(input, digest).await?;
        input.api.node.blob_bytes(digest).await
    };
    let current = match with_deadline(input, size).await {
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
    check_readable(input, digest).await?;

    let deadline_ms = input.deadline_or(DEADLINE_MS_DEFAULT);
    let reader = BlobReader::open(&input.api, &input.account, digest, deadline_ms).await?;
    let length = [(CONTENT_LENGTH, reader.size())];
    let parts = stream::try_unfold(reader, |mut reader| async move {
        match reader.next().await {
            Ok(part) => Ok(part.map(|part| (part, reader))),
            Err(error) => Err(abort(&error.into()).await),
        }
    });

    let headers = [(CONTENT_TYPE, OCTET_STREAM), (ACCEPT_RANGES, "none")];
    let body = Body::from_stream(parts);
    let whole = Blob((Extension(Charged), length, headers, body).into_response());
    input.preconditions.read(&format!("blob {digest}"), digest.to_string(), whole).map(Immutable)
}
