//! The native policy that replaces a failed balancer, and the host's copy of the endpoint table.

use std::collections::BTreeMap;

use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation, Slot};
use quorate_types::member::Labels;
use quorate_types::routing::EndpointDetails;

use crate::policy::slot_set::SlotSet;

const DEFAULT_FALLBACK: &str = "round-robin";

#[derive(Default)]
pub(crate) struct BalancerFallback {
    pub(crate) native: Native,
    pub(crate) table: Table,
}

#[derive(Default)]
pub(crate) struct Native {
    balancer: Option<Box<dyn Balancer>>,
    pub(crate) current: bool,
}

#[derive(Default)]
pub(crate) struct Table {
    pub(super) revision: u64,
    pub(super) members: SlotSet,
    pub(super) columns: Vec<i64>,
    /// Empty unless the policy reads details.
    pub(super) details: BTreeMap<Slot, EndpointDetails>,
    pub(super) entry_labels: Labels,
}

impl Native {
    /// Returns the fallback, creating it and updating its table if necessary.
    pub(super) fn ready(
        &mut self,
        name: &str,
        config: &[u8],
        seed: u64,
        table: &Table,
        descriptor: &Descriptor,
    ) -> Result<&mut dyn Balancer, Fault> {
        let balancer = match &mut self.balancer {
            Some(balancer) => balancer,
            none => none.insert(native(name, config, seed)?),
        };
        if !self.current {
            let columns = table.columns_for(&balancer.describe().features, &descriptor.features);
            balancer.replace(table.revision, table.members.slots(), &columns)?;
            self.current = true;
        }
        Ok(balancer.as_mut())
    }

    pub(super) fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) {
        let Some(balancer) = self.balancer.as_mut().filter(|_| self.current) else { return };
        if balancer.describe().features.contains(&feature) {
            self.current = balancer.patch(feature, slots, values).is_ok();
        }
    }

    pub(super) fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        match self.balancer.as_mut().filter(|_| self.current) {
            Some(balancer) => balancer.observe(ended),
            None => Ok(()),
        }
    }
}

/// Opens the native policy of this name. Uses round-robin if there is none, or if it rejects the
/// configuration that the component accepted.
fn native(name: &str, config: &[u8], seed: u64) -> Result<Box<dyn Balancer>, Fault> {
    quorate_policy::by_name(name, config, seed)
        .or_else(|| quorate_policy::by_name(DEFAULT_FALLBACK, &[], seed))
        .ok_or_else(|| Fault::Internal(format!("there is no native policy `{DEFAULT_FALLBACK}`")))
}

impl Table {
    pub(crate) fn copy_to(&self, balancer: &mut dyn Balancer) -> Result<(), Fault> {
        balancer.replace(self.revision, self.members.slots(), &self.columns)?;
        balancer.set_details(&Vec::from_iter(self.details.clone()));
        balancer.set_entry_labels(&self.entry_labels);
        Ok(())
    }

    pub(super) fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) {
        self.revision = revision;
        self.members.replace(slots);
        self.details.retain(|slot, _details| self.members.contains(*slot));
        self.columns.clear();
        self.columns.extend_from_slice(columns);
    }

    pub(super) fn patch(&mut self, index: u32, slots: &[Slot], values: &[i64]) {
        let members = self.members.slots();
        let column = usize::try_from(index).unwrap_or(usize::MAX).saturating_mul(members.len());
        if slots == members {
            self.columns[column..column + members.len()].copy_from_slice(values);
            return;
        }
        for (slot, value) in slots.iter().zip(values) {
            if let Ok(row) = members.binary_search(slot) {
                self.columns[column + row] = *value;
            }
        }
    }

    /// Returns the columns in the `wanted` order, with neutral values for missing features.
    pub(super) fn columns_for(&self, wanted: &[Feature], had: &[Feature]) -> Vec<i64> {
        let length = self.members.len();
        let mut columns = Vec::with_capacity(wanted.len() * length);
        for feature in wanted {
            match had.iter().position(|one| one == feature) {
                Some(index) => {
                    columns.extend_from_slice(&self.columns[index * length..(index + 1) * length]);
                }
                None => columns.extend(std::iter::repeat_n(neutral(*feature), length)),
            }
        }
        columns
    }
}

const fn neutral(feature: Feature) -> i64 {
    match feature {
        Feature::InFlight
        | Feature::Load
        | Feature::LatencyUs
        | Feature::Local
        | Feature::Id
        | Feature::TotalInFlight => 0,
        Feature::SuccessPpm => 1_000_000,
        Feature::Weight | Feature::Capacity => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_found_by_feature_and_neutral_where_missing() {
        let mut table = Table::default();
        table.replace(1, &[3, 9], &[10, 11, 20, 21]);
        table.patch(1, &[9], &[99]);
        table.patch(0, &[3, 9], &[12, 13]);
        let had = [Feature::InFlight, Feature::LatencyUs];
        let wanted = [Feature::LatencyUs, Feature::SuccessPpm, Feature::InFlight];
        assert_eq!(table.columns_for(&wanted, &had), [20, 99, 1_000_000, 1_000_000, 12, 13]);
    }
}
