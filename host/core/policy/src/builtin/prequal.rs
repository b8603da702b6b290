//! Prequal's hot-cold rule, specified in `plugins/prequal/README.md`: samples a few slots and picks
//! the fastest cold one, or the least busy if all are hot.

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::builtin::choices::Choices;
use crate::config::Config;
use crate::endpoint_table::{EndpointTable, Row, add_applied, descriptor};

/// The schema of the saved state: "PQ", version 1.
pub const STATE_SCHEMA: u32 = 0x5051_0001;

const CHOICES_DEFAULT: u64 = 3;
const QUANTILE_DEFAULT: u64 = 40;
const QUANTILE_MAX: u64 = 99;
const IN_FLIGHT_MAX: u64 = 65_535;
const LATENCY_US_MAX: u64 = u32::MAX as u64;

#[derive(Clone, Copy, Debug, Default)]
struct PrequalRow {
    in_flight: u64,
    latency_us: u64,
}

impl Row for PrequalRow {
    fn set(&mut self, feature: Feature, value: i64) {
        let value = u64::try_from(value).unwrap_or(0);
        match feature {
            Feature::InFlight => self.in_flight = value.min(IN_FLIGHT_MAX),
            Feature::LatencyUs => self.latency_us = value.min(LATENCY_US_MAX),
            Feature::Load
            | Feature::SuccessPpm
            | Feature::Weight
            | Feature::Capacity
            | Feature::Local
            | Feature::Id
            | Feature::TotalInFlight => {}
        }
    }
}

/// A slot's rank, best first. The derived order compares variants, then fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Cold { latency_us: u64, in_flight: u64 },
    Hot { in_flight: u64, latency_us: u64 },
}

impl PrequalRow {
    fn rank(self, threshold: u64) -> Rank {
        let Self { in_flight, latency_us } = self;
        if in_flight > threshold {
            Rank::Hot { in_flight, latency_us }
        } else {
            Rank::Cold { latency_us, in_flight }
        }
    }
}

/// Picks the fastest sampled slot that is not too busy.
#[derive(Debug)]
pub struct Prequal {
    descriptor: Descriptor,
    table: EndpointTable<PrequalRow>,
    choices: Choices,
    quantile: u64,
    /// The cached hot threshold, reset when the host updates a feature.
    threshold: Option<u64>,
    applied: u64,
}

impl Prequal {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let features = [Feature::InFlight, Feature::LatencyUs];
        Ok(Self {
            descriptor: descriptor("prequal", STATE_SCHEMA, &features),
            table: EndpointTable::default(),
            choices: Choices::open(config, CHOICES_DEFAULT, seed, prior)?,
            quantile: config.number("quantile", QUANTILE_DEFAULT, QUANTILE_MAX)?,
            threshold: None,
            applied: prior.map_or(0, |prior| prior.applied),
        })
    }

    /// Computes the in-flight count above which a slot is hot; 0 for an empty pool.
    fn hot_threshold(&self) -> u64 {
        let rows = self.table.rows();
        let mut counts: Vec<u64> = rows.iter().map(|(_, row)| row.in_flight).collect();
        counts.sort_unstable();
        let slots = u64::try_from(counts.len()).unwrap_or(u64::MAX);
        let number = (self.quantile * slots / 100).max(1);
        let index = usize::try_from(number - 1).unwrap_or(usize::MAX);
        counts.get(index).copied().unwrap_or(0)
    }
}

impl Balancer for Prequal {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        self.table.replace(&self.descriptor, slots, columns, |_| PrequalRow::default())?;
        self.threshold = None;
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.table.patch(&self.descriptor, feature, slots, values)?;
        if !slots.is_empty() {
            self.threshold = None;
        }
        Ok(())
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let threshold = self.threshold.unwrap_or_else(|| self.hot_threshold());
        self.threshold = Some(threshold);
        let sampled = self.choices.sample(self.table.rows().len());
        let rank =
            |index: &usize| self.table.rows().get(*index).map(|(_, row)| row.rank(threshold));
        let Some(index) = sampled.into_iter().min_by_key(rank) else { return Ok(None) };
        let Some((slot, row)) = self.table.row_mut(index) else { return Ok(None) };
        row.in_flight = (row.in_flight + 1).min(IN_FLIGHT_MAX);
        Ok(Some(*slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        for end in ended {
            if let Some(row) = self.table.get_mut(end.slot) {
                row.in_flight = row.in_flight.saturating_sub(1);
            }
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let body = self.choices.body();
        Ok(Snapshot { schema: STATE_SCHEMA, applied: self.applied, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The paper's parameters, which sample every slot of these small pools.
    const PAPER: &str = r#"{"choices": 16, "quantile": 84}"#;

    fn pool(config: &str, in_flight: &[i64], latency_us: &[i64]) -> Prequal {
        let config = Config::parse(config.as_bytes(), &["choices", "quantile"]).unwrap();
        let mut policy = Prequal::open(&config, 3, None).unwrap();
        let slots: Vec<Slot> = (0..).take(in_flight.len()).collect();
        policy.replace(1, &slots, &[in_flight, latency_us].concat()).unwrap();
        policy
    }

    fn picks(policy: &mut Prequal, count: u32) -> Vec<Slot> {
        let mut picked = Vec::new();
        policy.pick_batch(0, count, &mut picked).unwrap();
        picked
    }

    #[test]
    fn fastest_cold_slot_wins() {
        let mut policy = pool(PAPER, &[9, 4, 0, 4, 4], &[100, 200, 900, 300, 400]);
        assert_eq!(picks(&mut policy, 1), [1], "slot 0 is faster, and hot");
    }

    #[test]
    fn fast_slot_takes_work_until_hot() {
        let mut policy = pool(PAPER, &[0, 2, 2, 2, 3], &[100, 200, 300, 400, 500]);
        // The threshold is 2. Slot 0 exceeds it after three picks, and the next three slots after
        // one each. Then all are equally hot, and the fastest is picked first.
        assert_eq!(picks(&mut policy, 7), [0, 0, 0, 1, 2, 3, 0]);
    }

    #[test]
    fn least_busy_wins_when_all_are_hot() {
        let mut policy = pool(r#"{"quantile": 1}"#, &[0, 5, 6], &[900, 200, 100]);
        assert_eq!(picks(&mut policy, 6), [0, 0, 0, 0, 0, 1], "counts decide, then latency");
    }

    #[test]
    fn busier_of_two_slots_does_not_set_threshold() {
        let mut policy = pool(PAPER, &[0, 0], &[100, 9_000]);
        let mut in_flight = [0, 0];
        for key in 0..100 {
            let slot = policy.pick(key, 1).unwrap().unwrap();
            in_flight[usize::try_from(slot).unwrap()] += 1;
            policy.patch(Feature::InFlight, &[0, 1], &in_flight).unwrap();
        }
        assert_eq!(in_flight, [50, 50], "patched after each pick");
    }

    #[test]
    fn successor_restores_rng() {
        let slots: Vec<Slot> = (0..60).collect();
        let readings: Vec<i64> = (0..120).map(|value| value * 37 % 23).collect();
        let mut first = pool("", &readings[..60], &readings[60..]);
        picks(&mut first, 77);
        let saved = first.save().unwrap();
        let mut second = Prequal::open(&Config::default(), 99, Some(&saved)).unwrap();
        for policy in [&mut first, &mut second] {
            policy.replace(2, &slots, &readings).unwrap();
        }
        assert_eq!(picks(&mut first, 200), picks(&mut second, 200));
    }
}
