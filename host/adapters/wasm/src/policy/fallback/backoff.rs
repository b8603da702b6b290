//! Exponential backoff for restarting a failed component, counted in decisions because policies
//! have no clock.

/// Decisions served natively after the second consecutive failure. A new instance costs about 150
/// picks, so a policy that always fails adds roughly a tenth at most from then on.
const WAIT_FIRST: u64 = 1 << 10;

/// The longest backoff, in decisions.
const WAIT_MAX: u64 = 1 << 20;

/// Consecutive successes that reset the failure count.
const FORGIVEN_AFTER: u64 = 1 << 14;

#[derive(Default)]
pub(super) struct Patience {
    pub(super) failures: u32,
    good: u64,
    /// Native decisions remaining until the next restart.
    pub(super) wait: u64,
}

impl Patience {
    /// Counts native decisions. Returns true when the component should be restarted.
    pub(super) fn spend(&mut self, decisions: u64) -> bool {
        let over = self.wait <= decisions;
        self.wait = self.wait.saturating_sub(decisions);
        over
    }

    pub(super) fn praise(&mut self, decisions: u64) {
        self.good = self.good.saturating_add(decisions);
        if self.good >= FORGIVEN_AFTER {
            self.failures = 0;
        }
    }

    pub(super) fn blame(&mut self) {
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
    fn patience_shortens_to_nothing_and_grows_to_its_bound() {
        let mut patience = Patience::default();
        let mut waits = Vec::new();
        for _failure in 0..9 {
            patience.blame();
            waits.push(patience.wait);
        }
        assert_eq!(waits[..4], [0, WAIT_FIRST, 4 * WAIT_FIRST, 16 * WAIT_FIRST]);
        assert_eq!(waits[8], WAIT_MAX);
        assert!(!patience.spend(WAIT_MAX - 1), "one decision too early");
        assert!(patience.spend(1));
        patience.praise(FORGIVEN_AFTER);
        patience.blame();
        assert_eq!(patience.wait, 0, "a long run of successes resets the backoff");
    }
}
