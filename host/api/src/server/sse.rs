//! Adapts a node's event or key-change source for streaming. A compacted start position fails the
//! request if detected at once, and is the last event otherwise. Shutdown ends the stream.

use std::time::Duration;

use axum::http::HeaderMap;
use quorate_types::service::Source;
use quorate_types::{Door, Refusal};
use tokio::sync::OwnedSemaphorePermit;

use crate::failure::Failure;
use crate::state::{Api, Closing};

/// Time to wait for an early error before responding 200. Later errors become events.
const REFUSED_WITHIN: Duration = Duration::from_millis(100);

/// A reconnecting client's position. Overrides the query, which a browser repeats unchanged.
pub(crate) fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    headers.get("last-event-id").and_then(|value| value.to_str().ok())
}

type Item<T> = Result<T, Refusal>;

/// A source that holds one of the server's stream permits.
pub(crate) struct Feed<T> {
    source: Box<dyn Source<Item<T>>>,
    /// The item read while waiting for an early error; `Some(None)` is the end of the source.
    first: Option<Option<Item<T>>>,
    closing: Closing,
    _permit: OwnedSemaphorePermit,
}

impl<T> Feed<T> {
    /// Takes a permit and opens the source. If `may_be_refused`, waits briefly for an early error.
    ///
    /// # Errors
    /// Fails if too many streams are open or the source reports an early error.
    pub(crate) async fn open(
        api: &Api,
        may_be_refused: bool,
        open: impl FnOnce(&dyn Door) -> Box<dyn Source<Item<T>>>,
    ) -> Result<Self, Failure> {
        let permit = api.stream_permit()?;
        let mut source = open(api.door.as_ref());
        let mut first = None;
        if may_be_refused {
            first = tokio::time::timeout(REFUSED_WITHIN, source.next()).await.ok();
            if let Some(Some(Err(refusal))) = first {
                return Err(refusal.into());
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
