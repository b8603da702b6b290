//! A simulated calling node, which drives its own policy instance as a router does: picks are
//! leased in batches, a load update voids the batch, the in-flight column is patched before each
//! batch, and every pick is closed once.

use quorate_policy::{Balancer, Fault, Feature, Observation, Outcome, Slot};
use quorate_types::LoadSample;

/// Picks that a node leases at a time for calls.
const LEASED: u32 = 8;
/// Observations are buffered up to this count, or until the next batch.
const OBSERVED: usize = 64;

/// A node and its policy. Endpoint `i` is slot `i`.
pub(crate) struct Caller {
    policy: Box<dyn Balancer>,
    features: Vec<Feature>,
    batch: u32,
    capacity: u32,
    slots: Vec<Slot>,
    /// This node's open picks, by endpoint.
    in_flight: Vec<i64>,
    revision: u64,
    key: u64,
    /// Leased picks in reverse order.
    leased: Vec<Slot>,
    ended: Vec<Observation>,
    columns: Vec<i64>,
    picks: u64,
}

impl Caller {
    /// Creates a caller. Its policy sees no endpoints until the first `update_load`.
    pub(crate) fn new(policy: Box<dyn Balancer>, endpoints: usize, capacity: u32) -> Self {
        let descriptor = policy.describe();
        let (features, batch) = (descriptor.features.clone(), LEASED.min(descriptor.batch_max));
        Self {
            policy,
            features,
            batch: batch.max(1),
            capacity,
            slots: (0..).take(endpoints).collect(),
            in_flight: vec![0; endpoints],
            revision: 0,
            key: 0,
            leased: Vec::new(),
            ended: Vec::new(),
            columns: Vec::new(),
            picks: 0,
        }
    }

    /// Gives the policy new load samples, which voids the leased picks.
    pub(crate) fn update_load(&mut self, readings: &[LoadSample]) -> Result<(), Fault> {
        self.void()?;
        self.revision += 1;
        self.columns.clear();
        for feature in &self.features {
            let rows = readings.iter().zip(&self.in_flight);
            let column = rows.map(|(reading, own)| value(*feature, reading, *own, self.capacity));
            self.columns.extend(column);
        }
        self.policy.replace(self.revision, &self.slots, &self.columns)
    }

    pub(crate) fn pick(&mut self) -> Result<usize, Fault> {
        if self.leased.is_empty() {
            self.lease()?;
        }
        let Some(slot) = self.leased.pop() else {
            return Err(Fault::Internal("no slot was picked from a non-empty pool".to_owned()));
        };
        let endpoint = usize::try_from(slot).unwrap_or(usize::MAX);
        let Some(own) = self.in_flight.get_mut(endpoint) else {
            return Err(Fault::Internal(format!("the picked slot {slot} is not in the pool")));
        };
        *own += 1;
        Ok(endpoint)
    }

    fn lease(&mut self) -> Result<(), Fault> {
        self.flush()?;
        if self.features.contains(&Feature::InFlight) {
            self.policy.patch(Feature::InFlight, &self.slots, &self.in_flight)?;
        }
        self.policy.pick_batch(self.key, self.batch, &mut self.leased)?;
        self.key += u64::from(self.batch);
        self.picks += u64::from(self.batch);
        self.leased.reverse();
        Ok(())
    }

    pub(crate) fn close(
        &mut self,
        endpoint: usize,
        latency_us: u64,
        outcome: Outcome,
    ) -> Result<(), Fault> {
        self.in_flight[endpoint] -= 1;
        self.ended.push(Observation::new(self.slots[endpoint], latency_us, outcome));
        if self.ended.len() >= OBSERVED { self.flush() } else { Ok(()) }
    }

    /// Closes the unused leased picks and flushes all observations to the policy.
    pub(crate) fn void(&mut self) -> Result<(), Fault> {
        let unused = |slot| Observation::new(slot, 0, Outcome::Unused);
        self.ended.extend(self.leased.drain(..).map(unused));
        self.flush()
    }

    fn flush(&mut self) -> Result<(), Fault> {
        if !self.ended.is_empty() {
            self.policy.observe(&self.ended)?;
            self.ended.clear();
        }
        Ok(())
    }

    pub(crate) const fn picks(&self) -> u64 {
        self.picks
    }
}

/// Computes a feature of an endpoint in the same way as a node's endpoint table.
pub(crate) fn value(feature: Feature, reading: &LoadSample, own: i64, capacity: u32) -> i64 {
    match feature {
        Feature::InFlight => own,
        Feature::Load => i64::from(reading.load).max(10 * own / i64::from(capacity)),
        Feature::LatencyUs => i64::try_from(reading.latency_us).unwrap_or(i64::MAX),
        Feature::SuccessPpm => i64::from(reading.success_ppm),
        Feature::Weight => 1,
        Feature::Capacity => i64::from(capacity),
        // The simulated endpoints are equally far from every caller.
        Feature::Local | Feature::Id => 0,
        Feature::TotalInFlight => own.max(reading.in_flight.into()),
    }
}
