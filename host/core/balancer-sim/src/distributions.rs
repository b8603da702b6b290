//! Random distributions in integer arithmetic. The C library's logarithm may differ in its last bit
//! between machines, and a seed must give the same run everywhere.

use std::ops::RangeInclusive;

use quorate_types::rng::Rng;

/// The natural logarithm of 2, times 2^32.
const LN_2: u128 = 2_977_044_472;
/// Fractional bits of a fixed-point binary logarithm.
const FRACTION: u32 = 24;
/// The heavy tail's maximum, as a multiple of the mean.
const TAIL_MAX: u64 = 100;
/// The heavy tail's minimum in 1/10,000 of the mean, chosen to offset the cap at `TAIL_MAX`.
const TAIL_MIN: u128 = 2_795;

/// Samples an exponential distribution: −ln u times the mean, for a uniform u.
pub(crate) fn exponential(rng: &mut Rng, mean: u64) -> u64 {
    let scaled = u128::from(mean) * u128::from(minus_log2(rng.next_u64() | 1)) * LN_2;
    u64::try_from(scaled >> (FRACTION + 32)).unwrap_or(u64::MAX)
}

/// −log₂(`sampled` / 2^64), times 2^`FRACTION`. Each squaring of a number in 1..2 gives the next
/// bit of its logarithm (Knuth, TAOCP 1, 1.2.2, exercise 25 and before).
fn minus_log2(sampled: u64) -> u64 {
    let zeros = sampled.leading_zeros();
    let mut mantissa = u128::from(sampled << zeros);
    let mut fraction = 0;
    for _bit in 0..FRACTION {
        let square = mantissa * mantissa;
        let carry = square >> 127;
        fraction = fraction << 1 | u64::from(carry == 1);
        mantissa = if carry == 1 { square >> 64 } else { square >> 63 };
    }
    (u64::from(zeros + 1) << FRACTION) - fraction
}

/// Samples a Pareto distribution with α = 4/3, capped at `TAIL_MAX` means. One sample in 140 is at
/// least ten means. With this α, u^(−3/4) needs only square roots.
pub(crate) fn heavy_tailed(rng: &mut Rng, mean: u64) -> u64 {
    let sampled = rng.next_u64() | 1;
    let half = sampled.isqrt();
    let quarter = (half << 32).isqrt();
    let shortest = u128::from(mean) * TAIL_MIN / 10_000;
    let duration = (shortest << 64) / (u128::from(half) * u128::from(quarter)).max(1);
    u64::try_from(duration).unwrap_or(u64::MAX).min(mean.saturating_mul(TAIL_MAX))
}

pub(crate) fn uniform(rng: &mut Rng, range: &RangeInclusive<u64>) -> u64 {
    range.start() + rng.below(range.end() - range.start() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRAWS: u64 = 400_000;

    /// Returns the mean of many samples with mean 1,000,000, and the ppm of those above ten means.
    fn sampled(draw: fn(&mut Rng, u64) -> u64) -> (u64, u64) {
        let mut rng = Rng::new(5);
        let durations: Vec<u64> = (0..DRAWS).map(|_| draw(&mut rng, 1_000_000)).collect();
        let long = durations.iter().filter(|duration| **duration >= 10_000_000).count() as u64;
        (durations.iter().sum::<u64>() / DRAWS, long * 1_000_000 / DRAWS)
    }

    #[test]
    fn samples_have_requested_mean() {
        let (mean, long) = sampled(exponential);
        assert!((990_000..1_010_000).contains(&mean), "{mean}");
        assert!(long < 200, "e^−10 is 45 in a million: {long}");
        let (mean, long) = sampled(heavy_tailed);
        assert!((970_000..1_030_000).contains(&mean), "{mean}");
        assert!((7_000..9_500).contains(&long), "0.02795^(4/3) is 8,485 in a million: {long}");
    }

    #[test]
    fn integer_log_matches_float_log() {
        for sampled in [1, 3, 0x1234_5678, 1 << 40, u64::MAX / 3, u64::MAX / 2 + 1, u64::MAX] {
            let exact = 64.0 - (sampled as f64).log2();
            let ours = minus_log2(sampled) as f64 / f64::from(1 << FRACTION);
            assert!((exact - ours).abs() < 1e-6, "{sampled}: {exact} and {ours}");
        }
    }

    #[test]
    fn uniform_includes_both_bounds() {
        let mut rng = Rng::new(1);
        let sampled: std::collections::BTreeSet<u64> =
            (0..100).map(|_| uniform(&mut rng, &(5..=8))).collect();
        assert_eq!(sampled, (5..=8).collect());
    }
}
