//! Smooth weighted round-robin, specified in `plugins/weighted/README.md`: on each pick, every slot
//! gains its weight in credit, and the slot with the most is picked and pays the total weight.

use std::cmp::Reverse;

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::endpoint_table::{Row, Seats, counted, descriptor, snapshot, take};

/// The schema of the saved state: "WR", version 1.
pub const STATE_SCHEMA: u32 = 0x5752_0001;

const WEIGHT_MAX: i64 = 1_000_000;
/// Bytes in a snapshot for each slot.
const SEAT_LEN: usize = 12;

#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    weight: i64,
    credit: i64,
}

impl Row for Turn {
    fn set(&mut self, feature: Feature, value: i64) {
        match feature {
            Feature::Weight => self.weight = value.clamp(0, WEIGHT_MAX),
            Feature::InFlight
            | Feature::Load
            | Feature::LatencyUs
            | Feature::SuccessPpm
            | Feature::Capacity => {}
        }
    }
}

/// Picks the slots in rotation, in proportion to their weights.
#[derive(Debug)]
pub struct Weighted {
    descriptor: Descriptor,
    seats: Seats<Turn>,
    /// Whether the host has set a weight since the last pick.
    told: bool,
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
            rows.push((slot, Turn { weight: 0, credit }));
        }
        Ok(Self {
            descriptor: descriptor("weighted", STATE_SCHEMA, &[Feature::Weight]),
            seats: Seats::restored(rows)?,
            told: true,
            applied: prior.map_or(0, |prior| prior.applied),
        })
    }
}

impl Balancer for Weighted {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        self.seats.replace(&self.descriptor, slots, columns, Option::unwrap_or_default)?;
        self.told = true;
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.seats.patch(&self.descriptor, feature, slots, values)?;
        self.told |= !slots.is_empty();
        Ok(())
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let rows = self.seats.rows();
        let all_out = rows.iter().all(|(_, turn)| turn.weight == 0);
        let gain = |turn: &Turn| if all_out { 1 } else { turn.weight };
        let total: i64 = rows.iter().map(|(_, turn)| gain(turn)).sum();
        for (_, turn) in self.seats.rows_mut() {
            if self.told {
                turn.credit = turn.credit.clamp(-total, total);
            }
            turn.credit += gain(turn);
        }
        self.told = false;
        let richest = self.seats.cheapest(|turn| (gain(turn) == 0, Reverse(turn.credit)));
        let Some(place) = richest else { return Ok(None) };
        let Some((slot, turn)) = self.seats.row_mut(place) else { return Ok(None) };
        turn.credit -= total;
        Ok(Some(*slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = counted(self.applied, ended.len());
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let rows = self.seats.rows();
        let mut body = Vec::with_capacity(SEAT_LEN * rows.len());
        for (slot, turn) in rows {
            body.extend(slot.to_le_bytes());
            body.extend(turn.credit.to_le_bytes());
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
