//! Tests of version changes in a pool, and of the outcomes that each version observes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation};

use super::*;
use crate::policy_loader::PolicySource as _;
use crate::test_policies::TestSource;
use crate::versions::SecondaryVersion;

fn policy(name: &str, epoch: u64) -> PolicyRef {
    PolicyRef { name: name.to_owned(), epoch: PolicyEpoch(epoch), ..PolicyRef::default() }
}

fn open(policy: &PolicyRef, saved: Option<&Snapshot>) -> Box<dyn GuardedPolicy> {
    TestSource.open(policy, 7, saved)
}

fn pool(versions: &Versions, agents: u64) -> Pool {
    let mut pool = Pool::new(versions, 1, open);
    pool.set((1..=agents).map(Candidate::plain).collect());
    pool
}

fn with_secondary(active: PolicyRef, policy: PolicyRef, share_ppm: u32) -> Versions {
    Versions { active, secondary: Some(SecondaryVersion { policy, share: 0..share_ppm }) }
}

fn route_one(pool: &mut Pool, key: Option<u64>) -> (u64, u64) {
    let choice = pool.choose(key, 0).expect("non-empty pool");
    pool.close(choice.decided, 100, Outcome::Ok);
    (choice.candidate.agent.0, choice.epoch.0)
}

#[test]
fn successor_restores_predecessor_state() {
    let mut pool = pool(&policy("round-robin", 1).into(), 5);
    assert_eq!([route_one(&mut pool, None), route_one(&mut pool, None)], [(1, 1), (2, 1)]);
    let newer = PolicyRef { config: b"{}".to_vec(), ..policy("round-robin", 2) };
    pool.set_versions(&newer.clone().into(), open);
    assert_eq!(route_one(&mut pool, None), (3, 2), "the state was restored");
    pool.set_versions(&policy("peak-ewma", 3).into(), open);
    assert_eq!(route_one(&mut pool, None).1, 3, "incompatible state is ignored");
}

#[test]
fn canary_decides_its_share_and_both_versions_learn() {
    let (old, new) = (policy("round-robin", 1), policy("lowest-in-flight", 2));
    let mut pool = pool(&with_secondary(old.clone(), new.clone(), 500_000), 4);
    let epochs: Vec<u64> = (0..1000).map(|key| route_one(&mut pool, Some(key)).1).collect();
    let tried = epochs.iter().filter(|epoch| **epoch == 2).count();
    assert!(tried.abs_diff(500) < 60, "{tried}");
    assert!((0..100).all(|_| route_one(&mut pool, None).1 == 1), "the canary needs a key");
    assert!((1..=4).all(|agent| pool.in_flight(AgentId(agent)) == 0), "each is counted once");
    // Promotion keeps the same instance, and the previous version stays warm.
    let [before, instance] = [pool.versions[0].id, pool.versions[1].id];
    pool.set_versions(&with_secondary(new.clone(), old.clone(), 0), open);
    assert_eq!((pool.versions[0].id, pool.versions.len()), (instance, 2));
    pool.set_versions(&PolicyRef { epoch: PolicyEpoch(3), ..old }.into(), open);
    let active = (pool.versions[0].id, route_one(&mut pool, Some(1)).1);
    assert_eq!(active, (before, 3), "rollback reuses it");
}

#[test]
fn equal_in_flight_policies_agree() {
    let mut pool =
        pool(&with_secondary(policy("lowest-in-flight", 1), policy("lowest-in-flight", 2), 0), 3);
    for _call in 0..9 {
        let choice = pool.choose(Some(1), 0).expect("non-empty pool");
        assert!(choice.shadow.is_some_and(|shadow| shadow.same), "{choice:?}");
    }
}

#[test]
fn choice_can_be_closed_after_version_change() {
    let mut pool = pool(&policy("round-robin", 1).into(), 2);
    let choice = pool.choose(None, 0).expect("non-empty pool");
    pool.set_versions(&policy("lowest-in-flight", 2).into(), open);
    assert_eq!(pool.in_flight(choice.candidate.agent), 1);
    pool.close(choice.decided, 100, Outcome::Ok);
    assert_eq!(pool.in_flight(choice.candidate.agent), 0);
}

/// A policy whose state is its count of open picks per slot.
struct Counting {
    descriptor: Descriptor,
    slots: Vec<Slot>,
    open: BTreeMap<Slot, u32>,
    goes_on: bool,
    /// Open picks summed over all instances, for the test to read.
    open_picks: Arc<AtomicI64>,
}

const COUNTS: u32 = 0x5445_0001;

impl Counting {
    fn open(open_picks: &Arc<AtomicI64>, policy: &PolicyRef, saved: Option<&Snapshot>) -> Self {
        let descriptor = Descriptor {
            name: policy.name.clone(),
            state_schema: COUNTS,
            reads_schemas: vec![COUNTS],
            features: Vec::new(),
            batch_max: 8,
        };
        // The "forgetful" policy ignores saved state.
        let saved = saved.filter(|saved| saved.schema == COUNTS && policy.name != "forgetful");
        let counts = saved.iter().flat_map(|saved| saved.body.chunks_exact(2));
        let open: BTreeMap<Slot, u32> =
            counts.map(|pair| (Slot::from(pair[0]), u32::from(pair[1]))).collect();
        open_picks.fetch_add(open.values().copied().map(i64::from).sum(), Ordering::Relaxed);
        let (goes_on, open_picks) = (saved.is_some(), Arc::clone(open_picks));
        Self { descriptor, slots: Vec::new(), open, goes_on, open_picks }
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        let open: i64 = self.open.values().copied().map(i64::from).sum();
        self.open_picks.fetch_sub(open, Ordering::Relaxed);
    }
}

impl Balancer for Counting {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], _columns: &[i64]) -> Result<(), Fault> {
        self.slots = slots.to_vec();
        Ok(())
    }

    fn patch(&mut self, _: Feature, _: &[Slot], _: &[i64]) -> Result<(), Fault> {
        Ok(())
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let fewest = |slot: &&Slot| self.open.get(slot).copied().unwrap_or(0);
        let Some(slot) = self.slots.iter().min_by_key(fewest).copied() else { return Ok(None) };
        *self.open.entry(slot).or_default() += 1;
        self.open_picks.fetch_add(1, Ordering::Relaxed);
        Ok(Some(slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        for end in ended {
            let open = self.open.get_mut(&end.slot).filter(|open| **open > 0);
            *open.expect("the pick is known and open") -= 1;
            self.open_picks.fetch_sub(1, Ordering::Relaxed);
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let byte = |number: u32| u8::try_from(number).expect("fits");
        let body = self.open.iter().flat_map(|(slot, open)| [byte(*slot), byte(*open)]).collect();
        Ok(Snapshot { schema: COUNTS, applied: 0, body })
    }
}

impl GuardedPolicy for Counting {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }
    fn fell_back(&self) -> bool {
        false
    }
    fn restored_state(&self) -> bool {
        self.goes_on
    }
}

#[test]
fn each_version_observes_known_choices_once() {
    let open_picks = Arc::new(AtomicI64::new(0));
    let open = |policy: &PolicyRef, saved: Option<&Snapshot>| -> Box<dyn GuardedPolicy> {
        Box::new(Counting::open(&open_picks, policy, saved))
    };
    let [a, b, c] = ["a", "b", "c"].map(|name| policy(name, 1));
    let rollouts: [Versions; 11] = [
        a.clone().into(),
        // A canary, its promotion and its soak.
        with_secondary(a.clone(), b.clone(), 300_000),
        with_secondary(b.clone(), a.clone(), 0),
        b.clone().into(),
        // A direct activation that is rolled back.
        with_secondary(c.clone(), b.clone(), 0),
        b.clone().into(),
        // A canary that is rolled back by command, then a policy with incompatible state.
        with_secondary(b.clone(), c, 500_000),
        b.clone().into(),
        a.clone().into(),
        policy("forgetful", 9).into(),
        a.into(),
    ];
    let mut rng = quorate_types::rng::Rng::new(5);
    let mut pool = Pool::new(&rollouts[0], 3, open);
    pool.set((1..=5).map(Candidate::plain).collect());
    let mut running = Vec::new();
    for versions in rollouts.iter().cycle().take(10 * rollouts.len()) {
        if !running.is_empty() && rng.below(2) == 0 {
            pool.park();
            running.drain(..5).for_each(|decided| pool.close(decided, 100, Outcome::Ok));
        }
        pool.set_versions(versions, open);
        pool.resume(open);
        for key in 0..60 {
            running.push(pool.choose(Some(key), 0).expect("non-empty pool").decided);
            if running.len() > 40 {
                let at = usize::try_from(rng.below(40)).expect("fits");
                pool.close(running.swap_remove(at), 100, Outcome::Ok);
            }
        }
    }
    assert!(open_picks.load(Ordering::Relaxed) >= 40, "picks stayed in flight");
    running.into_iter().for_each(|decided| pool.close(decided, 100, Outcome::Ok));
    pool.versions.iter_mut().for_each(|version| _ = version.router.save());
    assert_eq!(open_picks.load(Ordering::Relaxed), 0, "every pick was observed");
}

#[test]
fn restored_pool_closes_open_choices_as_unused() {
    let open_picks = Arc::new(AtomicI64::new(0));
    let open = |policy: &PolicyRef, saved: Option<&Snapshot>| -> Box<dyn GuardedPolicy> {
        Box::new(Counting::open(&open_picks, policy, saved))
    };
    let versions = policy("a", 1).into();
    let mut pool = Pool::new(&versions, 3, open);
    pool.set((1..=5).map(Candidate::plain).collect());
    let running: Vec<ChoiceToken> =
        (0..10).map(|_| pool.choose(None, 0).expect("non-empty pool").decided).collect();
    let (ended, open_still) = running.split_at(4);
    ended.iter().for_each(|decided| pool.close(*decided, 100, Outcome::Ok));
    let saved = pool.save_state(open_still.iter().copied()).expect("saved");
    let agents = (3..=7).map(Candidate::plain).collect();
    let mut next = Pool::restore(&versions, 3, open, &saved, agents);
    drop(pool);
    next.versions.iter_mut().for_each(|version| _ = version.router.save());
    assert_eq!(open_picks.load(Ordering::Relaxed), 0);
    let slot_of = |pool: &Pool, agent| pool.table.slot_of(AgentId(agent));
    let assignments = [3, 4, 5, 6].map(|agent| slot_of(&next, agent));
    assert_eq!(assignments, [2, 3, 4, 5].map(Some), "known agents keep their slots");
}
