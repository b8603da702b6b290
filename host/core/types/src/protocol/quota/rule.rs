//! A quota as the log and snapshots store it.
//!
//! [`Quota`] is its form in requests and responses. A new field here is omitted from the encoding
//! while it has its default, and may be set only from the feature level that adds it.

use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::{PERIOD_MAX, QUOTA_LIMIT_MAX, Quota, Rate, StoredAmounts, WEIGHT_MAX};
use crate::error::{RequestError, check_size};

/// Maximum pattern, bytes, which is that of a label's value.
const PATTERN_BYTES_MAX: usize = 256;

/// A quota's definition. Without `queue` and `key`, it covers the whole namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct QuotaRule {
    /// The queue that the quota covers. With `key`, it covers each matching key within this queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// A fairness key, or a prefix followed by `*`. The quota covers each matching key separately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The most tasks that may be leased at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running: Option<u64>,
    /// The most unfinished tasks without a lease. Further submissions get 429.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<u64>,
    /// The rate at which attempts may start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// The most starts at once under `rate`; by default those of 100 ms, and at least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<u64>,
    /// Whether a key's tasks run one at a time, in the order of their submission.
    #[serde(skip_serializing_if = "Not::not")]
    pub ordered: bool,
    /// A key's share of the slots; 1 if no quota sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// The most records that the namespace may store, each at least 1. Requires feature level 22.
    #[serde(skip_serializing_if = "StoredAmounts::is_empty")]
    pub stored: StoredAmounts,
}

impl QuotaRule {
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
}

impl From<Quota> for QuotaRule {
    fn from(quota: Quota) -> Self {
        let Quota { queue, key, running, waiting, rate, burst, ordered, weight, stored } = quota;
        Self { queue, key, running, waiting, rate, burst, ordered, weight, stored }
    }
}

impl From<QuotaRule> for Quota {
    fn from(rule: QuotaRule) -> Self {
        let QuotaRule { queue, key, running, waiting, rate, burst, ordered, weight, stored } = rule;
        Self { queue, key, running, waiting, rate, burst, ordered, weight, stored }
    }
}
