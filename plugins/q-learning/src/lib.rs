//! Tabular Q-learning over the state of the whole pool, as specified in `README.md`. Caches the
//! sums of the measurements, and the best slot for the current state.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::reward::{learned, reward};
use quorate_sdk::{Config, Fault, Outcome, Slot, Snapshot, SplitMix64, Tournament, invalid};

const STATES: usize = 99;
/// Marks the absence of a state.
const NONE: u8 = 255;
/// Upper clamps for load, success in ppm and latency in µs.
const FEATURES_MAX: [i64; 3] = [10, 1_000_000, 1_000_000_000];
/// Exploration probabilities, in billionths.
const EPSILON_INITIAL: u32 = 100_000_000;
const EPSILON_MIN: u32 = 10_000_000;
const ONE: u32 = 1_000_000_000;
const HEAD_LEN: usize = 16;
const RECORD_LEN: usize = 5 + 4 * STATES;

#[derive(Clone)]
struct Endpoint {
    features: [i64; 3],
    /// The pool's state when this slot was last picked.
    picked_in: u8,
    values: [i32; STATES],
}

const NEW_ENDPOINT: Endpoint = Endpoint { features: [0; 3], picked_in: NONE, values: [0; STATES] };

struct QLearning {
    slots: Vec<Slot>,
    endpoints: Vec<Endpoint>,
    /// Sum of each measurement over all endpoints.
    sums: [i64; 3],
    /// The Q-values of one state, negated so that the highest wins.
    ranking: Tournament,
    /// The state that `ranking` was built for.
    ranked: u8,
    epsilon: u32,
    random: SplitMix64,
}

impl QLearning {
    /// Returns the discretized state of a non-empty pool.
    fn state(&self) -> u8 {
        let count = i64::try_from(self.slots.len()).unwrap_or(i64::MAX);
        let [load, success_ppm, latency_us] = self.sums.map(|sum| sum / count);
        let success = u8::from(success_ppm >= 800_000) + u8::from(success_ppm >= 950_000);
        let latency = u8::from(latency_us >= 50_000) + u8::from(latency_us >= 200_000);
        9 * u8::try_from(load).unwrap_or(0) + 3 * success + latency
    }

    /// Rebuilds the ranking if it is for another state.
    fn rank(&mut self, state: u8) {
        if self.ranked != state {
            let key = |endpoint: &Endpoint| -i64::from(endpoint.values[usize::from(state)]);
            self.ranking = Tournament::new(self.endpoints.iter().map(key).collect());
            self.ranked = state;
        }
    }

    fn restore(&mut self, body: &[u8]) -> Option<()> {
        let (state, rest) = body.split_first_chunk()?;
        let (epsilon, rest) = rest.split_first_chunk()?;
        let (count, endpoints) = rest.split_first_chunk()?;
        self.random = SplitMix64::new(u64::from_le_bytes(*state));
        self.epsilon = u32::from_le_bytes(*epsilon);
        let len = (u32::from_le_bytes(*count) as usize).checked_mul(RECORD_LEN);
        if len != Some(endpoints.len()) || !(EPSILON_MIN..=EPSILON_INITIAL).contains(&self.epsilon)
        {
            return None;
        }
        for saved in endpoints.chunks_exact(RECORD_LEN) {
            let (slot, saved) = saved.split_first_chunk()?;
            let (&picked_in, values) = saved.split_first()?;
            if usize::from(picked_in) >= STATES && picked_in != NONE {
                return None;
            }
            let mut endpoint = Endpoint { picked_in, ..NEW_ENDPOINT };
            for (value, saved) in endpoint.values.iter_mut().zip(values.chunks_exact(4)) {
                *value = i32::from_le_bytes(*saved.first_chunk()?);
            }
            self.slots.push(Slot::from_le_bytes(*slot));
            self.endpoints.push(endpoint);
        }
        self.slots.is_sorted_by(|left, right| left < right).then_some(())
    }
}

impl Balancer for QLearning {
    const NAME: &'static str = "q-learning";
    const STATE_SCHEMA: u32 = 0x514c_0001;
    const FEATURES: &'static [&'static str] = &["load", "success-ppm", "latency-us"];

    fn open(_: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let mut policy = Self {
            slots: Vec::new(),
            endpoints: Vec::new(),
            sums: [0; 3],
            ranking: Tournament::default(),
            ranked: NONE,
            epsilon: EPSILON_INITIAL,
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

    fn replace(&mut self, slots: Vec<Slot>, columns: Columns<'_>) {
        let old_slots = core::mem::take(&mut self.slots);
        // Preallocate: entries are large, and growing the list would hold three pools at once.
        let endpoints = core::mem::replace(&mut self.endpoints, Vec::with_capacity(slots.len()));
        let mut old = old_slots.iter().zip(endpoints).peekable();
        for slot in &slots {
            while old.next_if(|(known, _)| *known < slot).is_some() {}
            let kept = old.next_if(|(known, _)| *known == slot);
            self.endpoints.push(kept.map_or(NEW_ENDPOINT, |(_, endpoint)| endpoint));
        }
        self.slots = slots;
        for (feature, max) in FEATURES_MAX.into_iter().enumerate() {
            self.sums[feature] = 0;
            for (endpoint, value) in self.endpoints.iter_mut().zip(columns.column(feature)) {
                endpoint.features[feature] = (*value).clamp(0, max);
                self.sums[feature] += endpoint.features[feature];
            }
        }
        self.ranked = NONE;
    }

    fn patch(&mut self, feature: usize, index: usize, value: i64) {
        let value = value.clamp(0, FEATURES_MAX[feature]);
        let before = core::mem::replace(&mut self.endpoints[index].features[feature], value);
        self.sums[feature] += value - before;
    }

    fn pick(&mut self, _: u64, _: u32) -> Option<Slot> {
        if self.slots.is_empty() {
            return None;
        }
        let state = self.state();
        let index = if self.random.below(ONE) < self.epsilon {
            let count = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
            self.random.below(count) as usize
        } else {
            self.rank(state);
            self.ranking.lowest()
        };
        self.endpoints[index].picked_in = state;
        self.slots.get(index).copied()
    }

    fn ended(&mut self, index: usize, latency_us: u64, outcome: Outcome) {
        let Some(reward) = reward(latency_us, outcome) else { return };
        let next = self.state();
        self.rank(next);
        let best_next = -self.ranking.key(self.ranking.lowest());
        let endpoint = &mut self.endpoints[index];
        let state = if endpoint.picked_in == NONE { next } else { endpoint.picked_in };
        let value = &mut endpoint.values[usize::from(state)];
        *value = learned(*value, i64::from(reward) + (9 * best_next).div_euclid(10));
        if state == next {
            self.ranking.set(index, -i64::from(*value));
        }
        let lower = u64::from(self.epsilon) * 999 / 1_000;
        self.epsilon = u32::try_from(lower).unwrap_or(EPSILON_MIN).max(EPSILON_MIN);
    }

    fn save(&self) -> Vec<u8> {
        let count = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        let mut body = Vec::with_capacity(HEAD_LEN + RECORD_LEN * self.slots.len());
        body.extend_from_slice(&self.random.state.to_le_bytes());
        body.extend_from_slice(&self.epsilon.to_le_bytes());
        body.extend_from_slice(&count.to_le_bytes());
        for (slot, endpoint) in self.slots.iter().zip(&self.endpoints) {
            body.extend_from_slice(&slot.to_le_bytes());
            body.push(endpoint.picked_in);
            for value in &endpoint.values {
                body.extend_from_slice(&value.to_le_bytes());
            }
        }
        body
    }
}

quorate_sdk::export_balancer!(QLearning);
