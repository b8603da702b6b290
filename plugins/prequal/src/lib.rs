//! Prequal's hot-cold rule over measurements from the host, as specified in `README.md`. A slot's
//! rank is encoded as one integer, whether it is hot or cold.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::{Choices, Config, Fault, Outcome, Slot, Snapshot};

const IN_FLIGHT: usize = 0;
const LATENCY_US: usize = 1;

const IN_FLIGHT_MAX: u64 = 65_535;
const LATENCY_US_MAX: u64 = u32::MAX as u64;

#[derive(Clone, Copy, Default)]
struct Endpoint {
    in_flight: u64,
    latency_us: u64,
}

impl Endpoint {
    fn set(&mut self, feature: usize, value: i64) {
        let value = u64::try_from(value).unwrap_or(0);
        match feature {
            IN_FLIGHT => self.in_flight = value.min(IN_FLIGHT_MAX),
            LATENCY_US => self.latency_us = value.min(LATENCY_US_MAX),
            _ => {}
        }
    }

    /// Lower is better. A cold rank has 48 bits; a hot one has the highest bit.
    #[inline]
    fn rank(self, threshold: u64) -> u64 {
        let cold = self.latency_us << 16 | self.in_flight;
        let hot = 1 << 63 | self.in_flight << 32 | self.latency_us;
        if self.in_flight > threshold { hot } else { cold }
    }
}

struct Prequal {
    slots: Vec<Slot>,
    endpoints: Vec<Endpoint>,
    choices: Choices,
    quantile: u64,
    /// Cached hot threshold, cleared whenever the host sends a measurement.
    threshold: Option<u64>,
}

impl Prequal {
    /// Computes the in-flight count at the quantile. The pool must not be empty.
    #[cold]
    fn measure(&mut self) -> u64 {
        let mut counts: Vec<u64> =
            self.endpoints.iter().map(|endpoint| endpoint.in_flight).collect();
        let number = self.quantile * counts.len() as u64 / 100;
        let index = usize::try_from(number.saturating_sub(1)).unwrap_or(0);
        let (_, threshold, _) = counts.select_nth_unstable(index);
        self.threshold = Some(*threshold);
        *threshold
    }
}

impl Balancer for Prequal {
    const NAME: &'static str = "prequal";
    const STATE_SCHEMA: u32 = 0x5051_0001;
    const FEATURES: &'static [&'static str] = &["in-flight", "latency-us"];
    const CONFIG_KEYS: &'static [&'static str] = &["choices", "quantile"];

    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        Ok(Self {
            slots: Vec::new(),
            endpoints: Vec::new(),
            choices: Choices::open(config, 3, seed, prior)?,
            quantile: config.number("quantile", 40, 99)?,
            threshold: None,
        })
    }

    fn slots(&self) -> &[Slot] {
        &self.slots
    }

    fn replace(&mut self, slots: Vec<Slot>, columns: Columns<'_>) {
        self.endpoints = vec![Endpoint::default(); slots.len()];
        for feature in [IN_FLIGHT, LATENCY_US] {
            for (endpoint, value) in self.endpoints.iter_mut().zip(columns.column(feature)) {
                endpoint.set(feature, *value);
            }
        }
        (self.slots, self.threshold) = (slots, None);
    }

    fn patch(&mut self, feature: usize, index: usize, value: i64) {
        self.endpoints[index].set(feature, value);
        self.threshold = None;
    }

    fn pick(&mut self, _: u64, _: u32) -> Option<Slot> {
        let threshold = match self.threshold {
            Some(threshold) => threshold,
            None if self.slots.is_empty() => return None,
            None => self.measure(),
        };
        let drawn = self.choices.draw(self.slots.len()).iter().copied();
        let index = drawn.min_by_key(|index| self.endpoints[*index].rank(threshold))?;
        let endpoint = &mut self.endpoints[index];
        endpoint.in_flight = (endpoint.in_flight + 1).min(IN_FLIGHT_MAX);
        self.slots.get(index).copied()
    }

    fn ended(&mut self, index: usize, _: u64, _: Outcome) {
        let endpoint = &mut self.endpoints[index];
        endpoint.in_flight = endpoint.in_flight.saturating_sub(1);
    }

    fn save(&self) -> Vec<u8> {
        self.choices.save()
    }
}

quorate_sdk::export_balancer!(Prequal);
