//! Tabular Q-learning, specified in `plugins/q-learning/README.md`: 99 states of the whole pool,
//! one action per slot, and epsilon-greedy exploration.

use quorate_types::rng::Rng;

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::builtin::reward::{approach, reward};
use crate::endpoint_table::{
    EndpointTable, Row, add_applied, descriptor, invalid, snapshot, take, wrong_length,
};

/// The schema of the saved state: "QL", version 1.
pub const STATE_SCHEMA: u32 = 0x514c_0001;

/// Eleven load levels times three success classes times three latency classes.
const STATES: usize = 99;
const LOAD_MAX: u64 = 10;
const SUCCESS_PPM_MAX: u64 = 1_000_000;
const LATENCY_US_MAX: u64 = 1_000_000_000;
/// The probability of a random pick, in billionths: its initial value and its floor.
const EPSILON_INITIAL: u64 = 100_000_000;
const EPSILON_MIN: u64 = 10_000_000;
const EPSILON_ONE: u64 = 1_000_000_000;
/// The saved `picked_in` of a slot that has never been picked.
const NEVER: u8 = u8::MAX;

/// One slot's column of the Q-table, and its latest features.
#[derive(Clone, Debug)]
struct QRow {
    load: u64,
    success_ppm: u64,
    latency_us: u64,
    /// The state of the pool at the last pick of this slot.
    picked_in: Option<usize>,
    /// The Q-value in each state, in millionths.
    values: [i64; STATES],
}

impl Default for QRow {
    fn default() -> Self {
        Self { load: 0, success_ppm: 0, latency_us: 0, picked_in: None, values: [0; STATES] }
    }
}

impl QRow {
    fn value(&self, state: usize) -> i64 {
        self.values.get(state).copied().unwrap_or(0)
    }
}

impl Row for QRow {
    fn set(&mut self, feature: Feature, value: i64) {
        let value = u64::try_from(value).unwrap_or(0);
        match feature {
            Feature::Load => self.load = value.min(LOAD_MAX),
            Feature::SuccessPpm => self.success_ppm = value.min(SUCCESS_PPM_MAX),
            Feature::LatencyUs => self.latency_us = value.min(LATENCY_US_MAX),
            Feature::InFlight
            | Feature::Weight
            | Feature::Capacity
            | Feature::Local
            | Feature::Id
            | Feature::TotalInFlight => {}
        }
    }
}

/// Picks the slot with the highest Q-value in the pool's current state.
#[derive(Debug)]
pub struct QLearning {
    descriptor: Descriptor,
    table: EndpointTable<QRow>,
    rng: Rng,
    epsilon: u64,
    applied: u64,
}

impl QLearning {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let features = [Feature::Load, Feature::SuccessPpm, Feature::LatencyUs];
        let mut policy = Self {
            descriptor: descriptor("q-learning", STATE_SCHEMA, &features),
            table: EndpointTable::default(),
            rng: Rng::new(seed),
            epsilon: EPSILON_INITIAL,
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
        self.epsilon = u32::from_le_bytes(*take(&mut rest)?).into();
        if !(EPSILON_MIN..=EPSILON_INITIAL).contains(&self.epsilon) {
            return Err(invalid("the saved exploration rate is out of range"));
        }
        let count = u32::from_le_bytes(*take(&mut rest)?);
        let mut rows = Vec::new();
        for _ in 0..count {
            let slot = Slot::from_le_bytes(*take(&mut rest)?);
            let [picked_in] = *take(&mut rest)?;
            let mut action = QRow::default();
            if picked_in != NEVER {
                action.picked_in = Some(picked_in.into());
            }
            if action.picked_in.is_some_and(|state| state >= STATES) {
                return Err(invalid("a saved pool state is out of range"));
            }
            for value in &mut action.values {
                *value = i32::from_le_bytes(*take(&mut rest)?).into();
            }
            rows.push((slot, action));
        }
        if !rest.is_empty() {
            return Err(wrong_length());
        }
        self.table = EndpointTable::restored(rows)?;
        self.applied = prior.applied;
        Ok(())
    }

    fn state(&self) -> usize {
        let rows = self.table.rows();
        let count = u64::try_from(rows.len()).unwrap_or(u64::MAX).max(1);
        let mean = |reading: fn(&QRow) -> u64| {
            rows.iter().map(|(_, action)| reading(action)).sum::<u64>() / count
        };
        let load = mean(|action| action.load);
        let success = match mean(|action| action.success_ppm) {
            0..800_000 => 0,
            800_000..950_000 => 1,
            _ => 2,
        };
        let latency = match mean(|action| action.latency_us) {
            0..50_000 => 0,
            50_000..200_000 => 1,
            _ => 2,
        };
        usize::try_from(9 * load + 3 * success + latency).unwrap_or(0)
    }
}

impl Balancer for QLearning {
    delegate_to_table!(Option::unwrap_or_default);

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let slots = u64::try_from(self.table.rows().len()).unwrap_or(u64::MAX);
        if slots == 0 {
            return Ok(None);
        }
        let state = self.state();
        let index = if self.rng.below(EPSILON_ONE) < self.epsilon {
            usize::try_from(self.rng.below(slots)).ok()
        } else {
            self.table.cheapest(|action| -action.value(state))
        };
        let Some((slot, action)) = index.and_then(|index| self.table.row_mut(index)) else {
            return Ok(None);
        };
        action.picked_in = Some(state);
        Ok(Some(*slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        // Features do not change during this call, so all outcomes share one next state.
        let next = self.state();
        for end in ended {
            let Some(reward) = reward(end.latency_us, end.outcome) else { continue };
            let best_next = self.table.rows().iter().map(|(_, action)| action.value(next)).max();
            let Some(action) = self.table.get_mut(end.slot) else { continue };
            let goal = reward + (9 * best_next.unwrap_or(0)).div_euclid(10);
            if let Some(value) = action.values.get_mut(action.picked_in.unwrap_or(next)) {
                *value = approach(*value, goal);
            }
            self.epsilon = (self.epsilon * 999 / 1_000).max(EPSILON_MIN);
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let rows = self.table.rows();
        let mut body = Vec::new();
        body.extend(self.rng.state().to_le_bytes());
        body.extend(u32::try_from(self.epsilon).unwrap_or(u32::MAX).to_le_bytes());
        body.extend(u32::try_from(rows.len()).unwrap_or(u32::MAX).to_le_bytes());
        for (slot, action) in rows {
            body.extend(slot.to_le_bytes());
            let picked_in = action.picked_in.and_then(|state| u8::try_from(state).ok());
            body.push(picked_in.unwrap_or(NEVER));
            let values = action.values.iter().map(|value| i32::try_from(*value));
            body.extend(values.flat_map(|value| value.unwrap_or(i32::MIN).to_le_bytes()));
        }
        snapshot(STATE_SCHEMA, self.applied, body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancer::Outcome;

    const ALL_SUCCEED: i64 = 1_000_000;

    fn pool(slots: &[Slot], prior: Option<&Snapshot>) -> QLearning {
        let mut policy = QLearning::open(3, prior).unwrap();
        let columns = [0, ALL_SUCCEED, 1_000].map(|reading| vec![reading; slots.len()]).concat();
        policy.replace(1, slots, &columns).unwrap();
        policy
    }

    fn end(policy: &mut QLearning, slot: Slot, latency_us: u64, outcome: Outcome) {
        policy.observe(&[Observation::new(slot, latency_us, outcome)]).unwrap();
    }

    /// Runs `picks` picks in which slots from `bad` on fail. Returns the number of failures.
    fn run(policy: &mut QLearning, picks: u32, bad: Slot) -> u32 {
        let mut failed = 0;
        for _ in 0..picks {
            let slot = policy.pick(0, 1).unwrap().unwrap();
            let outcome = if slot < bad { Outcome::Ok } else { Outcome::Error };
            failed += u32::from(slot >= bad);
            end(policy, slot, 5_000, outcome);
        }
        failed
    }

    #[test]
    fn state_uses_pool_means() {
        let mut policy = pool(&[0, 1], None);
        assert_eq!(policy.state(), 6, "load 0, success 2, latency 0");
        policy.patch(Feature::LatencyUs, &[1], &[99_000]).unwrap();
        assert_eq!(policy.state(), 7, "a mean of 50 ms");
        policy.patch(Feature::SuccessPpm, &[0], &[899_999]).unwrap();
        assert_eq!(policy.state(), 4, "a mean just below 0.95");
        policy.patch(Feature::SuccessPpm, &[0, 1], &[0, ALL_SUCCEED]).unwrap();
        policy.patch(Feature::Load, &[0, 1], &[i64::MAX, 10]).unwrap();
        policy.patch(Feature::LatencyUs, &[0], &[i64::MAX]).unwrap();
        assert_eq!(policy.state(), 92, "load 10, success 0, latency 2");
    }

    #[test]
    fn value_moves_a_tenth_towards_target() {
        let mut policy = pool(&[0, 1], None);
        end(&mut policy, 0, 10_000, Outcome::Ok);
        // 0.1 · 0.99, since all is zero yet; then 0.1 · (0.99 + 0.9 · 0.099) + 0.9 · 0.099.
        assert_eq!(policy.table.rows()[0].1.value(6), 99_000);
        end(&mut policy, 0, 10_000, Outcome::Ok);
        assert_eq!(policy.table.rows()[0].1.value(6), 197_010);
        end(&mut policy, 1, 10_000, Outcome::Error);
        assert_eq!(policy.table.rows()[1].1.value(6), -982_270, "0.1 · (0.9 · 0.19701 − 10)");
    }

    #[test]
    fn outcome_updates_state_at_pick_time() {
        let mut policy = pool(&[4], None);
        assert_eq!(policy.pick(0, 1), Ok(Some(4)));
        policy.patch(Feature::Load, &[4], &[9]).unwrap();
        end(&mut policy, 4, 0, Outcome::Ok);
        let action = &policy.table.rows()[0].1;
        assert_eq!((action.value(6), action.value(87)), (100_000, 0));
    }

    #[test]
    fn exploration_decays_to_one_percent() {
        let mut policy = pool(&[0], None);
        for updates in 1..=2_302 {
            assert!(policy.epsilon > EPSILON_MIN, "after {updates}");
            end(&mut policy, 0, 1_000, Outcome::Ok);
        }
        assert_eq!(policy.epsilon, EPSILON_MIN);
        end(&mut policy, 0, 1_000, Outcome::Ok);
        assert_eq!(policy.epsilon, EPSILON_MIN);
    }

    #[test]
    fn failing_slots_stay_avoided_after_restore() {
        let slots: Vec<Slot> = (0..10).collect();
        let mut policy = pool(&slots, None);
        run(&mut policy, 3_000, 5);
        // One pick in a hundred is random, and half of those fail.
        assert!(run(&mut policy, 2_000, 5) < 20);
        let saved = policy.save().unwrap();
        let mut successor = pool(&slots, Some(&saved));
        assert_eq!(successor.save().unwrap(), saved);
        assert!(run(&mut successor, 2_000, 5) < 20);
    }
    #[test]
    fn corrupt_state_is_rejected() {
        let saved = pool(&[0, 1], None).save().unwrap();
        for (index, byte) in [(11, 9), (12, 3), (16, 1), (20, 99)] {
            let mut broken = saved.clone();
            broken.body[index] = byte;
            let error = QLearning::open(0, Some(&broken)).err();
            assert!(matches!(error, Some(Fault::Invalid(_))), "{index}: {error:?}");
        }
    }
}
