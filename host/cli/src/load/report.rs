//! The result of a run, in memory that does not grow with its length.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::time::micros;

/// Latencies keep this many leading bits, so each is rounded down by less than 1 %.
const PRECISION_BITS: u32 = 8;

/// The counts and latencies of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of operations that succeeded.
    pub succeeded: usize,
    /// The number of operations that failed.
    pub failed: usize,
    /// The first failure.
    pub error: Option<anyhow::Error>,
    /// The time from the start until the last response.
    pub elapsed: Duration,
    /// The number of successes by rounded latency in microseconds. It has under 8,000 entries.
    latencies: BTreeMap<u64, usize>,
}

impl Report {
    /// Records `count` successes that arrived `elapsed` after the start.
    pub(super) fn add(&mut self, latency: Duration, count: usize, elapsed: Duration) {
        let exact = micros(latency);
        let shift = (u64::BITS - exact.leading_zeros()).saturating_sub(PRECISION_BITS);
        if count > 0 {
            *self.latencies.entry((exact >> shift) << shift).or_default() += count;
        }
        self.succeeded += count;
        self.elapsed = self.elapsed.max(elapsed);
    }

    /// Successes per second.
    pub fn rate(&self) -> f64 {
        if self.succeeded == 0 { 0.0 } else { self.succeeded as f64 / self.elapsed.as_secs_f64() }
    }

    /// The nearest-rank percentile of the successes' latencies in milliseconds, if there are any.
    pub fn ms(&self, percent: usize) -> Option<f64> {
        let (rank, mut seen) = ((self.succeeded * percent).div_ceil(100), 0);
        self.latencies.iter().find_map(|(latency, count)| {
            seen += count;
            (seen >= rank).then_some(*latency as f64 / 1e3)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_weighted_and_within_one_percent() {
        let mut report = Report::default();
        assert_eq!((report.rate(), report.ms(50)), (0.0, None));
        for ms in 1..=1_000 {
            report.add(Duration::from_millis(ms), 2, Duration::from_secs(4));
        }
        assert_eq!(report.rate(), 500.0);
        for (percent, exact) in [(50, 500.0), (99, 990.0), (100, 1_000.0)] {
            let found = report.ms(percent).unwrap();
            assert!((0.99 * exact..=exact).contains(&found), "p{percent} is {found}");
        }
    }
}
