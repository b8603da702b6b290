//! Discounted UCB over log latency. `README.md` specifies the algorithm and its rounding.
//!
//! Between decays only the picked or observed slot changes price, so a tournament tree suffices.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::{Config, Fault, Outcome, Slot, Snapshot, Tournament, invalid};

const IN_FLIGHT: usize = 0;
const CAPACITY: usize = 1;
const IN_FLIGHT_MAX: i64 = 65_535;
const CAPACITY_MAX: i64 = 16;

/// Costs are in units of 2^-16 doublings.
const COST_MAX: u32 = 32 << 16;
const FAILURE: u32 = 8 << 16;
const TYPICAL_INITIAL: u32 = 20 << 16;
/// Counts are in units of 2^-10 observations.
const ONE_BITS: u32 = 10;
const RECORD_LEN: usize = 12;

#[derive(Clone, Copy, PartialEq)]
struct Endpoint {
    in_flight: u32,
    capacity: u32,
    cost: u32,
    seen: u32,
}

impl Endpoint {
    fn new(cost: u32, seen: u32) -> Self {
        Self { in_flight: 0, capacity: 1, cost, seen }
    }

    fn set(&mut self, feature: usize, value: i64) {
        let (field, least, max) = match feature {
            IN_FLIGHT => (&mut self.in_flight, 0, IN_FLIGHT_MAX),
            CAPACITY => (&mut self.capacity, 1, CAPACITY_MAX),
            _ => return,
        };
        *field = u32::try_from(value.clamp(least, max)).unwrap_or(1);
    }

    /// `spread` is the pool's exploration term, scaled by 2^26.
    #[inline]
    fn price(&self, spread: u64) -> i64 {
        let crowd = log(self.capacity + self.in_flight) - log(self.capacity);
        let seen = (self.seen + (self.in_flight << ONE_BITS)).max(1);
        i64::from(self.cost + crowd) - i64::from(root(spread / u64::from(seen)))
    }
}

/// Returns log2 in 16.16 fixed point, interpolated linearly between powers of two.
#[inline]
fn log(number: u32) -> u32 {
    let power = number.ilog2();
    let fraction = (u64::from(number) << 16 >> power) & 0xffff;
    (power << 16) | fraction as u32
}

/// Returns the square root, rounded down. Always below 2^32.
#[inline]
fn root(number: u64) -> u32 {
    u32::try_from(number.isqrt()).unwrap_or(u32::MAX)
}

/// Moves `from` towards `to` by `one / parts` of the distance, rounded down.
#[inline]
fn towards(from: u32, to: u32, one: i64, parts: i64) -> u32 {
    let step = (i64::from(to) - i64::from(from)) * one;
    u32::try_from(i64::from(from) + step.div_euclid(parts)).unwrap_or(from)
}

struct Bandit {
    slots: Vec<Slot>,
    endpoints: Vec<Endpoint>,
    window: u32,
    typical: u32,
    since_decay: u64,
    /// Observations between decays.
    span: u64,
    spread: u64,
    prices: Tournament,
    /// Whether the tournament tree must be rebuilt.
    stale: bool,
}

impl Bandit {
    /// Recomputes the values that depend on the number of slots.
    fn measure(&mut self) {
        let horizon = u64::from(self.window) * self.slots.len() as u64;
        self.span = horizon.div_ceil(8);
        // The horizon fits 32 bits for any pool that fits in guest memory.
        let spread = log(u32::try_from(horizon + 1).unwrap_or(u32::MAX));
        self.spread = u64::from(spread) << 26;
        self.stale = true;
    }

    #[inline]
    fn refresh(&mut self, index: usize) {
        if !self.stale {
            self.prices.set(index, self.endpoints[index].price(self.spread));
        }
    }

    /// Returns the cost of a pick, or `None` if it was unused.
    fn cost(&mut self, latency_us: u64, outcome: Outcome) -> Option<u32> {
        let cost = log(u32::try_from(latency_us).unwrap_or(u32::MAX).max(1));
        match outcome {
            Outcome::Unused => None,
            Outcome::Ok => {
                self.typical = towards(self.typical, cost, 1, 8);
                Some(cost)
            }
            Outcome::Error | Outcome::Timeout | Outcome::Refused => {
                Some(cost.max(self.typical + FAILURE).min(COST_MAX))
            }
        }
    }

    fn restore(&mut self, body: &[u8]) -> Option<()> {
        let (since_decay, rest) = body.split_first_chunk()?;
        self.since_decay = u64::from_le_bytes(*since_decay);
        let (words, []) = rest.as_chunks::<4>() else { return None };
        let mut words = words.iter().map(|word| u32::from_le_bytes(*word));
        self.typical = words.next()?;
        let count = words.next()? as usize;
        if count.checked_mul(RECORD_LEN) != Some(4 * words.len()) || self.typical > COST_MAX {
            return None;
        }
        while let Some(slot) = words.next() {
            let (cost, seen) = (words.next()?, words.next()?);
            if cost > COST_MAX || self.slots.last().is_some_and(|last| *last >= slot) {
                return None;
            }
            self.slots.push(slot);
            self.endpoints.push(Endpoint::new(cost, seen.min(self.window << ONE_BITS)));
        }
        Some(())
    }
}

impl Balancer for Bandit {
    const NAME: &'static str = "bandit";
    const STATE_SCHEMA: u32 = 0x4241_0001;
    const FEATURES: &'static [&'static str] = &["in-flight", "capacity"];
    const CONFIG_KEYS: &'static [&'static str] = &["window"];

    fn open(config: &Config, _: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut policy = Self {
            slots: Vec::new(),
            endpoints: Vec::new(),
            window: u32::try_from(config.number("window", 32, 1_024)?).unwrap_or(1_024),
            typical: TYPICAL_INITIAL,
            since_decay: 0,
            span: 0,
            spread: 0,
            prices: Tournament::default(),
            stale: true,
        };
        if let Some(prior) = prior {
            policy.restore(&prior.body).ok_or_else(|| invalid("the saved state is corrupt"))?;
        }
        policy.measure();
        Ok(policy)
    }

    fn slots(&self) -> &[Slot] {
        &self.slots
    }

    fn replace(&mut self, slots: Vec<Slot>, columns: Columns<'_>) {
        let mut old = self.slots.iter().zip(&self.endpoints).peekable();
        let endpoint = |slot: &Slot| {
            while old.next_if(|(known, _)| *known < slot).is_some() {}
            let kept = old.next_if(|(known, _)| *known == slot);
            kept.map_or(Endpoint::new(self.typical, 0), |(_, endpoint)| *endpoint)
        };
        let mut endpoints: Vec<Endpoint> = slots.iter().map(endpoint).collect();
        for feature in [IN_FLIGHT, CAPACITY] {
            for (endpoint, value) in endpoints.iter_mut().zip(columns.column(feature)) {
                endpoint.set(feature, *value);
            }
        }
        (self.slots, self.endpoints) = (slots, endpoints);
        self.measure();
    }

    fn patch(&mut self, feature: usize, index: usize, value: i64) {
        let before = self.endpoints[index];
        self.endpoints[index].set(feature, value);
        // The host sends all counts before each batch, and most are unchanged.
        if self.endpoints[index] != before {
            self.refresh(index);
        }
    }

    fn pick(&mut self, _: u64, _: u32) -> Option<Slot> {
        if self.stale {
            let prices = self.endpoints.iter().map(|endpoint| endpoint.price(self.spread));
            self.prices = Tournament::new(prices.collect());
            self.stale = false;
        }
        let index = self.prices.lowest();
        let slot = *self.slots.get(index)?;
        let endpoint = &mut self.endpoints[index];
        endpoint.set(IN_FLIGHT, i64::from(endpoint.in_flight) + 1);
        self.refresh(index);
        Some(slot)
    }

    fn ended(&mut self, index: usize, latency_us: u64, outcome: Outcome) {
        let cost = self.cost(latency_us, outcome);
        let endpoint = &mut self.endpoints[index];
        endpoint.in_flight = endpoint.in_flight.saturating_sub(1);
        if let Some(cost) = cost {
            let one = 1 << ONE_BITS;
            endpoint.cost = towards(endpoint.cost, cost, one, i64::from(endpoint.seen) + one);
            endpoint.seen = (endpoint.seen + (1 << ONE_BITS)).min(self.window << ONE_BITS);
            self.since_decay = self.since_decay.saturating_add(1);
            if self.since_decay >= self.span {
                self.since_decay = 0;
                self.stale = true;
                for endpoint in &mut self.endpoints {
                    endpoint.seen = endpoint.seen * 7 / 8;
                }
            }
        }
        self.refresh(index);
    }

    fn save(&self) -> Vec<u8> {
        let mut body = self.since_decay.to_le_bytes().to_vec();
        let count = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        let head = [self.typical, count];
        let endpoints = self.slots.iter().zip(&self.endpoints);
        let endpoints =
            endpoints.flat_map(|(slot, endpoint)| [*slot, endpoint.cost, endpoint.seen]);
        body.extend(head.into_iter().chain(endpoints).flat_map(u32::to_le_bytes));
        body
    }
}

quorate_sdk::export_balancer!(Bandit);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_piecewise_linear() {
        let logs = [1, 2, 3, 4, 7, 1 << 31].map(log);
        assert_eq!(logs, [0, 65_536, 98_304, 131_072, 180_224, 31 * 65_536]);
        assert!(log(u32::MAX) < COST_MAX);
    }
}
