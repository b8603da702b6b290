//! The [`Balancer`] trait and its adapter to the WIT interface.
//!
//! A pool's slots are ascending, and a balancer refers to them by *index* in that list. The adapter
//! validates the host's input and converts slots to indexes before calling the balancer.

use core::cell::RefCell;

use crate::config::Config;
use crate::{Fault, Outcome, Slot, Snapshot, invalid};

pub use crate::bindings::policy::exports::quorate::balancer::balancing as contract;

/// Maximum number of picks in one batch.
pub const BATCH_MAX: u32 = 1024;

/// Size limit for a snapshot body.
pub const SNAPSHOT_BYTES_MAX: usize = 1 << 20;

/// A load-balancing policy, which picks the endpoint for each work item.
///
/// ```
/// use quorate_sdk::balancer::{Balancer, Columns};
/// use quorate_sdk::{Config, Fault, Outcome, Slot, Snapshot};
///
/// struct Lowest(Vec<Slot>);
///
/// impl Balancer for Lowest {
///     const NAME: &'static str = "lowest";
///     const STATE_SCHEMA: u32 = 1;
///     const FEATURES: &'static [&'static str] = &[];
///
///     fn open(_: &Config, _seed: u64, _: Option<&Snapshot>) -> Result<Self, Fault> {
///         Ok(Self(Vec::new()))
///     }
///     fn slots(&self) -> &[Slot] { &self.0 }
///     fn replace(&mut self, slots: Vec<Slot>, _: Columns<'_>) { self.0 = slots }
///     fn patch(&mut self, _feature: usize, _index: usize, _value: i64) {}
///     fn pick(&mut self, _key: u64, _cost: u32) -> Option<Slot> { self.0.first().copied() }
///     fn ended(&mut self, _index: usize, _latency_us: u64, _: Outcome) {}
///     fn save(&self) -> Vec<u8> { Vec::new() }
/// }
/// ```
pub trait Balancer: Sized + 'static {
    /// The policy's name.
    const NAME: &'static str;
    /// The snapshot schema that [`Balancer::save`] writes.
    const STATE_SCHEMA: u32;
    /// The snapshot schemas that [`Balancer::open`] accepts.
    const READS_SCHEMAS: &'static [u32] = &[Self::STATE_SCHEMA];
    /// The feature columns to receive, by their names in the WIT interface.
    const FEATURES: &'static [&'static str];
    /// Maximum batch size. With 1, the host requests each pick separately with its own key.
    const PICKS_MAX: u32 = BATCH_MAX;
    /// The allowed configuration keys.
    const CONFIG_KEYS: &'static [&'static str] = &[];

    /// Creates an empty pool, restoring `prior` if given. Its schema is in `READS_SCHEMAS`.
    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault>;

    /// Returns the slots from the last `replace`.
    fn slots(&self) -> &[Slot];

    /// Replaces the slots, which are ascending, and their feature values.
    fn replace(&mut self, slots: Vec<Slot>, columns: Columns<'_>);

    /// Updates one feature of the slot at `index`.
    fn patch(&mut self, feature: usize, index: usize, value: i64);

    /// Picks a slot, or `None` if the pool is empty. Ties go to the lowest slot.
    fn pick(&mut self, key: u64, cost: u32) -> Option<Slot>;

    /// Makes `count` consecutive picks and appends them to `picked`.
    fn pick_batch(&mut self, first_key: u64, count: u32, picked: &mut Vec<Slot>) {
        picked.extend((0..count).map_while(|nth| self.pick(first_key.wrapping_add(nth.into()), 1)));
    }

    /// Reports the outcome of a pick of the slot at `index`.
    fn ended(&mut self, index: usize, latency_us: u64, outcome: Outcome);

    /// Returns the snapshot body.
    fn save(&self) -> Vec<u8>;
}

/// The feature values passed to [`Balancer::replace`].
#[derive(Clone, Copy, Debug)]
pub struct Columns<'a> {
    values: &'a [i64],
    slots: usize,
}

impl<'a> Columns<'a> {
    /// Returns one feature's value for each slot, or an empty slice for an unknown feature.
    pub fn column(self, feature: usize) -> &'a [i64] {
        let start = feature.saturating_mul(self.slots);
        self.values.get(start..start.saturating_add(self.slots)).unwrap_or(&[])
    }
}

/// Returns the index of `slot` in an ascending list of slots.
#[inline]
pub fn index_of(slots: &[Slot], slot: Slot) -> Option<usize> {
    // Most pools are 0, 1, 2, … without gaps, so the slot is usually its own index.
    if slots.get(slot as usize) == Some(&slot) {
        return Some(slot as usize);
    }
    slots.binary_search(&slot).ok()
}

/// Former name of [`index_of`].
#[deprecated(note = "renamed to `index_of`")]
pub fn place_of(slots: &[Slot], slot: Slot) -> Option<usize> {
    index_of(slots, slot)
}

/// Implements the WIT `pool` resource for a balancer.
#[doc(hidden)]
pub struct Pool<B> {
    inner: RefCell<Inner<B>>,
}

struct Inner<B> {
    balancer: B,
    /// Number of observations, including those of predecessors.
    applied: u64,
}

impl<B: Balancer> Pool<B> {
    fn make(config: &[u8], seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let config = Config::parse(config, B::CONFIG_KEYS)?;
        if let Some(prior) = prior
            && !B::READS_SCHEMAS.contains(&prior.schema)
        {
            return Err(Fault::UnsupportedSchema(prior.schema));
        }
        let balancer = B::open(&config, seed, prior)?;
        let applied = prior.map_or(0, |prior| prior.applied);
        Ok(Self { inner: RefCell::new(Inner { balancer, applied }) })
    }
}

impl<B: Balancer> contract::GuestPool for Pool<B> {
    fn open(config: Vec<u8>, seed: u64) -> Result<contract::Pool, Fault> {
        Self::make(&config, seed, None).map(contract::Pool::new)
    }

    fn restore(config: Vec<u8>, seed: u64, prior: Snapshot) -> Result<contract::Pool, Fault> {
        Self::make(&config, seed, Some(&prior)).map(contract::Pool::new)
    }

    fn replace(&self, _revision: u64, slots: Vec<Slot>, columns: Vec<i64>) -> Result<(), Fault> {
        if slots.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(invalid("the slots do not ascend"));
        }
        if Some(columns.len()) != slots.len().checked_mul(B::FEATURES.len()) {
            return Err(invalid("each column needs one value per slot"));
        }
        let columns = Columns { values: &columns, slots: slots.len() };
        self.inner.borrow_mut().balancer.replace(slots, columns);
        Ok(())
    }

    fn patch(&self, feature: u32, slots: Vec<Slot>, values: Vec<i64>) -> Result<(), Fault> {
        let feature = feature as usize;
        if feature >= B::FEATURES.len() {
            return Err(invalid("the policy has no such feature"));
        }
        if slots.len() != values.len() {
            return Err(invalid("expected one value per slot"));
        }
        let balancer = &mut self.inner.borrow_mut().balancer;
        if slots.iter().any(|slot| index_of(balancer.slots(), *slot).is_none()) {
            return Err(invalid("a slot is not in the pool"));
        }
        for (slot, value) in slots.iter().zip(values) {
            if let Some(index) = index_of(balancer.slots(), *slot) {
                balancer.patch(feature, index, value);
            }
        }
        Ok(())
    }

    #[inline]
    fn pick(&self, key: u64, cost: u32) -> Option<Slot> {
        self.inner.borrow_mut().balancer.pick(key, cost)
    }

    fn pick_batch(&self, first_key: u64, count: u32) -> Vec<Slot> {
        let count = count.min(BATCH_MAX);
        let mut picked = Vec::with_capacity(count as usize);
        self.inner.borrow_mut().balancer.pick_batch(first_key, count, &mut picked);
        picked
    }

    fn observe(&self, slots: Vec<Slot>, latency_us: Vec<u64>, outcomes: Vec<Outcome>) {
        let inner = &mut *self.inner.borrow_mut();
        inner.applied = inner.applied.saturating_add(slots.len() as u64);
        for ((slot, latency_us), outcome) in slots.iter().zip(latency_us).zip(outcomes) {
            // Ignore slots that have left the pool.
            if let Some(index) = index_of(inner.balancer.slots(), *slot) {
                inner.balancer.ended(index, latency_us, outcome);
            }
        }
    }

    fn save(&self) -> Result<Snapshot, Fault> {
        let inner = self.inner.borrow();
        let body = inner.balancer.save();
        if body.len() > SNAPSHOT_BYTES_MAX {
            return Err(Fault::Internal("the state exceeds the snapshot size limit".into()));
        }
        Ok(Snapshot { schema: B::STATE_SCHEMA, applied: inner.applied, body })
    }
}

/// Implements the WIT interface for a balancer.
#[doc(hidden)]
pub struct Component<B>(core::marker::PhantomData<B>);

impl<B: Balancer> contract::Guest for Component<B> {
    type Pool = Pool<B>;

    fn describe() -> contract::Descriptor {
        contract::Descriptor {
            name: B::NAME.into(),
            state_schema: B::STATE_SCHEMA,
            reads_schemas: B::READS_SCHEMAS.to_vec(),
            features: B::FEATURES.iter().map(|name| (*name).into()).collect(),
            max_batch: B::PICKS_MAX,
        }
    }
}

/// Exports a type that implements [`Balancer`](crate::balancer::Balancer) as the component.
#[macro_export]
macro_rules! export_balancer {
    ($balancer:ty) => {
        #[doc(hidden)]
        type QuorateComponent = $crate::balancer::Component<$balancer>;
        $crate::exported::policy::export_policy!(
            QuorateComponent with_types_in $crate::exported::policy
        );
    };
}
