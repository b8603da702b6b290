//! Prefers the entry node's zone and spills over under load, as specified in `README.md`.

use quorate_sdk::routing::{Endpoint, Policy, Work, lowest_score};
use quorate_sdk::{Config, Fault, invalid};

struct Zone {
    /// The name of the label that holds the zone.
    label: String,
    /// The percentage of its capacity at which an endpoint counts as busy.
    spill_at: u32,
}

impl Zone {
    fn is_available(&self, endpoint: &Endpoint) -> bool {
        let limit = u64::from(endpoint.capacity) * u64::from(self.spill_at);
        endpoint.weight > 0 && u64::from(endpoint.total_in_flight) * 100 < limit
    }
}

/// The endpoint's work in flight after this pick, divided by `size`. Infinite if `size` is 0.
fn load_per(endpoint: &Endpoint, size: u32) -> f64 {
    (f64::from(endpoint.total_in_flight) + 1.0) / f64::from(size)
}

impl Policy for Zone {
    const NAME: &'static str = "zone";
    const STATE_SCHEMA: u32 = 0x5a4e_0001;

    fn open(config: &[u8]) -> Result<Self, Fault> {
        let config = Config::parse_with_text(config, &["spill-at"], &["label"])?;
        let label = config.text("label").unwrap_or("zone");
        if label.is_empty() {
            return Err(invalid("`label` is empty; it must name a label, such as \"zone\""));
        }

        Ok(Self { label: label.to_owned(), spill_at: config.in_range("spill-at", 80, 1..=100)? })
    }

    fn choose<'a>(&mut self, work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint> {
        let available = endpoints.iter().filter(|endpoint| self.is_available(endpoint));
        let by_weight = |endpoint: &Endpoint| Some(load_per(endpoint, endpoint.weight));

        let nearby = work.entry_label(&self.label).and_then(|zone| {
            let in_zone = available.clone().filter(|one| one.label(&self.label) == Some(zone));
            lowest_score(work, in_zone, by_weight)
        });

        nearby.or_else(|| lowest_score(work, available, by_weight)).or_else(|| {
            // The loads are slightly out of date, so the endpoint decides whether it is full.
            lowest_score(work, endpoints, |one| {
                Some(load_per(one, if one.weight == 0 { 0 } else { one.capacity }))
            })
        })
    }
}

quorate_sdk::export_routing!(Zone);

#[cfg(test)]
mod tests;
