//! Runs a balancer for a host that ignores `quorate:batching`, and so sends endpoints as records.

use super::{Balancer, Columns, index_of};
use crate::routing::contract::{Endpoint, Load, Work};
use crate::{Outcome, Slot};

/// The most picks for one attempt. A balancer that names only skipped endpoints is then overruled.
const PICKS_MAX: u64 = 16;

struct Row {
    slot: Slot,
    id: u64,
    weight: u32,
    capacity: u32,
    local: bool,
    load: Load,
}

impl Row {
    fn value(&self, feature: &str) -> i64 {
        let Load { in_flight, total_in_flight, latency_us, success_ppm } = self.load;
        match feature {
            "id" => self.id.cast_signed(),
            "weight" => self.weight.into(),
            "capacity" => self.capacity.into(),
            "local" => self.local.into(),
            "in-flight" => in_flight.into(),
            "total-in-flight" => total_in_flight.into(),
            "load" => 10 * i64::from(total_in_flight) / i64::from(self.capacity.max(1)),
            "latency-us" => i64::try_from(latency_us).unwrap_or(i64::MAX),
            "success-ppm" => success_ppm.into(),
            _unknown => 0,
        }
    }
}

#[derive(Default)]
pub(super) struct Records {
    /// Ordered by slot.
    rows: Vec<Row>,
    /// Whether the balancer has exactly these rows.
    is_sent: bool,
}

impl Records {
    fn position(&self, slot: Slot) -> Result<usize, usize> {
        self.rows.binary_search_by_key(&slot, |row| row.slot)
    }

    pub(super) fn put(&mut self, endpoint: &Endpoint) {
        let &Endpoint { slot, id, weight, capacity, local, load, .. } = endpoint;
        let row = Row { slot, id, weight, capacity, local, load };
        match self.position(slot) {
            Ok(index) => self.rows[index] = row,
            Err(index) => self.rows.insert(index, row),
        }
        self.is_sent = false;
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        if let Ok(index) = self.position(slot) {
            self.rows.remove(index);
            self.is_sent = false;
        }
    }

    pub(super) fn update<B: Balancer>(&mut self, balancer: &mut B, slot: Slot, load: Load) {
        let Ok(index) = self.position(slot) else { return };
        let row = &mut self.rows[index];
        row.load = load;
        if !self.is_sent {
            return;
        }

        for (feature, name) in B::FEATURES.iter().enumerate() {
            // A balancer may discard its caches when one of these is set.
            if !matches!(*name, "id" | "weight" | "capacity" | "local") {
                balancer.patch(feature, index, row.value(name));
            }
        }
    }

    /// Picks an endpoint that is not in `work.skip`, if there is one.
    pub(super) fn pick<B: Balancer>(&mut self, balancer: &mut B, work: &Work) -> Option<Slot> {
        if !self.is_sent {
            self.send(balancer);
        }
        // The time stands in for a missing key. A counter would be state that no snapshot has.
        let key = work.key.unwrap_or(work.now_ms);

        // Skipped picks stay open until the end, so that a balancer that counts them moves on.
        let mut unused = Vec::new();
        let mut picked = None;
        for offset in 0..PICKS_MAX {
            match balancer.pick(key.wrapping_add(offset), work.cost) {
                Some(slot) if work.skip.contains(&slot) => unused.push(slot),
                allowed => {
                    picked = allowed;
                    break;
                }
            }
        }
        for slot in unused {
            if let Some(index) = index_of(balancer.slots(), slot) {
                balancer.ended(index, 0, Outcome::Unused);
            }
        }

        picked.or_else(|| self.least_used(&work.skip))
    }

    fn least_used(&self, skip: &[Slot]) -> Option<Slot> {
        let allowed = self.rows.iter().filter(|row| !skip.contains(&row.slot));
        allowed.min_by_key(|row| row.load.in_flight).map(|row| row.slot)
    }

    fn send<B: Balancer>(&mut self, balancer: &mut B) {
        let mut values = Vec::with_capacity(B::FEATURES.len() * self.rows.len());
        for feature in B::FEATURES {
            values.extend(self.rows.iter().map(|row| row.value(feature)));
        }

        let slots = self.rows.iter().map(|row| row.slot).collect();
        balancer.replace(slots, Columns { values: &values, slots: self.rows.len() });
        self.is_sent = true;
    }
}
