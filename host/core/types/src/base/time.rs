//! Timestamps. Core crates take the time as an argument and never read a clock.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Microseconds since an origin that depends on the clock: the node's start for its monotonic
/// clock, and 1970-01-01 UTC for ledger time.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct Time(pub u64);

impl Time {
    /// The origin.
    pub const ZERO: Self = Self(0);

    /// This many milliseconds after the origin.
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms * 1000)
    }

    /// Whole milliseconds since the origin.
    pub const fn as_millis(self) -> u64 {
        self.0 / 1000
    }

    /// The duration from `earlier` to `self`, saturating at zero.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// A duration in whole microseconds, saturating at `u64::MAX`.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Time {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(micros(duration)))
    }
}

impl AddAssign<Duration> for Time {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for Time {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(micros(duration)))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_at_both_ends() {
        let (duration, mut time) = (Duration::from_micros(1_500), Time::from_millis(2));
        assert_eq!((time + duration, time - duration), (Time(3_500), Time(500)));
        assert_eq!(
            (time.since(Time(1_999)), Time(1_999).since(time)),
            (duration / 1_500, Duration::ZERO)
        );
        time += duration;
        assert_eq!((time, time.as_millis()), (Time(3_500), 3));
        assert_eq!((Time(9) - duration, Time::ZERO), (Time::ZERO, Time(0)));
        assert_eq!(Time(u64::MAX) + duration, Time(u64::MAX));
        assert_eq!(time + Duration::MAX, Time(u64::MAX));
    }

    #[test]
    fn time_displays_as_seconds() {
        assert_eq!(Time(12_000_034).to_string(), "12.000034");
    }
}
