//! Canary analysis: decides whether a new policy version performs worse than the previous one.
//!
//! Both versions run at the same time on randomly split calls, so a general disturbance counts
//! against neither. Either may have few calls, so their rates are compared as two samples. Repeated
//! testing would eventually fail any version by chance, so the significance threshold is much
//! stricter during a stage than at its end.

use quorate_types::policy_rules::RollbackCriteria;
use quorate_types::policy_slot::OnError;
use quorate_types::rollout::{CALLS_FOR_TAIL, Limits, VersionStats, share_text};

/// Significance thresholds in standard deviations: during a stage, and at its end for errors and
/// for tail latency. The last is lower because an equal version reaches it less often.
const Z_DURING_STAGE: f64 = 5.0;
const Z_ERRORS_AT_END: f64 = 3.0;
const Z_TAIL_AT_END: f64 = 2.3;
/// Fewer events than this are never significant.
const EVENTS_MIN: f64 = 5.0;
/// A prior of this many baseline calls at the allowed error rate, so that a new version can fail
/// even if the baseline has no calls.
const PRIOR_CALLS: f64 = 30.0;
const P99_PPM: u32 = 990_000;

/// Returns the reason to roll the new version back, if any. `ends` is true at the end of a stage.
pub fn rollback_reason(
    criteria: &RollbackCriteria,
    before: &VersionStats,
    new: &VersionStats,
    ends: bool,
) -> Option<String> {
    let RollbackCriteria { limits, rules, .. } = criteria;
    if let Some(most) = limits.traps
        && new.traps > most
    {
        let effect = if rules.on_error == OnError::Reject {
            "those requests were rejected"
        } else {
            "its native fallback answered"
        };
        return Some(format!(
            "it failed {} times, and {effect}; why is in the nodes' logs",
            new.traps
        ));
    }

    let z = |at_the_end| if ends { at_the_end } else { Z_DURING_STAGE };
    let rate = |limit_ppm: Option<u32>, verb: &str, count: fn(&VersionStats) -> u64| {
        is_too_frequent(limit_ppm?, count, before, new, z(Z_ERRORS_AT_END)).then(|| {
            let new = percent(count(new), new.calls);
            let before = percent(count(before), before.calls);
            format!("{new} of its calls {verb}, and {before} of those of the version before")
        })
    };
    rate(limits.error_ppm, "failed", |stats| stats.errors)
        .or_else(|| rate(rules.refused_ppm, "were refused", |stats| stats.refused))
        .or_else(|| tail(limits, before, new, z(Z_TAIL_AT_END)))
}

/// Whether both versions have enough calls to conclude that the new one meets its limits.
pub fn has_enough_calls(
    criteria: &RollbackCriteria,
    before: &VersionStats,
    new: &VersionStats,
) -> bool {
    criteria.calls_missing(before.calls, new.calls) == [0, 0]
}

/// Whether the new version's share of the calls that `count` selects is significantly above both
/// the limit and the previous version's share.
fn is_too_frequent(
    limit_ppm: u32,
    count: fn(&VersionStats) -> u64,
    before: &VersionStats,
    new: &VersionStats,
    z: f64,
) -> bool {
    let most = f64::from(limit_ppm) / 1e6;
    let found = Proportion { count: to_f64(count(new)), all: to_f64(new.calls) };
    // If the previous version does as badly, the policy is not the cause.
    let baseline = Proportion {
        count: to_f64(count(before)) + most * PRIOR_CALLS,
        all: to_f64(before.calls) + PRIOR_CALLS,
    };

    let expected = found.all * most;
    let is_too_much = found.count > expected + z * (expected * (1.0 - most).max(0.0)).sqrt();
    is_too_much && found.exceeds(&baseline, z)
}

/// Scales the new version's latencies down by the allowed slowdown, and takes the slowest 1 % of
/// all calls. The new version is too slow if it has significantly more than its share of them.
fn tail(limits: &Limits, before: &VersionStats, new: &VersionStats, z: f64) -> Option<String> {
    let allowed = 100 + u64::from(limits.p99_percent?);
    if before.calls < CALLS_FOR_TAIL {
        return None;
    }
    let shortened = |(us, count): (u64, u64)| (us.saturating_mul(100) / allowed, 0, count);
    let unscaled = before.latencies.counts().map(|(us, count)| (us, count, 0));
    let mut all: Vec<_> = unscaled.chain(new.latencies.counts().map(shortened)).collect();
    all.sort_unstable();
    let total: u64 = all.iter().map(|(_us, before, new)| before + new).sum();
    let mut left = to_f64(total) / 100.0;
    let mut baseline = Proportion { count: 0.0, all: to_f64(before.calls) };
    let mut found = Proportion { count: 0.0, all: to_f64(new.calls) };
    for (_us, before, new) in all.iter().rev() {
        // A bucket that is only partly in the tail counts proportionally for both versions.
        let part = (left / to_f64(before + new)).min(1.0);
        baseline.count += to_f64(*before) * part;
        found.count += to_f64(*new) * part;
        left -= to_f64(before + new) * part;
        if left <= 0.0 {
            break;
        }
    }
    found.exceeds(&baseline, z).then(|| {
        let p99 = |stats: &VersionStats| stats.latencies.percentile(P99_PPM).unwrap_or_default();
        let ms = |us: u64| format!("{}.{} ms", us / 1000, us % 1000 / 100);
        let (now, baseline) = (ms(p99(new)), ms(p99(before)));
        format!("its p99 is {now}, and that of the version before {baseline}")
    })
}

struct Proportion {
    count: f64,
    all: f64,
}

impl Proportion {
    /// Whether this exceeds `other` by `z` standard deviations (the two-proportion z-test).
    fn exceeds(&self, other: &Self, z: f64) -> bool {
        let both = (self.count + other.count + 1.0) / (self.all + other.all + 2.0);
        let std_error = (both * (1.0 - both) * (1.0 / self.all + 1.0 / other.all)).sqrt();
        self.count >= EVENTS_MIN && self.count / self.all > other.count / other.all + z * std_error
    }
}

fn percent(count: u64, all: u64) -> String {
    let ppm = u128::from(count) * 1_000_000 / u128::from(all.max(1));
    share_text(u32::try_from(ppm / 100 * 100).unwrap_or(u32::MAX))
}

#[expect(clippy::cast_precision_loss, reason = "the low digits of counts above 2^53 do not matter")]
const fn to_f64(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use quorate_types::rng::Rng;
    use quorate_types::rollout::WHOLE_PPM;

    use super::*;
    use crate::versions::CONTROL_PPM;

    fn limits() -> RollbackCriteria {
        "error>0.5%,p99>+20%,traps>0".parse().expect("limits")
    }

    /// Samples a latency in microseconds, exponentially distributed with a mean of 1 ms.
    fn exponential(rng: &mut Rng) -> f64 {
        -(to_f64(rng.below(1 << 52) + 1) / to_f64(1 << 52)).ln() * 1000.0
    }

    /// Samples a latency that is ten times higher for 1.5 % of calls, so the p99 is a slow call.
    fn bimodal(rng: &mut Rng) -> f64 {
        let spread = 0.9 + to_f64(rng.below(1 << 20)) / to_f64(5 << 20);
        spread * if rng.bernoulli(15_000) { 10_000.0 } else { 1000.0 }
    }

    /// A simulated rollout, from its first call to the end of its soak.
    struct Rollout {
        took: fn(&mut Rng) -> f64,
        /// The new version's slowdown factor.
        slower: f64,
        /// Error rates of the previous and the new version, in parts per million.
        errors_ppm: [u32; 2],
    }

    /// The shares for `--canary 5%,25%,100%` and for a direct activation.
    const STAGED: &[u32] = &[50_000, 250_000, WHOLE_PPM - CONTROL_PPM, WHOLE_PPM - CONTROL_PPM];
    const DIRECT: &[u32] = &[WHOLE_PPM - CONTROL_PPM];

    impl Rollout {
        fn call(&self, rng: &mut Rng, stats: &mut VersionStats, is_new: bool) {
            let us = (self.took)(rng) * if is_new { self.slower } else { 1.0 };
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "the value is small"
            )]
            stats.latencies.record(us as u64);
            stats.calls += 1;
            stats.errors += u64::from(rng.bernoulli(self.errors_ppm[usize::from(is_new)]));
        }

        /// Whether the rollout is rolled back. Each stage lasts a minute at 300 calls a second, and
        /// is analysed three times a second at first, then every five seconds.
        fn is_rolled_back(&self, seed: u64, stages: &[u32]) -> bool {
            let mut rng = Rng::new(seed);
            let (mut before, mut new) = (VersionStats::default(), VersionStats::default());
            for share_ppm in stages {
                for third in 1..=180 {
                    for _call in 0..100 {
                        let is_new = rng.bernoulli(*share_ppm);
                        self.call(&mut rng, if is_new { &mut new } else { &mut before }, is_new);
                    }
                    let analyse = third <= 12 || third % 15 == 0;
                    if analyse && rollback_reason(&limits(), &before, &new, third == 180).is_some()
                    {
                        return true;
                    }
                }
            }
            false
        }

        /// The rollbacks per thousand seeds. Only `.ci/soak properties` runs that many.
        fn rollbacks(&self, stages: &[u32]) -> usize {
            let step = if std::env::var_os("QUORATE_ALL_CASES").is_some() { 1 } else { 10 };
            step * (0..1000).step_by(step).filter(|seed| self.is_rolled_back(*seed, stages)).count()
        }
    }

    #[test]
    fn thirty_percent_slowdown_is_rolled_back() {
        let equal = Rollout { took: exponential, slower: 1.0, errors_ppm: [1000, 1000] };
        let slower = Rollout { slower: 1.3, ..equal };
        let (slower, equal) = (slower.rollbacks(STAGED), equal.rollbacks(STAGED));
        assert!(slower >= 990 && equal <= 10, "{slower} and {equal} of 1000");
    }

    #[test]
    fn equal_version_survives_any_workload_and_staging() {
        for (took, errors_ppm) in [(bimodal as fn(&mut Rng) -> f64, 1000), (exponential, 20_000)] {
            let equal = Rollout { took, slower: 1.0, errors_ppm: [errors_ppm; 2] };
            for stages in [STAGED, DIRECT] {
                let back = equal.rollbacks(stages);
                assert!(back <= 10, "{back} of 1000 with {errors_ppm} errors, by {stages:?}");
            }
        }
    }

    #[test]
    fn higher_error_rate_is_rolled_back() {
        let worse = Rollout { took: exponential, slower: 1.0, errors_ppm: [0, 20_000] };
        for stages in [STAGED, DIRECT] {
            let back = worse.rollbacks(stages);
            assert!(back >= 990, "{back} of 1000, by {stages:?}");
        }
    }

    #[test]
    fn refusals_count_only_with_a_limit_and_above_the_baseline() {
        let stats = |refused| VersionStats { calls: 1000, refused, ..VersionStats::default() };
        let reason = |limits: &str, before, new| {
            rollback_reason(&limits.parse().expect("limits"), &stats(before), &stats(new), true)
        };

        let expected = "30% of its calls were refused, and 1% of those of the version before";
        assert_eq!(reason("refused>5%", 10, 300).as_deref(), Some(expected));
        assert_eq!(reason("refused>5%", 300, 300), None, "the previous version refuses as many");
        assert_eq!(reason("refused>5%", 0, 40), None, "the share is within the limit");
        assert_eq!(reason("error>1%", 10, 300), None);
    }

    #[test]
    fn too_few_calls_are_inconclusive() {
        let stats = |calls| VersionStats { calls, ..VersionStats::default() };
        let conclusive = |limits: &str, before, new| {
            has_enough_calls(&limits.parse().expect("limits"), &stats(before), &stats(new))
        };
        assert!(conclusive("traps>0", 0, 0), "a trap is seen without a call");
        let calls = [(499, 100), (500, 99), (500, 100)];
        let verdicts = calls.map(|(before, new)| conclusive("p99>+20%", before, new));
        assert_eq!(verdicts, [false, false, true]);
        assert!(conclusive("error>1%", 0, 100), "the error limit needs no baseline calls");
    }

    #[test]
    fn trap_fails_immediately_but_few_errors_do_not() {
        let mut new = VersionStats { traps: 1, ..VersionStats::default() };
        let reason = rollback_reason(&limits(), &VersionStats::default(), &new, false)
            .expect("one trap exceeds the limit");
        assert!(reason.contains("failed 1 times"), "{reason}");
        (new.traps, new.calls, new.errors) = (0, 4, 4);
        assert_eq!(rollback_reason(&limits(), &VersionStats::default(), &new, true), None);
        (new.calls, new.errors) = (200, 150);
        let reason = rollback_reason(&limits(), &VersionStats::default(), &new, false)
            .expect("most calls failed");
        assert!(reason.starts_with("75% of its calls failed"), "{reason}");
    }
}
