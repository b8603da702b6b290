//! Generates request arrivals from a seed, identically for every policy.

use quorate_types::Time;
use quorate_types::rng::Rng;

use crate::distributions::{exponential, heavy_tailed, uniform};
use crate::scenario::{Conditions, ServiceTime};

/// Number of calling nodes, as in a small cluster. Each runs its own policy instance.
pub(crate) const CALLERS: usize = 5;
/// Mean service time at speed 1, in microseconds.
pub(crate) const WORK_US: u64 = 20_000;

/// Target number of requests per run, so that the p99 rests on 400 samples.
const REQUESTS: u64 = 40_000;
/// Minimum run length, so that a busy run still spans several delayed load updates.
const RUN_MIN_US: u64 = 2_000_000;
/// Maximum run length, for low request rates.
const RUN_MAX_US: u64 = 60_000_000;

/// Bursts (twice the mean load) last a quarter as long as lulls (3/4 of it), preserving the mean.
const BURST_NS: u64 = 50_000_000;
const LULL_NS: u64 = 4 * BURST_NS;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Arrival {
    pub(crate) at: Time,
    pub(crate) caller: usize,
    /// Service time at speed 1, in microseconds.
    pub(crate) work_us: u64,
}

/// The requests of one run, in order. Uses nanoseconds internally, because with a thousand
/// endpoints requests are about 7 µs apart.
#[derive(Clone, Debug)]
pub(crate) struct Arrivals {
    rng: Rng,
    work: ServiceTime,
    /// The mean time from one request to the next.
    gap_ns: u64,
    now_ns: u64,
    run_us: u64,
    bursting: bool,
    /// The next start or end of a burst, or `u64::MAX` without bursts.
    phase_end_ns: u64,
}

impl Arrivals {
    /// Creates the arrivals for a pool whose endpoint speeds sum to `speeds_permille`.
    pub(crate) fn new(rng: Rng, conditions: &Conditions, speeds_permille: u64) -> Self {
        // The numerator is WORK_US · 1000 ns · 1000 ‰ · 10⁶ ppm, and the denominator at most 1,000
        // endpoints · 2 slots · 2000 ‰ · the load. Both are far below 2^64.
        let capacity = speeds_permille * u64::from(conditions.slots);
        let gap_ns = WORK_US * 1_000 * 1_000 * 1_000_000;
        let gap_ns = (gap_ns / (capacity * u64::from(conditions.load_ppm)).max(1)).max(1);
        let run_us = (REQUESTS * gap_ns / 1_000).clamp(RUN_MIN_US, RUN_MAX_US);
        let phase_end_ns = if conditions.bursts { LULL_NS } else { u64::MAX };
        let work = conditions.work;
        Self { rng, work, gap_ns, now_ns: 0, run_us, bursting: false, phase_end_ns }
    }

    /// The time after which no request arrives.
    pub(crate) fn until(&self) -> Time {
        Time(self.run_us)
    }

    /// Advances to the next arrival. Gaps are memoryless, so one that crosses a phase is resampled.
    fn advance(&mut self) {
        loop {
            let gap_ns = match (self.phase_end_ns, self.bursting) {
                (u64::MAX, _) => self.gap_ns,
                (_, true) => self.gap_ns / 2,
                (_, false) => self.gap_ns * 4 / 3,
            };
            let next_ns = self.now_ns + exponential(&mut self.rng, gap_ns);
            if next_ns < self.phase_end_ns {
                self.now_ns = next_ns;
                return;
            }
            self.now_ns = self.phase_end_ns;
            self.bursting = !self.bursting;
            let mean_ns = if self.bursting { BURST_NS } else { LULL_NS };
            self.phase_end_ns += exponential(&mut self.rng, mean_ns);
        }
    }
}

impl Iterator for Arrivals {
    type Item = Arrival;

    fn next(&mut self) -> Option<Arrival> {
        self.advance();
        let at = Time(self.now_ns / 1_000);
        let caller =
            usize::try_from(uniform(&mut self.rng, &(0..=CALLERS as u64 - 1))).unwrap_or(0);
        let work_us = match self.work {
            ServiceTime::Exponential => exponential(&mut self.rng, WORK_US),
            ServiceTime::HeavyTailed => heavy_tailed(&mut self.rng, WORK_US),
        };
        (at <= self.until()).then_some(Arrival { at, caller, work_us: work_us.max(1) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{Scenario, Setup};

    fn arrivals(scenario: Scenario, endpoints: u32) -> Arrivals {
        let setup = Setup { scenario, endpoints, load_ppm: 800_000 };
        Arrivals::new(Rng::new(3), &setup.conditions(), u64::from(endpoints) * 1_000)
    }

    #[test]
    fn offered_load_matches_setup() {
        for scenario in [Scenario::Homogeneous, Scenario::Bursty] {
            let requests = arrivals(scenario, 10);
            // 20 slots, 50 requests a second each, 0.8 of that: 800 a second for 50 seconds.
            assert_eq!(requests.until(), Time(50_000_000));
            let count = requests.count();
            assert!((38_000..42_000).contains(&count), "{scenario:?}: {count}");
        }
    }

    #[test]
    fn bursts_increase_variance() {
        // Count requests per 100 ms. For steady Poisson arrivals, the variance equals the mean.
        let scatter = |scenario| {
            let mut counts = vec![0_u64; 501];
            arrivals(scenario, 10).for_each(|arrival| {
                counts[usize::try_from(arrival.at.0 / 100_000).unwrap()] += 1;
            });
            let mean = counts.iter().sum::<u64>() / 501;
            counts.iter().map(|count| count.abs_diff(mean).pow(2)).sum::<u64>() / 501 / mean
        };
        assert!(scatter(Scenario::Homogeneous) <= 1);
        assert!(scatter(Scenario::Bursty) >= 10);
    }
}
