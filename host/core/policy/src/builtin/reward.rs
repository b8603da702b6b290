//! The reward function that `softmax` and `q_learning` share.

use crate::balancer::Outcome;

/// A reward of 1.
const ONE: i64 = 1_000_000;
/// A cap on latency, so that every value fits in 32 bits.
const LATENCY_US_MAX: u64 = 100_000_000;

/// The reward for an outcome, in millionths: minus the latency in seconds, plus 1 below 50 ms or
/// minus 1 from 200 ms; −10 for a failure. Returns `None` for an unused pick.
pub(crate) fn reward(latency_us: u64, outcome: Outcome) -> Option<i64> {
    match outcome {
        Outcome::Ok => {
            let latency_us = latency_us.min(LATENCY_US_MAX);
            let step = match latency_us {
                0..50_000 => ONE,
                50_000..200_000 => 0,
                _ => -ONE,
            };
            // One microsecond equals one millionth of a reward.
            Some(step - i64::try_from(latency_us).unwrap_or(i64::MAX))
        }
        Outcome::Error | Outcome::Timeout | Outcome::Refused => Some(-10 * ONE),
        Outcome::Unused => None,
    }
}

/// Moves `value` a tenth of the way to `goal`, rounding down.
pub(crate) fn approach(value: i64, goal: i64) -> i64 {
    value + (goal - value).div_euclid(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reward_steps_at_50_and_200_ms() {
        let ok = |latency_us| reward(latency_us, Outcome::Ok);
        assert_eq!([ok(0), ok(49_999)], [Some(1_000_000), Some(950_001)]);
        assert_eq!([ok(50_000), ok(199_999)], [Some(-50_000), Some(-199_999)]);
        assert_eq!([ok(200_000), ok(u64::MAX)], [Some(-1_200_000), Some(-101_000_000)]);
        assert_eq!(reward(10, Outcome::Timeout), Some(-10_000_000));
        assert_eq!(reward(10, Outcome::Unused), None);
    }
}
