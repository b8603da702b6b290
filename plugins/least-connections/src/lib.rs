//! Picks the least busy of a few randomly sampled slots, as specified in `README.md`.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::{Choices, Config, Fault, Outcome, Slot, Snapshot};

struct LeastConnections {
    slots: Vec<Slot>,
    in_flight: Vec<i64>,
    choices: Choices,
}

impl Balancer for LeastConnections {
    const NAME: &'static str = "least-connections";
    const STATE_SCHEMA: u32 = 0x4c43_0001;
    const FEATURES: &'static [&'static str] = &["in-flight"];
    const CONFIG_KEYS: &'static [&'static str] = &["choices"];

    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let choices = Choices::open(config, 2, seed, prior)?;
        Ok(Self { slots: Vec::new(), in_flight: Vec::new(), choices })
    }

    fn slots(&self) -> &[Slot] {
        &self.slots
    }

    fn replace(&mut self, slots: Vec<Slot>, columns: Columns<'_>) {
        self.in_flight = columns.column(0).iter().map(|count| (*count).max(0)).collect();
        self.slots = slots;
    }

    fn patch(&mut self, _: usize, index: usize, value: i64) {
        self.in_flight[index] = value.max(0);
    }

    fn pick(&mut self, _: u64, _: u32) -> Option<Slot> {
        let drawn = self.choices.draw(self.slots.len()).iter().copied();
        let index = drawn.min_by_key(|index| self.in_flight[*index])?;
        self.in_flight[index] = self.in_flight[index].saturating_add(1);
        self.slots.get(index).copied()
    }

    fn ended(&mut self, index: usize, _: u64, _: Outcome) {
        self.in_flight[index] = (self.in_flight[index] - 1).max(0);
    }

    fn save(&self) -> Vec<u8> {
        self.choices.save()
    }
}

quorate_sdk::export_balancer!(LeastConnections);
