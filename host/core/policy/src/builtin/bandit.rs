//! A bandit for non-stationary endpoints, specified in `plugins/bandit/README.md`: discounted UCB
//! (Garivier, Moulines, ALT 2011) over the logarithm of latency.
//!
//! Observation counts decay, so confidence in a slot's estimate falls until the slot is tried
//! again. In-flight picks raise a slot's price and count as observations.

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Outcome, Slot, Snapshot};
use crate::config::Config;
use crate::endpoint_table::{
    EndpointTable, Row, add_applied, descriptor, invalid, snapshot, take, wrong_length,
};

/// The schema of the saved state: "BA", version 1.
pub const STATE_SCHEMA: u32 = 0x4241_0001;

const WINDOW_DEFAULT: u64 = 32;
const WINDOW_MAX: u64 = 1_024;
const IN_FLIGHT_MAX: u64 = 65_535;
const CAPACITY_MAX: u64 = 16;
/// Costs are logarithms. Doubling the latency adds this much.
const DOUBLING: u64 = 65_536;
const COST_MAX: u64 = 32 * DOUBLING;
/// The typical cost before any success: about one second.
const TYPICAL_INITIAL: u64 = 20 * DOUBLING;
/// A failure costs as much as 256 times the typical latency.
const FAILURE: u64 = 8 * DOUBLING;
/// One observation in fixed point, because decayed counts are fractional.
const ONE: u64 = 1_024;
/// Snapshot sizes in bytes: the header, and each slot.
const HEADER_LEN: usize = 16;
const ROW_LEN: usize = 12;

#[derive(Clone, Copy, Debug)]
struct Arm {
    in_flight: u64,
    capacity: u64,
    /// The discounted mean cost of the slot's picks.
    cost: u64,
    /// The discounted number of observations.
    observations: u64,
}

impl Arm {
    fn unseen(typical: u64) -> Self {
        Self { in_flight: 0, capacity: 1, cost: typical, observations: 0 }
    }

    /// The optimistic cost of one more pick. `spread` is the logarithm of the pool's horizon.
    fn price(&self, spread: u64) -> i64 {
        let crowd = log(self.capacity + self.in_flight) - log(self.capacity);
        let observations = (self.observations + ONE * self.in_flight).max(1);
        let bonus = (DOUBLING * ONE * spread / observations).isqrt();
        signed(self.cost + crowd) - signed(bonus)
    }

    /// Adds a cost sample. The count is capped at `window` observations.
    fn learn(&mut self, cost: u64, window: u64) {
        let step = (signed(cost) - signed(self.cost)) * signed(ONE);
        self.cost =
            self.cost.saturating_add_signed(step.div_euclid(signed(self.observations + ONE)));
        self.observations = (self.observations + ONE).min(ONE * window);
    }
}

/// The binary logarithm of a number above 0, linear between the powers of two (Mitchell 1962).
fn log(number: u64) -> u64 {
    let power = u64::from(number.ilog2());
    DOUBLING * power + (((number - (1 << power)) * DOUBLING) >> power)
}

/// Converts losslessly, because costs and counts have at most 32 bits.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

impl Row for Arm {
    fn set(&mut self, feature: Feature, value: i64) {
        let value = u64::try_from(value).unwrap_or(0);
        match feature {
            Feature::InFlight => self.in_flight = value.min(IN_FLIGHT_MAX),
            Feature::Capacity => self.capacity = value.clamp(1, CAPACITY_MAX),
            Feature::Load
            | Feature::LatencyUs
            | Feature::SuccessPpm
            | Feature::Weight
            | Feature::Local
            | Feature::Id
            | Feature::TotalInFlight => {}
        }
    }
}

/// Picks the slot with the lowest optimistic cost.
#[derive(Debug)]
pub struct Bandit {
    descriptor: Descriptor,
    table: EndpointTable<Arm>,
    window: u64,
    /// The moving average cost of a success, over all slots.
    typical: u64,
    /// Observations since the last decay.
    since_decay: u64,
    applied: u64,
}

impl Bandit {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &Config, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let features = [Feature::InFlight, Feature::Capacity];
        let mut policy = Self {
            descriptor: descriptor("bandit", STATE_SCHEMA, &features),
            table: EndpointTable::default(),
            window: config.number("window", WINDOW_DEFAULT, WINDOW_MAX)?,
            typical: TYPICAL_INITIAL,
            since_decay: 0,
            applied: 0,
        };
        if let Some(prior) = prior {
            policy.restore(prior)?;
        }
        Ok(policy)
    }

    fn restore(&mut self, prior: &Snapshot) -> Result<(), Fault> {
        let mut rest = prior.body.as_slice();
        self.since_decay = u64::from_le_bytes(*take(&mut rest)?);
        self.typical = u32::from_le_bytes(*take(&mut rest)?).into();
        let count = u32::from_le_bytes(*take(&mut rest)?);
        if usize::try_from(count).ok().and_then(|count| count.checked_mul(ROW_LEN))
            != Some(rest.len())
        {
            return Err(wrong_length());
        }
        let mut rows = Vec::new();
        while !rest.is_empty() {
            let slot = Slot::from_le_bytes(*take(&mut rest)?);
            let cost = u32::from_le_bytes(*take(&mut rest)?).into();
            let observations = u64::from(u32::from_le_bytes(*take(&mut rest)?));
            if cost > COST_MAX {
                return Err(invalid("a saved cost is out of range"));
            }
            let observations = observations.min(ONE * self.window);
            rows.push((slot, Arm { observations, ..Arm::unseen(cost) }));
        }
        if self.typical > COST_MAX {
            return Err(invalid("the saved usual cost is out of range"));
        }
        self.table = EndpointTable::restored(rows)?;
        self.applied = prior.applied;
        Ok(())
    }

    /// The pool's total observation count in the steady state.
    fn horizon(&self) -> u64 {
        self.window * u64::try_from(self.table.rows().len()).unwrap_or(u64::MAX)
    }

    /// The cost of a finished pick, or `None` if it was unused.
    fn cost(&mut self, latency_us: u64, outcome: Outcome) -> Option<u64> {
        let cost = log(latency_us.clamp(1, u32::MAX.into()));
        match outcome {
            Outcome::Ok => {
                let step = (signed(cost) - signed(self.typical)).div_euclid(8);
                self.typical = self.typical.saturating_add_signed(step);
                Some(cost)
            }
            Outcome::Error | Outcome::Timeout | Outcome::Refused => {
                Some(cost.max((self.typical + FAILURE).min(COST_MAX)))
            }
            Outcome::Unused => None,
        }
    }

    /// Decays all counts by an eighth after each eighth of the horizon.
    fn decay(&mut self) {
        self.since_decay = self.since_decay.saturating_add(1);
        if self.since_decay >= self.horizon().div_ceil(8) {
            self.since_decay = 0;
            for (_, arm) in self.table.rows_mut() {
                arm.observations = arm.observations * 7 / 8;
            }
        }
    }
}

impl Balancer for Bandit {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        let newcomer = Arm::unseen(self.typical);
        self.table.replace(&self.descriptor, slots, columns, |kept| kept.unwrap_or(newcomer))
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.table.patch(&self.descriptor, feature, slots, values)
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let spread = log(self.horizon() + 1);
        let Some(index) = self.table.cheapest(|arm| arm.price(spread)) else { return Ok(None) };
        let Some((slot, arm)) = self.table.row_mut(index) else { return Ok(None) };
        arm.in_flight = (arm.in_flight + 1).min(IN_FLIGHT_MAX);
        Ok(Some(*slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        for end in ended {
            let Some(arm) = self.table.get_mut(end.slot) else { continue };
            arm.in_flight = arm.in_flight.saturating_sub(1);
            let Some(cost) = self.cost(end.latency_us, end.outcome) else { continue };
            if let Some(arm) = self.table.get_mut(end.slot) {
                arm.learn(cost, self.window);
            }
            self.decay();
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let rows = self.table.rows();
        let encode_u32 = |number| u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes();
        let mut body = Vec::with_capacity(HEADER_LEN + ROW_LEN * rows.len());
        body.extend(self.since_decay.to_le_bytes());
        body.extend(encode_u32(self.typical));
        body.extend(u32::try_from(rows.len()).unwrap_or(u32::MAX).to_le_bytes());
        for (slot, arm) in rows {
            body.extend(slot.to_le_bytes());
            body.extend(encode_u32(arm.cost));
            body.extend(encode_u32(arm.observations));
        }
        snapshot(STATE_SCHEMA, self.applied, body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(slots: Slot) -> Bandit {
        let mut policy = Bandit::open(&Config::default(), None).unwrap();
        admit(&mut policy, slots);
        policy
    }

    fn admit(policy: &mut Bandit, slots: Slot) {
        let slots: Vec<Slot> = (0..slots).collect();
        let columns = [0, 1].map(|value| vec![value; slots.len()]).concat();
        policy.replace(1, &slots, &columns).unwrap();
    }

    fn end(policy: &mut Bandit, slot: Slot, outcome: Outcome) {
        policy.observe(&[Observation::new(slot, 10_000, outcome)]).unwrap();
    }

    fn settle(policy: &mut Bandit, slots: Slot) {
        for nth in 0..40 * slots {
            end(policy, nth % slots, Outcome::Ok);
        }
    }

    fn batch(policy: &mut Bandit, count: u32) -> Vec<usize> {
        let mut picked = Vec::new();
        policy.pick_batch(0, count, &mut picked).unwrap();
        let slots = policy.table.rows().iter().map(|(slot, _)| *slot);
        slots.map(|slot| picked.iter().filter(|at| **at == slot).count()).collect()
    }

    #[test]
    fn log_is_piecewise_linear() {
        let logs = [1, 2, 3, 4, 7, 1 << 31].map(log);
        assert_eq!(logs, [0, 65_536, 98_304, 131_072, 180_224, 31 * 65_536]);
        assert!(log(u32::MAX.into()) < COST_MAX);
    }

    #[test]
    fn in_flight_picks_spread_evenly() {
        let mut policy = pool(10);
        assert_eq!(batch(&mut policy, 100), [10; 10], "nothing known");
        admit(&mut policy, 10);
        settle(&mut policy, 10);
        assert_eq!(batch(&mut policy, 100), [10; 10], "all alike");
    }

    #[test]
    fn new_slot_gets_little_more_than_its_share() {
        let mut policy = pool(4);
        settle(&mut policy, 4);
        admit(&mut policy, 5);
        let picked = batch(&mut policy, 50);
        assert!((10..16).contains(&picked[4]), "{picked:?}");
    }

    #[test]
    fn picks_follow_capacity() {
        let mut policy = pool(2);
        settle(&mut policy, 2);
        assert_eq!(batch(&mut policy, 17), [9, 8], "equal capacities");
        policy.replace(1, &[0, 1], &[0, 0, 16, 1]).unwrap();
        assert_eq!(batch(&mut policy, 17), [15, 2], "capacities 16 and 1");
    }

    #[test]
    fn failing_slot_is_avoided_retried_and_readmitted() {
        let mut policy = pool(2);
        settle(&mut policy, 2);
        for _ in 0..40 {
            end(&mut policy, 0, Outcome::Error);
        }
        let mut picks_until = |outcome| {
            let mut others = 0;
            while policy.pick(0, 1).unwrap() == Some(1) {
                end(&mut policy, 1, Outcome::Ok);
                others += 1;
            }
            end(&mut policy, 0, outcome);
            others
        };
        let [first, second] = [Outcome::Error, Outcome::Ok].map(&mut picks_until);
        assert!((100..1_000).contains(&first), "{first}");
        assert!((50..first).contains(&second), "one more failure, shorter: {second}");
        assert_eq!([(); 5].map(|()| picks_until(Outcome::Ok)), [0; 5], "readmitted after success");
    }

    #[test]
    fn restored_policy_makes_same_picks() {
        let mut first = pool(3);
        settle(&mut first, 3);
        end(&mut first, 1, Outcome::Timeout);
        let saved = first.save().unwrap();
        let mut second = Bandit::open(&Config::default(), Some(&saved)).unwrap();
        admit(&mut first, 3);
        admit(&mut second, 3);
        assert_eq!(second.save().unwrap(), saved);
        assert_eq!(batch(&mut second, 50), batch(&mut first, 50));
    }

    #[test]
    fn corrupt_state_is_rejected() {
        let saved = pool(2).save().unwrap();
        for (index, byte) in [(11, 1), (12, 3), (16, 1), (23, 1)] {
            let mut broken = saved.clone();
            broken.body[index] = byte;
            let error = Bandit::open(&Config::default(), Some(&broken)).err();
            assert!(matches!(error, Some(Fault::Invalid(_))), "{index}: {error:?}");
        }
    }
}
