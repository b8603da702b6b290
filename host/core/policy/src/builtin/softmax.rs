//! Softmax, specified in `plugins/softmax/README.md`: samples a slot with probability proportional
//! to exp(Q / T), where Q is its learned value and T is the temperature.

use quorate_types::rng::Rng;

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::builtin::reward::{approach, reward};
use crate::config::Config;
use crate::endpoint_table::{
    EndpointTable, Row, add_applied, descriptor, snapshot, take, wrong_length,
};

/// The schema of the saved state: "SM", version 1.
pub const STATE_SCHEMA: u32 = 0x534d_0001;

/// In thousandths.
const TEMPERATURE_DEFAULT: u64 = 1_000;
const TEMPERATURE_MAX: u64 = 1_000_000;
/// The weight of the best slot; any other has at least 1.
const WEIGHT_MAX: u64 = 1 << 32;
/// 256,000 / ln 2: a deficit in millionths over a temperature in thousandths, times this and
/// over a million, is the number of halvings in steps of 1/256.
const STEPS: u64 = 369_330;
/// 2^32 · 2^(−1/2), 2^32 · 2^(−1/4), … 2^32 · 2^(−1/256).
const ROOTS: [u64; 8] = [
    3_037_000_500,
    3_611_622_603,
    3_938_502_376,
    4_112_874_773,
    4_202_935_003,
    4_248_701_965,
    4_271_771_996,
    4_283_353_945,
];
/// Snapshot sizes in bytes: the header, and each slot.
const HEADER_LEN: usize = 12;
const ROW_LEN: usize = 8;

/// A slot's learned value, in millionths.
#[derive(Clone, Copy, Debug, Default)]
struct Value(i64);

impl Row for Value {
    fn set(&mut self, _feature: Feature, _value: i64) {}
}

/// Picks slots at random, favouring those with higher learned values.
#[derive(Debug)]
pub struct Softmax {
    descriptor: Descriptor,
    table: EndpointTable<Value>,
    temperature: u64,
    rng: Rng,
    applied: u64,
}

impl Softmax {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut policy = Self {
            descriptor: descriptor("softmax", STATE_SCHEMA, &[]),
            table: EndpointTable::default(),
            temperature: config.number("temperature", TEMPERATURE_DEFAULT, TEMPERATURE_MAX)?,
            rng: Rng::new(seed),
            applied: 0,
        };
        if let Some(prior) = prior {
            policy.restore(prior)?;
        }
        Ok(policy)
    }

    fn restore(&mut self, prior: &Snapshot) -> Result<(), Fault> {
        let mut rest = prior.body.as_slice();
        self.rng = Rng::new(u64::from_le_bytes(*take(&mut rest)?));
        let count = u32::from_le_bytes(*take(&mut rest)?);
        let (rows, []) = rest.as_chunks::<ROW_LEN>() else { return Err(wrong_length()) };
        if usize::try_from(count) != Ok(rows.len()) {
            return Err(wrong_length());
        }
        let row = |bytes: &[u8; ROW_LEN]| {
            let [a, b, c, d, value @ ..] = *bytes;
            (Slot::from_le_bytes([a, b, c, d]), Value(i32::from_le_bytes(value).into()))
        };
        self.table = EndpointTable::restored(rows.iter().map(row).collect())?;
        self.applied = prior.applied;
        Ok(())
    }

    fn weights(&self) -> Vec<u64> {
        let values = || self.table.rows().iter().map(|(_, value)| value.0);
        let best = values().max().unwrap_or(0);
        values().map(|value| weight(best.abs_diff(value), self.temperature)).collect()
    }
}

/// Computes 2^32 · exp(−deficit / temperature), with a minimum of 1.
fn weight(deficit: u64, temperature: u64) -> u64 {
    let steps = deficit * STEPS / (1_000_000 * temperature);
    let mut weight = WEIGHT_MAX;
    for (bit, root) in (0..8).rev().zip(ROOTS) {
        if (steps >> bit) & 1 == 1 {
            weight = weight * root / WEIGHT_MAX;
        }
    }
    let halvings = u32::try_from(steps / 256).unwrap_or(u32::MAX);
    weight.checked_shr(halvings).unwrap_or(0).max(1)
}

impl Balancer for Softmax {
    delegate_to_table!(Option::unwrap_or_default);

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let weights = self.weights();
        if weights.is_empty() {
            return Ok(None);
        }
        let sampled = self.rng.below(weights.iter().sum());
        let reached = weights.iter().scan(0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        });
        let rows = self.table.rows().iter();
        Ok(rows.zip(reached).find(|(_, sum)| sampled < *sum).map(|((slot, _), _)| *slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        for end in ended {
            if let Some(value) = self.table.get_mut(end.slot)
                && let Some(reward) = reward(end.latency_us, end.outcome)
            {
                value.0 = approach(value.0, reward);
            }
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let rows = self.table.rows();
        let mut body = Vec::with_capacity(HEADER_LEN + ROW_LEN * rows.len());
        body.extend(self.rng.state().to_le_bytes());
        body.extend(u32::try_from(rows.len()).unwrap_or(u32::MAX).to_le_bytes());
        for (slot, value) in rows {
            body.extend(slot.to_le_bytes());
            body.extend(i32::try_from(value.0).unwrap_or(i32::MIN).to_le_bytes());
        }
        snapshot(STATE_SCHEMA, self.applied, body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancer::Outcome;

    fn pool(config: &str, slots: u32) -> Softmax {
        let config = Config::parse(config.as_bytes(), &["temperature"]).unwrap();
        let mut policy = Softmax::open(&config, 5, None).unwrap();
        policy.replace(1, &(0..slots).collect::<Vec<_>>(), &[]).unwrap();
        policy
    }

    fn end(policy: &mut Softmax, slot: Slot, latency_us: u64, outcome: Outcome) {
        policy.observe(&[Observation::new(slot, latency_us, outcome)]).unwrap();
    }

    fn shares(policy: &mut Softmax) -> [usize; 2] {
        let mut picked = Vec::new();
        policy.pick_batch(0, 10_000, &mut picked).unwrap();
        [0, 1].map(|slot| picked.iter().filter(|at| **at == slot).count())
    }

    #[test]
    fn weights_are_powers_of_e() {
        for (deficit, temperature, expected) in [
            (0, 1_000, 1.0),
            (1_000_000, 1_000, (-1.0_f64).exp()),
            (1_000_000, 500, (-2.0_f64).exp()),
            (7_300_000, 1_000, (-7.3_f64).exp()),
            (300_000, 2_000, (-0.15_f64).exp()),
        ] {
            let share = f64::from(u32::try_from(weight(deficit, temperature) / 2).unwrap())
                / f64::from(1_u32 << 31);
            // A step is 1/256 of a halving, which is 0.27 %.
            assert!((share / expected - 1.0).abs() < 0.003, "{deficit} {temperature}: {share}");
        }
    }

    #[test]
    fn every_slot_has_positive_weight() {
        for temperature in [1, 1_000, TEMPERATURE_MAX] {
            assert!(weight(u64::from(u32::MAX), temperature) >= 1, "{temperature}");
        }
        let mut policy = pool(r#"{"temperature": 1}"#, 2);
        end(&mut policy, 1, u64::MAX, Outcome::Ok);
        assert_eq!(policy.weights(), [WEIGHT_MAX, 1]);
    }

    #[test]
    fn slow_and_failing_slots_get_fewer_picks() {
        let mut policy = pool("", 2);
        assert!(shares(&mut policy).iter().all(|count| (4_800..5_200).contains(count)));
        for _ in 0..100 {
            end(&mut policy, 0, 10_000, Outcome::Ok);
            end(&mut policy, 1, 60_000, Outcome::Ok);
        }
        // Values of 0.99 and −0.06: exp(−1.05) to 1 are 26 to 74.
        let [fast, slow] = shares(&mut policy);
        assert!((2_450..2_750).contains(&slow), "{fast} {slow}");
        for _ in 0..100 {
            end(&mut policy, 1, 10_000, Outcome::Error);
        }
        let [_, failing] = shares(&mut policy);
        assert!(failing < 5, "{failing}: exp(−11) is 1 in 60,000");
    }

    #[test]
    fn temperature_controls_greediness() {
        let share_of_slow = |config| {
            let mut policy = pool(config, 2);
            for _ in 0..100 {
                end(&mut policy, 0, 10_000, Outcome::Ok);
                end(&mut policy, 1, 60_000, Outcome::Ok);
            }
            shares(&mut policy)[1]
        };
        assert_eq!(share_of_slow(r#"{"temperature": 50}"#), 0);
        assert!(share_of_slow(r#"{"temperature": 100000}"#) > 4_700);
    }

    #[test]
    fn restored_policy_makes_same_picks() {
        let mut first = pool("", 2);
        end(&mut first, 1, 70_000, Outcome::Ok);
        shares(&mut first);
        let saved = first.save().unwrap();
        let mut second = Softmax::open(&Config::default(), 99, Some(&saved)).unwrap();
        second.replace(1, &[0, 1], &[]).unwrap();
        assert_eq!(second.save().unwrap(), saved);
        assert_eq!(shares(&mut second), shares(&mut first));
    }
}
