//! Client methods for policy slots that serve only a namespace or a capability.
//!
//! [`PolicySlotName`](quorate_types::policy_slot::PolicySlotName) builds the name of such a slot,
//! which every method that takes a slot accepts.

use quorate_types::http::DetailedDecisions;
use quorate_types::replay::{DetailedDecision, FailureDecision};
use reqwest::Method;
use serde::Deserialize;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

impl Client {
    /// Removes a scoped slot with its history, so that the next wider slot serves its work.
    /// Succeeds if the slot does not exist.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// client.remove_policy("balancer/capability=llm").await?;
    /// # Ok(()) }
    /// ```
    pub async fn remove_policy(&self, slot: &str) -> Result<(), ClientError> {
        let request = HttpRequest::new(Method::DELETE, &["v1", "policies", slot]);
        self.send_discarding(self.once(request)).await
    }

    /// Like [`Self::decisions`], with the keys, labels and metrics behind each decision.
    pub async fn detailed_decisions(
        &self,
        slot: &str,
        limit: u32,
    ) -> Result<Vec<DetailedDecision>, ClientError> {
        Ok(self.send::<DetailedDecisions>(decisions_request(slot, limit)).await?.decisions)
    }

    /// Like [`Self::failure_decisions`], for any slot that holds a failure policy.
    pub async fn failure_decisions_in(
        &self,
        slot: &str,
        limit: u32,
    ) -> Result<Vec<FailureDecision>, ClientError> {
        #[derive(Deserialize)]
        struct Listed {
            decisions: Vec<FailureDecision>,
        }

        Ok(self.send::<Listed>(decisions_request(slot, limit)).await?.decisions)
    }
}

fn decisions_request(slot: &str, limit: u32) -> HttpRequest {
    HttpRequest::get(&["v1", "policies", slot, "decisions"]).query("limit", limit)
}
