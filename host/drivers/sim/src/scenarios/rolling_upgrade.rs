//! A rolling upgrade of three nodes under load, without other faults.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use parking_lot::Mutex;
use quorate_raft::Profile;
use quorate_types::rng::Rng;

use super::Fixture;
use crate::config::{Knobs, Plan};
use crate::invariant::Violation;
use crate::runner::simulate;
use crate::runtime::SimRuntime;
use crate::workload;
use crate::workload::rolling_upgrade::{RollingUpgrade, level};
use crate::world::World;

/// The results of a rolling upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeReport {
    /// The cluster's feature level before the first upgrade and after the last.
    pub levels: [u32; 2],
    /// The number of task submissions acknowledged.
    pub acks: u64,
    /// The violations found.
    pub violations: Vec<Violation>,
}

/// Upgrades three nodes under load. `known` is each node's initial feature level (`None`: newest).
pub fn run_rolling_upgrade(known: [Option<u32>; 3]) -> UpgradeReport {
    let levels = Arc::new(Mutex::new([0; 2]));
    let found = Arc::clone(&levels);
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let (outcome, _lines) = simulate(1, &plan, false, move |world| run(world, known, found));
    let levels = *levels.lock();
    UpgradeReport { levels, acks: outcome.stats.acks, violations: outcome.violations }
}

async fn run(world: World, known: [Option<u32>; 3], levels: Arc<Mutex<[u32; 2]>>) {
    let mut rng = Rng::new(1);
    let knobs = Knobs::calm(Profile::Default);
    let mut fixture = Fixture::start(world, &mut rng, &known, knobs).await;
    let api = fixture.api(Duration::from_secs(30));
    workload::start(&api, &mut rng, 10, Profile::Default);
    SimRuntime::sleep(Duration::from_secs(5)).await;
    levels.lock()[0] = level(&fixture.cluster);
    let upgrade = RollingUpgrade::new(api, fixture.cluster.clone(), rng.fork());
    if SimRuntime::timeout(Duration::from_secs(60), upgrade.roll_out()).await.is_ok() {
        levels.lock()[1] = level(&fixture.cluster);
    }
    // Check that all nodes can read entries written at the new level.
    SimRuntime::sleep(Duration::from_secs(5)).await;
    fixture.end();
}
