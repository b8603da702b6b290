//! Adapts a node's event or key-change source for streaming. A compacted start position fails the
//! request if detected at once, and is the last event otherwise. Shutdown ends the stream.

use std::time::Duration;

use axum::response::sse::{Event as SseEvent, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::Stream;
use quorate_types::problem::Problem;
use quorate_types::service::Source;
use quorate_types::{NodeService, RequestError};
use tokio::sync::OwnedSemaphorePermit;

use crate::server::error::ApiError;
use crate::server::state::{Api, Closing};

/// Time to wait for an early error before responding 200. Later errors become events.
const EARLY_ERROR_WAIT: Duration = Duration::from_millis(100);

/// Keepalive interval of an idle stream. A client may treat three misses as a lost connection.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Wraps `stream` in an uncached SSE response with keepalives.
pub(crate) fn sse<S>(stream: S) -> Response
where
    S: Stream<Item = Result<SseEvent, axum::Error>> + Send + 'static,
{
    Sse::new(stream).keep_alive(KeepAlive::new().interval(KEEPALIVE)).into_response()
}

pub(crate) fn problem_event(problem: &Problem) -> Result<SseEvent, axum::Error> {
    SseEvent::default().event("problem").json_data(problem)
}

type Item<T> = Result<T, RequestError>;

/// A source that holds one of the server's stream permits.
pub(crate) struct SseSource<T> {
    source: Box<dyn Source<Item<T>>>,
    /// The item read while waiting for an early error; `Some(None)` is the end of the source.
    first: Option<Option<Item<T>>>,
    closing: Closing,
    _permit: OwnedSemaphorePermit,
}

impl<T> SseSource<T> {
    /// Takes a permit and opens the source. If `may_fail`, waits briefly for an early error. Fails
    /// on such an error, or if too many streams are open.
    pub(crate) async fn open(
        api: &Api,
        may_fail: bool,
        open: impl FnOnce(&dyn NodeService) -> Box<dyn Source<Item<T>>>,
    ) -> Result<Self, ApiError> {
        let permit = api.stream_permit()?;
        let mut source = open(api.node.as_ref());
        source.opened().await;
        let mut first = None;
        if may_fail {
            first = tokio::time::timeout(EARLY_ERROR_WAIT, source.next()).await.ok();
            if let Some(Some(Err(error))) = first {
                return Err(error.into());
            }
        }
        Ok(Self { source, first, closing: api.closing(), _permit: permit })
    }

    /// Returns the next item, or `None` at the end of the source or at shutdown.
    pub(crate) async fn next(&mut self) -> Option<Item<T>> {
        match self.first.take() {
            Some(item) => item,
            None => tokio::select! {
                item = self.source.next() => item,
                () = self.closing.wait() => None,
            },
        }
    }
}
