//! Erases deleted data from the cluster's disks.

use std::time::Duration;

use quorate_types::compaction::Compaction;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

/// A compaction reads the whole archive, and waits for running backups.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

impl Client {
    /// Erases the data that was deleted before this call from every node that can be reached.
    /// Check [`Compaction::complete`] in the result. A compaction can be dropped and repeated.
    pub async fn compact(&self) -> Result<Compaction, ClientError> {
        let request = HttpRequest::post(&["v1", "cluster", "compact"]).streaming();
        self.send(request.timeout(COMPACTION_TIMEOUT).rounds_max(2)).await
    }
}
