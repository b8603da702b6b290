//! Rollout plans for replacing a policy, and the statistics that compare the two versions.
//!
//! A new version passes through canary *stages*, in each of which it routes a share of the calls.
//! With a share of zero it only reports its choices (*shadow* mode). The version then becomes
//! active and *soaks*: the previous version keeps updating its state, so a rollback loses nothing.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::id::{Digest, Index, PolicyEpoch};
use crate::time::Time;

/// 100 %, in parts per million.
pub const WHOLE_PPM: u32 = 1_000_000;

/// Calls of the previous version needed for a baseline 99th percentile.
pub const CALLS_FOR_TAIL: u64 = 500;
/// Calls of the new version needed to end a stage. With fewer, none lies above the 99th percentile.
pub(crate) const CALLS_TO_EVALUATE: u64 = 100;

/// A canary stage of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct Stage {
    /// The share of calls that the new version routes, parts per million.
    pub share_ppm: u32,
    /// The stage's duration, milliseconds.
    pub span_ms: u64,
}

tolerant_in_responses!(Stage);

/// Rollback thresholds. A new version that exceeds any of them is rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
pub struct Limits {
    /// Maximum error rate, parts per million. Ignored if the previous version fails as often.
    pub error_ppm: Option<u32>,
    /// Maximum increase in 99th percentile latency over the previous version, per cent.
    pub p99_percent: Option<u32>,
    /// Maximum policy failures that the native fallback has to cover.
    pub traps: Option<u64>,
}

tolerant_in_responses!(Limits);

impl Default for Limits {
    /// Allows as many failures as a busy machine can cause in a correct policy.
    fn default() -> Self {
        Self { error_ppm: None, p99_percent: None, traps: Some(2) }
    }
}

impl Limits {
    /// No thresholds.
    pub const NONE: Self = Self { error_ppm: None, p99_percent: None, traps: None };

    /// Whether a threshold compares the two versions, which then need traffic at the same time.
    pub const fn compare(&self) -> bool {
        self.error_ppm.is_some() || self.p99_percent.is_some()
    }

    /// Returns how many more calls the previous and the new version need, given their counts so
    /// far, before the thresholds can be evaluated.
    pub const fn calls_missing(&self, before: u64, new: u64) -> [u64; 2] {
        let for_tail = if self.p99_percent.is_some() { CALLS_FOR_TAIL } else { 0 };
        let to_evaluate = if self.compare() { CALLS_TO_EVALUATE } else { 0 };
        [for_tail.saturating_sub(before), to_evaluate.saturating_sub(new)]
    }
}

/// A rollout plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
pub struct Plan {
    /// The canary stages, in order. Without any, the version is activated at once.
    pub stages: Vec<Stage>,
    /// Time after activation during which automatic rollback still applies, milliseconds.
    pub soak_ms: u64,
    /// The rollback thresholds for the stages and the soak period.
    pub limits: Limits,
}

tolerant_in_responses!(Plan);

impl Default for Plan {
    /// Activates at once and monitors for a minute.
    fn default() -> Self {
        Self { stages: Vec::new(), soak_ms: 60_000, limits: Limits::default() }
    }
}

/// An event in a slot's rollout history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutEvent {
    /// A new version started a canary stage.
    OnTrial,
    /// The version became active.
    Activated,
    /// The version finished its soak period.
    Kept,
    /// The version exceeded a threshold and was rolled back.
    RolledBack,
    /// An operator rolled the version back.
    Withdrawn,
}

/// An entry in a slot's rollout history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct Step {
    /// The log index of the event.
    pub index: Index,
    /// The ledger time of the event.
    pub at: Time,
    /// The event.
    pub turn: RolloutEvent,
    /// The policy.
    pub name: String,
    /// The policy's component.
    pub digest: Digest,
    /// The policy's epoch.
    pub epoch: PolicyEpoch,
    /// The share of calls that the version routes, or the reason for its rollback.
    pub note: String,
}

tolerant_in_responses!(Step);

/// A rollout in progress, as the API shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutView {
    /// The new version.
    pub name: String,
    /// The version's component.
    pub digest: Digest,
    /// The epoch that its decisions carry.
    pub epoch: PolicyEpoch,
    /// The rollout plan.
    pub plan: Plan,
    /// The current stage, from 0. The plan's number of stages means active and soaking.
    pub stage: u32,
    /// The ledger time at which the stage started.
    pub since: Time,
}

/// Statistics of the calls that one policy version routed, kept for both versions in a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionStats {
    /// Choices that the version made without the fallback, including shadow choices.
    #[serde(default)]
    pub choices: u64,
    /// Finished calls.
    pub calls: u64,
    /// Finished calls that failed or timed out.
    pub errors: u64,
    /// Finished calls that got 429, or that the version rejected.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub refused: u64,
    /// Policy failures that the native fallback had to cover.
    pub traps: u64,
    /// Decisions in which the other version would have chosen another agent.
    pub differed: u64,
    /// Call latencies, including failed calls.
    pub latencies: LatencyHistogram,
    /// Nodes that can currently run the version.
    #[serde(default)]
    pub nodes: u64,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl VersionStats {
    /// Adds another node's statistics.
    pub fn merge(&mut self, other: &Self) {
        self.choices += other.choices;
        self.calls += other.calls;
        self.errors += other.errors;
        self.refused += other.refused;
        self.traps += other.traps;
        self.differed += other.differed;
        self.nodes += other.nodes;
        for (bucket, count) in &other.latencies.0 {
            *self.latencies.0.entry(*bucket).or_insert(0) += count;
        }
    }

    /// Halves all counts, so that older calls weigh less.
    pub fn decay(&mut self) {
        let Self { choices, calls, errors, refused, traps, differed, .. } = self;
        for count in [choices, calls, errors, refused, traps, differed] {
            *count /= 2;
        }
        // Carry each remainder to the next bucket, or the sparse slow buckets would empty first.
        let mut carry = 0;
        for count in self.latencies.0.values_mut() {
            let all = *count + carry;
            (*count, carry) = (all / 2, all % 2);
        }
        self.latencies.0.retain(|_bucket, count| *count > 0);
    }
}

/// A latency histogram with buckets at most 1 % wide, so that a 20 % difference is visible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencyHistogram(BTreeMap<u16, u64>);

impl LatencyHistogram {
    const SUB_BUCKET_BITS: u32 = 7;

    /// Records a duration in microseconds.
    pub fn record(&mut self, us: u64) {
        *self.0.entry(Self::bucket(us)).or_insert(0) += 1;
    }

    /// The percentile at `ppm` parts per million, in microseconds; `None` without samples.
    pub fn percentile(&self, ppm: u32) -> Option<u64> {
        let total: u64 = self.0.values().sum();
        let expected = u128::from(total) * u128::from(ppm);
        let mut seen = 0;
        let reached = self.0.iter().find(|(_bucket, count)| {
            seen += u128::from(**count);
            seen * u128::from(WHOLE_PPM) >= expected
        });
        reached.map(|(bucket, _count)| Self::upper_bound(*bucket))
    }

    /// Each bucket's upper bound in microseconds and its count, in ascending order.
    pub fn counts(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(bucket, count)| (Self::upper_bound(*bucket), *count))
    }

    fn bucket(us: u64) -> u16 {
        let octave = us.checked_ilog2().unwrap_or(0).saturating_sub(Self::SUB_BUCKET_BITS);
        let part = (us >> octave) + (u64::from(octave) << Self::SUB_BUCKET_BITS);
        u16::try_from(part).unwrap_or(u16::MAX)
    }

    fn upper_bound(bucket: u16) -> u64 {
        let bucket = u64::from(bucket);
        let octave = (bucket >> Self::SUB_BUCKET_BITS).saturating_sub(1);
        let part = bucket - (octave << Self::SUB_BUCKET_BITS);
        ((part + 1) << octave).wrapping_sub(1)
    }
}

/// An error from parsing rollback thresholds or a share.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value `{text}`: expected {expected}")]
pub struct ParsePlanError {
    text: String,
    expected: &'static str,
}

impl ParsePlanError {
    fn new(text: &str, expected: &'static str) -> Self {
        Self { text: text.to_owned(), expected }
    }
}

/// Parses a percentage of at most 100 % with up to four decimals into parts per million.
pub fn parse_share(text: &str) -> Result<u32, ParsePlanError> {
    let invalid = || ParsePlanError::new(text, "a share such as 5% or 0.5%");
    let number = text.trim().strip_suffix('%').ok_or_else(invalid)?;
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(whole) || !digits(part) || part.len() > 4 {
        return Err(invalid());
    }
    let ppm = format!("{whole}{part:0<4}").parse().map_err(|_long| invalid())?;
    if ppm > WHOLE_PPM { Err(invalid()) } else { Ok(ppm) }
}

/// Formats parts per million as a percentage.
pub fn share_text(ppm: u32) -> String {
    let text = format!("{}.{:04}", ppm / 10_000, ppm % 10_000);
    format!("{}%", text.trim_end_matches('0').trim_end_matches('.'))
}

impl FromStr for Limits {
    type Err = ParsePlanError;

    /// Parses a list such as `error>0.5%,p99>+20%,traps>0`, or `none`. The default `traps`
    /// threshold applies unless the list overrides it.
    fn from_str(text: &str) -> Result<Self, ParsePlanError> {
        if text.trim() == "none" {
            return Ok(Self::NONE);
        }

        let mut limits = Self::default();
        text.split(',').try_for_each(|item| limits.set(item))?;
        Ok(limits)
    }
}

impl Limits {
    /// Sets one threshold from a text such as `traps>0`.
    pub(crate) fn set(&mut self, item: &str) -> Result<(), ParsePlanError> {
        let invalid =
            || ParsePlanError::new(item, "a limit such as error>0.5%, p99>+20% or traps>0");
        let (what, threshold) = item.trim().split_once('>').ok_or_else(invalid)?;
        match what.trim() {
            "error" => self.error_ppm = Some(parse_share(threshold)?),
            "p99" => {
                let more =
                    threshold.trim().strip_prefix('+').and_then(|more| more.strip_suffix('%'));
                let more = more.and_then(|more| more.parse().ok());
                self.p99_percent = Some(more.ok_or_else(invalid)?);
            }
            "traps" => {
                let count = threshold.trim().parse();
                self.traps = Some(count.map_err(|_not_a_number| invalid())?);
            }
            _unknown => return Err(invalid()),
        }
        Ok(())
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = self.error_ppm.map(|ppm| format!("error>{}", share_text(ppm)));
        let p99 = self.p99_percent.map(|percent| format!("p99>+{percent}%"));
        let traps = self.traps.map(|count| format!("traps>{count}"));
        let all: Vec<String> = [error, p99, traps].into_iter().flatten().collect();
        f.write_str(if all.is_empty() { "none" } else { "" })?;
        f.write_str(&all.join(","))
    }
}

/// An operator's action on a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutAction {
    /// Activates the version and skips the remaining stages.
    Promote,
    /// Ends the soak period and keeps the version.
    Keep,
    /// Rolls the version back. If it is active, the previous version is restored.
    RollBack,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_round_trip_as_text() {
        for text in ["error>0.5%,p99>+20%,traps>0", "traps>3", "none"] {
            assert_eq!(text.parse::<Limits>().expect("limits").to_string(), text);
        }
        let traps = "p99>+20%".parse::<Limits>().expect("limits").traps;
        assert_eq!(traps, Some(2), "the default trap limit stays");
        for text in ["", "error>5", "p99>20%", "latency>3", "error>101%", "error>0.00001%"] {
            assert!(text.parse::<Limits>().is_err(), "{text}");
        }
    }

    fn above(latencies: &LatencyHistogram, limit_us: u64) -> u64 {
        latencies.counts().filter(|(us, _count)| *us > limit_us).map(|(_us, count)| count).sum()
    }

    #[test]
    fn percentiles_are_accurate_to_one_percent() {
        let mut latencies = LatencyHistogram::default();
        assert_eq!(latencies.percentile(990_000), None);
        (1..=100_000).for_each(|us| latencies.record(us));
        for (ppm, exact) in
            [(0, 1), (10, 1), (500_000, 50_000), (990_000, 99_000), (WHOLE_PPM, 100_000)]
        {
            let found = latencies.percentile(ppm).expect("not empty");
            assert!(found >= exact && found <= exact + exact / 100, "{ppm}: {found}");
        }
        assert_eq!(above(&latencies, 101_000), 0);
        assert!(above(&latencies, 50_000).abs_diff(50_000) < 50_000 / 100);
        latencies.record(u64::MAX);
        assert_eq!(latencies.percentile(WHOLE_PPM), Some(u64::MAX));
    }

    #[test]
    fn share_is_a_percentage_with_at_most_four_decimals() {
        for (text, ppm) in
            [("0%", 0), ("0.5%", 5_000), (" 12.3456% ", 123_456), ("100%", WHOLE_PPM)]
        {
            assert_eq!(parse_share(text), Ok(ppm), "{text}");
        }
        for text in ["5", "%", ".5%", "5.%", "+5%", "1.23456%", "100.0001%"] {
            assert!(parse_share(text).is_err(), "{text}");
        }
    }

    #[test]
    fn comparing_limits_need_calls_of_both_versions() {
        let missing = |text: &str, before, new| {
            let limits: Limits = text.parse().expect("limits");
            (limits.compare(), limits.calls_missing(before, new))
        };
        assert_eq!(missing("traps>2", 0, 0), (false, [0, 0]));
        assert_eq!(missing("error>1%", 0, 1), (true, [0, CALLS_TO_EVALUATE - 1]));
        assert_eq!(missing("p99>+20%", 2, 0), (true, [CALLS_FOR_TAIL - 2, CALLS_TO_EVALUATE]));
        assert_eq!(missing("p99>+20%", u64::MAX, u64::MAX), (true, [0, 0]));
    }

    #[test]
    fn merge_adds_all_counts() {
        let seen = |by: u64| {
            let [choices, calls, errors, refused, traps, differed, nodes] =
                [1, 2, 3, 4, 5, 6, 7].map(|part| part * by);
            let latencies = LatencyHistogram(BTreeMap::from([(7, by)]));
            VersionStats { choices, calls, errors, refused, traps, differed, latencies, nodes }
        };
        let mut all = seen(1);
        all.merge(&seen(10));
        assert_eq!(all, seen(11));
    }

    #[test]
    fn decay_halves_all_counts() {
        let mut once = VersionStats::default();
        once.latencies.record(3);
        once.decay();
        assert_eq!(once, VersionStats::default());
        let mut stats = VersionStats { calls: 9, errors: 1, ..VersionStats::default() };
        stats.latencies.record(3);
        let before = stats.clone();
        stats.merge(&before);
        assert_eq!((stats.calls, above(&stats.latencies, 2)), (18, 2));
        stats.decay();
        assert_eq!((stats.calls, stats.errors, above(&stats.latencies, 2)), (9, 1, 1));
        let mut stats = VersionStats::default();
        (0..1000).for_each(|_| stats.latencies.record(100));
        (1..=100).for_each(|slow| stats.latencies.record(10_000 * slow));
        (0..4).for_each(|_| stats.decay());
        assert!(above(&stats.latencies, 100).abs_diff(6) <= 1, "slow calls decay at the same rate");
    }
}
