//! Smooth weighted round-robin, specified in `plugins/weighted/README.md`: on each pick, every slot
//! gains its weight in credit, and the slot with the most is picked and pays the total weight.

use std::cmp::Reverse;

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::endpoint_table::{EndpointTable, Row, add_applied, descriptor, snapshot, take};

/// The schema of the saved state: "WR", version 1.
pub const STATE_SCHEMA: u32 = 0x5752_0001;

const WEIGHT_MAX: i64 = 1_000_000;
/// Bytes in a snapshot for each slot.
const ROW_LEN: usize = 12;

#[derive(Clone, Copy, Debug, Default)]
struct WeightedRow {
    weight: i64,
    credit: i64,
}

impl Row for WeightedRow {
    fn set(&mut self, feature: Feature, value: i64) {
        match feature {
            Feature::Weight => self.weight = value.clamp(0, WEIGHT_MAX),
            Feature::InFlight
            | Feature::Load
            | Feature::LatencyUs
            | Feature::SuccessPpm
            | Feature::Capacity
            | Feature::Local
            | Feature::Id
            | Feature::TotalInFlight => {}
        }
    }
}

/// Picks the slots in rotation, in proportion to their weights.
#[derive(Debug)]
pub struct Weighted {
    descriptor: Descriptor,
    table: EndpointTable<WeightedRow>,
    /// Whether the host has set a weight since the last pick.
    weights_changed: bool,
    applied: u64,
}

impl Weighted {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut rows = Vec::new();
        let mut rest = prior.map_or(&[][..], |prior| &prior.body);
        while !rest.is_empty() {
            let slot = Slot::from_le_bytes(*take(&mut rest)?);
            let credit = i64::from_le_bytes(*take(&mut rest)?);
            rows.push((slot, WeightedRow { weight: 0, credit }));
        }
        let descriptor = descriptor("weighted", STATE_SCHEMA, &[Feature::Weight]);
        let table = EndpointTable::restored(rows)?;
        let applied = prior.map_or(0, |prior| prior.applied);
        Ok(Self { descriptor, table, weights_changed: true, applied })
    }
}

impl Balancer for Weighted {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        self.table.replace(&self.descriptor, slots, columns, Option::unwrap_or_default)?;
        self.weights_changed = true;
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.table.patch(&self.descriptor, feature, slots, values)?;
        self.weights_changed |= !slots.is_empty();
        Ok(())
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let rows = self.table.rows();
        let all_out = rows.iter().all(|(_, row)| row.weight == 0);
        let gain = |row: &WeightedRow| if all_out { 1 } else { row.weight };
        let total: i64 = rows.iter().map(|(_, row)| gain(row)).sum();
        for (_, row) in self.table.rows_mut() {
            if self.weights_changed {
                row.credit = row.credit.clamp(-total, total);
            }
            row.credit += gain(row);
        }
        self.weights_changed = false;
        let richest = self.table.cheapest(|row| (gain(row) == 0, Reverse(row.credit)));
        let Some(index) = richest else { return Ok(None) };
        let Some((slot, row)) = self.table.row_mut(index) else { return Ok(None) };
        row.credit -= total;
        Ok(Some(*slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let rows = self.table.rows();
        let mut body = Vec::with_capacity(ROW_LEN * rows.len());
        for (slot, row) in rows {
            body.extend(slot.to_le_bytes());
            body.extend(row.credit.to_le_bytes());
        }
        snapshot(STATE_SCHEMA, self.applied, body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(weights: &[i64]) -> Weighted {
        let mut policy = Weighted::open(None).unwrap();
        let slots: Vec<Slot> = (0..).take(weights.len()).collect();
        policy.replace(1, &slots, weights).unwrap();
        policy
    }

    fn picks(policy: &mut Weighted, count: u32) -> Vec<Slot> {
        let mut picked = Vec::new();
        policy.pick_batch(0, count, &mut picked).unwrap();
        picked
    }

    #[test]
    fn picks_follow_weights_smoothly() {
        let mut policy = pool(&[5, 1, 1]);
        assert_eq!(picks(&mut policy, 7), [0, 0, 1, 0, 2, 0, 0], "nginx's own example");
        assert_eq!(picks(&mut policy, 7), [0, 0, 1, 0, 2, 0, 0], "and round again");
    }

    #[test]
    fn zero_weight_excludes_slot_unless_all_are_zero() {
        let mut policy = pool(&[0, 1, 1]);
        assert_eq!(picks(&mut policy, 4), [1, 2, 1, 2]);
        policy.patch(Feature::Weight, &[1, 2], &[0, 0]).unwrap();
        assert_eq!(picks(&mut policy, 6), [0, 1, 2, 0, 1, 2]);
        assert_eq!(pool(&[]).pick(0, 1), Ok(None));
    }

    #[test]
    fn credit_is_clamped_when_weights_change() {
        let mut policy = pool(&[1_000_000, 999_999]);
        assert_eq!(picks(&mut policy, 1), [0]);
        policy.patch(Feature::Weight, &[0, 1], &[1, 1]).unwrap();
        let zeros = picks(&mut policy, 12).iter().filter(|slot| **slot == 0).count();
        assert_eq!(zeros, 5, "one turn late, not a million");
    }

    #[test]
    fn successor_continues_mid_round() {
        let mut first = pool(&[5, 1, 1]);
        assert_eq!(picks(&mut first, 3), [0, 0, 1]);
        let saved = first.save().unwrap();
        let mut second = Weighted::open(Some(&saved)).unwrap();
        second.replace(1, &[0, 1, 2], &[5, 1, 1]).unwrap();
        assert_eq!(picks(&mut second, 4), [0, 2, 0, 0]);
        for bytes in [11, 13] {
            let broken = Snapshot { body: vec![0; bytes], ..saved.clone() };
            assert!(matches!(Weighted::open(Some(&broken)), Err(Fault::Invalid(_))), "{bytes}");
        }
    }
}
