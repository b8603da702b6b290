//! Exponential backoff between dials, capped and jittered over the upper half of each delay, so
//! that nodes do not redial in step after a switch fails.

use std::time::Duration;

use quorate_types::rng::Rng;

pub(crate) struct Backoff {
    first: Duration,
    max: Duration,
    /// The lower node of a pair dials at once and the higher after a delay, so dials rarely cross.
    dials_first: bool,
    failures: u32,
    rng: Rng,
}

impl Backoff {
    pub(crate) fn new(first: Duration, max: Duration, dials_first: bool, rng: Rng) -> Self {
        Self { first, max, dials_first, failures: 0, rng }
    }

    pub(crate) fn next_wait(&mut self) -> Duration {
        let attempt = self.failures;
        self.failures = self.failures.saturating_add(1);
        let doublings = match (attempt, self.dials_first) {
            (0, true) => return Duration::ZERO,
            (attempt, true) => attempt - 1,
            (attempt, false) => attempt,
        };
        // A factor of 2^20 exceeds any cap in use without overflowing.
        let wait = self.first.saturating_mul(1 << doublings.min(20)).min(self.max);
        let half = wait / 2;
        let spread = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1);
        half + Duration::from_nanos(self.rng.below(spread))
    }

    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_millis(50);
    const MAX: Duration = Duration::from_secs(2);

    #[test]
    fn waits_double_up_to_the_cap_within_their_upper_half() {
        let mut backoff = Backoff::new(FIRST, MAX, false, Rng::new(1));
        for expected_ms in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            let expected = Duration::from_millis(expected_ms);
            let wait = backoff.next_wait();
            assert!(wait >= expected / 2 && wait <= expected, "{wait:?} for {expected:?}");
        }
        for _ in 0..100 {
            assert!(backoff.next_wait() <= MAX, "for ever");
        }
        backoff.reset();
        assert!(backoff.next_wait() <= FIRST);
    }

    #[test]
    fn lower_node_dials_first_and_jitter_depends_on_seed() {
        let mut one = Backoff::new(FIRST, MAX, true, Rng::new(1));
        let mut two = Backoff::new(FIRST, MAX, true, Rng::new(2));
        assert_eq!(one.next_wait(), Duration::ZERO);
        assert_eq!(two.next_wait(), Duration::ZERO);
        assert_ne!(one.next_wait(), two.next_wait());
    }
}
