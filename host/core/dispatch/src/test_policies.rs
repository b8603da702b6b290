//! The balancers of this crate's tests: the native ones, and some that follow one feature.

use std::collections::BTreeMap;

use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot, native};
use quorate_types::Digest;

use crate::policy_loader::{GuardedPolicy, NativeSource, PolicyRef, PolicySource};

/// Balancers that rotate, learn, follow a key, count their picks, and insist on one agent.
pub(crate) fn balancers() -> impl Iterator<Item = &'static str> {
    native::NAMES.into_iter().chain(["lowest-total-in-flight", "lowest-latency-us"])
}

/// Opens `lowest-FEATURE` as [`Lowest`], and any other name as a native policy.
pub(crate) struct TestSource;

impl PolicySource for TestSource {
    fn open(
        &self,
        policy: &PolicyRef,
        seed: u64,
        saved: Option<&Snapshot>,
    ) -> Box<dyn GuardedPolicy> {
        let Some(feature) = policy.name.strip_prefix("lowest-") else {
            return NativeSource.open(policy, seed, saved);
        };

        let descriptor = Descriptor {
            name: policy.name.clone(),
            state_schema: 0,
            reads_schemas: Vec::new(),
            features: vec![Feature::from_name(feature).expect("a feature")],
            batch_max: 1,
        };
        Box::new(Lowest { descriptor, values: BTreeMap::new() })
    }

    fn ready(&self, _digest: &Digest) -> bool {
        true
    }
}

/// Picks the slot for which the router has sent the lowest value. Ties go to the lowest slot.
struct Lowest {
    descriptor: Descriptor,
    values: BTreeMap<Slot, i64>,
}

impl Balancer for Lowest {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        self.values = slots.iter().copied().zip(columns.iter().copied()).collect();
        Ok(())
    }

    fn patch(&mut self, _feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        for (slot, value) in slots.iter().zip(values) {
            *self.values.get_mut(slot).expect("a slot of the pool") = *value;
        }
        Ok(())
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        Ok(self.values.iter().min_by_key(|(_slot, value)| **value).map(|(slot, _value)| *slot))
    }

    fn observe(&mut self, _ended: &[Observation]) -> Result<(), Fault> {
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Ok(Snapshot { schema: 0, applied: 0, body: Vec::new() })
    }
}

impl GuardedPolicy for Lowest {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }

    fn fell_back(&self) -> bool {
        false
    }

    fn restored_state(&self) -> bool {
        false
    }
}
