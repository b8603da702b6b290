//! Runs a policy in native unit tests.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::pool::Pool;
use super::{Endpoint, Observation, Policy, Rejection, Work, contract, set};
use crate::{Fault, Outcome, Slot, Snapshot};

/// Drives a policy as a node does, and refers to endpoints by name.
///
/// Like a node, it withholds the optional inputs that the policy does not ask for, and counts each
/// pick as in flight until [`TestPool::finish`]. Its methods panic on an unknown name.
pub struct TestPool<P> {
    pool: Pool<P>,
    inputs: contract::Inputs,
    slots: BTreeMap<String, Slot>,
    next_slot: Slot,
}

impl<P: Policy> TestPool<P> {
    /// Creates a pool with the default configuration. Panics if the policy rejects that.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        let mut pool = Self::open("", 0)
            .unwrap_or_else(|fault| panic!("{} needs a configuration: {fault:?}", P::NAME));
        pool.extend(endpoints);
        pool
    }

    /// Creates an empty pool.
    pub fn open(config: &str, seed: u64) -> Result<Self, Fault> {
        Pool::open(config.as_bytes(), seed).map(Self::around)
    }

    /// Creates an empty pool with the state of a predecessor.
    pub fn restore(config: &str, prior: &Snapshot) -> Result<Self, Fault> {
        Pool::restore(config.as_bytes(), prior).map(Self::around)
    }

    fn around(pool: Pool<P>) -> Self {
        Self { inputs: pool.policy.inputs().0, pool, slots: BTreeMap::new(), next_slot: 0 }
    }

    /// Returns the state for [`Self::restore`].
    pub fn save(&self) -> Result<Snapshot, Fault> {
        self.pool.save()
    }

    /// Returns the policy, so that a test can inspect its state.
    pub fn policy(&self) -> &P {
        &self.pool.policy
    }

    /// Sets a label of the node that receives the calls.
    pub fn set_entry_label(&mut self, name: &str, value: &str) {
        set(Rc::make_mut(&mut self.pool.entry_labels), name, value.to_owned());
    }

    /// Adds an endpoint, or replaces the one with the same name.
    pub fn put(&mut self, mut endpoint: Endpoint) {
        endpoint.slot = *self.slots.entry(endpoint.name.clone()).or_insert(self.next_slot);
        self.next_slot += 1;

        if !self.inputs.metrics {
            endpoint.metrics.clear();
        }
        self.pool.put(endpoint);
    }

    /// Removes an endpoint.
    pub fn remove(&mut self, name: &str) {
        let slot = self.endpoint(name).slot;
        self.pool.remove(slot);
    }

    /// Returns an endpoint, so that a test can read or change its load.
    pub fn endpoint(&mut self, name: &str) -> &mut Endpoint {
        let found = self.slots.get(name).and_then(|slot| self.pool.endpoint(*slot));
        found.unwrap_or_else(|| panic!("the pool has no endpoint named {name:?}"))
    }

    /// Returns the name of the chosen endpoint, or `None` if the work would wait or be rejected.
    pub fn pick(&mut self, work: Work) -> Option<&str> {
        self.pick_except(work, &[])
    }

    /// Like [`Self::pick`], after the endpoints in `skip` were busy or have failed.
    pub fn pick_except(&mut self, work: Work, skip: &[&str]) -> Option<&str> {
        let contract::Decision::Endpoint(slot) = self.decide(work, skip) else { return None };
        let endpoint = self.pool.endpoint(slot)?;
        endpoint.in_flight += 1;
        endpoint.total_in_flight += 1;
        Some(&endpoint.name)
    }

    /// Returns the policy's rejection of the work, if that is its decision.
    pub fn rejection(&mut self, work: Work, skip: &[&str]) -> Option<Rejection> {
        let contract::Decision::Reject(rejection) = self.decide(work, skip) else { return None };
        let contract::Rejection { status, message, retry_after_ms } = rejection;
        Some(Rejection { status, message, retry_after_ms })
    }

    fn decide(&mut self, work: Work, skip: &[&str]) -> contract::Decision {
        let mut work = work.into_host(&self.inputs);
        work.skip = skip.iter().map(|name| self.endpoint(name).slot).collect();
        self.pool.pick(work)
    }

    /// Ends one attempt on an endpoint, and reports it to the policy.
    pub fn finish(&mut self, name: &str, outcome: Outcome, latency_us: u64) {
        let duration_us = latency_us;
        let ended =
            Observation { outcome, status: None, retry_after_ms: None, latency_us, duration_us };
        self.end(name, &ended);
    }

    /// Ends one attempt with an HTTP response that refuses it, such as 429.
    pub fn refuse(&mut self, name: &str, status: u16, retry_after_ms: Option<u32>) {
        let ended = Observation {
            outcome: Outcome::Refused,
            status: Some(status),
            retry_after_ms,
            latency_us: 0,
            duration_us: 0,
        };
        self.end(name, &ended);
    }

    fn end(&mut self, name: &str, ended: &Observation) {
        let endpoint = self.endpoint(name);
        endpoint.in_flight = endpoint.in_flight.saturating_sub(1);
        endpoint.total_in_flight = endpoint.total_in_flight.saturating_sub(1);

        let slot = endpoint.slot;
        self.pool.observe(slot, ended);
    }
}

impl<P: Policy> Extend<Endpoint> for TestPool<P> {
    fn extend<I: IntoIterator<Item = Endpoint>>(&mut self, endpoints: I) {
        for endpoint in endpoints {
            self.put(endpoint);
        }
    }
}
