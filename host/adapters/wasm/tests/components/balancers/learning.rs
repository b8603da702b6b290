//! Compares a static policy, Q-learning and the bandit on five endpoints, one slow and one failing.

use quorate_types::rng::Rng;

use super::*;

/// Picks between two observations.
const BATCH: u32 = 16;
/// An endpoint's concurrency. Further requests queue.
const CAPACITY: u64 = 4;

#[derive(Clone, Copy)]
struct Endpoint {
    latency_us: u64,
    failing_ppm: u32,
}

const NORMAL: Endpoint = Endpoint { latency_us: 10_000, failing_ppm: 0 };
const SLOW: Endpoint = Endpoint { latency_us: 50_000, ..NORMAL };
const FAILING: Endpoint = Endpoint { failing_ppm: 300_000, ..NORMAL };
const HEALTHY: [Endpoint; 5] = [NORMAL; 5];
const DEGRADED: [Endpoint; 5] = [NORMAL, SLOW, NORMAL, FAILING, NORMAL];

#[derive(Debug, Default)]
struct Totals {
    picked: [u64; 5],
    failed: u64,
    latency_us: u64,
}

impl Totals {
    /// The share of picks that went to an endpoint, in percent.
    fn share(&self, slot: usize) -> u64 {
        100 * self.picked[slot] / self.picked.iter().sum::<u64>()
    }
}

struct Pool {
    policy: ComponentBalancer,
    rng: Rng,
    /// The host's moving averages of each endpoint's latency and success rate.
    readings: [(i64, i64); 5],
}

impl Pool {
    fn new(name: &'static str) -> Self {
        let policy = open(name, "", 7);
        let mut pool = Self { policy, rng: Rng::new(11), readings: [(10_000, 1_000_000); 5] };
        let features = pool.policy.describe().features.clone();
        let columns: Vec<i64> = features.iter().flat_map(|feature| pool.column(*feature)).collect();
        pool.policy.replace(1, &[0, 1, 2, 3, 4], &columns).unwrap();
        pool
    }

    fn column(&self, feature: Feature) -> [i64; 5] {
        match feature {
            Feature::LatencyUs => self.readings.map(|(latency_us, _)| latency_us),
            Feature::SuccessPpm => self.readings.map(|(_, success_ppm)| success_ppm),
            Feature::Capacity => [4; 5],
            Feature::Weight => [1; 5],
            // Between two batches nothing is in flight.
            Feature::InFlight
            | Feature::Load
            | Feature::Local
            | Feature::Id
            | Feature::TotalInFlight => [0; 5],
        }
    }

    /// Runs `batches` batches, each of which finishes before the next starts.
    fn run(&mut self, endpoints: [Endpoint; 5], batches: u32) -> Totals {
        let mut totals = Totals::default();
        for _ in 0..batches {
            let mut picked = Vec::new();
            self.policy.pick_batch(0, BATCH, &mut picked).unwrap();
            let mut busy = [0; 5];
            let end = |slot| self.end(slot, endpoints, &mut busy, &mut totals);
            let ended: Vec<_> = picked.into_iter().map(end).collect();
            self.policy.observe(&ended).unwrap();
            for feature in self.policy.describe().features.clone() {
                let column = self.column(feature);
                self.policy.patch(feature, &[0, 1, 2, 3, 4], &column).unwrap();
            }
        }
        totals
    }

    fn end(
        &mut self,
        slot: Slot,
        endpoints: [Endpoint; 5],
        busy: &mut [u64; 5],
        totals: &mut Totals,
    ) -> Observation {
        let index = usize::try_from(slot).unwrap();
        let endpoint = endpoints[index];
        let rounds = 1 + busy[index] / CAPACITY;
        busy[index] += 1;
        let latency_us = rounds * endpoint.latency_us * (900 + self.rng.below(200)) / 1_000;
        let failed = self.rng.bernoulli(endpoint.failing_ppm);
        totals.picked[index] += 1;
        totals.failed += u64::from(failed);
        totals.latency_us += latency_us;
        let (latency, success) = &mut self.readings[index];
        *latency += (i64::try_from(latency_us).unwrap() - *latency) / 8;
        *success += (if failed { 0 } else { 1_000_000 } - *success) / 8;
        let outcome = if failed { Outcome::Error } else { Outcome::Ok };
        Observation::new(slot, latency_us, outcome)
    }
}

/// Measures a policy after it has had 800 picks to detect the two degraded endpoints.
fn run_degraded(name: &'static str) -> (Pool, Totals) {
    let mut pool = Pool::new(name);
    pool.run(HEALTHY, 50);
    pool.run(DEGRADED, 50);
    let totals = pool.run(DEGRADED, 300);
    (pool, totals)
}

#[test]
fn bandit_avoids_degraded_endpoints_until_they_recover() {
    let (mut pool, degraded) = run_degraded("bandit");
    assert!(degraded.share(1) < 4 && degraded.share(3) < 4, "{degraded:?}");
    assert!(
        [0, 2, 4].iter().all(|slot| degraded.share(*slot) > 28),
        "the others share: {degraded:?}"
    );
    pool.run(HEALTHY, 40);
    let recovered = pool.run(HEALTHY, 40);
    assert!((0..5).all(|slot| recovered.share(slot) > 16), "{recovered:?}");
}

#[test]
fn q_learning_overloads_one_healthy_endpoint() {
    let (mut pool, degraded) = run_degraded("q-learning");
    assert!(degraded.share(1) < 4 && degraded.share(3) < 4, "{degraded:?}");
    assert!((0..5).any(|slot| degraded.share(slot) > 90), "{degraded:?}");
    let recovered = pool.run(HEALTHY, 300);
    assert!(recovered.share(1) < 4 && recovered.share(3) < 4, "{recovered:?}");
}

#[test]
fn bandit_beats_round_robin_and_q_learning() {
    let [round_robin, table, bandit] =
        ["round-robin", "q-learning", "bandit"].map(|name| run_degraded(name).1);
    assert_eq!(round_robin.picked, [960; 5]);
    assert!(bandit.failed * 5 < round_robin.failed, "{bandit:?} {round_robin:?}");
    assert!(bandit.latency_us * 4 < round_robin.latency_us * 3, "{bandit:?} {round_robin:?}");
    assert!(bandit.latency_us * 4 < table.latency_us * 3, "{bandit:?} {table:?}");
}
