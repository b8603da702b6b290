//! Smooth weighted round-robin, as specified in `README.md`. The sum of the weights is cached, so a
//! pick takes one pass.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::{Config, Fault, Outcome, Slot, Snapshot, invalid};

const WEIGHT_MAX: i64 = 1_000_000;
const RECORD_LEN: usize = 12;

#[derive(Clone, Copy, Default)]
struct Endpoint {
    weight: i64,
    credit: i64,
}

struct Weighted {
    slots: Vec<Slot>,
    endpoints: Vec<Endpoint>,
    /// Cached sum of the effective weights, cleared whenever the host changes one.
    total: Option<i64>,
    /// The minimum effective weight: 1 if all weights are 0, otherwise 0.
    least: i64,
}

impl Weighted {
    /// Sums the weights and clamps the credits to that sum.
    #[cold]
    fn settle(&mut self) -> i64 {
        let sum: i64 = self.endpoints.iter().map(|endpoint| endpoint.weight).sum();
        self.least = i64::from(sum == 0);
        let total = sum + self.least * self.endpoints.len() as i64;
        for endpoint in &mut self.endpoints {
            endpoint.credit = endpoint.credit.clamp(-total, total);
        }
        self.total = Some(total);
        total
    }
}

impl Balancer for Weighted {
    const NAME: &'static str = "weighted";
    const STATE_SCHEMA: u32 = 0x5752_0001;
    const FEATURES: &'static [&'static str] = &["weight"];

    fn open(_: &Config, _: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let body = prior.map_or(&[][..], |prior| &prior.body);
        let (rows, rest) = body.as_chunks::<RECORD_LEN>();
        let mut policy = Self { slots: Vec::new(), endpoints: Vec::new(), total: None, least: 0 };
        for [a, b, c, d, credit @ ..] in rows {
            policy.slots.push(Slot::from_le_bytes([*a, *b, *c, *d]));
            policy.endpoints.push(Endpoint { weight: 0, credit: i64::from_le_bytes(*credit) });
        }
        if rest.is_empty() && policy.slots.is_sorted_by(|left, right| left < right) {
            Ok(policy)
        } else {
            Err(invalid("the saved state is corrupt"))
        }
    }

    fn slots(&self) -> &[Slot] {
        &self.slots
    }

    fn replace(&mut self, slots: Vec<Slot>, columns: Columns<'_>) {
        let mut endpoints = Vec::with_capacity(slots.len());
        let mut old = 0;
        for (slot, weight) in slots.iter().zip(columns.column(0)) {
            while self.slots.get(old).is_some_and(|known| known < slot) {
                old += 1;
            }
            let credit =
                if self.slots.get(old) == Some(slot) { self.endpoints[old].credit } else { 0 };
            endpoints.push(Endpoint { weight: (*weight).clamp(0, WEIGHT_MAX), credit });
        }
        (self.slots, self.endpoints, self.total) = (slots, endpoints, None);
    }

    fn patch(&mut self, _: usize, index: usize, value: i64) {
        self.endpoints[index].weight = value.clamp(0, WEIGHT_MAX);
        self.total = None;
    }

    fn pick(&mut self, _: u64, _: u32) -> Option<Slot> {
        let total = match self.total {
            Some(total) => total,
            None => self.settle(),
        };
        let (mut best, mut highest) = (0, i64::MIN);
        for (index, endpoint) in self.endpoints.iter_mut().enumerate() {
            let gain = endpoint.weight.max(self.least);
            endpoint.credit += gain;
            // Branch-free, because credits defeat branch prediction.
            let wins = (gain > 0) & (endpoint.credit > highest);
            best = if wins { index } else { best };
            highest = if wins { endpoint.credit } else { highest };
        }
        self.endpoints.get_mut(best)?.credit -= total;
        self.slots.get(best).copied()
    }

    fn ended(&mut self, _: usize, _: u64, _: Outcome) {}

    fn save(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(RECORD_LEN * self.slots.len());
        for (slot, endpoint) in self.slots.iter().zip(&self.endpoints) {
            body.extend_from_slice(&slot.to_le_bytes());
            body.extend_from_slice(&endpoint.credit.to_le_bytes());
        }
        body
    }
}

quorate_sdk::export_balancer!(Weighted);
