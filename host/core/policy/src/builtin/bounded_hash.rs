//! Consistent hashing with bounded loads, specified in `plugins/bounded-hash/README.md`. The
//! component walks a sorted ring. This implementation computes each slot's distance from the key to
//! its next point, and picks the nearest slot that is below the load bound.

use quorate_types::rng::Rng;

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::config::Config;
use crate::endpoint_table::{EndpointTable, Row, add_applied, descriptor, invalid, wrong_length};

/// The schema of the saved state, which is empty: "BH", version 1.
pub const STATE_SCHEMA: u32 = 0x4248_0001;

const ARCS: u64 = 150;
const LOAD_FACTOR_DEFAULT: u64 = 125;
const LOAD_FACTOR_MIN: u64 = 100;
const LOAD_FACTOR_MAX: u64 = 10_000;
const IN_FLIGHT_MAX: u64 = 65_535;

#[derive(Clone, Copy, Debug, Default)]
struct Endpoint {
    in_flight: u64,
    id: u64,
}

impl Row for Endpoint {
    fn set(&mut self, feature: Feature, value: i64) {
        if feature == Feature::Id {
            self.id = value.cast_unsigned();
        } else if feature == Feature::InFlight {
            self.in_flight = u64::try_from(value).unwrap_or(0).min(IN_FLIGHT_MAX);
        }
    }
}

fn hash(number: u64) -> u64 {
    Rng::new(number).next_u64()
}

#[derive(Clone, Copy, Debug)]
struct Position {
    arc: u64,
    offset: u64,
}

impl Position {
    fn of_key(key: u64) -> Self {
        let hash = hash(key);
        Self { arc: ((hash >> 32) * ARCS) >> 32, offset: hash & 0xffff_ffff }
    }

    /// Returns the distance in arcs to the endpoint's next point, and the point's offset in its arc.
    fn next_point(self, id: u64) -> (u64, u64) {
        let point = |arc: u64| hash((arc << 32) ^ id) >> 32;
        let here = point(self.arc);
        if here >= self.offset { (0, here) } else { (1, point((self.arc + 1) % ARCS)) }
    }
}

/// Maps each key to one slot, as long as that slot is below the load bound.
#[derive(Debug)]
pub struct BoundedHash {
    descriptor: Descriptor,
    table: EndpointTable<Endpoint>,
    load_factor: u64,
    applied: u64,
}

impl BoundedHash {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &Config, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let load_factor = config.number("load-factor", LOAD_FACTOR_DEFAULT, LOAD_FACTOR_MAX)?;
        if load_factor < LOAD_FACTOR_MIN {
            return Err(invalid("`load-factor` must be at least 100 percent"));
        }
        if prior.is_some_and(|prior| !prior.body.is_empty()) {
            return Err(wrong_length());
        }
        // Batching is disabled, because each pick has its own key.
        let descriptor =
            descriptor("bounded-hash", STATE_SCHEMA, &[Feature::InFlight, Feature::Id]);
        let descriptor = Descriptor { batch_max: 1, ..descriptor };
        let applied = prior.map_or(0, |prior| prior.applied);
        Ok(Self { descriptor, table: EndpointTable::default(), load_factor, applied })
    }

    /// The in-flight limit per slot, counting the next pick. `slots` must not be zero.
    fn load_bound(&self, slots: u64) -> u64 {
        let total: u64 = self.table.rows().iter().map(|(_, row)| row.in_flight).sum();
        (self.load_factor * (total + 1)).div_ceil(100 * slots)
    }
}

impl Balancer for BoundedHash {
    delegate_to_table!(|_| Endpoint::default());

    fn pick(&mut self, key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let rows = self.table.rows();
        if rows.is_empty() {
            return Ok(None);
        }
        let load_bound = self.load_bound(u64::try_from(rows.len()).unwrap_or(u64::MAX));
        let position = Position::of_key(key);
        let below_bound = rows.iter().filter(|(_, row)| row.in_flight < load_bound);
        let nearest = below_bound.min_by_key(|(_, row)| position.next_point(row.id));
        let Some((slot, _)) = nearest.copied() else { return Ok(None) };
        if let Some(row) = self.table.get_mut(slot) {
            row.in_flight = (row.in_flight + 1).min(IN_FLIGHT_MAX);
        }
        Ok(Some(slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        for end in ended {
            if let Some(row) = self.table.get_mut(end.slot) {
                row.in_flight = row.in_flight.saturating_sub(1);
            }
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Ok(Snapshot { schema: STATE_SCHEMA, applied: self.applied, body: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancer::Outcome;

    fn pool(slots: &[Slot]) -> BoundedHash {
        let mut policy = BoundedHash::open(&Config::default(), None).unwrap();
        policy.replace(1, slots, &idle(slots)).unwrap();
        policy
    }

    /// The columns of idle endpoints whose ids equal their slots.
    fn idle(slots: &[Slot]) -> Vec<i64> {
        slots.iter().map(|_slot| 0).chain(slots.iter().copied().map(i64::from)).collect()
    }

    #[test]
    fn key_follows_the_id_and_not_the_slot() {
        let before = homes(&mut pool(&[0, 1, 2]), 100);
        let mut other = pool(&[]);
        other.replace(2, &[7, 8, 9], &[0, 0, 0, 2, 1, 0]).unwrap();
        let ids: Vec<Slot> = homes(&mut other, 100).iter().map(|slot| 9 - slot).collect();
        assert_eq!(ids, before);
    }

    /// Returns each key's slot in an idle pool.
    fn homes(policy: &mut BoundedHash, keys: u64) -> Vec<Slot> {
        let mut home = |key| {
            let slot = policy.pick(key, 1).unwrap().unwrap();
            let ended = Observation::new(slot, 0, Outcome::Ok);
            policy.observe(&[ended]).unwrap();
            slot
        };
        (0..keys).map(&mut home).collect()
    }

    #[test]
    fn keys_are_stable_and_spread() {
        let mut policy = pool(&[0, 1, 2, 3, 4, 5, 6, 7]);
        let before = homes(&mut policy, 8_000);
        assert_eq!(homes(&mut policy, 8_000), before);
        for slot in 0..8 {
            let share = before.iter().filter(|home| **home == slot).count();
            assert!((750..1_250).contains(&share), "{slot} has {share} of 8,000");
        }
    }

    #[test]
    fn removing_slot_moves_only_its_keys() {
        let mut policy = pool(&[0, 1, 2, 3, 4, 5, 6, 7]);
        let before = homes(&mut policy, 4_000);
        policy.replace(2, &[0, 1, 2, 4, 5, 6, 7], &idle(&[0, 1, 2, 4, 5, 6, 7])).unwrap();
        let without = homes(&mut policy, 4_000);
        let mut heirs = [0; 8];
        for (old, new) in before.iter().zip(&without) {
            if *old == 3 {
                heirs[usize::try_from(*new).unwrap()] += 1;
            } else {
                assert_eq!(old, new);
            }
        }
        assert!(heirs.iter().filter(|keys| **keys > 20).count() == 7, "all inherit: {heirs:?}");
        policy.replace(3, &[0, 1, 2, 3, 4, 5, 6, 7], &idle(&[0, 1, 2, 3, 4, 5, 6, 7])).unwrap();
        assert_eq!(homes(&mut policy, 4_000), before);
    }

    #[test]
    fn hot_key_overflows_at_load_bound() {
        let mut policy = pool(&[0, 1, 2, 3]);
        policy.patch(Feature::InFlight, &[0, 1, 2, 3], &[10; 4]).unwrap();
        let mut held = [10_u64; 4];
        let mut order = Vec::new();
        for picked in 1..=100 {
            let slot = policy.pick(77, 1).unwrap().unwrap();
            held[usize::try_from(slot).unwrap()] += 1;
            order.push(slot);
            let bound = (125 * (40_u64 + picked)).div_ceil(400);
            assert!(held.iter().all(|count| *count <= bound), "{held:?} above {bound}");
        }
        assert_eq!(order[..3], [order[0]; 3], "three picks fit the initial bound");
        assert!(order.iter().any(|slot| *slot != order[0]));
    }

    #[test]
    fn some_slot_is_always_below_bound() {
        let config = Config::parse(br#"{"load-factor": 100}"#, &["load-factor"]).unwrap();
        let mut policy = BoundedHash::open(&config, None).unwrap();
        policy.replace(1, &[0, 1, 2], &[i64::MAX, i64::MAX, 5, 0, 1, 2]).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(2)));
        policy.patch(Feature::InFlight, &[2], &[i64::MAX]).unwrap();
        assert!(matches!(policy.pick(0, 1), Ok(Some(0..=2))), "all are full alike");
        let below = Config::parse(br#"{"load-factor": 99}"#, &["load-factor"]).unwrap();
        assert!(matches!(BoundedHash::open(&below, None), Err(Fault::Invalid(_))));
    }
}
