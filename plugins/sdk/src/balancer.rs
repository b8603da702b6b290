//! Balancers that only weigh load. They read columns of numbers and always pick an endpoint, so the
//! host can take their picks in batches, through `quorate:batching`.
//!
//! A pool's slots are ascending, and a balancer refers to them by *index* in that list. The SDK
//! validates the host's input and converts slots to indexes before calling the balancer.

mod component;
mod pool;
mod records;

#[doc(hidden)]
pub use self::component::Component;
/// The bindings of `quorate:batching`.
pub use crate::bindings::batching::exports::quorate::batching::batching as contract;
use crate::config::Config;
use crate::{Fault, Outcome, Slot, Snapshot};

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

/// Exports a type that implements [`Balancer`](crate::balancer::Balancer) as the component.
#[macro_export]
macro_rules! export_balancer {
    ($balancer:ty) => {
        #[doc(hidden)]
        type QuorateComponent = $crate::balancer::Component<$balancer>;
        $crate::exported::balancing::export_balancing!(
            QuorateComponent with_types_in $crate::exported::balancing
        );
        $crate::exported::batching::export_batching!(
            QuorateComponent with_types_in $crate::exported::batching
        );
    };
}
