//! The statistics of a peer's heartbeats, from which a failure policy assesses its silence.

use std::time::Duration;

use quorate_types::Time;

use crate::io::Silence;

/// Moving averages of the heartbeat interval and its deviation, with TCP's gains (RFC 6298).
///
/// Every frame is a heartbeat, but a peer promises only one per probe period. So there is
/// one sample per period, and none is shorter than the promise. Otherwise the end of a burst would
/// look like a failure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heartbeats {
    heard_at: Time,
    sampled_at: Time,
    mean: Duration,
    deviation: Duration,
}

impl Heartbeats {
    pub(crate) const fn new(now: Time, period: Duration) -> Self {
        Self { heard_at: now, sampled_at: now, mean: period, deviation: Duration::ZERO }
    }

    pub(crate) fn record(&mut self, now: Time, period: Duration) {
        let promised = period * 7 / 8;
        let interval = now.since(self.heard_at).max(promised);
        self.heard_at = now;
        if now.since(self.sampled_at) >= promised {
            self.sampled_at = now;
            self.deviation = (self.deviation * 3 + interval.abs_diff(self.mean)) / 4;
            self.mean = (self.mean * 7 + interval) / 8;
        }
    }

    /// Records the end of an outage, whose length would blunt the detection of the next one.
    pub(crate) fn resume(&mut self, now: Time) {
        (self.heard_at, self.sampled_at) = (now, now);
    }

    pub(crate) fn silence(&self, now: Time) -> Silence {
        Silence { elapsed: now.since(self.heard_at), mean: self.mean, deviation: self.deviation }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(200);

    fn after(intervals: impl Iterator<Item = u64>) -> Silence {
        let (mut now, mut heartbeats) = (Time::ZERO, Heartbeats::new(Time::ZERO, PERIOD));
        for interval in intervals {
            now += Duration::from_millis(interval);
            heartbeats.record(now, PERIOD);
        }
        heartbeats.silence(now + PERIOD)
    }

    #[test]
    fn bursts_do_not_shorten_the_mean_and_jitter_raises_the_deviation() {
        let busy = after(std::iter::repeat_n(5, 10_000));
        assert_eq!((busy.elapsed, busy.mean.as_millis()), (PERIOD, 175));
        assert!(busy.deviation < Duration::from_millis(1), "{busy:?}");
        let jittery = after([200, 400].into_iter().cycle().take(100));
        assert!((280..320).contains(&jittery.mean.as_millis()), "{jittery:?}");
        assert!(jittery.deviation > Duration::from_millis(90), "{jittery:?}");
    }
}
