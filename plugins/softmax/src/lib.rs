//! Softmax over learned values, as specified in `README.md`. Weights are cached, and are all
//! recomputed only when the best value changes.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::reward::{learned, reward};
use quorate_sdk::{Config, Fault, Outcome, Slot, Snapshot, SplitMix64, invalid};

const TEMPERATURE_MAX: u64 = 1_000_000;
const RECORD_LEN: usize = 8;

/// 2^32 · 2^(−1/256), 2^32 · 2^(−1/128), … 2^32 · 2^(−1/2): the factor that each bit of the step
/// count applies to a weight.
const LEFT: [u64; 8] = [
    4_283_353_945,
    4_271_771_996,
    4_248_701_965,
    4_202_935_003,
    4_112_874_773,
    3_938_502_376,
    3_611_622_603,
    3_037_000_500,
];

struct Softmax {
    slots: Vec<Slot>,
    values: Vec<i32>,
    /// One weight per slot, scaled by 2^32, and their sum. Invalid while `stale`.
    weights: Vec<u64>,
    total: u64,
    best: i32,
    stale: bool,
    /// The temperature in thousandths, times one million.
    temperature: u64,
    random: SplitMix64,
}

impl Softmax {
    fn weight(&self, value: i32) -> u64 {
        let steps = u64::from(self.best.abs_diff(value)) * 369_330 / self.temperature;
        if steps >> 8 > 32 {
            return 1;
        }
        let mut weight = 1 << 32;
        for bit in (0..LEFT.len()).rev() {
            if steps & (1 << bit) != 0 {
                weight = (weight * LEFT[bit]) >> 32;
            }
        }
        (weight >> (steps >> 8)).max(1)
    }

    fn weigh(&mut self) {
        self.best = self.values.iter().copied().max().unwrap_or(0);
        self.weights = self.values.iter().map(|value| self.weight(*value)).collect();
        self.total = self.weights.iter().sum();
        self.stale = false;
    }

    fn restore(&mut self, body: &[u8]) -> Option<()> {
        let (state, rest) = body.split_first_chunk()?;
        let (count, endpoints) = rest.split_first_chunk()?;
        self.random = SplitMix64::new(u64::from_le_bytes(*state));
        if (u32::from_le_bytes(*count) as usize).checked_mul(RECORD_LEN) != Some(endpoints.len()) {
            return None;
        }
        for endpoint in endpoints.chunks_exact(RECORD_LEN) {
            let (slot, value) = endpoint.split_first_chunk()?;
            self.slots.push(Slot::from_le_bytes(*slot));
            self.values.push(i32::from_le_bytes(*value.first_chunk()?));
        }
        self.slots.is_sorted_by(|left, right| left < right).then_some(())
    }
}

impl Balancer for Softmax {
    const NAME: &'static str = "softmax";
    const STATE_SCHEMA: u32 = 0x534d_0001;
    const FEATURES: &'static [&'static str] = &[];
    const CONFIG_KEYS: &'static [&'static str] = &["temperature"];

    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut policy = Self {
            slots: Vec::new(),
            values: Vec::new(),
            weights: Vec::new(),
            total: 0,
            best: 0,
            stale: true,
            temperature: 1_000_000 * config.number("temperature", 1_000, TEMPERATURE_MAX)?,
            random: SplitMix64::new(seed),
        };
        if let Some(prior) = prior {
            policy.restore(&prior.body).ok_or_else(|| invalid("the saved state is corrupt"))?;
        }
        Ok(policy)
    }

    fn slots(&self) -> &[Slot] {
        &self.slots
    }

    fn replace(&mut self, slots: Vec<Slot>, _: Columns<'_>) {
        let mut old = self.slots.iter().zip(&self.values).peekable();
        let value = |slot: &Slot| {
            while old.next_if(|(known, _)| *known < slot).is_some() {}
            old.next_if(|(known, _)| *known == slot).map_or(0, |(_, value)| *value)
        };
        self.values = slots.iter().map(value).collect();
        self.slots = slots;
        self.stale = true;
    }

    fn patch(&mut self, _: usize, _: usize, _: i64) {}

    fn pick(&mut self, _: u64, _: u32) -> Option<Slot> {
        if self.slots.is_empty() {
            return None;
        }
        if self.stale {
            self.weigh();
        }
        let product = u128::from(self.random.draw()) * u128::from(self.total);
        let mut left = (product >> 64) as u64;
        for (slot, weight) in self.slots.iter().zip(&self.weights) {
            if left < *weight {
                return Some(*slot);
            }
            left -= weight;
        }
        None
    }

    fn ended(&mut self, index: usize, latency_us: u64, outcome: Outcome) {
        let Some(reward) = reward(latency_us, outcome) else { return };
        let before = self.values[index];
        let value = learned(before, reward.into());
        self.values[index] = value;
        if before == self.best || value > self.best {
            self.stale = true;
        } else if !self.stale {
            let weight = self.weight(value);
            self.total = self.total - self.weights[index] + weight;
            self.weights[index] = weight;
        }
    }

    fn save(&self) -> Vec<u8> {
        let count = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        let mut body = [&self.random.state.to_le_bytes()[..], &count.to_le_bytes()].concat();
        body.reserve_exact(RECORD_LEN * self.slots.len());
        for (slot, value) in self.slots.iter().zip(&self.values) {
            body.extend_from_slice(&slot.to_le_bytes());
            body.extend_from_slice(&value.to_le_bytes());
        }
        body
    }
}

quorate_sdk::export_balancer!(Softmax);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the weight of a value that is `deficit` below the best.
    fn weight(deficit: i32, temperature: u64) -> u64 {
        let Ok(mut policy) = Softmax::open(&Config::default(), 0, None) else { panic!("refused") };
        policy.temperature = 1_000_000 * temperature;
        policy.weight(-deficit)
    }

    #[test]
    fn weights_are_powers_of_e() {
        for (deficit, temperature, exponent) in [
            (0, 1_000, 0.0),
            (1_000_000, 1_000, -1.0),
            (1_000_000, 500, -2.0),
            (7_300_000, 1_000, -7.3),
            (300_000, 2_000, -0.15),
        ] {
            let share = weight(deficit, temperature) as f64 / 2.0_f64.powi(32);
            // A step is 1/256 of a halving, which is 0.27 %.
            let error = (share / f64::exp(exponent) - 1.0).abs();
            assert!(error < 0.003, "{deficit} {temperature}: {share}");
        }
    }

    #[test]
    fn every_slot_has_positive_weight() {
        for temperature in [1, 1_000, TEMPERATURE_MAX] {
            assert!(weight(i32::MAX, temperature) >= 1, "{temperature}");
        }
    }
}
