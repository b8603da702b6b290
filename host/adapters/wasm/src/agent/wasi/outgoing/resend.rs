//! Repeats a chunked request with a `Content-Length` if its server answers 411. That status says
//! that the server has not acted, so any method is safe to repeat.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::StatusCode;
use parking_lot::Mutex;
use quorate_types::http_egress::{
    Chunks, EgressError, EgressErrorKind, EgressRequest, EgressResponse,
};
use quorate_types::service::{BorrowedFuture, Source};

use crate::agent::env::AgentEnv;
use crate::memory::buffer::Buffer;

type Chunk = Option<Result<Bytes, EgressError>>;

/// A body that is copied as it is read.
struct Upload {
    rest: Chunks,
    /// `None` once the body is broken or too large, or the copy is not needed.
    copy: Option<Buffer>,
    has_ended: bool,
    reader: Waker,
}

impl Upload {
    fn keep(&mut self, bytes: &[u8]) {
        self.copy.take_if(|copy| copy.push(bytes).is_err());
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Chunk> {
        self.reader.clone_from(cx.waker());
        let chunk = ready!(self.rest.next().as_mut().poll(cx));
        match &chunk {
            Some(Ok(bytes)) => self.keep(bytes),
            Some(Err(_unfinished)) => self.copy = None,
            None => self.has_ended = true,
        }
        Poll::Ready(chunk)
    }

    async fn into_whole(mut self) -> Option<Buffer> {
        // The refused request then finds its body gone, and closes its connection.
        self.reader.wake_by_ref();
        while self.copy.is_some() && !self.has_ended {
            poll_fn(|cx| self.poll_next(cx)).await;
        }
        self.copy
    }
}

/// The first request's hold on the body, which a refusal takes away.
struct Lent(Arc<Mutex<Option<Upload>>>);

impl Source<Result<Bytes, EgressError>> for Lent {
    fn next(&mut self) -> BorrowedFuture<'_, Chunk> {
        Box::pin(poll_fn(|cx| match &mut *self.0.lock() {
            Some(upload) => upload.poll_next(cx),
            None => Poll::Ready(Some(Err(EgressErrorKind::Cut.because("a length is required")))),
        }))
    }
}

/// Sends a request, and returns a 411 only if the body does not fit in `copy`. Dropping a pending
/// read of the request's `rest` must lose nothing.
pub(super) async fn send_chunked(
    env: &dyn AgentEnv,
    mut request: EgressRequest,
    copy: Buffer,
) -> Result<EgressResponse, EgressError> {
    let Some(rest) = request.rest.take() else { return env.send_http(request).await };
    let mut upload =
        Upload { rest, copy: Some(copy), has_ended: false, reader: Waker::noop().clone() };
    upload.keep(&request.body);
    let upload = Arc::new(Mutex::new(Some(upload)));

    let chunked = EgressRequest {
        method: request.method.clone(),
        url: request.url.clone(),
        headers: request.headers.clone(),
        body: std::mem::take(&mut request.body),
        rest: Some(Box::new(Lent(Arc::clone(&upload)))),
        ..request
    };
    let response = env.send_http(chunked).await?;

    let refused = upload.lock().take_if(|upload| {
        if response.status != StatusCode::LENGTH_REQUIRED {
            upload.copy = None;
        }
        upload.copy.is_some()
    });
    let Some(upload) = refused else { return Ok(response) };
    let Some(body) = upload.into_whole().await else { return Ok(response) };

    drop(response);
    env.send_http(EgressRequest { body: Bytes::from_owner(body), ..request }).await
}
