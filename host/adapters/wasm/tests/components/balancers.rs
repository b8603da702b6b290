//! The choices of the built-in balancers that only weigh load, made by their components.

mod bandit;
mod learning;
mod least_connections;
mod least_used;
mod load_aware;
mod prequal;
mod q_learning;
mod simulated;
mod softmax;
mod unbatched;
mod weighted;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use quorate_policy::{Balancer, Fault, Feature, Observation, Outcome, Slot, Snapshot};
use quorate_wasm::{
    ComponentBalancer, OpenError, PolicyComponent, PolicyHost, PolicyLimits, builtin,
};

static HOST: LazyLock<PolicyHost> =
    LazyLock::new(|| PolicyHost::new(PolicyLimits::simulated(), crate::shared_cache()).unwrap());

fn component(name: &'static str) -> Arc<PolicyComponent> {
    static ADMITTED: Mutex<BTreeMap<&str, Arc<PolicyComponent>>> = Mutex::new(BTreeMap::new());
    let admit = || HOST.admit(builtin::find(name).unwrap().bytes).unwrap();
    Arc::clone(ADMITTED.lock().entry(name).or_insert_with(admit))
}

fn open(name: &'static str, config: &str, seed: u64) -> ComponentBalancer {
    component(name).open(config.as_bytes(), seed).unwrap()
}

fn restore(name: &'static str, seed: u64, prior: &Snapshot) -> Result<ComponentBalancer, Fault> {
    component(name).restore(b"", seed, prior).map_err(|error| match error {
        OpenError::Open(fault) => fault,
        OpenError::Instantiate(_) | OpenError::SnapshotTooLarge { .. } => panic!("{error}"),
    })
}

fn picks(policy: &mut ComponentBalancer, count: u32) -> Vec<Slot> {
    let mut picked = Vec::new();
    policy.pick_batch(0, count, &mut picked).unwrap();
    picked
}

/// Makes `count` picks, and returns how many went to each of the first `slots` slots.
fn shares(policy: &mut ComponentBalancer, slots: Slot, count: u32) -> Vec<usize> {
    let picked = picks(policy, count);
    (0..slots).map(|slot| picked.iter().filter(|one| **one == slot).count()).collect()
}
