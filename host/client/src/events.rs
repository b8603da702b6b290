//! The cluster's event stream, delivered in log order and resumed on any node without gaps.

use quorate_types::EventKind;

use crate::client::Client;
use crate::error::ClientError;
use crate::reconnect::ReconnectingReader;
use crate::retry::HttpRequest;

/// An event with its revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEvent {
    /// An opaque position, from which [`Client::events`] can resume.
    pub revision: String,
    /// The event.
    pub kind: EventKind,
}

/// An ordered stream of events that reconnects and resumes after the last delivered event. If it
/// cannot resume, it reports [`ClientError::Gap`] or a problem of kind `Compacted`.
#[derive(Debug)]
pub struct EventStream {
    reader: ReconnectingReader,
    after: Option<String>,
    ended: bool,
}

impl Client {
    /// Streams events after a revision, or from now on. The stream is connected when this returns,
    /// so it sees every later event.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let mut events = client.events(None).await?;
    /// while let Some(event) = events.next().await {
    ///     println!("{:?}", event?.kind);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn events(&self, after: Option<String>) -> Result<EventStream, ClientError> {
        let request = match &after {
            Some(after) => events_after(after),
            None => events(),
        };
        let reader = ReconnectingReader::open(self, request).await?;
        Ok(EventStream { reader, after, ended: false })
    }
}

impl EventStream {
    /// The revision of the last event, from which a new stream can resume.
    pub fn revision(&self) -> Option<&str> {
        self.after.as_deref()
    }

    /// The next event. An error is always the last item.
    pub async fn next(&mut self) -> Option<Result<StreamEvent, ClientError>> {
        if self.ended {
            return None;
        }
        let next = self.advance().await;
        self.ended = next.is_err();
        Some(next)
    }

    async fn advance(&mut self) -> Result<StreamEvent, ClientError> {
        let after = self.after.as_deref();
        let frame = self.reader.next(|| after.map(events_after)).await?;
        let kind = self.reader.json(&frame)?;
        self.after = Some(frame.id.clone());
        Ok(StreamEvent { revision: frame.id, kind })
    }
}

fn events() -> HttpRequest {
    HttpRequest::get(&["v1", "events"]).streaming()
}

fn events_after(revision: &str) -> HttpRequest {
    events().header("last-event-id", revision)
}
