//! The rules that a balancer is applied with, and the conditions on which it is rolled back.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::error::RequestError;
use crate::policy_slot::{OnError, PolicyKind};
use crate::rollout::{CALLS_TO_EVALUATE, Limits, ParsePlanError, WHOLE_PPM, parse_share};

/// The rules of a balancer, which are part of its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
#[non_exhaustive]
pub struct PolicyRules {
    /// The handling of a request on which the balancer fails.
    pub on_error: OnError,
    /// A rollback threshold: the maximum share of calls that get 429 or that the version rejects,
    /// parts per million. Ignored if the previous version refuses as many.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = WHOLE_PPM))]
    pub refused_ppm: Option<u32>,
}

tolerant_in_responses!(PolicyRules);

impl PolicyRules {
    /// Creates rules from their fields.
    pub const fn new(on_error: OnError, refused_ppm: Option<u32>) -> Self {
        Self { on_error, refused_ppm }
    }

    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The limits that apply unless others are named. A balancer that rejects has none, because a
    /// caller who can make it trap could otherwise roll it back.
    pub fn default_limits(&self) -> Limits {
        match self.on_error {
            OnError::Fallback => Limits::default(),
            OnError::Reject => Limits::NONE,
        }
    }

    /// Validates the rules for a slot. Fails with `Invalid`.
    pub fn check(&self, slot: &str) -> Result<(), RequestError> {
        if !self.is_default() && PolicyKind::of_slot(slot) != Some(PolicyKind::Balancer) {
            return Err(RequestError::Invalid(format!(
                "only a balancer can reject on error or have a `refused` limit, and slot `{slot}` \
                 holds none"
            )));
        }
        if self.refused_ppm.is_some_and(|ppm| ppm > WHOLE_PPM) {
            let reason = "the limit on refused calls must be at most 100%";
            return Err(RequestError::Invalid(reason.to_owned()));
        }
        Ok(())
    }
}

/// The rules that a request names for a balancer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RequestedRules {
    /// The handling of a request on which the balancer fails. The default is `reject`, unless the
    /// balancer only weighs load. A new version of the active balancer keeps its `reject`, and the
    /// same component also keeps its `fallback`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_error: Option<OnError>,
    /// A rollback threshold: the maximum share of calls that get 429 or that the version rejects,
    /// parts per million. Ignored if the previous version refuses as many.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = WHOLE_PPM))]
    pub refused_ppm: Option<u32>,
    /// Whether the plan's trap limit was chosen. Otherwise a client that names no mode leaves the
    /// default limit out of its request, because the mode decides whether that limit applies.
    #[serde(skip)]
    pub names_trap_limit: bool,
}

impl RequestedRules {
    /// Creates rules that name at most the mode and the limit on refused calls.
    pub const fn new(on_error: Option<OnError>, refused_ppm: Option<u32>) -> Self {
        Self { on_error, refused_ppm, names_trap_limit: false }
    }

    /// Whether the request has no rule to send.
    pub const fn is_empty(&self) -> bool {
        self.on_error.is_none() && self.refused_ppm.is_none()
    }
}

impl From<PolicyRules> for RequestedRules {
    /// Names only `Reject`, because [`PolicyRules`] cannot show that `Fallback` was chosen.
    fn from(PolicyRules { on_error, refused_ppm }: PolicyRules) -> Self {
        Self::new((on_error == OnError::Reject).then_some(on_error), refused_ppm)
    }
}

/// Everything that decides whether a version is rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RollbackCriteria {
    /// The thresholds in the rollout's plan.
    pub limits: Limits,
    /// The version's rules.
    pub rules: PolicyRules,
}

impl RollbackCriteria {
    /// Combines a plan's thresholds with a version's rules.
    pub const fn new(limits: Limits, rules: PolicyRules) -> Self {
        Self { limits, rules }
    }

    /// Parses a list such as `error>0.5%,refused>5%`, or `none`. Unless the list names `traps`,
    /// that threshold is the one of [`PolicyRules::default_limits`].
    pub fn parse(text: &str, on_error: OnError) -> Result<Self, ParsePlanError> {
        let mut rules = PolicyRules::new(on_error, None);
        if text.trim() == "none" {
            return Ok(Self::new(Limits::NONE, rules));
        }

        let mut limits = rules.default_limits();
        for item in text.split(',') {
            match item.split_once('>') {
                Some((name, share)) if name.trim() == "refused" => {
                    rules.refused_ppm = Some(parse_share(share)?);
                }
                Some(_) | None => limits.set(item)?,
            }
        }
        Ok(Self::new(limits, rules))
    }

    /// Whether a threshold compares the two versions, which then need traffic at the same time.
    pub const fn compare(&self) -> bool {
        self.limits.compare() || self.rules.refused_ppm.is_some()
    }

    /// Like [`Limits::calls_missing`], for all thresholds.
    pub fn calls_missing(&self, before: u64, new: u64) -> [u64; 2] {
        let [of_before, _of_new] = self.limits.calls_missing(before, new);
        let to_evaluate = if self.compare() { CALLS_TO_EVALUATE } else { 0 };
        [of_before, to_evaluate.saturating_sub(new)]
    }
}

impl FromStr for RollbackCriteria {
    type Err = ParsePlanError;

    /// Like [`Self::parse`], for the default error mode.
    fn from_str(text: &str) -> Result<Self, ParsePlanError> {
        Self::parse(text, OnError::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejecting_balancer_has_a_trap_limit_only_if_it_is_named() {
        for (text, on_error, traps) in [
            ("refused>5%", OnError::Fallback, Some(2)),
            ("refused>5%,error>1%", OnError::Reject, None),
            ("traps>2,refused>5%", OnError::Reject, Some(2)),
        ] {
            let criteria = RollbackCriteria::parse(text, on_error).expect("criteria");
            assert_eq!(criteria.limits.traps, traps, "{text}");
            assert_eq!(criteria.rules, PolicyRules::new(on_error, Some(50_000)), "{text}");
        }
        for text in ["", "refused", "refused>5", "refused>101%", "refused>5%,none"] {
            assert!(text.parse::<RollbackCriteria>().is_err(), "{text}");
        }
    }

    #[test]
    fn refused_limit_needs_a_control_share_and_calls() {
        let criteria: RollbackCriteria = "refused>5%".parse().expect("criteria");
        assert!(criteria.compare());
        assert_eq!(criteria.calls_missing(0, 1), [0, CALLS_TO_EVALUATE - 1]);
    }

    #[test]
    fn only_balancers_have_rules() {
        let rejecting = PolicyRules::new(OnError::Reject, None);
        assert_eq!(rejecting.check("balancer/capability=llm"), Ok(()));
        for slot in ["failure", "agent/echo"] {
            assert!(rejecting.check(slot).is_err(), "{slot}");
            assert_eq!(PolicyRules::default().check(slot), Ok(()));
        }

        let excessive = PolicyRules::new(OnError::Fallback, Some(WHOLE_PPM + 1));
        assert!(excessive.check("balancer").is_err());
    }
}
