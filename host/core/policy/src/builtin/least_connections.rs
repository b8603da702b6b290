//! Least connections, specified in `plugins/least-connections/README.md`: samples a few slots and
//! picks the one with the fewest picks in flight.

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::builtin::choices::Choices;
use crate::config::Config;
use crate::endpoint_table::{EndpointTable, add_applied, descriptor};

/// The schema of the saved state: "LC", version 1.
pub const STATE_SCHEMA: u32 = 0x4c43_0001;

const CHOICES_DEFAULT: u64 = 2;

/// Picks the least busy slot of a random sample.
#[derive(Debug)]
pub struct LeastConnections {
    descriptor: Descriptor,
    /// The in-flight count of each slot.
    table: EndpointTable<i64>,
    choices: Choices,
    applied: u64,
}

impl LeastConnections {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        Ok(Self {
            descriptor: descriptor("least-connections", STATE_SCHEMA, &[Feature::InFlight]),
            table: EndpointTable::default(),
            choices: Choices::open(config, CHOICES_DEFAULT, seed, prior)?,
            applied: prior.map_or(0, |prior| prior.applied),
        })
    }
}

impl Balancer for LeastConnections {
    delegate_to_table!(|_| 0);

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let sampled = self.choices.sample(self.table.rows().len());
        let in_flight = |index: &usize| self.table.rows().get(*index).map(|(_, count)| *count);
        let index = sampled.into_iter().min_by_key(in_flight);
        Ok(self.table.start_pick(index))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        self.table.finish_picks(ended);
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let body = self.choices.body();
        Ok(Snapshot { schema: STATE_SCHEMA, applied: self.applied, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(config: &str, in_flight: &[i64]) -> LeastConnections {
        let config = Config::parse(config.as_bytes(), &["choices"]).unwrap();
        let mut policy = LeastConnections::open(&config, 3, None).unwrap();
        let slots: Vec<Slot> = (0..).take(in_flight.len()).collect();
        policy.replace(1, &slots, in_flight).unwrap();
        policy
    }

    fn shares(policy: &mut LeastConnections, picks: u32) -> Vec<usize> {
        let mut picked = Vec::new();
        policy.pick_batch(0, picks, &mut picked).unwrap();
        let times = |slot: &Slot| picked.iter().filter(|one| *one == slot).count();
        (0..).take(policy.table.rows().len()).map(|slot| times(&slot)).collect()
    }

    #[test]
    fn two_choices_balance_better_than_one() {
        let spread = |config| {
            let shares = shares(&mut pool(config, &[0; 100]), 10_000);
            shares.iter().max().unwrap() - shares.iter().min().unwrap()
        };
        assert!(spread(r#"{"choices": 1}"#) > 30);
        assert!(spread("") <= 8);
    }

    #[test]
    fn busiest_slot_is_skipped_until_others_catch_up() {
        let mut policy = pool("", &[30, 0, 0, 0]);
        assert_eq!(shares(&mut policy, 60)[0], 0);
        assert!(shares(&mut policy, 200)[0] > 0);
    }

    #[test]
    fn idle_pool_is_shared_evenly() {
        for slots in [2, 10] {
            let mut policy = pool("", &vec![0; slots]);
            let mut times = vec![0_usize; slots];
            for key in 0..10_000 {
                let slot = policy.pick(key, 1).unwrap().unwrap();
                times[usize::try_from(slot).unwrap()] += 1;
                let outcome = crate::balancer::Outcome::Ok;
                policy.observe(&[Observation::new(slot, 5, outcome)]).unwrap();
            }
            let even = 10_000 / slots;
            assert!(times.iter().all(|count| count.abs_diff(even) < 150), "{times:?}");
        }
    }

    #[test]
    fn successor_restores_rng() {
        let mut first = pool("", &[0; 50]);
        shares(&mut first, 77);
        let saved = first.save().unwrap();
        let mut second = LeastConnections::open(&Config::default(), 99, Some(&saved)).unwrap();
        let slots: Vec<Slot> = (0..50).collect();
        for policy in [&mut first, &mut second] {
            policy.replace(2, &slots, &[4; 50]).unwrap();
        }
        assert_eq!(shares(&mut first, 200), shares(&mut second, 200));
        let broken = Snapshot { body: vec![0; 7], ..saved };
        let rejected = LeastConnections::open(&Config::default(), 0, Some(&broken)).err();
        assert!(matches!(rejected, Some(Fault::Invalid(_))), "{rejected:?}");
    }
}
