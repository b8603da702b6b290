//! Client methods for the secrets of deployed agents.

use bytes::Bytes;
use quorate_types::query::Consistency;
use quorate_types::queue::ScopedName;
use quorate_types::secret::Secrets;
use reqwest::Method;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;
use crate::tasks::queues::named;

impl Client {
    /// Creates or replaces a secret. Returns once it is committed; the deployments that name it are
    /// `starting` until their replicas have the new value.
    pub async fn set_secret(&self, id: &ScopedName, value: &str) -> Result<(), ClientError> {
        let body = Bytes::copy_from_slice(value.as_bytes());
        let request = named(Method::PUT, "secrets", id, None);
        self.send_discarding(self.once(request.body("application/octet-stream", body))).await
    }

    /// Lists the secrets of a namespace, without their values.
    pub async fn secrets(
        &self,
        namespace: &str,
        consistency: Consistency,
    ) -> Result<Secrets, ClientError> {
        let request = HttpRequest::get(&["v1", "secrets"]).query("namespace", namespace);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Removes a secret. Fails with a conflict while a deployment names it.
    pub async fn remove_secret(&self, id: &ScopedName) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::DELETE, "secrets", id, None))).await
    }
}
