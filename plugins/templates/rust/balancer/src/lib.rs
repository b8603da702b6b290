//! A load-balancing policy. It exports `wit/balancing.wit`, and leaves each pick to `fewest.rs`.

mod fewest;

use std::cell::RefCell;

use exports::quorate::balancer::balancing::{Descriptor, Guest, GuestPool, Pool};
use fewest::Fewest;
use quorate::common::types::{Fault, Outcome, Snapshot};

wit_bindgen::generate!({ path: "wit", world: "policy", generate_all });

struct Plugin;
export!(Plugin);

impl Guest for Plugin {
    type Pool = RefCell<Fewest>;

    fn describe() -> Descriptor {
        Descriptor {
            name: "my-plugin".into(),
            state_schema: 1,
            reads_schemas: vec![1],
            features: vec!["in-flight".into()],
            max_batch: 1024,
        }
    }
}

impl GuestPool for RefCell<Fewest> {
    fn open(config: Vec<u8>, _seed: u64) -> Result<Pool, Fault> {
        if !config.is_empty() {
            return Err(Fault::Invalid("there is nothing to configure".into()));
        }
        Ok(Pool::new(Self::default()))
    }

    fn restore(config: Vec<u8>, seed: u64, _prior: Snapshot) -> Result<Pool, Fault> {
        Self::open(config, seed)
    }

    fn replace(&self, _revision: u64, slots: Vec<u32>, columns: Vec<i64>) -> Result<(), Fault> {
        self.borrow_mut().replace(slots, columns);
        Ok(())
    }

    fn patch(&self, _feature: u32, slots: Vec<u32>, values: Vec<i64>) -> Result<(), Fault> {
        for (slot, in_flight) in slots.into_iter().zip(values) {
            self.borrow_mut().set(slot, in_flight);
        }
        Ok(())
    }

    fn pick(&self, _key: u64, _cost: u32) -> Option<u32> {
        self.borrow_mut().pick()
    }

    fn pick_batch(&self, _first_key: u64, count: u32) -> Vec<u32> {
        (0..count).map_while(|_| self.borrow_mut().pick()).collect()
    }

    fn observe(&self, slots: Vec<u32>, _latency_us: Vec<u64>, _outcomes: Vec<Outcome>) {
        for slot in slots {
            self.borrow_mut().ended(slot);
        }
    }

    /// The snapshot is empty, because the node sends the in-flight counts again.
    fn save(&self) -> Result<Snapshot, Fault> {
        Ok(Snapshot {
            schema: 1,
            applied: 0,
            body: Vec::new(),
        })
    }
}
