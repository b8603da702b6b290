//! The failures, partitions and promotions that a node observes. A node serves them without a quorum.

use quorate_types::health::ClusterEvent;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::reconnect::ReconnectingReader;
use crate::http::retry::HttpRequest;

/// One node's cluster events. After a lost connection, the stream resumes on any node, with that
/// node's view of the cluster.
#[derive(Debug)]
pub struct ClusterEventStream {
    reader: ReconnectingReader,
    after: Option<u64>,
    ended: bool,
}

impl Client {
    /// Streams the events after this id, or the node's retained history and then new events.
    /// `Some(u64::MAX)` skips the history.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let mut events = client.cluster_events(None).await?;
    /// while let Some(event) = events.next().await {
    ///     println!("{}", event?.kind);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn cluster_events(
        &self,
        after: Option<u64>,
    ) -> Result<ClusterEventStream, ClientError> {
        let reader = ReconnectingReader::open(self, request(after)).await?;
        Ok(ClusterEventStream { reader, after, ended: false })
    }
}

impl ClusterEventStream {
    /// The next event. An error is always the last item.
    pub async fn next(&mut self) -> Option<Result<ClusterEvent, ClientError>> {
        if self.ended {
            return None;
        }
        let after = self.after;
        let frame = self.reader.next(|| Some(request(after))).await;
        let event = frame.and_then(|frame| self.reader.json::<ClusterEvent>(&frame));
        match &event {
            Ok(event) => self.after = Some(event.id),
            Err(_error) => self.ended = true,
        }
        Some(event)
    }
}

fn request(after: Option<u64>) -> HttpRequest {
    let after = after.map(|id| if id == u64::MAX { "now".to_owned() } else { id.to_string() });
    HttpRequest::get(&["v1", "cluster", "events"]).streaming().query_if("after", after)
}
