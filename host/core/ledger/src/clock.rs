//! Civil time, as an offset from ledger time.
//!
//! Ledger time never goes back, and measures durations: back-off, retention, queue timeouts and
//! soak periods. Appointments and displayed times are in civil time, which can be wrong and can be
//! corrected: `not_before`, deadlines, schedules, and the expiry of tokens and invitations. The two
//! are equal until a leader logs [`crate::Command::SetClock`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_types::{Index, Time};

use crate::set_hash::{Canonical, HashWriter, canonical};

/// A smaller difference between civil time and the voters' clocks is not corrected.
pub const CLOCK_STEP_MIN: Duration = Duration::from_secs(2);
/// Steps that are remembered. Beyond this, times before the oldest are displayed without an offset.
const STEPS_MAX: usize = 256;

/// The times and the log index of the entry being applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyAt {
    /// Ledger time, from which durations count.
    pub(crate) now: Time,
    /// Civil time, for appointments and for times that are only displayed.
    pub(crate) civil: Time,
    pub(crate) index: Index,
    /// Whether the command is new enough for a task's record to say what its `not_before` is.
    pub(crate) marks_delays: bool,
}

/// The signed difference of two clocks, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClockOffset(pub i64);

impl ClockOffset {
    /// The offset that turns `from` into `to`.
    pub const fn between(from: Time, to: Time) -> Self {
        Self(to.0.wrapping_sub(from.0).cast_signed())
    }

    /// Adds the offset to a time.
    pub const fn apply(self, time: Time) -> Time {
        Time(time.0.saturating_add_signed(self.0))
    }

    /// Subtracts the offset from a time.
    pub const fn undo(self, time: Time) -> Time {
        Time(time.0.saturating_add_signed(self.0.saturating_neg()))
    }

    /// The size of the difference between two offsets.
    pub const fn distance(self, other: Self) -> Duration {
        Duration::from_micros(self.0.abs_diff(other.0))
    }
}

impl Canonical for ClockOffset {
    fn write(&self, out: &mut HashWriter) {
        self.0.write(out);
    }
}

/// The offset that holds from a ledger time on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    from: Time,
    offset: ClockOffset,
}

/// The current offset, and the earlier ones with which older records are displayed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct CivilClock {
    /// Ordered by `from`.
    steps: Vec<Step>,
}

canonical!(Step { from, offset });
canonical!(CivilClock { steps });

impl CivilClock {
    pub(crate) const fn is_unset(&self) -> bool {
        self.steps.is_empty()
    }

    /// Civil time minus ledger time.
    pub(crate) fn offset(&self) -> ClockOffset {
        self.steps.last().map(|step| step.offset).unwrap_or_default()
    }

    /// The civil time at which something with this ledger time happened.
    pub(crate) fn display(&self, time: Time) -> Time {
        let step = self.steps.iter().rfind(|step| step.from <= time);
        step.map_or(time, |step| step.offset.apply(time))
    }

    /// Like [`Self::set`], but also recognises the return from a jump that other steps have followed.
    pub(crate) fn correct(&mut self, now: Time, civil: Time) {
        let offset = ClockOffset::between(now, civil);
        let size = self.offset().distance(offset);
        let offset_before =
            |index: usize| self.steps[..index].last().map(|step| step.offset).unwrap_or_default();

        // A step returns from a jump if it ends near the offset from which that jump started.
        let is_undone = |index: &usize| offset_before(*index).distance(offset) < size / 2;
        if let Some(jump) = (0..self.steps.len()).rfind(is_undone) {
            self.steps.truncate(jump + 1);
        }
        self.set(now, civil);
    }

    /// Makes `civil` the civil time at ledger time `now`.
    pub(crate) fn set(&mut self, now: Time, civil: Time) {
        let offset = ClockOffset::between(now, civil);
        let mut from = now;
        // If the clock returns from a jump, the times since that jump were wrong.
        while let Some(last) = self.steps.pop() {
            if self.offset().distance(offset) >= last.offset.distance(offset) {
                self.steps.push(last);
                break;
            }
            from = last.from;
        }
        // No record of the last step may lie in the future.
        let last = self.steps.last().copied().unwrap_or_default();
        from = from.min(last.offset.undo(civil)).max(last.from);
        if offset != last.offset {
            self.steps.push(Step { from, offset });
        }
    }

    /// Forgets the oldest step if there are too many. The current offset stays.
    pub(crate) fn trim(&mut self) {
        if self.steps.len() > STEPS_MAX {
            self.steps.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;
    const START: u64 = 1_000 * DAY;

    fn at(seconds: u64) -> Time {
        Time::from_millis(seconds * 1_000)
    }

    #[test]
    fn return_from_a_jump_in_either_direction_restores_all_times() {
        for wrong in [START + DAY, START - DAY, 5] {
            let mut clock = CivilClock::default();
            clock.set(at(START), at(wrong));
            assert_eq!(clock.display(at(START + 1)), at(wrong + 1));
            clock.set(at(START + 60), at(START + 60));
            assert_eq!(clock, CivilClock::default(), "from {wrong}");
        }
    }

    #[test]
    fn correction_leaves_times_before_the_jump_alone() {
        let mut clock = CivilClock::default();
        // Ledger time itself jumped by a day at `START`.
        clock.set(at(START + DAY + 60), at(START + 60));
        let shown = [START - 1, START + DAY + 1].map(|time| clock.display(at(time)));
        assert_eq!(shown, [at(START - 1), at(START + 1)]);
        clock.set(at(START + DAY + 100), at(START + 3_700));
        assert_eq!(clock.display(at(START + DAY + 1)), at(START + 1), "a later step forward");
        assert_eq!(clock.display(at(START + DAY + 100)), at(START + 3_700));
    }

    #[test]
    fn return_in_several_steps_restores_all_times() {
        for errors in [[3_600, 3_595, 3_590], [3_600, 3_595, 1_700], [-3_600, -3_595, -3_598]] {
            for pause in [60, DAY] {
                let mut clock = CivilClock::default();
                for (step, error) in (0..).zip(errors.into_iter().chain([0])) {
                    let now = START + step * pause;
                    clock.correct(at(now), at(now.saturating_add_signed(error)));
                }
                assert_eq!(clock, CivilClock::default(), "{errors:?} every {pause} s");
            }
        }
    }

    #[test]
    fn wrong_step_and_its_return_keep_an_earlier_correction() {
        for wrong in [START - 3_000, 5] {
            let mut clock = CivilClock::default();
            clock.correct(at(START + DAY + 60), at(START + 60));
            let corrected = clock.clone();

            clock.correct(at(START + DAY + 600), at(wrong));
            assert_eq!(clock.display(at(START - 100)), at(START - 100));
            clock.correct(at(START + DAY + 700), at(START + 700));
            assert_eq!(clock, corrected, "from {wrong}");
        }
    }

    #[test]
    fn steps_are_bounded() {
        let mut clock = CivilClock::default();
        for step in 1..300 {
            clock.set(at(START + step), at(START + step * 100));
            clock.trim();
            assert_eq!(clock.offset().apply(at(START + step)), at(START + step * 100));
        }
        assert_eq!(clock.steps.len(), STEPS_MAX);
    }
}
