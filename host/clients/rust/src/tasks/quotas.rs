//! Client methods for quotas.

use quorate_types::query::Consistency;
use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaList, QuotaView};
use reqwest::Method;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;
use crate::tasks::queues::named;

impl Client {
    /// Creates or replaces a quota. It also applies to the tasks that are already waiting.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate_types::queue::ScopedName;
    /// use quorate_types::quota::Quota;
    /// let mut quota = Quota::default();
    /// (quota.queue, quota.rate) = (Some("embed".into()), Some("20/s".parse()?));
    /// client.set_quota(&ScopedName::new("default", "openai"), &quota).await?;
    /// # Ok(()) }
    /// ```
    pub async fn set_quota(&self, id: &ScopedName, quota: &Quota) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::PUT, "quotas", id, None).json(quota)?)).await
    }

    /// Lists a namespace's quotas with their usage.
    pub async fn quotas(
        &self,
        namespace: &str,
        consistency: Consistency,
    ) -> Result<QuotaList, ClientError> {
        let request = HttpRequest::get(&["v1", "quotas"]).query("namespace", namespace);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads a quota.
    pub async fn quota(
        &self,
        id: &ScopedName,
        consistency: Consistency,
    ) -> Result<QuotaView, ClientError> {
        let request = named(Method::GET, "quotas", id, None);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Removes a quota. Succeeds if it does not exist.
    pub async fn remove_quota(&self, id: &ScopedName) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::DELETE, "quotas", id, None))).await
    }
}
