//! Peak-EWMA over d random choices. `README.md` specifies the algorithm and its rounding.
//!
//! For speed, each penalty is cached with its estimate, decay is a bit shift, and sampling uses
//! only the stack.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::{Config, Fault, Outcome, Slot, Snapshot, SplitMix64, invalid};

const CHOICES_MAX: usize = 16;
/// The default sample size, for which sampling is unrolled.
const CHOICES_DEFAULT: usize = 5;
/// The sample when there are no more slots than choices.
const ALL_INDEXES: [usize; CHOICES_MAX] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];
const IN_FLIGHT_MAX: u64 = 65_535;
const ONE_PPM: u32 = 1_000_000;
const SUCCESS_PPM_MIN: u32 = 62_500;
/// A reply this many times slower than the estimate is believed only if it is not the first.
const OUTLIER_FACTOR: u32 = 4;
/// The success of an endpoint that has had no outlier or failure in its last five replies.
const TRUSTED_PPM: u32 = 937_500;
/// A call up to this long spends much of its time between the nodes.
const SHORT_US: u64 = 10_000;
/// The penalty at `TRUSTED_PPM`.
const TRUSTED_PENALTY: u64 = 291;
const HALVINGS_MAX: u64 = 31;
const RECORD_LEN: usize = 20;

#[derive(Clone, Copy)]
struct Endpoint {
    in_flight: u64,
    capacity: u64,
    is_local: bool,
    at: u64,
    /// Zero while unknown.
    latency_us: u32,
    success_ppm: u32,
    /// Cached 256 / success² for the current `success_ppm`.
    penalty: u64,
}

impl Endpoint {
    fn new(latency_us: u32, success_ppm: u32, at: u64) -> Self {
        let penalty = penalty(success_ppm);
        Self { in_flight: 0, capacity: 0, is_local: false, at, latency_us, success_ppm, penalty }
    }

    /// Sets a feature, by its position in `FEATURES`.
    fn set(&mut self, feature: usize, value: i64) {
        match feature {
            0 => self.in_flight = in_flight(value),
            1 => self.capacity = u64::try_from(value).unwrap_or(0),
            _local => self.is_local = value == 1,
        }
    }

    #[inline]
    fn aged_penalty(&self, halvings: u64) -> u64 {
        if halvings == 0 { self.penalty } else { penalty(aged(self.success_ppm, halvings)) }
    }

    #[inline]
    fn price(&self, halvings: u64, best_us: u32) -> u64 {
        let latency_us = (self.latency_us >> halvings).max(best_us);
        (self.in_flight + 1) * u64::from(latency_us) * self.aged_penalty(halvings)
    }

    fn learn(&mut self, halvings: u64, latency_us: u64, mut outcome: Outcome, neighbours_us: u32) {
        let mut latency = self.latency_us >> halvings;
        if self.latency_us > 0 {
            latency = latency.max(1);
        }
        let mut success = aged(self.success_ppm, halvings);
        let sample = u32::try_from(latency_us).unwrap_or(u32::MAX).max(1);

        let usual = if self.latency_us > 0 { self.latency_us } else { neighbours_us };
        let is_outlier = usual > 0 && sample / OUTLIER_FACTOR > usual;
        if outcome == Outcome::Ok && is_outlier && success >= TRUSTED_PPM {
            outcome = Outcome::Refused;
        }

        match outcome {
            Outcome::Ok if sample < latency => latency -= (latency - sample).div_ceil(8),
            Outcome::Ok | Outcome::Timeout => latency = latency.max(sample),
            Outcome::Error if latency > 0 => latency = latency.max(sample),
            Outcome::Error | Outcome::Refused | Outcome::Unused => {}
        }
        if outcome == Outcome::Ok {
            success += (ONE_PPM - success).div_ceil(8);
        } else {
            success -= success.div_ceil(8);
        }
        self.latency_us = latency;
        self.success_ppm = success;
        self.penalty = penalty(success);
    }
}

fn penalty(success_ppm: u32) -> u64 {
    let success = u64::from(success_ppm.max(SUCCESS_PPM_MIN));
    256 * u64::from(ONE_PPM) * u64::from(ONE_PPM) / (success * success)
}

fn aged(success_ppm: u32, halvings: u64) -> u32 {
    ONE_PPM - ((ONE_PPM - success_ppm) >> halvings)
}

/// Converts a length to `u32`, which is lossless on wasm32.
fn number(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

fn in_flight(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0).min(IN_FLIGHT_MAX)
}

struct PeakEwma {
    slots: Vec<Slot>,
    endpoints: Vec<Endpoint>,
    /// The indexes of the local endpoints.
    locals: Vec<usize>,
    choices: usize,
    half_life: u64,
    /// Log2 of the half-life in ticks.
    span_bits: u32,
    random: SplitMix64,
    tick: u64,
}

impl PeakEwma {
    #[inline]
    fn halvings(&self, at: u64) -> u64 {
        ((self.tick - at) >> self.span_bits).min(HALVINGS_MAX)
    }

    /// Samples distinct indexes with Floyd's algorithm.
    #[inline(always)]
    fn draw(&mut self, drawn: &mut [usize]) {
        let first = self.slots.len() - drawn.len();
        for nth in 0..drawn.len() {
            let last = first + nth;
            let index = self.random.below(number(last + 1)) as usize;
            // Branch-free, because random values defeat branch prediction.
            let seen = drawn[..nth].iter().fold(false, |seen, earlier| seen | (*earlier == index));
            drawn[nth] = if seen { last } else { index };
        }
    }

    fn find_locals(&mut self) {
        let indexes = 0..self.endpoints.len();
        self.locals = indexes.filter(|index| self.endpoints[*index].is_local).collect();
    }

    /// Chooses between the sample and one local endpoint.
    #[inline(always)]
    fn choose(&mut self, sample: &[usize]) -> usize {
        let local = match self.locals.len() {
            count if count == 0 || count == self.slots.len() => return self.best(sample),
            1 => self.locals[0],
            count => self.locals[self.random.below(number(count)) as usize],
        };
        if self.is_near(&self.endpoints[local], sample) {
            return local;
        }
        let mut candidates = [local; CHOICES_MAX + 1];
        candidates[..sample.len()].copy_from_slice(sample);
        self.best(&candidates[..=sample.len()])
    }

    /// Whether a local endpoint has spare capacity, and answers clearly sooner than the remote ones.
    /// For short calls, it need only be about as fast.
    fn is_near(&self, local: &Endpoint, sample: &[usize]) -> bool {
        if 2 * local.in_flight >= local.capacity || local.latency_us == 0 {
            return false;
        }
        let sample = sample.iter().map(|index| &self.endpoints[*index]);
        let remote = sample.filter(|it| !it.is_local && it.latency_us > 0);
        let remote_us = remote.map(|it| it.latency_us >> (self.halvings(it.at) / 4)).min();
        let Some(remote_us) = remote_us.map(u64::from) else { return false };

        let own_us = u64::from(local.latency_us);
        let penalty = local.aged_penalty(self.halvings(local.at));
        let is_sooner = 4 * own_us * penalty <= 3 * 256 * remote_us;
        is_sooner
            || (remote_us <= SHORT_US && penalty <= TRUSTED_PENALTY && 2 * own_us <= 3 * remote_us)
    }

    /// Returns the index with the lowest price. Ties go to a local endpoint, then the lower index.
    /// Branch-free, because prices are unpredictable.
    #[inline(always)]
    fn best(&self, indexes: &[usize]) -> usize {
        // Subtract one so that zero (unknown) wraps to the maximum.
        let latencies =
            indexes.iter().map(|index| self.endpoints[*index].latency_us.wrapping_sub(1));
        let best_us = latencies.fold(u32::MAX, u32::min).wrapping_add(1).max(1);
        let (mut best, mut best_rank, mut lowest) = (usize::MAX, u64::MAX, u64::MAX);
        for &index in indexes {
            let endpoint = &self.endpoints[index];
            let price = endpoint.price(self.halvings(endpoint.at), best_us);
            // No price reaches u64::MAX, so the first one always wins.
            let rank = (u64::from(!endpoint.is_local) << 32) | index as u64;
            let wins = (price < lowest) | ((price == lowest) & (rank < best_rank));
            best_rank = if wins { rank } else { best_rank };
            best = if wins { index } else { best };
            lowest = if wins { price } else { lowest };
        }
        best
    }

    fn restore(&mut self, body: &[u8]) -> Option<()> {
        let mut body = Body(body);
        self.random = SplitMix64::new(body.u64()?);
        self.tick = body.u64()?;
        let count = body.u32()? as usize;
        if body.0.len() != count.checked_mul(RECORD_LEN)? {
            return None;
        }
        for _ in 0..count {
            let slot = body.u32()?;
            let (latency_us, success_ppm, at) = (body.u32()?, body.u32()?, body.u64()?);
            let ascends = self.slots.last().is_none_or(|last| *last < slot);
            if !ascends || success_ppm > ONE_PPM || at > self.tick {
                return None;
            }
            self.slots.push(slot);
            self.endpoints.push(Endpoint::new(latency_us, success_ppm, at));
        }
        Some(())
    }

    fn measure(&mut self) {
        let ticks = self.half_life.saturating_mul(self.slots.len() as u64);
        self.span_bits = ticks.next_power_of_two().trailing_zeros();
    }
}

impl Balancer for PeakEwma {
    const NAME: &'static str = "peak-ewma";
    const STATE_SCHEMA: u32 = 0x5045_0001;
    const FEATURES: &'static [&'static str] = &["in-flight", "capacity", "local"];
    const CONFIG_KEYS: &'static [&'static str] = &["choices", "half-life"];

    fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut policy = Self {
            slots: Vec::new(),
            endpoints: Vec::new(),
            locals: Vec::new(),
            choices: usize::try_from(config.number("choices", 5, CHOICES_MAX as u64)?)
                .unwrap_or(CHOICES_MAX),
            half_life: config.number("half-life", 64, 1_000_000)?,
            span_bits: 0,
            random: SplitMix64::new(seed),
            tick: 0,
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
        let mut endpoints = Vec::with_capacity(slots.len());
        let mut old = 0;
        for (index, slot) in slots.iter().enumerate() {
            while self.slots.get(old).is_some_and(|known| known < slot) {
                old += 1;
            }
            let mut endpoint = match self.slots.get(old) {
                Some(known) if known == slot => self.endpoints[old],
                _ => Endpoint::new(0, ONE_PPM, self.tick),
            };
            for feature in 0..Self::FEATURES.len() {
                endpoint.set(feature, columns.column(feature)[index]);
            }
            endpoints.push(endpoint);
        }
        (self.slots, self.endpoints) = (slots, endpoints);
        self.find_locals();
        self.measure();
    }

    fn patch(&mut self, feature: usize, index: usize, value: i64) {
        let was_local = self.endpoints[index].is_local;
        self.endpoints[index].set(feature, value);
        if self.endpoints[index].is_local != was_local {
            self.find_locals();
        }
    }

    fn pick(&mut self, _: u64, _: u32) -> Option<Slot> {
        let count = self.slots.len();
        if count == 0 {
            return None;
        }
        let index = if count <= self.choices {
            self.choose(&ALL_INDEXES[..count])
        } else if self.choices == CHOICES_DEFAULT {
            let mut drawn = [0; CHOICES_DEFAULT];
            self.draw(&mut drawn);
            self.choose(&drawn)
        } else {
            let mut drawn = ALL_INDEXES;
            let drawn = &mut drawn[..self.choices];
            self.draw(drawn);
            self.choose(drawn)
        };
        let endpoint = &mut self.endpoints[index];
        endpoint.in_flight = (endpoint.in_flight + 1).min(IN_FLIGHT_MAX);
        self.slots.get(index).copied()
    }

    fn ended(&mut self, index: usize, latency_us: u64, outcome: Outcome) {
        let halvings = self.halvings(self.endpoints[index].at);
        let latency_at = |index| self.endpoints.get(index).map_or(0, |it: &Endpoint| it.latency_us);
        let neighbours_us = latency_at(index.wrapping_sub(1)).max(latency_at(index + 1));

        let endpoint = &mut self.endpoints[index];
        endpoint.in_flight = endpoint.in_flight.saturating_sub(1);
        if outcome != Outcome::Unused {
            endpoint.learn(halvings, latency_us, outcome, neighbours_us);
            self.tick += 1;
            endpoint.at = self.tick;
        }
    }

    fn save(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(RECORD_LEN * (self.slots.len() + 1));
        body.extend_from_slice(&self.random.state.to_le_bytes());
        body.extend_from_slice(&self.tick.to_le_bytes());
        body.extend_from_slice(&number(self.slots.len()).to_le_bytes());
        for (slot, endpoint) in self.slots.iter().zip(&self.endpoints) {
            for word in [*slot, endpoint.latency_us, endpoint.success_ppm] {
                body.extend_from_slice(&word.to_le_bytes());
            }
            body.extend_from_slice(&endpoint.at.to_le_bytes());
        }
        body
    }
}

struct Body<'a>(&'a [u8]);

impl Body<'_> {
    fn u32(&mut self) -> Option<u32> {
        let (head, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_le_bytes(*head))
    }

    fn u64(&mut self) -> Option<u64> {
        let (head, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*head))
    }
}

quorate_sdk::export_balancer!(PeakEwma);
