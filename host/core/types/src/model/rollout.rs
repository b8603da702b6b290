//! How a policy takes the place of another, and what was seen of both.
//!
//! A new version goes through *stages*. In each it decides for a share of the calls; with a
//! share of nothing it only says what it would have chosen (*shadow*). Then it is in the
//! slot and *soaks*: the version before stays warm and goes on learning, so that nothing is
//! lost if it has to come back.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::{Digest, Index, PolicyEpoch};
use crate::time::Time;

/// All calls, parts in a million.
pub const WHOLE_PPM: u32 = 1_000_000;

/// Calls of the version before that give a 99th percentile to compare with.
pub const CALLS_FOR_TAIL: u64 = 500;
/// Calls of a new version without which its stage does not end: of fewer not one is above a 99th
/// percentile.
const CALLS_TO_JUDGE: u64 = 100;

/// A part of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stage {
    /// The calls that the new version decides, parts in a million.
    pub share_ppm: u32,
    /// How long it takes, milliseconds.
    pub span_ms: u64,
}

/// What a new version must not do; beyond any of these it is rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Of its calls no more than these may fail, parts in a million, where the version before does
    /// not fail as often.
    pub error_ppm: Option<u32>,
    /// Its 99th percentile of latency may be above that of the version before by so many per cent.
    pub p99_percent: Option<u32>,
    /// It may fail so often that its native fallback has to answer.
    pub traps: Option<u64>,
}

impl Default for Limits {
    /// It may fail no more often than a busy machine makes a sound one fail.
    fn default() -> Self {
        Self { error_ppm: None, p99_percent: None, traps: Some(2) }
    }
}

impl Limits {
    /// It may do what it likes.
    pub const NONE: Self = Self { error_ppm: None, p99_percent: None, traps: None };

    /// Whether it is measured against the version before, so that both must have calls at the same time.
    pub const fn compare(&self) -> bool {
        self.error_ppm.is_some() || self.p99_percent.is_some()
    }

    /// How many calls the version before and the new one still need, after so many, until it can be said
    /// that the new one keeps these limits.
    pub const fn calls_missing(&self, before: u64, new: u64) -> [u64; 2] {
        let for_tail = if self.p99_percent.is_some() { CALLS_FOR_TAIL } else { 0 };
        let to_judge = if self.compare() { CALLS_TO_JUDGE } else { 0 };
        [for_tail.saturating_sub(before), to_judge.saturating_sub(new)]
    }
}

/// The way of a new version into its slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    /// One after the other; with none it is in the slot at once.
    pub stages: Vec<Stage>,
    /// For so long after that it can be rolled back by itself, milliseconds.
    pub soak_ms: u64,
    /// What it is measured by all the while.
    pub limits: Limits,
}

impl Default for Plan {
    /// At once, and watched for a minute.
    fn default() -> Self {
        Self { stages: Vec::new(), soak_ms: 60_000, limits: Limits::default() }
    }
}

/// What befell a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Turn {
    /// A new version began a stage.
    OnTrial,
    /// It is in the slot.
    Activated,
    /// It has soaked, and stays.
    Kept,
    /// It was taken back, by what was measured.
    RolledBack,
    /// It was taken back by command.
    Withdrawn,
}

/// One line of a slot's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The entry that did it.
    pub index: Index,
    /// When, by the ledger's time.
    pub at: Time,
    /// What.
    pub turn: Turn,
    /// The policy.
    pub name: String,
    /// Its component.
    pub digest: Digest,
    /// Its epoch.
    pub epoch: PolicyEpoch,
    /// The share of calls that it decides, or why it went.
    pub note: String,
}

/// A rollout as the doors show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutView {
    /// The new version.
    pub name: String,
    /// Its component.
    pub digest: Digest,
    /// The epoch that its decisions carry.
    pub epoch: PolicyEpoch,
    /// Its way.
    pub plan: Plan,
    /// The stage, from 0; with as many as the plan has it is in the slot and soaks.
    pub stage: u32,
    /// Since when, by the ledger's time.
    pub since: Time,
}

/// How the calls went that a version decided. Where another version stands beside it, both have one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arm {
    /// Choices that were its own and no fallback's, those included that it only says beside the other one.
    #[serde(default)]
    pub choices: u64,
    /// Calls that ended.
    pub calls: u64,
    /// Of these, calls that failed or ran out of time.
    pub errors: u64,
    /// How often it failed, so that its native fallback had to answer.
    pub traps: u64,
    /// Decisions in which the version beside it would have chosen another agent.
    pub differed: u64,
    /// How long calls took, errors included.
    pub latencies: Latencies,
    /// Nodes that can run it now.
    #[serde(default)]
    pub nodes: u64,
}

impl Arm {
    /// Adds what another node saw.
    pub fn join(&mut self, other: &Self) {
        self.choices += other.choices;
        self.calls += other.calls;
        self.errors += other.errors;
        self.traps += other.traps;
        self.differed += other.differed;
        self.nodes += other.nodes;
        for (bucket, count) in &other.latencies.0 {
            *self.latencies.0.entry(*bucket).or_insert(0) += count;
        }
    }

    /// Halves all counts, so that what is old counts for less.
    pub fn fade(&mut self) {
        let Self { choices, calls, errors, traps, differed, .. } = self;
        for count in [choices, calls, errors, traps, differed] {
            *count /= 2;
        }
        // What is over goes to the next bucket, or the few that were slow would be gone first.
        let mut over = 0;
        for count in self.latencies.0.values_mut() {
            let all = *count + over;
            (*count, over) = (all / 2, all % 2);
        }
        self.latencies.0.retain(|_bucket, count| *count > 0);
    }
}

/// Counts of durations, in buckets no wider than a hundredth of what is in them: a difference of a fifth
/// between two percentiles must show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies(BTreeMap<u16, u64>);

impl Latencies {
    const PARTS_BITS: u32 = 7;

    /// One more, of so many microseconds.
    pub fn note(&mut self, us: u64) {
        *self.0.entry(Self::bucket(us)).or_insert(0) += 1;
    }

    /// The duration that `ppm` parts in a million do not exceed, microseconds; none where there are no
    /// durations.
    pub fn percentile(&self, ppm: u32) -> Option<u64> {
        let total: u64 = self.0.values().sum();
        let wanted = u128::from(total) * u128::from(ppm);
        let mut seen = 0;
        let reached = self.0.iter().find(|(_bucket, count)| {
            seen += u128::from(**count);
            seen * u128::from(WHOLE_PPM) >= wanted
        });
        reached.map(|(bucket, _count)| Self::end(*bucket))
    }

    /// Durations, microseconds, and how often each was counted, ascending; those of one bucket as the
    /// longest in it.
    pub fn counts(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(bucket, count)| (Self::end(*bucket), *count))
    }

    fn bucket(us: u64) -> u16 {
        let octave = us.checked_ilog2().unwrap_or(0).saturating_sub(Self::PARTS_BITS);
        let part = (us >> octave) + (u64::from(octave) << Self::PARTS_BITS);
        u16::try_from(part).unwrap_or(u16::MAX)
    }

    /// The longest duration in a bucket.
    fn end(bucket: u16) -> u64 {
        let bucket = u64::from(bucket);
        let octave = (bucket >> Self::PARTS_BITS).saturating_sub(1);
        let part = bucket - (octave << Self::PARTS_BITS);
        ((part + 1) << octave).wrapping_sub(1)
    }
}

/// A text that says no limits, stages or shares.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is {wanted}")]
pub struct BadPlan {
    text: String,
    wanted: &'static str,
}

impl BadPlan {
    fn of(text: &str, wanted: &'static str) -> Self {
        Self { text: text.to_owned(), wanted }
    }
}

/// A percentage of up to four decimals, parts in a million.
///
/// # Errors
/// When the text is none, or is above 100 %.
pub fn parse_share(text: &str) -> Result<u32, BadPlan> {
    let wrong = || BadPlan::of(text, "no share: say it like 5% or 0.5%");
    let number = text.trim().strip_suffix('%').ok_or_else(wrong)?;
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(whole) || !digits(part) || part.len() > 4 {
        return Err(wrong());
    }
    let ppm = format!("{whole}{part:0<4}").parse().map_err(|_long| wrong())?;
    if ppm > WHOLE_PPM { Err(wrong()) } else { Ok(ppm) }
}

/// A share as people write it.
pub fn share_text(ppm: u32) -> String {
    let text = format!("{}.{:04}", ppm / 10_000, ppm % 10_000);
    format!("{}%", text.trim_end_matches('0').trim_end_matches('.'))
}

impl FromStr for Limits {
    type Err = BadPlan;

    /// As in `error>0.5%,p99>+20%,traps>0`; `none` for none. That of traps is there unless it is said
    /// otherwise.
    fn from_str(text: &str) -> Result<Self, BadPlan> {
        let wrong = |one| BadPlan::of(one, "no limit: say error>0.5%, p99>+20% or traps>0");
        let mut limits = Self::default();
        if text.trim() == "none" {
            return Ok(Self::NONE);
        }
        for one in text.split(',') {
            let (what, most) = one.trim().split_once('>').ok_or_else(|| wrong(one))?;
            match what.trim() {
                "error" => limits.error_ppm = Some(parse_share(most)?),
                "p99" => {
                    let more =
                        most.trim().strip_prefix('+').and_then(|more| more.strip_suffix('%'));
                    let more = more.and_then(|more| more.parse().ok());
                    limits.p99_percent = Some(more.ok_or_else(|| wrong(one))?);
                }
                "traps" => {
                    let count = most.trim().parse();
                    limits.traps = Some(count.map_err(|_not_a_number| wrong(one))?);
                }
                _unknown => return Err(wrong(one)),
            }
        }
        Ok(limits)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_as_they_are_written() {
        for text in ["error>0.5%,p99>+20%,traps>0", "traps>3", "none"] {
            assert_eq!(text.parse::<Limits>().expect("limits").to_string(), text);
        }
        let traps = "p99>+20%".parse::<Limits>().expect("limits").traps;
        assert_eq!(traps, Some(2), "whoever names one limit does not drop this one");
        for text in ["", "error>5", "p99>20%", "latency>3", "error>101%", "error>0.00001%"] {
            assert!(text.parse::<Limits>().is_err(), "{text}");
        }
    }

    /// How many took longer.
    fn above(latencies: &Latencies, limit_us: u64) -> u64 {
        latencies.counts().filter(|(us, _count)| *us > limit_us).map(|(_us, count)| count).sum()
    }

    #[test]
    fn a_percentile_is_right_to_a_hundredth() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile(990_000), None);
        (1..=100_000).for_each(|us| latencies.note(us));
        for (ppm, exact) in
            [(0, 1), (10, 1), (500_000, 50_000), (990_000, 99_000), (WHOLE_PPM, 100_000)]
        {
            let found = latencies.percentile(ppm).expect("there are some");
            assert!(found >= exact && found <= exact + exact / 100, "{ppm}: {found}");
        }
        assert_eq!(above(&latencies, 101_000), 0);
        assert!(above(&latencies, 50_000).abs_diff(50_000) < 50_000 / 100);
        latencies.note(u64::MAX);
        assert_eq!(latencies.percentile(WHOLE_PPM), Some(u64::MAX));
    }

    #[test]
    fn a_share_is_a_percentage_of_at_most_four_decimals() {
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
    fn what_compares_needs_calls_of_both() {
        let missing = |text: &str, before, new| {
            let limits: Limits = text.parse().expect("limits");
            (limits.compare(), limits.calls_missing(before, new))
        };
        assert_eq!(missing("traps>2", 0, 0), (false, [0, 0]));
        assert_eq!(missing("error>1%", 0, 1), (true, [0, CALLS_TO_JUDGE - 1]));
        assert_eq!(missing("p99>+20%", 2, 0), (true, [CALLS_FOR_TAIL - 2, CALLS_TO_JUDGE]));
        assert_eq!(missing("p99>+20%", u64::MAX, u64::MAX), (true, [0, 0]));
    }

    #[test]
    fn what_nodes_have_seen_is_added_up() {
        let seen = |by: u64| {
            let [choices, calls, errors, traps, differed, nodes] =
                [1, 2, 3, 4, 5, 6].map(|part| part * by);
            let latencies = Latencies(BTreeMap::from([(7, by)]));
            Arm { choices, calls, errors, traps, differed, latencies, nodes }
        };
        let mut all = seen(1);
        all.join(&seen(10));
        assert_eq!(all, seen(11));
    }

    #[test]
    fn what_is_old_fades() {
        let mut once = Arm::default();
        once.latencies.note(3);
        once.fade();
        assert_eq!(once, Arm::default());
        let mut arm = Arm { calls: 9, errors: 1, ..Arm::default() };
        arm.latencies.note(3);
        let before = arm.clone();
        arm.join(&before);
        assert_eq!((arm.calls, above(&arm.latencies, 2)), (18, 2));
        arm.fade();
        assert_eq!((arm.calls, arm.errors, above(&arm.latencies, 2)), (9, 1, 1));
        let mut arm = Arm::default();
        (0..1000).for_each(|_| arm.latencies.note(100));
        (1..=100).for_each(|slow| arm.latencies.note(10_000 * slow));
        (0..4).for_each(|_| arm.fade());
        assert!(above(&arm.latencies, 100).abs_diff(6) <= 1, "slow ones fade as all others do");
    }
}
