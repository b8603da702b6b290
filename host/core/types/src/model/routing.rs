//! The inputs of routing: what agents say about themselves, and what senders say about their work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::{Requirements, VersionTie};
use crate::deployment::SourceVersion;
use crate::error::{RequestError, check_size};
use crate::id::Digest;
use crate::limits::LABELS_MAX;
use crate::member::{LABEL_VALUE_BYTES_MAX, Labels, check_label_within};
use crate::run::RunRules;
use crate::run::check_version;
use crate::text::printable;

/// The task label that holds the routing key.
pub const LABEL_ROUTING_KEY: &str = "quorate.routing-key";
/// The task label that holds the cost, as a decimal number.
pub const LABEL_COST: &str = "quorate.cost";

/// The highest weight of an agent.
pub const WEIGHT_MAX: u32 = 1_000_000;
/// The most metrics in one report. With the longest names, a report still fits a gossip record.
pub const METRICS_MAX: usize = 16;
/// The longest name of a metric, bytes.
pub const METRIC_NAME_BYTES_MAX: usize = 48;
/// The age at which a report is stale. Workers report about every second.
pub const METRICS_TTL: Duration = Duration::from_secs(10);
/// The part of an input that a policy can have hashed, bytes.
pub const PREFIX_BYTES_MAX: usize = 256 << 10;

/// The longest value of an agent's label, bytes. That is enough for a list of about 30 models.
pub const AGENT_LABEL_VALUE_BYTES_MAX: usize = 1024;
/// The names and values of all labels of one agent, bytes. Every node and policy holds a copy, so
/// this is little more than the 6 KiB that short values can reach.
pub const AGENT_LABELS_BYTES_MAX: usize = 8 << 10;

/// The longest message of a rejection, bytes.
const REJECTION_BYTES_MAX: usize = 512;
/// The longest name and value of a call's label, bytes. Tasks have the same limits.
const WORK_LABEL_BYTES_MAX: (usize, usize) = (128, 256);

/// The number by which policies know a routing key.
pub fn hash_key(key: &str) -> u64 {
    let Digest([a, b, c, d, e, f, g, h, ..]) = Digest::of(key.as_bytes());
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// The parts of an agent's registration that only routing reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct AgentProfile {
    /// The agent's labels, which policies see.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// The agent's share of work under weighted policies; 1 if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = WEIGHT_MAX))]
    pub weight: Option<u32>,
    /// Whether the agent takes the requests to `/v1/http/CAPABILITY`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// The version of the agent's code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The capabilities whose tasks pause on failure, even before they have begun a step.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pausing: BTreeSet<String>,
    /// The capabilities whose runs never pause on failure. An agent that has this field, even an
    /// empty one, checks its replays for divergence. Requires feature level 28.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing: Option<BTreeSet<String>>,
    /// Whether the agent reads a large request's body from `GET /v1/calls/{id}/body`, so that it
    /// needs no blob.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub streamed_bodies: bool,
    /// For a replica of a deployment from source, the versions that it serves, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
    pub sources: Vec<SourceVersion>,
}

impl AgentProfile {
    /// Creates a profile from its fields.
    pub const fn new(labels: Labels, weight: Option<u32>, passthrough: bool) -> Self {
        Self {
            labels,
            weight,
            passthrough,
            version: None,
            pausing: BTreeSet::new(),
            failing: None,
            streamed_bodies: false,
            sources: Vec::new(),
        }
    }

    /// Creates the profile of a replica that serves these versions, newest first.
    pub fn of_sources(sources: Vec<SourceVersion>) -> Self {
        Self {
            version: sources.first().map(|newest| newest.name.clone()),
            pausing: sources.first().map(|newest| newest.pausing.clone()).unwrap_or_default(),
            failing: sources.first().and_then(|newest| newest.failing.clone()),
            sources,
            ..Self::default()
        }
    }

    /// Describes a plugin of this version. The host replays it, so its runs have the safe defaults.
    pub fn set_plugin_version(&mut self, version: String) {
        self.version = Some(version);
        self.failing = Some(BTreeSet::new());
    }

    /// The rules of the handler that runs a task with these capabilities and this tie at this agent.
    pub fn handler(&self, capabilities: &[String], tie: Option<&VersionTie>) -> RunRules<'_> {
        let (version, pausing, failing) =
            match SourceVersion::choose_for_run(&self.sources, capabilities, tie) {
                Some(source) => (Some(source.name.as_str()), &source.pausing, &source.failing),
                None => (self.version.as_deref(), &self.pausing, &self.failing),
            };
        let is_among = |names: &BTreeSet<String>| capabilities.iter().any(|it| names.contains(it));

        RunRules {
            version,
            always_pauses: is_among(pausing),
            never_pauses: failing.as_ref().is_some_and(is_among),
            checks_replay: failing.is_some(),
        }
    }

    /// Whether the handler at this agent is safe for a run with these requirements.
    pub fn can_replay(&self, wanted: &Requirements) -> bool {
        !wanted.checks_replay
            || self.handler(wanted.capabilities.names(), wanted.tie.as_deref()).checks_replay
    }

    /// Whether the agent runs this version, as its only one or as one of its sources.
    pub fn has_version(&self, version: &str) -> bool {
        self.version.as_deref() == Some(version) || self.sources.iter().any(|it| it.name == version)
    }

    /// Whether the profile has a version, or says which capabilities pause.
    pub fn describes_runs(&self) -> bool {
        self.version.is_some()
            || !self.pausing.is_empty()
            || self.failing.is_some()
            || !self.sources.is_empty()
    }

    /// Whether the profile or one of its sources has `failing`.
    pub fn checks_replay(&self) -> bool {
        self.failing.is_some() || self.sources.iter().any(|source| source.failing.is_some())
    }

    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Validates the labels, the weight and the version. Fails with `Invalid`.
    pub fn check(&self) -> Result<(), RequestError> {
        self.check_weight_and_version()?;
        check_agent_labels(&self.labels)
    }

    /// Like [`Self::check`], with a node's limit on the labels. The ledger replays old logs with it.
    pub fn check_with_short_labels(&self) -> Result<(), RequestError> {
        self.check_weight_and_version()?;
        check_labels_within(&self.labels, LABEL_VALUE_BYTES_MAX)
    }

    fn check_weight_and_version(&self) -> Result<(), RequestError> {
        if let Some(weight) = self.weight.filter(|weight| *weight > WEIGHT_MAX) {
            let reason = format!("weight is {weight}; it must be from 0 to {WEIGHT_MAX}");
            return Err(RequestError::Invalid(reason));
        }
        self.version.as_deref().map_or(Ok(()), check_version)
    }
}

/// Validates an agent's labels, which have the form of a node's with longer values. Fails with
/// `Invalid`.
pub fn check_agent_labels(labels: &Labels) -> Result<(), RequestError> {
    check_labels_within(labels, AGENT_LABEL_VALUE_BYTES_MAX)?;

    let bytes: usize = labels.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > AGENT_LABELS_BYTES_MAX {
        let reason =
            format!("the labels have {bytes} bytes in all; the limit is {AGENT_LABELS_BYTES_MAX}");
        return Err(RequestError::Invalid(reason));
    }
    Ok(())
}

/// Whether one of an agent's labels has a value that is too long for a node's label.
pub fn has_long_label(labels: &Labels) -> bool {
    labels.values().any(|value| value.len() > LABEL_VALUE_BYTES_MAX)
}

fn check_labels_within(labels: &Labels, value_bytes_max: usize) -> Result<(), RequestError> {
    check_label_count(labels)?;
    let checked = labels
        .iter()
        .try_for_each(|(name, value)| check_label_within(name, value, value_bytes_max));
    checked.map_err(RequestError::Invalid)
}

fn check_label_count(labels: &Labels) -> Result<(), RequestError> {
    if labels.len() <= LABELS_MAX {
        return Ok(());
    }
    let count = labels.len();
    Err(RequestError::Invalid(format!("too many labels: {count}; the limit is {LABELS_MAX}")))
}

/// The labels and the cost of a call, which only the policy reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CallHints {
    /// Free-form labels.
    pub labels: Labels,
    /// The caller's estimate of the effort, in a unit of its choice.
    pub cost: Option<u32>,
    /// The name of the caller's token. Only the node that has checked the token sets it.
    #[serde(skip)]
    pub caller: Option<String>,
}

impl CallHints {
    /// Returns `None` if there are no hints.
    pub fn of(labels: Labels, cost: Option<u32>) -> Option<Box<Self>> {
        (!labels.is_empty() || cost.is_some())
            .then(|| Box::new(Self { labels, cost, caller: None }))
    }

    /// Validates the labels. Fails with `Invalid` or `TooLarge`.
    pub fn check(&self) -> Result<(), RequestError> {
        let (name_max, value_max) = WORK_LABEL_BYTES_MAX;
        check_label_count(&self.labels)?;
        self.labels.iter().try_for_each(|(name, value)| {
            if name.is_empty() {
                return Err(RequestError::Invalid("a label must not be empty".to_owned()));
            }
            check_size("a label", name.len(), name_max)?;
            check_size(&format!("label `{name}`"), value.len(), value_max)
        })
    }
}

/// A policy's answer to a call that it sends to no agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// An HTTP status from 400 to 599.
    pub status: u16,
    /// One line of text for the caller. It may quote the request, so it is never logged.
    pub message: String,
    /// The delay to suggest to the caller, milliseconds.
    pub retry_after_ms: Option<u32>,
}

impl Rejection {
    /// Cuts the message to its limit, and replaces its control characters.
    pub fn new(status: u16, message: &str, retry_after_ms: Option<u32>) -> Self {
        let start = &message[..message.floor_char_boundary(REJECTION_BYTES_MAX)];
        Self { status, message: printable(start), retry_after_ms }
    }
}

/// For callers whose protocol has no status. Clients repeat only the first two errors.
impl From<Rejection> for RequestError {
    fn from(Rejection { status, message, retry_after_ms }: Rejection) -> Self {
        let reason = format!("the policy rejected the call with status {status}: {message}");
        match status {
            429 => Self::Busy {
                what: format!("the policy's allowance ({message})"),
                retry_after_ms: retry_after_ms.unwrap_or(1_000).into(),
            },
            503 => Self::Unavailable(reason),
            _final => Self::Denied(reason),
        }
    }
}

/// A metric's value. In JSON, a value that is not finite is `null`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "Option<f64>", into = "Option<f64>")]
pub struct MetricValue(Option<f64>);

// The value is never NaN.
impl Eq for MetricValue {}

impl MetricValue {
    /// The value, or `None` if it is not finite.
    pub const fn get(self) -> Option<f64> {
        self.0
    }
}

impl From<f64> for MetricValue {
    fn from(value: f64) -> Self {
        Self(value.is_finite().then_some(value))
    }
}

impl From<Option<f64>> for MetricValue {
    fn from(value: Option<f64>) -> Self {
        value.map_or(Self(None), Self::from)
    }
}

impl From<MetricValue> for Option<f64> {
    fn from(value: MetricValue) -> Self {
        value.0
    }
}

/// An agent's metrics, by name.
pub type Metrics = BTreeMap<String, MetricValue>;

/// Validates the number and the names of metrics. Fails with `Invalid`.
pub fn check_metrics(metrics: &Metrics) -> Result<(), RequestError> {
    if metrics.len() > METRICS_MAX {
        let reason = format!("too many metrics: {}; the limit is {METRICS_MAX}", metrics.len());
        return Err(RequestError::Invalid(reason));
    }
    metrics.keys().try_for_each(|name| check_metric_name(name))
}

/// Validates a metric's name. Fails with `Invalid`.
pub fn check_metric_name(name: &str) -> Result<(), RequestError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.:/-".contains(&byte);
    if (1..=METRIC_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(RequestError::Invalid(format!(
        "invalid metric name {name:?}; use 1 to {METRIC_NAME_BYTES_MAX} letters, digits, `_`, \
         `.`, `:`, `/` and `-`"
    )))
}

/// An agent's latest metrics, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetricReport {
    /// The values.
    pub values: Metrics,
    /// The node's monotonic time at the report, milliseconds.
    pub at_ms: u64,
    /// Whether the report is older than 10 seconds.
    pub stale: bool,
}

/// The facts about an agent that last as long as its registration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointIdentity {
    /// A hash of the namespace and the name, equal on all nodes and across restarts.
    pub id: u64,
    /// The agent's name.
    pub name: String,
    /// The agent's labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// The labels of the agent's node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_labels: Labels,
}

impl EndpointIdentity {
    /// The identity of an agent without labels.
    pub fn new(namespace: &str, name: &str) -> Self {
        // The length keeps ("a", "b/c") apart from ("a/b", "c").
        let id = hash_key(&format!("{}/{namespace}/{name}", namespace.len()));
        Self { id, name: name.to_owned(), ..Self::default() }
    }
}

/// An endpoint's inputs that are not plain numbers. Clones share them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointDetails {
    /// The name and the labels.
    pub identity: Arc<EndpointIdentity>,
    /// The latest metrics, if the agent has reported any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Arc<MetricReport>>,
}

/// An agent's routing inputs, as the API shows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct AgentRouting {
    /// The agent's labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// The agent's weight, unless it is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// Whether the agent takes the requests to `/v1/http/CAPABILITY`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// The latest metrics. A value that is not finite is `null`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metrics: Metrics,
    /// The age of the metrics, milliseconds. They are stale after 10,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics_age_ms: Option<u64>,
    /// Whether the agent asks for no work, as a worker does while it drains.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The version of the agent's code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The unfinished runs of the namespace that stay with that version. A worker node omits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_runs: Option<u64>,
}

/// The facts about one attempt that a policy is shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WorkInputs {
    /// The hash of the routing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<u64>,
    /// The sender's estimate of the effort.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cost: Option<u32>,
    /// The length of the input, bytes.
    pub size: u64,
    /// From 0 to 9.
    pub priority: u8,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The labels that the policy names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// The HTTP headers that the policy names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: Labels,
    /// Chained hashes of the first blocks of the input.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prefix: Vec<u64>,
    /// The size of those blocks, bytes.
    pub block_bytes: u32,
    /// The deciding node's monotonic time, milliseconds.
    pub now_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_labels_can_list_models() {
        let profile = |value: &str, count: usize| {
            let labels = (0..count).map(|number| (format!("model{number}"), value.to_owned()));
            AgentProfile::new(labels.collect(), None, false)
        };

        let models = profile("meta-llama/Llama-3.1-8B,llama3:8b,claude@2025", 1);
        assert_eq!(models.check_with_short_labels(), Ok(()));
        assert!(!has_long_label(&profile(&"m".repeat(128), 1).labels));

        let long = profile(&"m".repeat(129), 1);
        assert!(has_long_label(&long.labels));
        assert!(long.check_with_short_labels().is_err());

        assert_eq!(profile(&"m".repeat(1024), 7).check(), Ok(()));
        assert!(profile(&"m".repeat(1024), 8).check().is_err());
        assert!(profile(&"m".repeat(1025), 1).check().is_err());
    }

    #[test]
    fn metric_that_is_not_finite_has_no_value() {
        for value in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert_eq!(MetricValue::from(value).get(), None);
            let sent = crate::cbor::encode(&value);
            assert_eq!(crate::cbor::decode::<MetricValue>(&sent, 16).ok(), Some(None.into()));
        }
        let read: Metrics = serde_json::from_str(r#"{"a": 0, "b": null}"#).expect("metrics");
        assert_eq!((read["a"].get(), read["b"].get()), (Some(0.0), None));
    }

    #[test]
    fn metrics_have_limits() {
        let metrics = |names: Vec<String>| names.into_iter().map(|it| (it, 1.0.into())).collect();
        let numbered = |count| metrics((0..count).map(|n| format!("{n:048}")).collect());
        assert_eq!(check_metrics(&numbered(METRICS_MAX)), Ok(()));
        assert!(check_metrics(&numbered(METRICS_MAX + 1)).is_err());
        for name in [String::new(), "a b".to_owned(), "x".repeat(49)] {
            assert!(check_metrics(&metrics(vec![name])).is_err());
        }
    }

    #[test]
    fn identity_depends_on_namespace_and_name_alone() {
        let id = |namespace, name| EndpointIdentity::new(namespace, name).id;
        assert_ne!(id("a", "b/c"), id("a/b", "c"));
        // Nodes of different releases must agree.
        assert_eq!(id("default", "gpu-1"), hash_key("7/default/gpu-1"));
        assert_eq!(hash_key("abc"), 0xba78_16bf_8f01_cfea);
    }
}
