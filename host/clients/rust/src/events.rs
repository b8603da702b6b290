//! The cluster's event stream, delivered in log order and resumed on any node without gaps.

use quorate_types::EventKind;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::reconnect::ReconnectingReader;
use crate::http::retry::HttpRequest;

/// An event with its revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEvent {
    /// An opaque position, from which [`Client::events`] can resume.
    pub revision: String,
    /// The event.
    pub kind: EventKind,
}

/// An ordered stream of events that reconnects and resumes after the last delivered event. If it
/// cannot resume, it reports [`ClientError::Gap`] or a problem of kind `Compacted`. A reader that
/// falls too far behind gets a problem of kind `Full`.
#[derive(Debug)]
pub struct EventStream {
    reader: ReconnectingReader,
    namespace: Option<String>,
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
        self.open_events(None, after).await
    }

    /// Like [`Self::events`], without the events of other namespaces.
    pub async fn events_in(
        &self,
        namespace: &str,
        after: Option<String>,
    ) -> Result<EventStream, ClientError> {
        self.open_events(Some(namespace.to_owned()), after).await
    }

    async fn open_events(
        &self,
        namespace: Option<String>,
        after: Option<String>,
    ) -> Result<EventStream, ClientError> {
        let request = request(namespace.as_deref(), after.as_deref());
        let reader = ReconnectingReader::open(self, request).await?;
        Ok(EventStream { reader, namespace, after, ended: false })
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
        let (namespace, after) = (self.namespace.as_deref(), self.after.as_deref());
        let frame = self.reader.next(|| after.is_some().then(|| request(namespace, after))).await?;
        let kind = self.reader.json(&frame)?;
        self.after = Some(frame.id.clone());
        Ok(StreamEvent { revision: frame.id, kind })
    }
}

fn request(namespace: Option<&str>, after: Option<&str>) -> HttpRequest {
    let request = HttpRequest::get(&["v1", "events"]).streaming().query_if("namespace", namespace);
    after.into_iter().fold(request, |request, revision| request.header("last-event-id", revision))
}
