//! Adapts a [`Policy`] to the WIT interface.

use core::cell::RefCell;
use std::rc::Rc;

use super::pool::Pool;
use super::{Endpoint, Labels, Observation, Policy, host};
use crate::{Fault, Slot, Snapshot};

/// Implements both the interface and its `pool` resource.
pub struct Component<P>(RefCell<Pool<P>>);

impl<P: Policy> Component<P> {
    fn resource(pool: Pool<P>) -> host::Pool {
        host::Pool::new(Self(RefCell::new(pool)))
    }
}

impl<P: Policy> host::Guest for Component<P> {
    type Pool = Self;

    fn describe() -> host::Descriptor {
        host::Descriptor {
            name: P::NAME.into(),
            state_schema: P::STATE_SCHEMA,
            reads_schemas: P::READS_SCHEMAS.to_vec(),
        }
    }
}

impl<P: Policy> host::GuestPool for Component<P> {
    fn open(config: Vec<u8>, seed: u64) -> Result<host::Pool, Fault> {
        Pool::open(&config, seed).map(Self::resource)
    }

    fn restore(config: Vec<u8>, _seed: u64, prior: Snapshot) -> Result<host::Pool, Fault> {
        Pool::restore(&config, &prior).map(Self::resource)
    }

    fn wanted_inputs(&self) -> host::Inputs {
        self.0.borrow().policy.inputs().0
    }

    fn set_entry_labels(&self, labels: Labels) {
        self.0.borrow_mut().entry_labels = Rc::new(labels);
    }

    fn put(&self, endpoints: Vec<host::Endpoint>) {
        let mut pool = self.0.borrow_mut();
        for endpoint in endpoints {
            pool.put(Endpoint::from_host(endpoint));
        }
    }

    fn update(&self, loads: Vec<(Slot, host::Load)>) {
        let mut pool = self.0.borrow_mut();
        for (slot, load) in loads {
            if let Some(endpoint) = pool.endpoint(slot) {
                endpoint.set_load(load);
            }
        }
    }

    fn remove(&self, slots: Vec<Slot>) {
        let mut pool = self.0.borrow_mut();
        // The host's slots ascend, and removing from the end moves the fewest endpoints.
        for slot in slots.into_iter().rev() {
            pool.remove(slot);
        }
    }

    fn pick(&self, work: host::Work) -> host::Decision {
        self.0.borrow_mut().pick(work)
    }

    fn observe(&self, ended: Vec<host::Observation>) {
        let mut pool = self.0.borrow_mut();
        for host::Observation { slot, outcome, status, retry_after_ms, latency_us, duration_us } in
            ended
        {
            let ended = Observation { outcome, status, retry_after_ms, latency_us, duration_us };
            pool.observe(slot, &ended);
        }
    }

    fn save(&self) -> Result<Snapshot, Fault> {
        self.0.borrow().save()
    }
}
