//! A weighted score, specified in `plugins/load-aware/README.md`. The lowest score wins:
//! 0.5 · load / 10 + 0.3 · latency in ms / 1000 + 0.2 · (1 − success) · 10.
//! Scores are scaled by ten million, which makes them exact integers.

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::endpoint_table::{EndpointTable, Row, add_applied, descriptor, wrong_length};

/// The schema of the saved state, which is empty: "LA", version 1.
pub const STATE_SCHEMA: u32 = 0x4c41_0001;

/// Latencies are capped at about 11 days. One second adds 3 · 10⁶ to the score.
const LATENCY_US_MAX: i64 = 1_000_000_000_000;
const LOAD_MAX: i64 = 1_000_000;
const CAPACITY_MAX: i64 = 1_000_000;
const ONE_PPM: i64 = 1_000_000;

#[derive(Clone, Copy, Debug, Default)]
struct LoadRow {
    load: i64,
    latency_us: i64,
    success_ppm: i64,
    capacity: i64,
    /// This policy's open picks since `load` was last set.
    own_picks: i64,
}

impl Row for LoadRow {
    fn set(&mut self, feature: Feature, value: i64) {
        match feature {
            Feature::Load => {
                self.load = value.clamp(0, LOAD_MAX);
                self.own_picks = 0;
            }
            Feature::LatencyUs => self.latency_us = value.clamp(0, LATENCY_US_MAX),
            Feature::SuccessPpm => self.success_ppm = value.clamp(0, ONE_PPM),
            Feature::Capacity => self.capacity = value.clamp(1, CAPACITY_MAX),
            Feature::InFlight
            | Feature::Weight
            | Feature::Local
            | Feature::Id
            | Feature::TotalInFlight => {}
        }
    }
}

impl LoadRow {
    /// The score times ten million. The load includes this policy's picks since the last sample.
    fn score(&self) -> i64 {
        let load = self.load + 10 * self.own_picks / self.capacity;
        500_000 * load + 3 * self.latency_us + 20 * (ONE_PPM - self.success_ppm)
    }
}

/// Picks the slot with the lowest score.
#[derive(Debug)]
pub struct LoadAware {
    descriptor: Descriptor,
    table: EndpointTable<LoadRow>,
    applied: u64,
}

impl LoadAware {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(prior: Option<&Snapshot>) -> Result<Self, Fault> {
        if prior.is_some_and(|prior| !prior.body.is_empty()) {
            return Err(wrong_length());
        }
        let features = [Feature::Load, Feature::LatencyUs, Feature::SuccessPpm, Feature::Capacity];
        let descriptor = descriptor("load-aware", STATE_SCHEMA, &features);
        let applied = prior.map_or(0, |prior| prior.applied);
        Ok(Self { descriptor, table: EndpointTable::default(), applied })
    }
}

impl Balancer for LoadAware {
    delegate_to_table!(|_| LoadRow::default());

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let Some(index) = self.table.cheapest(LoadRow::score) else { return Ok(None) };
        let Some((slot, row)) = self.table.row_mut(index) else { return Ok(None) };
        row.own_picks = (row.own_picks + 1).min(LOAD_MAX);
        Ok(Some(*slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        for end in ended {
            if let Some(row) = self.table.get_mut(end.slot) {
                row.own_picks = (row.own_picks - 1).max(0);
            }
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Ok(Snapshot { schema: STATE_SCHEMA, applied: self.applied, body: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn score(load: i64, latency_us: i64, success_ppm: i64) -> i64 {
        LoadRow { load, latency_us, success_ppm, capacity: 1, own_picks: 0 }.score()
    }

    #[test]
    fn score_matches_formula() {
        assert_eq!(score(10, 0, ONE_PPM), 5_000_000, "0.5 at full load");
        assert_eq!(score(0, 1_000_000, ONE_PPM), 3_000_000, "0.3 for a second");
        assert_eq!(score(0, 0, 0), 20_000_000, "2.0 when nothing succeeds");
        assert_eq!(score(3, 120_000, 950_000), 1_500_000 + 360_000 + 1_000_000);
    }

    #[test]
    fn lowest_score_wins_at_full_precision() {
        let mut policy = LoadAware::open(None).unwrap();
        let columns = [
            2, 2, 2, /**/ 900, 901, 900, /**/ 999_999, 1_000_000, 999_999, /**/ 8,
            8, 8,
        ];
        policy.replace(1, &[1, 2, 3], &columns).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(2)), "3 for a microsecond, 20 for a millionth");
        policy.patch(Feature::LatencyUs, &[2], &[907]).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(1)), "a tie goes to the lowest slot");
    }

    #[test]
    fn own_picks_count_until_next_load_sample() {
        let mut policy = LoadAware::open(None).unwrap();
        let columns = [0, 1, /**/ 0, 0, /**/ 1_000_000, 1_000_000, /**/ 10, 10];
        policy.replace(1, &[0, 1], &columns).unwrap();
        let mut picked = Vec::new();
        policy.pick_batch(0, 4, &mut picked).unwrap();
        assert_eq!(picked, [0, 0, 1, 0]);
        policy.patch(Feature::Load, &[0], &[0]).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(0)));
    }
}
