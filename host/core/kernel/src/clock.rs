//! The clocks that a node derives from wall clocks: the cluster's time, and each led group's
//! ledger time.
//!
//! The cluster's time runs on the monotonic clock. It moves forward only to a time that a majority
//! of the voters' wall clocks have reached, and back only to one that a majority have not passed. A
//! minority of wrong clocks, including this node's own, therefore moves nothing.

use std::time::Duration;

use quorate_ledger::{CLOCK_STEP_MIN, ClockOffset, Ledger};
use quorate_types::Time;

use crate::io::Now;

/// A node uses its own wall clock while that is this close to the cluster's time, because a local
/// reading is more precise than one across the network.
const TOLERANCE: Duration = Duration::from_millis(500);
/// A step forward starts tasks and ends deadlines for good, so the clocks must stay ahead this long.
const STEP_FORWARD_DELAY: Duration = Duration::from_secs(3);
/// The pause before a step is proposed again.
const STEP_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Bounds on a voter's wall clock, as offsets from this node's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockSample {
    earliest: ClockOffset,
    latest: ClockOffset,
}

impl ClockSample {
    /// A clock that showed `wall` at some moment between two monotonic times.
    pub(crate) const fn between(sent: Time, received: Time, wall: Time) -> Self {
        let (earliest, latest) =
            (ClockOffset::between(received, wall), ClockOffset::between(sent, wall));
        Self { earliest, latest }
    }
}

/// This node's estimate of the cluster's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterClock {
    /// This node's wall clock minus its monotonic clock, at the last update.
    own: ClockOffset,
    /// The same for the cluster's time. `None` until a majority of the voters has answered.
    estimate: Option<ClockOffset>,
    /// Whether the voters' clocks have ever determined the estimate closely.
    is_agreed: bool,
}

impl ClusterClock {
    /// Whether this node's wall clock has jumped since the last update.
    pub(crate) fn is_outdated(&self, now: Now) -> bool {
        ClockOffset::between(now.mono, now.wall).distance(self.own) > TOLERANCE / 10
    }

    /// Takes the samples of some of `voters` clocks. `logged` is the latest time in the log.
    pub(crate) fn update(
        &mut self,
        now: Now,
        samples: &[ClockSample],
        voters: usize,
        logged: Time,
    ) {
        self.own = ClockOffset::between(now.mono, now.wall);
        let Some(outvoted) = samples.len().checked_sub(voters / 2 + 1) else { return };
        let mut lower: Vec<_> = samples.iter().map(|sample| sample.earliest).collect();
        let mut upper: Vec<_> = samples.iter().map(|sample| sample.latest).collect();
        lower.sort_unstable();
        upper.sort_unstable();
        // A majority is at `low` or later, and a majority is at `high` or earlier.
        let (low, high) = (lower[outvoted], upper[voters / 2]);
        self.estimate = Some(match self.estimate.filter(|_estimate| self.is_agreed) {
            Some(estimate) => estimate.max(low).min(high),
            // The earlier time does less harm, unless the log shows that it is wrong.
            None if low.apply(now.mono) + CLOCK_STEP_MIN < logged => high,
            None => low,
        });
        self.is_agreed |= low.distance(high) <= CLOCK_STEP_MIN;
    }

    pub(crate) const fn is_agreed(&self) -> bool {
        self.is_agreed
    }

    /// The cluster's civil time.
    pub(crate) fn time(&self, now: Now) -> Time {
        self.correction().apply(now.wall)
    }

    /// The offset from this node's wall clock to the cluster's time.
    pub(crate) fn correction(&self) -> ClockOffset {
        let estimate = self.estimate.filter(|estimate| estimate.distance(self.own) > TOLERANCE);
        ClockOffset(estimate.map_or(0, |estimate| estimate.0.saturating_sub(self.own.0)))
    }

    /// This node's wall clock minus the time that a majority of the voters has agreed on.
    pub(crate) fn skew_ms(&self) -> Option<i64> {
        let estimate = self.estimate.filter(|_estimate| self.is_agreed)?;
        Some(self.own.0.saturating_sub(estimate.0) / 1_000)
    }

    /// Whether this node's wall clock needs an operator's attention.
    pub(crate) fn is_skewed(&self) -> bool {
        self.is_agreed && self.correction().distance(ClockOffset(0)) > CLOCK_STEP_MIN
    }
}

/// A leader's estimate of a group's ledger time.
///
/// It starts from the cluster's time, so that the time without a leader counts, and then runs on
/// the monotonic clock. If the cluster's time jumps, the leader logs a step of civil time instead.
#[derive(Debug, Default)]
pub(crate) struct LedgerClock {
    /// Ledger time minus monotonic time.
    origin: ClockOffset,
    /// The ledger's offset for which `origin` was computed.
    offset: Option<ClockOffset>,
    ahead_since: Option<Time>,
    proposed_at: Option<Time>,
}

impl LedgerClock {
    pub(crate) const fn time(&self, mono: Time) -> Time {
        self.origin.apply(mono)
    }

    /// Follows the ledger and the cluster's time `civil`.
    pub(crate) fn follow(&mut self, mono: Time, civil: Time, ledger: &Ledger) {
        let offset = ledger.clock_offset();
        let target = ClockOffset::between(mono, offset.undo(civil));
        // A new leader may not have applied the steps of earlier leaders yet.
        if self.offset.replace(offset) != Some(offset) && self.proposed_at.is_none() {
            self.origin = target;
        } else if target.distance(self.origin) <= CLOCK_STEP_MIN {
            self.origin = self.origin.max(target);
        }
        self.origin = self.origin.max(ClockOffset::between(mono, ledger.time()));
    }

    /// Returns whether to propose a step to the cluster's time `civil` now.
    pub(crate) fn poll_step(&mut self, mono: Time, civil: Time) -> bool {
        let logged = self.offset.unwrap_or_default().apply(self.time(mono));
        let is_due = if civil.since(logged) > CLOCK_STEP_MIN {
            *self.ahead_since.get_or_insert(mono) + STEP_FORWARD_DELAY <= mono
        } else {
            self.ahead_since = None;
            logged.since(civil) > CLOCK_STEP_MIN
        };
        let is_due = is_due && self.proposed_at.is_none_or(|at| at + STEP_RETRY_DELAY <= mono);
        if is_due {
            self.proposed_at = Some(mono);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000_000;
    const TRUTH: Time = Time(1_800_000_000_000_000);

    /// Updates the clock with voters that are wrong by these errors, of which the first is this
    /// node, and returns the error of the cluster's time.
    fn error(clock: &mut ClusterClock, voters: usize, errors: &[i64]) -> i64 {
        let (mono, wall) = (Time(7), |error: &i64| ClockOffset(*error).apply(TRUTH));
        let sample = |error| ClockSample::between(mono, mono, wall(error));
        let samples: Vec<_> = errors.iter().map(sample).collect();
        let now = Now { mono, wall: wall(&errors[0]) };
        clock.update(now, &samples, voters, TRUTH - Duration::from_secs(60));
        ClockOffset::between(TRUTH, clock.time(now)).0
    }

    #[test]
    fn minority_of_wrong_clocks_moves_nothing() {
        let mut clock = ClusterClock::default();
        assert_eq!(error(&mut clock, 3, &[0, 0, 0]), 0);
        for wrong in [DAY, -DAY] {
            for errors in [&[wrong, 0, 0][..], &[0, wrong, 0], &[wrong, 0], &[0, wrong], &[wrong]] {
                assert_eq!(error(&mut clock, 3, errors), 0, "{errors:?}");
                assert_eq!(clock.skew_ms(), Some(errors[0] / 1_000));
            }
            assert_eq!(error(&mut clock, 5, &[wrong, wrong, 0, 0, 0]), 0);
        }
        assert_eq!(error(&mut clock, 3, &[DAY, -DAY]), 0, "two clocks that disagree");
    }

    #[test]
    fn majority_moves_the_time_in_both_directions() {
        let mut clock = ClusterClock::default();
        for (voters, errors) in [(3, &[0, DAY, DAY][..]), (3, &[0, 0]), (1, &[-DAY]), (1, &[0])] {
            assert_eq!(error(&mut clock, voters, errors), errors[errors.len() - 1]);
        }
    }

    #[test]
    fn starting_node_lets_the_log_decide_between_two_clocks() {
        for errors in [[0, DAY], [DAY, 0], [0, -DAY], [-DAY, 0]] {
            let mut clock = ClusterClock::default();
            assert_eq!((error(&mut clock, 3, &errors), clock.is_agreed()), (0, false));
        }
    }

    #[test]
    fn slow_answer_moves_nothing() {
        let mut clock = ClusterClock::default();
        error(&mut clock, 3, &[0, 0, 0]);
        let pause = Duration::from_secs(30);
        let now = Now { mono: Time(7) + pause, wall: TRUTH + pause };
        let late = ClockSample::between(Time(7), now.mono, TRUTH);
        let own = ClockSample::between(now.mono, now.mono, now.wall);
        clock.update(now, &[own, late, late], 3, TRUTH);
        assert_eq!((clock.time(now), clock.skew_ms()), (now.wall, Some(0)));
    }
}
