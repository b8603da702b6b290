//! Statistics of one run, and their spread over several runs.

use quorate_policy::Outcome;
use quorate_types::Time;
use serde::Serialize;

/// One policy's statistics: the values of one run, or the `Spread` of each over several runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RunStats<T> {
    /// Mean latency in microseconds. All latencies cover successes and timeouts only, so that fast
    /// errors do not improve them.
    pub mean_us: T,
    /// Median latency in microseconds.
    pub p50_us: T,
    /// 90th percentile of latency.
    pub p90_us: T,
    /// 99th percentile of latency.
    pub p99_us: T,
    /// Maximum latency.
    pub max_us: T,
    /// Requests that failed for any reason, in parts per million.
    pub errors_ppm: T,
    /// Requests that timed out, in parts per million.
    pub timeouts_ppm: T,
    /// Requests that were refused by a full endpoint, in parts per million.
    pub refused_ppm: T,
    /// Successful requests per second.
    pub answers_per_s: T,
    /// Picks requested from the policy per second, including voided ones.
    pub picks_per_s: T,
    /// Jain's fairness index of the endpoints' busy time, in parts per million: 1 if all are
    /// equally busy, and 1/`n` if one of `n` does all the work.
    pub fairness_ppm: T,
    /// The share of requests that went to the slow or failing endpoint during its fault, in parts
    /// per million. `None` if there was no fault.
    #[serde(rename = "astray_ppm", skip_serializing_if = "Option::is_none")]
    pub to_faulty_ppm: Option<T>,
}

/// The spread of one statistic over several runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Spread {
    /// The median. For an even number of runs, the lower of the two middle values.
    pub median: u64,
    /// The minimum.
    pub low: u64,
    /// The maximum.
    pub high: u64,
}

impl Spread {
    /// Returns zeroes if `values` is empty.
    pub(crate) fn of(values: impl Iterator<Item = u64>) -> Self {
        let mut values: Vec<u64> = values.collect();
        values.sort_unstable();
        let at = |index: usize| values.get(index).copied().unwrap_or(0);
        let last = values.len().saturating_sub(1);
        Self { median: at(last / 2), low: at(0), high: at(last) }
    }
}

impl RunStats<Spread> {
    pub(crate) fn over(runs: &[RunStats<u64>]) -> Self {
        let spread = |figure: fn(&RunStats<u64>) -> u64| Spread::of(runs.iter().map(figure));
        let to_faulty: Vec<u64> = runs.iter().filter_map(|run| run.to_faulty_ppm).collect();
        Self {
            mean_us: spread(|run| run.mean_us),
            p50_us: spread(|run| run.p50_us),
            p90_us: spread(|run| run.p90_us),
            p99_us: spread(|run| run.p99_us),
            max_us: spread(|run| run.max_us),
            errors_ppm: spread(|run| run.errors_ppm),
            timeouts_ppm: spread(|run| run.timeouts_ppm),
            refused_ppm: spread(|run| run.refused_ppm),
            answers_per_s: spread(|run| run.answers_per_s),
            picks_per_s: spread(|run| run.picks_per_s),
            fairness_ppm: spread(|run| run.fairness_ppm),
            to_faulty_ppm: (!to_faulty.is_empty()).then(|| Spread::of(to_faulty.into_iter())),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    last: Time,
    /// Latencies of successes and timeouts.
    latencies_us: Vec<u64>,
    pub(crate) answers: u64,
    pub(crate) errors: u64,
    pub(crate) timeouts: u64,
    pub(crate) refused: u64,
    pub(crate) picks: u64,
    /// During the fault: requests sent to the faulty endpoint, and all requests.
    pub(crate) during_fault: (u64, u64),
    /// By endpoint.
    pub(crate) busy_us: Vec<u64>,
}

impl Record {
    pub(crate) const fn new(last: Time) -> Self {
        Self {
            last,
            latencies_us: Vec::new(),
            answers: 0,
            errors: 0,
            timeouts: 0,
            refused: 0,
            picks: 0,
            during_fault: (0, 0),
            busy_us: Vec::new(),
        }
    }

    pub(crate) fn close(&mut self, latency_us: u64, outcome: Outcome) {
        match outcome {
            Outcome::Ok => self.answers += 1,
            Outcome::Timeout => self.timeouts += 1,
            Outcome::Error => self.errors += 1,
            Outcome::Refused => self.refused += 1,
            Outcome::Unused => unreachable!("a request cannot end as unused"),
        }
        if matches!(outcome, Outcome::Ok | Outcome::Timeout) {
            self.latencies_us.push(latency_us);
        }
    }

    pub(crate) const fn ended(&self) -> u64 {
        self.answers + self.errors + self.timeouts + self.refused
    }

    pub(crate) fn figures(mut self) -> RunStats<u64> {
        self.latencies_us.sort_unstable();
        let latencies = &self.latencies_us;
        let below = |percent| percentile(latencies, percent);
        let count = u64::try_from(latencies.len()).unwrap_or(u64::MAX);
        let per_s = |count: u64| count * 1_000_000 / self.last.0.max(1);
        let failed = self.errors + self.timeouts + self.refused;
        let (to_faulty, meanwhile) = self.during_fault;
        RunStats {
            mean_us: latencies.iter().sum::<u64>() / count.max(1),
            p50_us: below(50),
            p90_us: below(90),
            p99_us: below(99),
            max_us: below(100),
            errors_ppm: ppm(failed, self.ended()),
            timeouts_ppm: ppm(self.timeouts, self.ended()),
            refused_ppm: ppm(self.refused, self.ended()),
            answers_per_s: per_s(self.answers),
            picks_per_s: per_s(self.picks),
            fairness_ppm: jain_ppm(&self.busy_us),
            to_faulty_ppm: (meanwhile > 0).then(|| ppm(to_faulty, meanwhile)),
        }
    }
}

/// The nearest-rank percentile of sorted values, or 0 if there are none.
pub(crate) fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0)
}

pub(crate) fn ppm(part: u64, whole: u64) -> u64 {
    part * 1_000_000 / whole.max(1)
}

/// (Σx)² / (n · Σx²): Jain, Chiu, Hawe, DEC-TR-301, 1984.
fn jain_ppm(shares: &[u64]) -> u64 {
    let shares = || shares.iter().copied().map(u128::from);
    let (sum, squares) =
        (shares().sum::<u128>(), shares().map(|share| share * share).sum::<u128>());
    let count = shares().map(|_| 1).sum::<u128>();
    u64::try_from(1_000_000 * sum * sum / (count * squares).max(1)).unwrap_or(u64::MAX)
}

/// Formats a latency in microseconds with a unit and two or three digits.
pub fn latency(us: u64) -> String {
    let ms = us as f64 / 1e3;
    match us {
        0..10_000 => format!("{} ms", (ms * 10.0).round() / 10.0),
        10_000..1_000_000 => format!("{ms:.0} ms"),
        _ => format!("{} s", (ms / 100.0).round() / 10.0),
    }
}

/// Formats parts per million as a percentage.
pub fn share(ppm: u64) -> String {
    format!("{:.2} %", ppm as f64 / 1e4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jain_index_matches_known_values() {
        assert_eq!(jain_ppm(&[7, 7, 7, 7]), 1_000_000);
        assert_eq!(jain_ppm(&[0, 9, 0, 0]), 250_000);
        assert_eq!(jain_ppm(&[1, 3]), 800_000, "16 / (2 · 10)");
        assert_eq!(jain_ppm(&[0, 0]), 0);
    }

    #[test]
    fn fast_errors_do_not_count_as_latency() {
        let mut record = Record::new(Time(2_000_000));
        (1..=98).for_each(|ms| record.close(ms * 1_000, Outcome::Ok));
        record.close(1_000_000, Outcome::Timeout);
        record.close(0, Outcome::Refused);
        record.close(500, Outcome::Error);
        record.during_fault = (1, 4);
        let figures = record.figures();
        assert_eq!((figures.p50_us, figures.p90_us), (50_000, 90_000));
        assert_eq!((figures.p99_us, figures.max_us), (1_000_000, 1_000_000));
        assert_eq!((figures.errors_ppm, figures.timeouts_ppm), (29_702, 9_900));
        assert_eq!((figures.answers_per_s, figures.to_faulty_ppm), (49, Some(250_000)));
    }

    #[test]
    fn spread_has_median_and_extremes() {
        let spread = |values: &[u64]| Spread::of(values.iter().copied());
        assert_eq!(spread(&[5, 1, 9]), Spread { median: 5, low: 1, high: 9 });
        assert_eq!(spread(&[8, 2]), Spread { median: 2, low: 2, high: 8 });
    }

    #[test]
    fn values_are_formatted_with_units() {
        let latencies = [400, 7_349, 20_000, 98_700, 1_000_000, 2_340_000].map(latency);
        assert_eq!(latencies, ["0.4 ms", "7.3 ms", "20 ms", "99 ms", "1 s", "2.3 s"]);
        assert_eq!([0, 125, 68_814].map(share), ["0.00 %", "0.01 %", "6.88 %"]);
    }
}
