//! A simulated calling node, which drives its own policy instance as a router does: picks are
//! leased in batches, a load update voids the batch, the in-flight column is patched before each
//! batch, and every pick is closed once. A policy that reads details is asked for each request.

use quorate_policy::{Balancer, Fault, Feature, Observation, Outcome, Slot, Work};
use quorate_types::routing::WorkInputs;
use quorate_types::{LoadSample, Time};

use crate::table::{self, Row};

/// The priority that policies see for a call.
const CALL_PRIORITY: u8 = 5;
/// Picks that a node leases at a time for calls.
const LEASED: u32 = 8;
/// Observations are buffered up to this count, or until the next batch.
const OBSERVED: usize = 64;

/// A node and its policy. Endpoint `i` is slot `i`.
pub(crate) struct Caller {
    policy: Box<dyn Balancer>,
    batch: u32,
    rows: Vec<Row>,
    revision: u64,
    key: u64,
    /// Leased picks in reverse order.
    leased: Vec<Slot>,
    ended: Vec<Observation>,
    picks: u64,
}

impl Caller {
    /// Creates a caller. Its policy sees no endpoints until the first `update_load`.
    pub(crate) fn new(policy: Box<dyn Balancer>, endpoints: usize, capacity: u32) -> Self {
        let batch = LEASED.min(policy.describe().batch_max).max(1);
        Self {
            policy,
            batch,
            rows: Row::pool(endpoints, capacity),
            revision: 0,
            key: 0,
            leased: Vec::new(),
            ended: Vec::new(),
            picks: 0,
        }
    }

    /// Gives the policy new load samples, which voids the leased picks.
    pub(crate) fn update_load(&mut self, readings: &[LoadSample]) -> Result<(), Fault> {
        self.void()?;
        self.revision += 1;
        for (row, reading) in self.rows.iter_mut().zip(readings) {
            row.reading = *reading;
        }
        table::replace(self.policy.as_mut(), self.revision, &self.rows)
    }

    /// Picks an endpoint, or `None` if the policy declines.
    pub(crate) fn pick(&mut self, now: Time) -> Result<Option<usize>, Fault> {
        let picked = if self.policy.inputs().is_some() {
            self.pick_alone(now)?
        } else {
            if self.leased.is_empty() {
                self.lease()?;
            }
            self.leased.pop()
        };

        let endpoint = table::find(self.policy.as_ref(), &self.rows, picked)?;
        if let Some(endpoint) = endpoint {
            self.rows[endpoint].in_flight += 1;
        }
        Ok(endpoint)
    }

    /// Asks a policy that reads details about one call, which has no key.
    fn pick_alone(&mut self, now: Time) -> Result<Option<Slot>, Fault> {
        self.flush()?;
        table::patch(
            self.policy.as_mut(),
            &[Feature::InFlight, Feature::TotalInFlight],
            &self.rows,
        )?;

        self.key += 1;
        self.picks += 1;
        self.policy.choose(self.key, &Work { inputs: call_inputs(now), ..Work::default() })
    }

    fn lease(&mut self) -> Result<(), Fault> {
        self.flush()?;
        table::patch(self.policy.as_mut(), &[Feature::InFlight], &self.rows)?;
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
        self.rows[endpoint].in_flight -= 1;
        self.ended.push(Observation::new(self.rows[endpoint].slot, latency_us, outcome));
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

/// The inputs of the first attempt of an empty call.
pub(crate) fn call_inputs(now: Time) -> WorkInputs {
    WorkInputs {
        priority: CALL_PRIORITY,
        attempt: 1,
        now_ms: now.as_millis(),
        ..WorkInputs::default()
    }
}
