//! The reward function and value update shared by reinforcement-learning policies.

use crate::Outcome;

const ONE: i32 = 1_000_000;
const LATENCY_US_MAX: i32 = 100 * ONE;

/// Returns the reward for a pick in millionths, or `None` if it was unused. A success earns 1 below
/// 50 ms, 0 below 200 ms and −1 otherwise, minus its latency in seconds (capped at 100). A failure
/// earns −10.
pub fn reward(latency_us: u64, outcome: Outcome) -> Option<i32> {
    match outcome {
        Outcome::Unused => None,
        Outcome::Error | Outcome::Timeout | Outcome::Refused => Some(-10 * ONE),
        Outcome::Ok => {
            let latency_us = i32::try_from(latency_us).unwrap_or(i32::MAX).min(LATENCY_US_MAX);
            let (fast, slow) = (latency_us < 50_000, latency_us >= 200_000);
            Some((i32::from(fast) - i32::from(slow)) * ONE - latency_us)
        }
    }
}

/// Moves `value` a tenth of the way towards `goal`, rounded down.
pub fn learned(value: i32, goal: i64) -> i32 {
    let before = i64::from(value);
    i32::try_from(before + (goal - before).div_euclid(10)).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reward_falls_with_latency() {
        let steps = [0, 49_999, 50_000, 199_999, 200_000, u64::MAX];
        let worth = steps.map(|latency_us| reward(latency_us, Outcome::Ok).unwrap_or(0));
        assert_eq!(worth, [ONE, 950_001, -50_000, -199_999, -1_200_000, -101 * ONE]);
    }

    #[test]
    fn learned_value_rounds_down() {
        let settle = |from, goal| (0..1_000).fold(from, |value, _| learned(value, goal));
        assert_eq!([settle(500, -20), settle(-500, 20)], [-20, 11]);
    }
}
