//! Local health (Lifeguard, Dadgar et al. 2018): a node that may be slow lengthens its timeouts.
//!
//! In the paper, timely acks restore health. A busy cluster sends no pings here, so one second
//! without a fault restores it too.

use std::time::Duration;

use quorate_types::Time;

/// The multiplier stays within 1 and 9, as the paper's S = 8.
const SCORE_MAX: u32 = 8;

/// Five probe periods.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// The local health score; 0 is healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    score: u32,
    changed: Time,
}

impl Health {
    pub(crate) fn score(self) -> u32 {
        self.score
    }

    /// Records a late tick, a missing nack or an accusation of this node.
    pub(crate) fn worsen(&mut self, now: Time) {
        *self = Self { score: (self.score + 1).min(SCORE_MAX), changed: now };
    }

    /// Records a timely ack.
    pub(crate) fn improve(&mut self, now: Time) {
        *self = Self { score: self.score.saturating_sub(1), changed: now };
    }

    /// Records a timely tick.
    pub(crate) fn settle(&mut self, now: Time) {
        if now >= self.changed + RECOVERY_INTERVAL {
            self.improve(now);
        }
    }

    pub(crate) fn stretch(self, timeout: Duration) -> Duration {
        timeout.saturating_mul(1 + self.score)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_score_saturates_and_recovers_each_second() {
        let mut health = Health::default();
        let second = Duration::from_secs(1);
        for at in 0..20 {
            health.worsen(Time::from_millis(at));
        }
        assert_eq!(health.stretch(second), 9 * second);
        health.settle(Time::from_millis(500));
        assert_eq!(health.score(), 8, "not yet");
        for at in 2..6 {
            health.settle(Time::from_millis(at * 1000));
        }
        assert_eq!(health.score(), 4);
        health.improve(Time::from_millis(6001));
        assert_eq!(health.stretch(second), 4 * second);
    }
}
