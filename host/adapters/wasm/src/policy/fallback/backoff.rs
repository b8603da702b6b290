//! Exponential restart backoff for a component, counted in decisions as policies have no clock.

/// Decisions served natively after the second consecutive failure. A new instance costs about 150
/// picks, so a policy that always fails adds roughly a tenth at most from then on.
const WAIT_FIRST: u64 = 1 << 10;

/// The longest backoff, in decisions.
const WAIT_MAX: u64 = 1 << 20;

/// Consecutive successes that reset the failure count.
const RESET_AFTER: u64 = 1 << 14;

#[derive(Default)]
pub(super) struct Backoff {
    pub(super) failures: u32,
    good: u64,
    /// Native decisions remaining until the next restart.
    pub(super) wait: u64,
}

impl Backoff {
    /// Counts native decisions. Returns true when the component should be restarted.
    pub(super) fn spend(&mut self, decisions: u64) -> bool {
        let over = self.wait <= decisions;
        self.wait = self.wait.saturating_sub(decisions);
        over
    }

    pub(super) fn record_success(&mut self, decisions: u64) {
        self.good = self.good.saturating_add(decisions);
        if self.good >= RESET_AFTER {
            self.failures = 0;
        }
    }

    pub(super) fn record_failure(&mut self) {
        self.good = 0;
        self.failures = self.failures.saturating_add(1);
        self.wait = match self.failures {
            0 | 1 => 0,
            more => WAIT_FIRST.saturating_mul(1 << (2 * (more - 2)).min(20)).min(WAIT_MAX),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_limit_and_resets() {
        let mut backoff = Backoff::default();
        let mut waits = Vec::new();
        for _failure in 0..9 {
            backoff.record_failure();
            waits.push(backoff.wait);
        }
        assert_eq!(waits[..4], [0, WAIT_FIRST, 4 * WAIT_FIRST, 16 * WAIT_FIRST]);
        assert_eq!(waits[8], WAIT_MAX);
        assert!(!backoff.spend(WAIT_MAX - 1), "one decision too early");
        assert!(backoff.spend(1));
        backoff.record_success(RESET_AFTER);
        backoff.record_failure();
        assert_eq!(backoff.wait, 0, "a long run of successes resets the backoff");
    }
}
