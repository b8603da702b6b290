//! Least used, specified in `plugins/least-used/README.md`: picks the slot with the fewest picks in
//! flight, counting its own picks immediately.

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::endpoint_table::{EndpointTable, Row, add_applied, descriptor, wrong_length};

/// The schema of the saved state, which is empty: "LU", version 1.
pub const STATE_SCHEMA: u32 = 0x4c55_0001;

/// A row that is an in-flight count, never below zero.
impl Row for i64 {
    fn set(&mut self, feature: Feature, value: i64) {
        match feature {
            Feature::InFlight | Feature::TotalInFlight => *self = value.max(0),
            Feature::Load
            | Feature::LatencyUs
            | Feature::SuccessPpm
            | Feature::Weight
            | Feature::Capacity
            | Feature::Local
            | Feature::Id => {}
        }
    }
}

impl EndpointTable<i64> {
    pub(crate) fn start_pick(&mut self, index: Option<usize>) -> Option<Slot> {
        let (slot, in_flight) = self.row_mut(index?)?;
        *in_flight = in_flight.saturating_add(1);
        Some(*slot)
    }

    pub(crate) fn finish_picks(&mut self, ended: &[Observation]) {
        for end in ended {
            if let Some(in_flight) = self.get_mut(end.slot) {
                *in_flight = (*in_flight - 1).max(0);
            }
        }
    }
}

/// Picks the slot with the fewest picks in flight.
#[derive(Debug)]
pub struct LeastUsed {
    descriptor: Descriptor,
    table: EndpointTable<i64>,
    applied: u64,
}

impl LeastUsed {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(prior: Option<&Snapshot>) -> Result<Self, Fault> {
        if prior.is_some_and(|prior| !prior.body.is_empty()) {
            return Err(wrong_length());
        }
        let descriptor = descriptor("least-used", STATE_SCHEMA, &[Feature::TotalInFlight]);
        let applied = prior.map_or(0, |prior| prior.applied);
        Ok(Self { descriptor, table: EndpointTable::default(), applied })
    }
}

impl Balancer for LeastUsed {
    delegate_to_table!(|_| 0);

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        Ok(self.table.start_pick(self.table.cheapest(|in_flight| *in_flight)))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        self.table.finish_picks(ended);
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Ok(Snapshot { schema: STATE_SCHEMA, applied: self.applied, body: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancer::Outcome;

    #[test]
    fn own_picks_count_immediately_and_ties_go_to_lowest_slot() {
        let mut policy = LeastUsed::open(None).unwrap();
        policy.replace(1, &[3, 4, 7], &[2, 0, 0]).unwrap();
        let mut picked = Vec::new();
        policy.pick_batch(0, 6, &mut picked).unwrap();
        assert_eq!(picked, [4, 7, 4, 7, 3, 4]);
    }

    #[test]
    fn finished_pick_decrements_count() {
        let mut policy = LeastUsed::open(None).unwrap();
        policy.replace(1, &[0, 1], &[0, 0]).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(0)));
        let ended = Observation::new(0, 0, Outcome::Unused);
        policy.observe(&[ended]).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(0)));
        policy.patch(Feature::TotalInFlight, &[0, 1], &[1, 0]).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(1)));
    }

    #[test]
    fn invalid_update_changes_nothing() {
        let mut policy = LeastUsed::open(None).unwrap();
        policy.replace(1, &[0, 1], &[0, 5]).unwrap();
        for rejected in [
            policy.patch(Feature::TotalInFlight, &[0, 2], &[9, 9]),
            policy.patch(Feature::TotalInFlight, &[0, 1], &[9]),
            policy.patch(Feature::Load, &[0], &[9]),
            policy.replace(2, &[1, 0], &[9, 9]),
            policy.replace(2, &[0, 1], &[9]),
        ] {
            assert!(matches!(rejected, Err(Fault::Invalid(_))), "{rejected:?}");
        }
        assert_eq!(policy.pick(0, 1), Ok(Some(0)), "nothing had changed");
    }
}
