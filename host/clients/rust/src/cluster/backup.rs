//! Streaming download of a cluster backup.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::Time;
use reqwest::{Method, Response};
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

/// Timeout for one chunk. The node may serialise a group's whole state between two chunks.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// The chunks of a backup file, in order. After an error the file is incomplete. Otherwise, reading
/// the file verifies that it is complete.
pub struct BackupStream {
    response: Response,
    url: String,
}

impl fmt::Debug for BackupStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupStream").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Client {
    /// Starts a backup of the cluster's state at the time this returns. With `blobs`, the backup
    /// includes the blobs that records refer to.
    pub async fn backup(&self, blobs: bool) -> Result<BackupStream, ClientError> {
        let request = HttpRequest::get(&["v1", "cluster", "backup"]).query("blobs", blobs);
        let opened = self.send_for_headers(request).await?;
        Ok(BackupStream { response: opened.response, url: opened.url.to_string() })
    }

    /// Tells the cluster that a complete backup, which was started at `taken`, is verified and
    /// stored. Servers report that time as `quorate_last_backup_timestamp_seconds`.
    pub async fn record_backup(&self, taken: Time) -> Result<(), ClientError> {
        let request = HttpRequest::new(Method::PUT, &["v1", "cluster", "backup", "last"]);
        self.send_discarding(self.once(request.json(&json!({ "taken": taken }))?)).await
    }
}

impl BackupStream {
    /// The next chunk, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        match tokio::time::timeout(CHUNK_TIMEOUT, self.response.chunk()).await {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(source)) => Err(ClientError::Unreachable { url: self.url.clone(), source }),
            Err(_elapsed) => {
                Err(ClientError::Timeout { url: self.url.clone(), after: CHUNK_TIMEOUT })
            }
        }
    }
}
