//! Tests that the built-in components work within the production limits.

use std::time::Duration;

use quorate_policy::{Balancer, Observation, Outcome, Slot};
use quorate_wasm::builtin::{World, all, find};
use quorate_wasm::limits::FUNCTION_BYTES_MAX;
use quorate_wasm::{
    AgentHost, AgentLimits, CompileCache, ComponentBalancer, ComponentInfo, Grants,
    GuardedBalancer, PolicyHost, PolicyLimits,
};

fn host() -> PolicyHost {
    PolicyHost::new(PolicyLimits::simulated(), crate::shared_cache()).unwrap()
}

fn open(host: &PolicyHost, name: &str) -> ComponentBalancer {
    host.admit(find(name).unwrap().bytes).unwrap().open(b"", 7).unwrap()
}

fn fill(policy: &mut dyn Balancer, count: u32) {
    let slots: Vec<Slot> = (0..count).map(|slot| slot * 3).collect();
    let values = i64::from(count) * i64::try_from(policy.describe().features.len()).unwrap();
    let columns: Vec<i64> = (0..values).map(|value| value * 7919 % 101).collect();
    policy.replace(1, &slots, &columns).unwrap();
}

fn balancers() -> impl Iterator<Item = &'static str> {
    all().iter().filter(|one| one.world == World::Balancer).map(|one| one.name)
}

#[test]
fn builtins_are_admitted_with_headroom() {
    let agents = AgentHost::new(AgentLimits::hot(), crate::shared_cache()).unwrap();
    let policies = PolicyHost::new(PolicyLimits::hot(), crate::shared_cache()).unwrap();
    for one in all() {
        let outline = ComponentInfo::read(one.bytes).unwrap();
        assert!(outline.compile_cost() * 16 < PolicyLimits::hot().shape.compile_cost_max);
        let largest = outline.largest_body();
        assert!(
            largest * 4 <= FUNCTION_BYTES_MAX,
            "{}: a body of {largest} bytes; the cap is to be several times what real tools make",
            one.name
        );
        let name = match one.world {
            World::Balancer => policies.admit(one.bytes).unwrap().descriptor().name.clone(),
            World::Agent => agents.admit(one.bytes, Grants::ALL).unwrap().descriptor().name.clone(),
            World::Failure => policies.admit_failure(one.bytes).unwrap().descriptor().name.clone(),
        };
        assert_eq!(name, one.name);
    }
}

#[test]
fn fuel_is_deterministic_and_below_half_of_budget() {
    let limits = PolicyLimits::simulated();
    for name in balancers() {
        let mut used = Vec::new();
        for _run in 0..2 {
            let mut policy = open(&host(), name);
            fill(&mut policy, 100);
            for key in 0..50 {
                assert!(policy.pick(key, 1).unwrap().is_some());
                used.push(policy.fuel_used());
            }
        }
        let (first, second) = used.split_at(50);
        assert_eq!(first, second, "{name}");
        let budget = limits.pick_fuel + 100 * limits.slot_fuel;
        let most = used.iter().max().unwrap();
        assert!(most * 2 < budget, "{name} used {most} of {budget}");
    }
}

#[test]
fn budgets_hold_from_no_slots_to_ten_thousand() {
    for name in balancers() {
        for count in [0, 1, 60, 1_000, 10_000] {
            let mut policy = open(&host(), name);
            fill(&mut policy, count);
            assert_eq!(policy.pick(1, 1).unwrap().is_some(), count > 0, "{name} at {count}");
            let mut batch = Vec::new();
            policy.pick_batch(2, 256, &mut batch).unwrap();
            assert_eq!(batch.len(), if count > 0 { 256 } else { 0 }, "{name} at {count}");
            let ok = |slot: &u32| Observation::new(*slot, 900, Outcome::Ok);
            let ended: Vec<Observation> = batch.iter().map(ok).collect();
            policy.observe(&ended).unwrap();
            fill(&mut policy, count);
            // Q-learning's 99 states per slot exceed the snapshot limit in larger pools.
            let fits = name != "q-learning" || count <= 1_000;
            assert_eq!(policy.save().is_ok(), fits, "{name} at {count}");
        }
    }
}

#[test]
fn restored_instance_picks_like_original() {
    for name in balancers() {
        let host = host();
        let component = host.admit(find(name).unwrap().bytes).unwrap();
        let mut old = GuardedBalancer::open(component.clone(), b"", 7).unwrap();
        fill(&mut old, 40);
        for key in 0..100 {
            let slot = old.pick(key, 1).unwrap().unwrap();
            let ended = Observation::new(slot, 100 * key, Outcome::Ok);
            old.observe(&[ended]).unwrap();
        }
        let saved = old.save().unwrap();
        let mut new = GuardedBalancer::restore(component, b"", 7, &saved).unwrap();
        fill(&mut new, 40);
        fill(&mut old, 40);
        for key in 100..300 {
            assert_eq!(new.pick(key, 1), old.pick(key, 1), "{name} at {key}");
        }
        assert!(!new.last_was_fallback() && !old.last_was_fallback());
    }
}

#[test]
fn disk_cache_skips_compilation() {
    let directory = tempfile::tempdir().unwrap();
    let cache = || Some(CompileCache::open(&directory.path().join("compiled")).unwrap().into());
    let bytes = find("round-robin").unwrap().bytes;
    PolicyHost::new(PolicyLimits::simulated(), cache()).unwrap().admit(bytes).unwrap();

    // With a zero compile timeout, only a cache hit can succeed.
    let mut limits = PolicyLimits::simulated();
    limits.shape.compile_time_max = Duration::ZERO;
    let restarted = PolicyHost::new(limits.clone(), cache()).unwrap();
    let mut policy = restarted.admit(bytes).unwrap().open(b"", 1).unwrap();
    fill(&mut policy, 3);
    assert_eq!(policy.pick(0, 1), Ok(Some(0)));

    // A differently configured engine misses the cache.
    limits.net = PolicyLimits::hot().net;
    assert!(PolicyHost::new(limits, cache()).unwrap().admit(bytes).is_err());
}
