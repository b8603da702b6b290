//! Adapts a [`Policy`] to the WIT interface.

use core::cell::RefCell;
use std::rc::Rc;

use super::pool::Pool;
use super::{Endpoint, Labels, Observation, Policy, contract};
use crate::{Fault, Slot, Snapshot};

/// Implements both the interface and its `pool` resource.
pub struct Component<P>(RefCell<Pool<P>>);

impl<P: Policy> Component<P> {
    fn resource(pool: Pool<P>) -> contract::Pool {
        contract::Pool::new(Self(RefCell::new(pool)))
    }
}

impl<P: Policy> contract::Guest for Component<P> {
    type Pool = Self;

    fn describe() -> contract::Descriptor {
        contract::Descriptor {
            name: P::NAME.into(),
            state_schema: P::STATE_SCHEMA,
            reads_schemas: P::READS_SCHEMAS.to_vec(),
        }
    }
}

impl<P: Policy> contract::GuestPool for Component<P> {
    fn open(config: Vec<u8>, seed: u64) -> Result<contract::Pool, Fault> {
        Pool::open(&config, seed).map(Self::resource)
    }

    fn restore(config: Vec<u8>, _seed: u64, prior: Snapshot) -> Result<contract::Pool, Fault> {
        Pool::restore(&config, &prior).map(Self::resource)
    }

    fn wanted_inputs(&self) -> contract::Inputs {
        self.0.borrow().policy.inputs().0
    }

    fn set_entry_labels(&self, labels: Labels) {
        self.0.borrow_mut().entry_labels = Rc::new(labels);
    }

    fn put(&self, endpoints: Vec<contract::Endpoint>) {
        let mut pool = self.0.borrow_mut();
        for endpoint in endpoints {
            pool.put(Endpoint::from_host(endpoint));
        }
    }

    fn update(&self, loads: Vec<(Slot, contract::Load)>) {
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

    fn pick(&self, work: contract::Work) -> contract::Decision {
        self.0.borrow_mut().pick(work)
    }

    fn observe(&self, ended: Vec<contract::Observation>) {
        let mut pool = self.0.borrow_mut();
        for contract::Observation {
            slot,
            outcome,
            status,
            retry_after_ms,
            latency_us,
            duration_us,
        } in ended
        {
            let ended = Observation { outcome, status, retry_after_ms, latency_us, duration_us };
            pool.observe(slot, &ended);
        }
    }

    fn save(&self) -> Result<Snapshot, Fault> {
        self.0.borrow().save()
    }
}
