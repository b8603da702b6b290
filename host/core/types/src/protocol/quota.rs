//! Fairness keys, and quotas: rules that limit a namespace, a queue, or each matching fairness key.

use std::borrow::Cow;
use std::fmt;
use std::ops::Not;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::error::{RequestError, check_size};
use crate::id::GroupId;
use crate::parse;
use crate::query::Consistency;
use crate::queue::ScopedName;

/// Maximum `running`, `waiting`, `burst`, and count of a rate.
pub const QUOTA_LIMIT_MAX: u64 = 1_000_000_000;
/// Maximum weight of a key.
pub const WEIGHT_MAX: u32 = 1_000;
/// Maximum period of a rate, and time for which a burst may be borrowed: a year.
const PERIOD_MAX: Duration = Duration::from_secs(366 * 86_400);
/// Maximum pattern, bytes, which is that of a label's value.
const PATTERN_BYTES_MAX: usize = 256;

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
    /// Deployments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployments: Option<u64>,
    /// The bytes of the blobs that the namespace refers to.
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

    /// The fields that a digest covers even if they are unset. [`Self::named`] has all fields.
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
    /// The most records that the namespace may store, each at least 1.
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
        let default = |rate: Rate| rate.count * 100 / rate.period_ms;
        self.burst.or(self.rate.map(default)).unwrap_or(0).max(1)
    }

    /// Validates the definition.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge`, naming the field.
    pub fn check(&self) -> Result<(), RequestError> {
        let invalid = |reason: String| Err(RequestError::Invalid(reason));
        let Self { queue, key, running, waiting, rate, burst, ordered, weight, stored } = self;
        for (field, value, max) in [
            ("running", *running, QUOTA_LIMIT_MAX),
            ("waiting", *waiting, QUOTA_LIMIT_MAX),
            ("burst", *burst, QUOTA_LIMIT_MAX),
            ("weight", weight.map(u64::from), WEIGHT_MAX.into()),
        ] {
            if let Some(value) = value.filter(|value| !(1..=max).contains(value)) {
                let hint = if field == "running" { "; to stop a queue, pause it" } else { "" };
                return invalid(format!("`{field}` is {value}; it must be from 1 to {max}{hint}"));
            }
        }
        if let Some((field, _cap)) = stored.named().find(|(_, cap)| *cap == Some(0)) {
            return invalid(format!("`stored.{field}` is 0; it must be at least 1"));
        }
        if let Some(pattern) = key {
            check_size("the field `key`", pattern.len(), PATTERN_BYTES_MAX)?;
            if pattern.is_empty() || pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
                return invalid(format!(
                    "the pattern `{pattern}` is invalid; give one key, or a prefix followed by one \
                     `*`, such as `tenant/*`"
                ));
            }
        }
        let is_too_long = |rate: Rate| {
            let borrowed = u128::from(self.effective_burst()) * u128::from(rate.period_ms);
            borrowed / u128::from(rate.count) > PERIOD_MAX.as_millis()
        };
        let defect = if queue.is_some() && key.is_some() && (*ordered || weight.is_some()) {
            "`ordered` and `weight` apply to a key in all queues; leave out `queue`"
        } else if key.is_none() && (*ordered || weight.is_some()) {
            "`ordered` and `weight` apply to fairness keys; add `key`"
        } else if !stored.is_empty() && !self.is_for_namespace() {
            "caps on stored records apply to a whole namespace; leave out `queue` and `key`"
        } else if burst.is_some() && rate.is_none() {
            "`burst` needs a `rate`"
        } else if rate.is_some_and(is_too_long) {
            "`burst` is more than `rate` allows in a year; lower it"
        } else if running.or(*waiting).is_none()
            && rate.is_none()
            && !ordered
            && weight.is_none()
            && stored.is_empty()
        {
            "the quota sets nothing; give `running`, `waiting`, `rate`, `ordered`, `weight` or a cap \
             on stored records"
        } else {
            return Ok(());
        };
        invalid(defect.to_owned())
    }

    /// Checks that this many shards together cannot exceed the quota. Each gets an equal part of a
    /// limit, which the ledger rounds up.
    ///
    /// # Errors
    /// `Invalid`, naming the field and the nearest values that can be kept.
    pub fn check_divisible(&self, shards: u64) -> Result<(), RequestError> {
        // A key's limits are not divided.
        if self.key.is_some() || shards <= 1 {
            return Ok(());
        }

        let refuse = |field: &str, value: u64, unit: &str, alternative: &str| {
            let (below, above) =
                (value - value % shards, value.div_ceil(shards).saturating_mul(shards));
            let lower = if below == 0 { String::new() } else { format!("{below}{unit} or ") };
            Err(RequestError::Invalid(format!(
                "`{field}` is {value}{unit}, which the cluster's {shards} shards would exceed, because \
                 each gets an equal part; use a multiple of {shards}, such as {lower}{above}{unit}{alternative}"
            )))
        };

        let limits = [("running", self.running), ("waiting", self.waiting), ("burst", self.burst)];
        for (field, limit) in limits {
            if let Some(limit) = limit.filter(|limit| !limit.is_multiple_of(shards)) {
                return refuse(field, limit, "", ", or set the quota on a fairness key");
            }
        }

        // The system group has all swarms and deployments.
        let divided = StoredAmounts { swarms: None, deployments: None, ..self.stored };
        for (field, cap) in divided.named() {
            if let Some(cap) = cap.filter(|cap| !cap.is_multiple_of(shards)) {
                return refuse(&format!("stored.{field}"), cap, "", "");
            }
        }

        // Every shard can start a task at once. Unless the burst allows that, a period stays within
        // the rate only if each shard has a whole number of starts in it.
        match self.rate {
            Some(rate) if self.effective_burst() < shards && !rate.count.is_multiple_of(shards) => {
                let text = rate.to_string();
                let period = text.trim_start_matches(|it| it != '/');
                refuse("rate", rate.count, period, &format!(", or set `burst` to {shards}"))
            }
            Some(_) | None => Ok(()),
        }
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
    pub quota: Option<Quota>,
    /// Whether the caller is limited to namespaces, and so may not touch a quota on a whole one.
    pub is_confined: bool,
}

/// A request about quotas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaRequest {
    /// Changes a quota in every shard.
    Change(Box<QuotaChange>),
    /// The part of `Change` for one shard, or for the system group.
    ChangeIn(GroupId, Box<QuotaChange>),
    /// Lists a namespace's quotas. The reply is `Quotas`.
    List(String, Consistency),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_that_the_shards_would_exceed_is_refused() {
        let check = |json: &str, shards| {
            let quota: Quota = serde_json::from_str(json).unwrap();
            quota.check_divisible(shards).map_err(|error| error.to_string())
        };

        for (json, field, advice) in [
            (r#"{"queue": "q", "running": 1}"#, "`running`", "such as 4,"),
            (r#"{"running": 10}"#, "`running`", "such as 8 or 12,"),
            (r#"{"waiting": 7}"#, "`waiting`", "such as 4 or 8,"),
            (r#"{"rate": "20/s", "burst": 5}"#, "`burst`", "such as 4 or 8,"),
            (r#"{"rate": "1/m"}"#, "`rate`", "such as 4/m, or set `burst` to 4"),
            (r#"{"rate": "5/10s"}"#, "`rate`", "such as 4/10s or 8/10s,"),
            (r#"{"stored": {"locks": 1}}"#, "`stored.locks`", "such as 4"),
            (r#"{"stored": {"blob_bytes": 1001}}"#, "`stored.blob_bytes`", "1000 or 1004"),
        ] {
            let refusal = check(json, 4).unwrap_err();
            assert!(refusal.contains(field) && refusal.contains(advice), "{refusal}");
            assert_eq!(check(json, 1), Ok(()));
        }

        for json in [
            r#"{"running": 8, "waiting": 4, "rate": "20/s"}"#,
            r#"{"rate": "1/m", "burst": 4}"#,
            r#"{"rate": "41/s"}"#,
            r#"{"queue": "q", "key": "*", "running": 1, "rate": "1/m"}"#,
            r#"{"stored": {"keys": 1000, "swarms": 1, "deployments": 1}}"#,
        ] {
            assert_eq!(check(json, 4), Ok(()), "{json}");
        }
    }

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
