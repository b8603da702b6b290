//! Streaming download of a cluster backup.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use reqwest::Response;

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
