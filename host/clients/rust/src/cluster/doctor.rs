//! Client methods for the diagnosis that `quorate doctor` prints.

use quorate_types::doctor::Diagnosis;
use quorate_types::http::BlobStatus;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

impl Client {
    /// Examines the cluster. This needs no quorum, and changes nothing.
    pub async fn diagnosis(&self) -> Result<Diagnosis, ClientError> {
        self.diagnose(false).await
    }

    /// Like [`Self::diagnosis`], but does not wait for passing faults to end, and finds no lagging
    /// member.
    pub async fn quick_diagnosis(&self) -> Result<Diagnosis, ClientError> {
        self.diagnose(true).await
    }

    /// Reports how many blobs each reachable server lacks. This needs no quorum.
    pub async fn blob_status(&self) -> Result<BlobStatus, ClientError> {
        self.send(HttpRequest::get(&["v1", "cluster", "blobs"])).await
    }

    async fn diagnose(&self, quick: bool) -> Result<Diagnosis, ClientError> {
        self.send(HttpRequest::get(&["v1", "cluster", "diagnosis"]).query("quick", quick)).await
    }
}
