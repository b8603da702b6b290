//! Blobs, members, groups, policies, and whether a node serves.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::door::{Consistency, Steer};
use quorate_types::http::{
    ApplyPolicy, Cluster, DEADLINE_MS_MAX, Decisions, Members, Policies, Stored, Trial,
};
use quorate_types::replay::Recorded;
use quorate_types::rollout::Plan;
use quorate_types::view::{MemberView, NodeView, PolicyView};
use quorate_types::{Digest, PolicyEpoch};
use reqwest::Method;

use crate::ask::Ask;
use crate::client::Client;
use crate::error::ClientError;
use crate::tasks::consistency_name;

/// Blobs are fsynced on two nodes.
const HEAVY: Duration = Duration::from_secs(60);

const COMPONENT: &str = "application/wasm";

/// A policy to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicySource {
    /// One that ships with the node.
    Builtin(String),
    /// A component that the cluster holds as a blob, and what to call it.
    Blob(Digest, String),
    /// A component, and what to call it.
    Component(Bytes, String),
}

/// How it is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyTerms {
    /// Although a live member is not ready, which then runs the native fallback.
    pub force: bool,
    /// Although it carries a language's engine and is slow.
    pub allow_slow: bool,
    /// Its way into the slot.
    pub plan: Plan,
    /// What it is opened with: JSON, empty for none.
    pub config: String,
}

impl From<Plan> for PolicyTerms {
    fn from(plan: Plan) -> Self {
        Self { plan, ..Self::default() }
    }
}

impl Client {
    /// Stores a blob durably; its name is its content, so that a repeat does nothing new.
    ///
    /// The transfer may take a minute, or the client's timeout where that is longer. Nodes that
    /// refuse it as `Busy`, as with a full disk, are asked again for the timeout alone.
    pub async fn put_blob(&self, content: Bytes) -> Result<Stored, ClientError> {
        let ask = Ask::new(Method::PUT, &["v1", "blobs"]).timeout(self.0.timeout.max(HEAVY));
        let ask = ask.try_min(HEAVY / 4).busy_max(self.0.timeout);
        self.ask(ask.body("application/octet-stream", content)).await
    }

    /// A blob, checked against its name.
    pub async fn get_blob(&self, digest: Digest) -> Result<Bytes, ClientError> {
        let ask = Ask::get(&["v1", "blobs", &digest.to_string()]);
        let (content, url) = self.ask_bytes(ask.timeout(self.0.timeout.max(HEAVY))).await?;
        if Digest::of(&content) != digest {
            return Err(ClientError::Garbled {
                url: url.to_string(),
                what: format!("the blob that came is not {digest}"),
            });
        }
        Ok(content)
    }

    /// Members, as the answering node sees them.
    pub async fn members(&self) -> Result<Vec<MemberView>, ClientError> {
        Ok(self.ask::<Members>(Ask::get(&["v1", "members"])).await?.members)
    }

    /// Groups of every reachable node.
    pub async fn cluster(&self) -> Result<Vec<NodeView>, ClientError> {
        Ok(self.ask::<Cluster>(Ask::get(&["v1", "cluster"])).await?.nodes)
    }

    /// Slots and what is in them.
    pub async fn policies(&self, consistency: Consistency) -> Result<Policies, ClientError> {
        let ask = Ask::get(&["v1", "policies"]);
        self.ask(ask.query("consistency", consistency_name(consistency))).await
    }

    /// Applies a policy; returns when it is committed and adopted, or on trial. Applied again, the same policy
    /// may open another epoch, so this is repeated only if it was surely not taken.
    pub async fn apply_policy(
        &self,
        slot: &str,
        source: PolicySource,
        terms: impl Into<PolicyTerms>,
    ) -> Result<PolicyView, ClientError> {
        let PolicyTerms { force, allow_slow, plan, config } = terms.into();
        let ask = Ask::post(&["v1", "policies", slot])
            .timeout(Duration::from_millis(DEADLINE_MS_MAX))
            .repeat(crate::ask::Repeat::IfNotTaken);
        let way = serde_json::to_string(&plan).map_err(|error| ClientError::Setup(error.into()))?;
        let named = |builtin, digest, name| ApplyPolicy {
            builtin,
            digest,
            name,
            force,
            allow_slow,
            plan: plan.clone(),
            config: config.clone(),
        };
        let ask = match source {
            PolicySource::Builtin(name) => ask.json(&named(Some(name), None, None))?,
            PolicySource::Blob(digest, name) => ask.json(&named(None, Some(digest), Some(name)))?,
            PolicySource::Component(content, name) => {
                let ask = ask.query("name", name).query("force", force);
                let ask = ask.query("allow_slow", allow_slow).query("plan", way);
                // Older nodes do not know of any.
                let ask = if config.is_empty() { ask } else { ask.query("config", &config) };
                ask.body(COMPONENT, content)
            }
        };
        self.ask(ask).await
    }

    /// Sends a version of a slot's policy further or back. Said again it means the same one.
    pub async fn steer_policy(
        &self,
        slot: &str,
        epoch: PolicyEpoch,
        steer: Steer,
    ) -> Result<(), ClientError> {
        let word = match steer {
            Steer::Promote => "promote",
            Steer::Keep => "keep",
            Steer::RollBack => "rollback",
        };
        self.ask_done(Ask::post(&["v1", "policies", slot, word]).query("epoch", epoch)).await
    }

    /// How the calls of each version of a slot's policy went, over all nodes.
    pub async fn policy_trial(&self, slot: &str) -> Result<Trial, ClientError> {
        self.ask(Ask::get(&["v1", "policies", slot, "trial"])).await
    }

    /// The newest decisions that the answering node took, as many at most and the oldest of them first.
    pub async fn decisions(&self, slot: &str, most: u32) -> Result<Vec<Recorded>, ClientError> {
        let ask = Ask::get(&["v1", "policies", slot, "decisions"]).query("limit", most);
        Ok(self.ask::<Decisions>(ask).await?.decisions)
    }

    /// Whether some node is ready; the problem says why not.
    pub async fn ready(&self) -> Result<(), ClientError> {
        self.ask_done(Ask::get(&["readyz"])).await
    }

    /// Metrics of the answering node, Prometheus text format.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let (bytes, url) = self.ask_bytes(Ask::get(&["metrics"])).await?;
        String::from_utf8(bytes.into())
            .map_err(|error| ClientError::Garbled { url: url.to_string(), what: error.to_string() })
    }
}
