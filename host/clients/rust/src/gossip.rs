//! Client methods for gossip keys, which every node serves from its own memory without a quorum.

use quorate_types::ErrorCode;
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten};
use quorate_types::http::{GossipBatch, GossipOutcome, GossipOutcomes};
use quorate_types::kv::check_key;
use quorate_types::problem::Problem;
use reqwest::Method;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::reconnect::ReconnectingReader;
use crate::http::retry::HttpRequest;

/// The changes of gossip keys at one node. Gossip keys have no history, so a lost connection ends
/// the stream with [`ClientError::Gap`].
#[derive(Debug)]
pub struct GossipStream {
    reader: ReconnectingReader,
    ended: bool,
}

impl Client {
    /// Puts or deletes a gossip key at one node, which spreads the write to the others.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::gossip::GossipWrite;
    /// let mut write = GossipWrite::put("status/indexer", "busy");
    /// if let Some(read) = client.gossip_get("default", "status/indexer").await? {
    ///     write = write.replacing(read.clock);
    /// }
    /// client.gossip_write("default", &write).await?;
    /// # Ok(()) }
    /// ```
    pub async fn gossip_write(
        &self,
        namespace: &str,
        write: &GossipWrite,
    ) -> Result<GossipWritten, ClientError> {
        write.check().map_err(Problem::from)?;
        let method = if write.delete { Method::DELETE } else { Method::PUT };
        let mut request = HttpRequest::new(method, &["v1", "gossip", &write.key])
            .query("namespace", namespace)
            .query_if("clock", write.clock.as_ref())
            .query_if("lww", write.lww.then_some(true))
            .query_if("ttl_ms", write.ttl_ms);
        if let Some(value) = &write.value {
            request = request.body("application/octet-stream", value.0.clone());
        }
        self.send(self.once(request)).await
    }

    /// Applies up to 1,024 independent writes in order, and returns the result of each.
    pub async fn gossip_batch(
        &self,
        namespace: &str,
        writes: Vec<GossipWrite>,
    ) -> Result<Vec<GossipOutcome>, ClientError> {
        let request = HttpRequest::post(&["v1", "gossip:batch"]).query("namespace", namespace);
        let request = self.once(request.json(&GossipBatch { writes })?);
        Ok(self.send::<GossipOutcomes>(request).await?.results)
    }

    /// Reads a gossip key with all its siblings, or returns `None` if the node holds no value.
    pub async fn gossip_get(
        &self,
        namespace: &str,
        key: &str,
    ) -> Result<Option<GossipEntry>, ClientError> {
        check_key(key).map_err(Problem::from)?;
        let request = HttpRequest::get(&["v1", "gossip", key]).query("namespace", namespace);
        match self.send(request).await {
            // A missing route has the same kind, but says nothing of the key.
            Err(error) if error.code() == Some(ErrorCode::NotFound) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Lists up to `limit` gossip keys under a prefix, after the cursor of the previous page.
    pub async fn gossip_list(
        &self,
        namespace: &str,
        prefix: &str,
        cursor: Option<&str>,
        limit: u32,
    ) -> Result<GossipPage, ClientError> {
        let request = HttpRequest::get(&["v1", "gossip"]).query("namespace", namespace);
        self.send(request.query("prefix", prefix).query_if("cursor", cursor).query("limit", limit))
            .await
    }

    /// Streams the state of each gossip key under a prefix when it changes, after that of all
    /// existing keys if `initial`. An entry without values is a deleted or expired key.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let mut changes = client.gossip_watch("default", "status/", true).await?;
    /// while let Some(entry) = changes.next().await {
    ///     println!("{} changed", entry?.key);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn gossip_watch(
        &self,
        namespace: &str,
        prefix: &str,
        initial: bool,
    ) -> Result<GossipStream, ClientError> {
        let request = HttpRequest::get(&["v1", "gossip:watch"]).query("namespace", namespace);
        let request = request.query("prefix", prefix).query("initial", initial).streaming();
        Ok(GossipStream { reader: ReconnectingReader::open(self, request).await?, ended: false })
    }
}

impl GossipStream {
    /// The next changed key. An error is always the last item.
    pub async fn next(&mut self) -> Option<Result<GossipEntry, ClientError>> {
        if self.ended {
            return None;
        }
        let entry = self.reader.next(|| None).await.and_then(|frame| self.reader.json(&frame));
        self.ended = entry.is_err();
        Some(entry)
    }
}
