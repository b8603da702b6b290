//! Fairness keys, and quotas: rules that limit a namespace, a queue, or each matching fairness key.

mod rule;

use std::borrow::Cow;
use std::fmt;
use std::ops::Not;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

pub use self::rule::QuotaRule;
use crate::base::tolerant::tolerant_in_responses;
use crate::error::RequestError;
use crate::feature_level::{
    FEATURE_LEVEL_BLOB_CAPS, FEATURE_LEVEL_CAPS, FEATURE_LEVEL_QUEUE_KEYS, FEATURE_LEVEL_QUOTAS,
};
use crate::id::GroupId;
use crate::parse;
use crate::query::Consistency;
use crate::queue::ScopedName;
use crate::task::{LABEL_FAIRNESS_KEY, TaskSpec};

/// Maximum `running`, `waiting`, `burst`, and count of a rate.
pub const QUOTA_LIMIT_MAX: u64 = 1_000_000_000;
/// Maximum weight of a key.
pub const WEIGHT_MAX: u32 = 1_000;
/// Maximum period of a rate, and time for which a burst may be borrowed: a year.
const PERIOD_MAX: Duration = Duration::from_secs(366 * 86_400);

impl TaskSpec {
    /// The key by which this task shares slots with the others of its priority.
    pub fn fairness_key(&self) -> Option<&str> {
        self.labels.get(LABEL_FAIRNESS_KEY).map(String::as_str).filter(|key| !key.is_empty())
    }

    /// Sets the fairness key, such as a tenant's name. Requires feature level 21.
    #[must_use]
    pub fn with_fairness_key(mut self, key: impl Into<String>) -> Self {
        self.labels.insert(LABEL_FAIRNESS_KEY.to_owned(), key.into());
        self
    }
}

/// A number of starts per period. In JSON it is text, such as `20/s` or `500/10m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate {
    count: u64,
    period_ms: u64,
}

impl Rate {
    /// The starts per period, at least 1.
    pub const fn count(self) -> u64 {
        self.count
    }

    /// The period, at least a millisecond.
    pub const fn period(self) -> Duration {
        Duration::from_millis(self.period_ms)
    }
}

impl FromStr for Rate {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        let invalid = |cause: &str| {
            let text = crate::text::clipped(text.to_owned(), 64);
            RequestError::Invalid(format!("the rate `{text}` {cause}; write 20/s, 600/m or 5/10s"))
        };
        let (count, period) = text.split_once('/').ok_or_else(|| invalid("has no period"))?;
        let count = count.trim().parse().ok().filter(|n| (1..=QUOTA_LIMIT_MAX).contains(n));
        let count = count.ok_or_else(|| invalid("needs a whole number from 1 to 1000000000"))?;
        let period = period.trim();
        if !period.ends_with(char::is_alphabetic) {
            return Err(invalid("has no unit"));
        }
        let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
        let period_ms = parse::millis(&format!("{one}{period}")).ok();
        let is_valid = |ms: &u64| *ms > 0 && Duration::from_millis(*ms) <= PERIOD_MAX;
        let period_ms = period_ms.filter(is_valid);
        Ok(Self {
            count,
            period_ms: period_ms.ok_or_else(|| invalid("needs a period of 1ms to 366d"))?,
        })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let whole = units.into_iter().find(|(ms, _unit)| self.period_ms.is_multiple_of(*ms));
        let (ms, unit) = whole.unwrap_or((1, "ms"));
        match self.period_ms / ms {
            1 => write!(f, "{}/{unit}", self.count),
            several => write!(f, "{}/{several}{unit}", self.count),
        }
    }
}

impl TryFrom<String> for Rate {
    type Error = RequestError;

    fn try_from(text: String) -> Result<Self, RequestError> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> Self {
        rate.to_string()
    }
}

impl JsonSchema for Rate {
    fn schema_name() -> Cow<'static, str> {
        "Rate".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "description": "A number of starts per period.",
            "pattern": "^[1-9][0-9]{0,8}/([1-9][0-9]?)?(ms|s|m|h|d)$",
            "examples": ["20/s", "500/10m"],
        })
    }
}

/// Amounts of the records that a namespace stores: its caps, or its usage under them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
#[non_exhaustive]
pub struct StoredAmounts {
    /// Keys in the key-value store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// The bytes of those keys, of locks and elections, and of their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_bytes: Option<u64>,
    /// Leases in the key-value store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leases: Option<u64>,
    /// Locks and elections that are held.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locks: Option<u64>,
    /// Entries for the idempotency keys of recent writes, apart from those that tasks carry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_keys: Option<u64>,
    /// Schedules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedules: Option<u64>,
    /// Swarms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swarms: Option<u64>,
    /// Deployments. Requires feature level 26, and in a response `quorate-api-version: 2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployments: Option<u64>,
    /// The bytes of the blobs that the namespace refers to. Requires feature level 26, and in a
    /// response `quorate-api-version: 2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blob_bytes: Option<u64>,
}

tolerant_in_responses!(StoredAmounts);

impl StoredAmounts {
    /// Whether no amount is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Every field, with its name.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, Option<u64>)> + use<> {
        let added = [("deployments", self.deployments), ("blob_bytes", self.blob_bytes)];
        self.amounts().into_iter().chain(added)
    }

    /// The fields of feature level 22, with their names. [`Self::named`] has all fields.
    pub const fn amounts(&self) -> [(&'static str, Option<u64>); 7] {
        let Self { keys, key_bytes, leases, locks, idempotency_keys, schedules, swarms, .. } =
            *self;
        [
            ("keys", keys),
            ("key_bytes", key_bytes),
            ("leases", leases),
            ("locks", locks),
            ("idempotency_keys", idempotency_keys),
            ("schedules", schedules),
            ("swarms", swarms),
        ]
    }

    /// Combines each field with the same one of `other`.
    #[must_use]
    pub fn zip(self, other: Self, with: impl Fn(Option<u64>, Option<u64>) -> Option<u64>) -> Self {
        Self {
            keys: with(self.keys, other.keys),
            key_bytes: with(self.key_bytes, other.key_bytes),
            leases: with(self.leases, other.leases),
            locks: with(self.locks, other.locks),
            idempotency_keys: with(self.idempotency_keys, other.idempotency_keys),
            schedules: with(self.schedules, other.schedules),
            swarms: with(self.swarms, other.swarms),
            deployments: with(self.deployments, other.deployments),
            blob_bytes: with(self.blob_bytes, other.blob_bytes),
        }
    }
}

/// A quota's definition: the body of `PUT /v1/quotas/{name}`. Without `queue` and `key`, it covers
/// the whole namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
#[non_exhaustive]
pub struct Quota {
    /// The queue that the quota covers. With `key`, it covers each matching key within this queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub queue: Option<String>,
    /// A fairness key, or a prefix followed by `*`. The quota covers each matching key separately.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub key: Option<String>,
    /// The most tasks that may be leased at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = QUOTA_LIMIT_MAX))]
    pub running: Option<u64>,
    /// The most unfinished tasks without a lease. Further submissions get 429.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = QUOTA_LIMIT_MAX))]
    pub waiting: Option<u64>,
    /// The rate at which attempts may start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// The most starts at once under `rate`; by default those of 100 ms, and at least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = QUOTA_LIMIT_MAX))]
    pub burst: Option<u64>,
    /// Whether a key's tasks run one at a time, in the order of their submission.
    #[serde(skip_serializing_if = "Not::not")]
    pub ordered: bool,
    /// A key's share of the slots; 1 if no quota sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = WEIGHT_MAX))]
    pub weight: Option<u32>,
    /// The most records that the namespace may store, each at least 1. Requires feature level 22.
    #[serde(skip_serializing_if = "StoredAmounts::is_empty")]
    pub stored: StoredAmounts,
}

tolerant_in_responses!(Quota);

impl Quota {
    /// Whether the quota covers the whole namespace.
    pub const fn is_for_namespace(&self) -> bool {
        self.queue.is_none() && self.key.is_none()
    }

    /// The burst that applies under `rate`.
    pub fn effective_burst(&self) -> u64 {
        QuotaRule::from(self.clone()).effective_burst()
    }

    /// Validates the definition.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge`, naming the field.
    pub fn check(&self) -> Result<(), RequestError> {
        QuotaRule::from(self.clone()).check()
    }
}

/// The tasks that a quota covers. For a pattern, the sum over all matching keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// Leased tasks.
    pub running: u64,
    /// Unfinished tasks without a lease, including suspended ones.
    pub waiting: u64,
    /// The namespace's records of each kind that the quota caps.
    #[serde(default, skip_serializing_if = "StoredAmounts::is_empty")]
    pub stored: StoredAmounts,
}

/// A quota and its usage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct QuotaView {
    /// The quota's namespace.
    pub namespace: String,
    /// The quota's name.
    pub name: String,
    /// The definition.
    pub quota: Quota,
    /// The tasks that it covers now.
    pub usage: QuotaUsage,
}

impl QuotaView {
    /// Creates the view of a quota that covers no task.
    pub fn new(id: ScopedName, quota: Quota) -> Self {
        Self { namespace: id.namespace, name: id.name, quota, usage: QuotaUsage::default() }
    }
}

/// The quotas of a namespace, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct QuotaList {
    /// The quotas.
    pub quotas: Vec<QuotaView>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

impl QuotaList {
    /// Creates a list.
    pub const fn new(quotas: Vec<QuotaView>, stale: bool) -> Self {
        Self { quotas, stale }
    }
}

/// Sets or removes a quota.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaChange {
    /// The quota.
    pub id: ScopedName,
    /// The new definition, or `None` to remove the quota if it exists.
    pub quota: Option<QuotaRule>,
    /// Whether the caller is limited to namespaces, and so may not touch a quota on a whole one.
    pub is_confined: bool,
}

impl QuotaChange {
    /// The feature level from which every member understands the change.
    pub fn level(&self) -> u32 {
        match &self.quota {
            Some(quota) if quota.queue.is_some() && quota.key.is_some() => FEATURE_LEVEL_QUEUE_KEYS,
            Some(quota) if quota.stored.deployments.or(quota.stored.blob_bytes).is_some() => {
                FEATURE_LEVEL_BLOB_CAPS
            }
            Some(quota) if !quota.stored.is_empty() => FEATURE_LEVEL_CAPS,
            Some(_) | None => FEATURE_LEVEL_QUOTAS,
        }
    }
}

/// A request about quotas. Requires feature level 21.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaRequest {
    /// Changes a quota in every shard.
    Change(Box<QuotaChange>),
    /// The part of `Change` for one shard, or from feature level 22 for the system group.
    ChangeIn(GroupId, Box<QuotaChange>),
    /// Lists a namespace's quotas. The reply is `Quotas`.
    List(String, Consistency),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_needs_a_count_and_a_unit() {
        for (text, shown) in
            [("20/s", "20/s"), (" 5 / 10s", "5/10s"), ("600/min", "600/m"), ("1/1.5s", "1/1500ms")]
        {
            let rate: Rate = text.parse().expect(text);
            assert_eq!((rate.to_string().as_str(), shown.parse()), (shown, Ok(rate)));
        }
        for text in ["20", "20/", "20/1", "0/s", "-1/s", "1.5/s", "/s", "1/0s", "1/400d", "1/x", ""]
        {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }

    #[test]
    fn definition_must_be_consistent() {
        let check = |json: &str| serde_json::from_str::<Quota>(json).expect(json).check();
        for (json, reason) in [
            ("{}", "sets nothing"),
            (r#"{"running": 0}"#, "pause it"),
            (r#"{"key": "a", "weight": 1001}"#, "1 to 1000"),
            (r#"{"key": "a*b", "running": 1}"#, "pattern"),
            (r#"{"key": "**", "running": 1}"#, "pattern"),
            (r#"{"key": "", "running": 1}"#, "pattern"),
            (r#"{"key": "a", "queue": "b", "ordered": true}"#, "leave out `queue`"),
            (r#"{"queue": "b", "ordered": true}"#, "add `key`"),
            (r#"{"stored": {"locks": 0}}"#, "`stored.locks` is 0"),
            (r#"{"queue": "b", "stored": {"keys": 1}}"#, "whole namespace"),
            (r#"{"burst": 5}"#, "needs a `rate`"),
            (r#"{"rate": "1/d", "burst": 1000}"#, "in a year"),
        ] {
            let error = check(json).expect_err(json).to_string();
            assert!(error.contains(reason), "{json}: {error}");
        }
        assert_eq!(check(r#"{"key": "*", "rate": "20/s", "burst": 5, "ordered": true}"#), Ok(()));
    }
}
