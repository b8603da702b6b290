//! Client methods for blobs, cluster status, policies, readiness and metrics.

mod access;
pub(crate) mod backup;
mod compaction;
mod council;
mod doctor;
pub(crate) mod events;
mod membership;
mod plugins;
mod policy_scopes;
mod rotation;
mod setup;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::agent_log::AgentLogs;
use quorate_types::http::{
    ApplyPolicy, CanaryReport, Cluster, DEADLINE_MS_MAX, Members, Policies, PolicyDecisions, Stored,
};
use quorate_types::policy_rules::RequestedRules;
use quorate_types::problem::ProblemKind;
use quorate_types::query::Consistency;
use quorate_types::replay::{FailureDecision, RecordedDecision};
use quorate_types::rollout::RolloutAction;
use quorate_types::rollout::{Limits, Plan};
use quorate_types::view::{MemberView, NodeView, PolicyView};
use quorate_types::{Digest, PolicyEpoch};
use reqwest::Method;
use serde::Serialize;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;

/// Minimum timeout of a blob transfer. A blob is fsynced on a majority of the voters.
const BLOB_TIMEOUT: Duration = Duration::from_secs(60);

const COMPONENT: &str = "application/wasm";

/// The source of a policy to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicySource {
    /// A built-in policy, by name.
    Builtin(String),
    /// A component that the cluster stores as a blob, and its display name.
    Blob(Digest, String),
    /// A component to upload, and its display name.
    Component(Bytes, String),
}

/// Options for applying a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyOptions {
    /// Apply even if a live member is not ready. That member runs the native fallback.
    pub force: bool,
    /// Apply even if the component embeds a language runtime and is slow.
    pub allow_slow: bool,
    /// The rollout plan.
    pub plan: Plan,
    /// The policy's configuration: JSON, or empty for none.
    pub config: String,
}

/// The JSON body that applies a policy.
#[derive(Serialize)]
struct ApplyBody {
    #[serde(flatten)]
    policy: ApplyPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    plugin: Option<String>,
    #[serde(skip_serializing_if = "RequestedRules::is_empty")]
    rules: RequestedRules,
}

impl ApplyBody {
    /// Encodes the body. It omits a trap limit that depends on the mode which the node chooses.
    fn encode(&self) -> Result<serde_json::Value, ClientError> {
        let mut body =
            serde_json::to_value(self).map_err(|error| ClientError::Setup(error.into()))?;

        let is_chosen = self.rules.on_error.is_some()
            || self.rules.names_trap_limit
            || self.policy.plan.limits.traps != Limits::default().traps;
        if !is_chosen
            && let Some(serde_json::Value::Object(limits)) = body.pointer_mut("/plan/limits")
        {
            limits.remove("traps");
        }
        Ok(body)
    }
}

fn apply_request(slot: &str) -> HttpRequest {
    HttpRequest::post(&["v1", "policies", slot])
        .timeout(Duration::from_millis(DEADLINE_MS_MAX))
        .retry(crate::http::retry::RetryMode::IfNotAccepted)
}

fn json_text(value: &impl Serialize) -> Result<String, ClientError> {
    serde_json::to_string(value).map_err(|error| ClientError::Setup(error.into()))
}

impl From<Plan> for PolicyOptions {
    fn from(plan: Plan) -> Self {
        Self { plan, ..Self::default() }
    }
}

impl Client {
    /// Stores a blob durably. Blobs are content-addressed, so the call is idempotent.
    ///
    /// The transfer may take a minute, or the client's timeout if that is longer. A `Busy`
    /// response, as from a full disk, is retried only for the client's timeout.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let stored = client.put_blob("content".into()).await?;
    /// assert_eq!(client.get_blob(stored.sha256).await?, "content");
    /// # Ok(()) }
    /// ```
    pub async fn put_blob(&self, content: Bytes) -> Result<Stored, ClientError> {
        self.upload(content, None, None, self.0.timeout).await
    }

    /// Like [`Self::put_blob`], and keeps the number of bytes sent so far in `sent`.
    pub async fn put_blob_counting(
        &self,
        content: Bytes,
        sent: Arc<AtomicU64>,
    ) -> Result<Stored, ClientError> {
        self.upload(content, None, Some(sent), self.0.timeout).await
    }

    /// Like [`Self::put_blob`], for one namespace, whose tokens and agents can then read the blob
    /// before any of its records refers to it. `sent` gets the number of bytes sent so far.
    pub async fn put_blob_in(
        &self,
        namespace: &str,
        content: Bytes,
        sent: Option<Arc<AtomicU64>>,
    ) -> Result<Stored, ClientError> {
        self.upload(content, Some(namespace), sent, self.0.timeout).await
    }

    pub(crate) async fn upload(
        &self,
        content: Bytes,
        namespace: Option<&str>,
        sent: Option<Arc<AtomicU64>>,
        busy_max: Duration,
    ) -> Result<Stored, ClientError> {
        let mut request = HttpRequest::new(Method::PUT, &["v1", "blobs"])
            .query_if("namespace", namespace)
            .timeout(self.0.timeout.max(BLOB_TIMEOUT));
        request.sent = sent;
        let request = request.attempt_timeout_min(BLOB_TIMEOUT / 4).busy_max(busy_max);
        self.send(request.body("application/octet-stream", content)).await
    }

    /// Fetches a blob and verifies its digest.
    pub async fn get_blob(&self, digest: Digest) -> Result<Bytes, ClientError> {
        self.download(digest, u32::MAX).await
    }

    /// Whether the cluster has a blob that this client may read. Its content is not downloaded.
    pub async fn has_blob(&self, digest: Digest) -> Result<bool, ClientError> {
        // The answer to `HEAD` has no problem details, from which the retries learn what to do.
        let request = HttpRequest::get(&["v1", "blobs", &digest.to_string()]);
        match self.send_for_headers(request).await {
            Ok(_unread) => Ok(true),
            Err(error) if error.kind() == Some(ProblemKind::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::get_blob`], but gives up once nodes have reported `outages_max` outages.
    pub(crate) async fn download(
        &self,
        digest: Digest,
        outages_max: u32,
    ) -> Result<Bytes, ClientError> {
        let request = HttpRequest::get(&["v1", "blobs", &digest.to_string()]);
        let request = request.outages_max(outages_max);
        let (content, url) =
            self.send_for_bytes(request.timeout(self.0.timeout.max(BLOB_TIMEOUT))).await?;
        if Digest::of(&content) != digest {
            return Err(ClientError::Garbled {
                url: url.to_string(),
                what: format!("the received blob does not have digest {digest}"),
            });
        }
        Ok(content)
    }

    /// Lists the members as the responding node sees them.
    pub async fn members(&self) -> Result<Vec<MemberView>, ClientError> {
        Ok(self.send::<Members>(HttpRequest::get(&["v1", "members"])).await?.members)
    }

    /// Returns the status of every reachable node.
    pub async fn cluster(&self) -> Result<Vec<NodeView>, ClientError> {
        Ok(self.send::<Cluster>(HttpRequest::get(&["v1", "cluster"])).await?.nodes)
    }

    /// Lists the slots and their policies.
    pub async fn policies(&self, consistency: Consistency) -> Result<Policies, ClientError> {
        let request = HttpRequest::get(&["v1", "policies"]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Applies a policy, and returns when it is committed and adopted or its canary has started. A
    /// repeat could open another epoch, so the request is retried only if it was not accepted.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let source = quorate_client::PolicySource::Builtin("round-robin".to_owned());
    /// client.apply_policy("balancer", source, quorate_types::rollout::Plan::default()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn apply_policy(
        &self,
        slot: &str,
        source: PolicySource,
        options: impl Into<PolicyOptions>,
    ) -> Result<PolicyView, ClientError> {
        self.apply_policy_with(slot, source, options, RequestedRules::default()).await
    }

    /// Like [`Self::apply_policy`], with a balancer's rules. If they name the error mode, the plan's
    /// limits are sent as they are, so start from
    /// [`PolicyRules::default_limits`](quorate_types::policy_rules::PolicyRules::default_limits).
    pub async fn apply_policy_with(
        &self,
        slot: &str,
        source: PolicySource,
        options: impl Into<PolicyOptions>,
        rules: impl Into<RequestedRules>,
    ) -> Result<PolicyView, ClientError> {
        let rules = rules.into();
        let PolicyOptions { force, allow_slow, plan, config } = options.into();
        let body = |builtin, digest, name| {
            let plan = plan.clone();
            let config = config.clone();
            let policy = ApplyPolicy { builtin, digest, name, force, allow_slow, plan, config };
            ApplyBody { policy, plugin: None, rules }.encode()
        };

        let request = apply_request(slot);
        let request = match source {
            PolicySource::Builtin(name) => request.json(&body(Some(name), None, None)?)?,
            PolicySource::Blob(digest, name) => {
                request.json(&body(None, Some(digest), Some(name))?)?
            }
            PolicySource::Component(content, name) => {
                let request = request.query("name", name).query("force", force);
                let plan = json_text(&body(None, None, None)?["plan"])?;
                let request = request.query("allow_slow", allow_slow).query("plan", plan);
                let request =
                    if config.is_empty() { request } else { request.query("config", &config) };
                let request = if rules.is_empty() {
                    request
                } else {
                    request.query("rules", json_text(&rules)?)
                };
                request.body(COMPONENT, content)
            }
        };
        self.send(request).await
    }

    /// Like [`Self::apply_policy_with`], for the plugin `NAME@VERSION` in the registry. The node looks
    /// it up, so this works with a token that is limited to namespaces and cannot list plugins.
    pub async fn apply_stored_policy(
        &self,
        slot: &str,
        plugin: &str,
        name: Option<&str>,
        options: impl Into<PolicyOptions>,
        rules: impl Into<RequestedRules>,
    ) -> Result<PolicyView, ClientError> {
        let rules = rules.into();
        let PolicyOptions { force, allow_slow, plan, config } = options.into();
        let name = name.map(str::to_owned);
        let policy =
            ApplyPolicy { name, force, allow_slow, plan, config, ..ApplyPolicy::default() };

        let body = ApplyBody { policy, plugin: Some(plugin.to_owned()), rules };
        self.send(apply_request(slot).json(&body.encode()?)?).await
    }

    /// Promotes, keeps or rolls back the policy version with this epoch. Idempotent.
    pub async fn control_rollout(
        &self,
        slot: &str,
        epoch: PolicyEpoch,
        action: RolloutAction,
    ) -> Result<(), ClientError> {
        let verb = match action {
            RolloutAction::Promote => "promote",
            RolloutAction::Keep => "keep",
            RolloutAction::RollBack => "rollback",
        };
        let request = HttpRequest::post(&["v1", "policies", slot, verb]).query("epoch", epoch);
        self.send_discarding(self.once(request)).await
    }

    /// Returns the call statistics of each version of a slot's policy, over all nodes.
    pub async fn canary_report(&self, slot: &str) -> Result<CanaryReport, ClientError> {
        self.send(HttpRequest::get(&["v1", "policies", slot, "trial"])).await
    }

    /// Lists up to `limit` of the responding node's latest routing decisions, oldest first.
    pub async fn decisions(
        &self,
        slot: &str,
        limit: u32,
    ) -> Result<Vec<RecordedDecision>, ClientError> {
        let request =
            HttpRequest::get(&["v1", "policies", slot, "decisions"]).query("limit", limit);
        Ok(self.send::<PolicyDecisions>(request).await?.decisions)
    }

    /// Lists up to `limit` of the responding node's latest failure policy decisions, oldest first.
    pub async fn failure_decisions(&self, limit: u32) -> Result<Vec<FailureDecision>, ClientError> {
        self.failure_decisions_in("failure", limit).await
    }

    /// Lists up to `limit` of the latest traps and other failures of a slot's policies, from all
    /// nodes. A line's `agent` is the policy's name.
    pub async fn policy_logs(&self, slot: &str, limit: u32) -> Result<AgentLogs, ClientError> {
        self.send(HttpRequest::get(&["v1", "policies", slot, "logs"]).query("limit", limit)).await
    }

    /// Succeeds if any node is ready. Otherwise, the error gives the reason.
    pub async fn ready(&self) -> Result<(), ClientError> {
        self.send_discarding(HttpRequest::get(&["readyz"])).await
    }

    /// Returns the responding node's metrics in the Prometheus text format.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let (bytes, url) = self.send_for_bytes(HttpRequest::get(&["metrics"])).await?;
        String::from_utf8(bytes.into())
            .map_err(|error| ClientError::Garbled { url: url.to_string(), what: error.to_string() })
    }
}
