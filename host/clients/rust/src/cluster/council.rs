//! Client methods for the BFT council: proposals, decisions, proofs and reconfiguration.

use bytes::Bytes;
use quorate_types::council::{CouncilStatus, Decided, Decisions, Proposal, ReconfigureRequest};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

impl Client {
    /// Submits a proposal and waits for its decision. A proposal with a key is decided once, and
    /// the same topic and key with another value is a `Conflict`. An empty key gets a random one.
    pub async fn decide(&self, proposal: &Proposal) -> Result<Decided, ClientError> {
        let mut proposal = proposal.clone();
        if proposal.key.is_empty() {
            proposal.key = self.new_idempotency_key();
        }
        self.send(HttpRequest::post(&["v1", "decisions"]).json(&proposal)?).await
    }

    /// Lists decisions above a height, optionally of one topic. Waits up to `wait_ms` for one.
    pub async fn council_decisions(
        &self,
        after: u64,
        topic: Option<&str>,
        limit: u32,
        wait_ms: u64,
    ) -> Result<Decisions, ClientError> {
        let request =
            HttpRequest::get(&["v1", "decisions"]).query("after", after).query("limit", limit);
        let request = request.query("wait_ms", wait_ms);
        self.send(topic.into_iter().fold(request, |request, topic| request.query("topic", topic)))
            .await
    }

    /// Fetches the decision at a height with its certificate, in CBOR.
    pub async fn decision_proof(&self, height: u64) -> Result<Bytes, ClientError> {
        let height = height.to_string();
        Ok(self.send_for_bytes(HttpRequest::get(&["v1", "decisions", &height])).await?.0)
    }

    /// Fetches the decisions that reconfigured the council, as a CBOR sequence.
    pub async fn council_chain(&self) -> Result<Bytes, ClientError> {
        Ok(self.send_for_bytes(HttpRequest::get(&["v1", "council", "chain"])).await?.0)
    }

    /// Returns the council's status as the responding node sees it.
    pub async fn council(&self) -> Result<CouncilStatus, ClientError> {
        self.send(HttpRequest::get(&["v1", "council"])).await
    }

    /// Reconfigures the council and returns its new status.
    pub async fn reconfigure_council(
        &self,
        change: &ReconfigureRequest,
    ) -> Result<CouncilStatus, ClientError> {
        self.send(HttpRequest::post(&["v1", "council", "members"]).json(change)?).await
    }
}
