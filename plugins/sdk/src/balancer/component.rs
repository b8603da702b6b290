//! Adapts a [`Balancer`] to the WIT interfaces `quorate:balancer` and `quorate:batching`.

use core::any::Any;
use core::cell::RefCell;
use core::marker::PhantomData;

use super::pool::Pool;
use super::records::Records;
use super::{Balancer, contract as batching};
use crate::routing::{Inputs, contract as balancing};
use crate::{Fault, Outcome, Slot, Snapshot};

thread_local! {
    /// The instance's one [`Pool`], which both interfaces share. A static cannot be generic.
    static POOL: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
}

/// Implements both interfaces, and the `pool` resource.
pub struct Component<B> {
    records: RefCell<Records>,
    balancer: PhantomData<B>,
}

impl<B: Balancer> Component<B> {
    fn resource(pool: Pool<B>) -> balancing::Pool {
        POOL.set(Some(Box::new(pool)));
        balancing::Pool::new(Self { records: RefCell::default(), balancer: PhantomData })
    }

    #[inline]
    fn with_pool<R>(call: impl FnOnce(&mut Pool<B>) -> R) -> R {
        POOL.with_borrow_mut(|pool| match pool.as_deref_mut().and_then(<dyn Any>::downcast_mut) {
            Some(pool) => call(pool),
            None => unreachable!("the host opens the pool first"),
        })
    }
}

impl<B: Balancer> batching::Guest for Component<B> {
    fn describe() -> batching::Descriptor {
        batching::Descriptor {
            features: B::FEATURES.iter().map(|name| (*name).into()).collect(),
            max_batch: B::PICKS_MAX,
        }
    }

    fn replace(slots: Vec<Slot>, columns: Vec<i64>) -> Result<(), Fault> {
        Self::with_pool(|pool| pool.replace(slots, &columns))
    }

    fn patch(feature: u32, slots: Vec<Slot>, values: Vec<i64>) -> Result<(), Fault> {
        Self::with_pool(|pool| pool.patch(feature as usize, &slots, &values))
    }

    #[inline]
    fn pick(key: u64, cost: u32) -> Option<Slot> {
        Self::with_pool(|pool| pool.balancer.pick(key, cost))
    }

    fn pick_batch(first_key: u64, count: u32) -> Vec<Slot> {
        Self::with_pool(|pool| pool.pick_batch(first_key, count))
    }

    fn observe(slots: Vec<Slot>, latency_us: Vec<u64>, outcomes: Vec<Outcome>) {
        let ended = slots.iter().zip(&latency_us).zip(&outcomes);
        let ended = ended.map(|((slot, latency_us), outcome)| (*slot, *latency_us, *outcome));
        Self::with_pool(|pool| pool.observe(ended));
    }
}

impl<B: Balancer> balancing::Guest for Component<B> {
    type Pool = Self;

    fn describe() -> balancing::Descriptor {
        balancing::Descriptor {
            name: B::NAME.into(),
            state_schema: B::STATE_SCHEMA,
            reads_schemas: B::READS_SCHEMAS.to_vec(),
        }
    }
}

impl<B: Balancer> balancing::GuestPool for Component<B> {
    fn open(config: Vec<u8>, seed: u64) -> Result<balancing::Pool, Fault> {
        Pool::open(&config, seed, None).map(Self::resource)
    }

    fn restore(config: Vec<u8>, seed: u64, prior: Snapshot) -> Result<balancing::Pool, Fault> {
        Pool::open(&config, seed, Some(&prior)).map(Self::resource)
    }

    fn wanted_inputs(&self) -> balancing::Inputs {
        Inputs::default().0
    }

    fn set_entry_labels(&self, _labels: Vec<(String, String)>) {}

    fn put(&self, endpoints: Vec<balancing::Endpoint>) {
        let mut records = self.records.borrow_mut();
        for endpoint in &endpoints {
            records.put(endpoint);
        }
    }

    fn update(&self, loads: Vec<(Slot, balancing::Load)>) {
        let mut records = self.records.borrow_mut();
        for (slot, load) in loads {
            Self::with_pool(|pool| records.update(&mut pool.balancer, slot, load));
        }
    }

    fn remove(&self, slots: Vec<Slot>) {
        let mut records = self.records.borrow_mut();
        // The host's slots ascend, and removing from the end moves the fewest rows.
        for slot in slots.into_iter().rev() {
            records.remove(slot);
        }
    }

    fn pick(&self, work: balancing::Work) -> balancing::Decision {
        let mut records = self.records.borrow_mut();
        let picked = Self::with_pool(|pool| records.pick(&mut pool.balancer, &work));
        picked.map_or(balancing::Decision::Wait, balancing::Decision::Endpoint)
    }

    fn observe(&self, ended: Vec<balancing::Observation>) {
        let ended = ended.iter().map(|one| (one.slot, one.latency_us, one.outcome));
        Self::with_pool(|pool| pool.observe(ended));
    }

    fn save(&self) -> Result<Snapshot, Fault> {
        Self::with_pool(|pool| pool.save())
    }
}
