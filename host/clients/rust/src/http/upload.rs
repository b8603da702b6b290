//! A request body that counts the bytes which the connection has taken from it.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_types::limits::BLOB_CHUNK_BYTES;
use reqwest::header::CONTENT_LENGTH;
use reqwest::{Body, RequestBuilder};

/// Sets the body of a request. Each attempt counts from zero in `sent`.
pub(crate) fn with_body(
    builder: RequestBuilder,
    body: Bytes,
    sent: Option<Arc<AtomicU64>>,
) -> RequestBuilder {
    let Some(sent) = sent else { return builder.body(body) };
    let length = body.len();
    let chunks = (0..length).step_by(BLOB_CHUNK_BYTES).map(move |start| {
        let end = length.min(start + BLOB_CHUNK_BYTES);
        sent.store(end as u64, Ordering::Relaxed);
        Ok::<_, Infallible>(body.slice(start..end))
    });
    builder.header(CONTENT_LENGTH, length).body(Body::wrap_stream(futures::stream::iter(chunks)))
}
