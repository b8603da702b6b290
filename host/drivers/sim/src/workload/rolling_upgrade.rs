//! A rolling upgrade: replaces older binaries one node at a time during a run, and raises the
//! feature level once all nodes support it.
//!
//! Until then both versions must write what the older one can read, and must reach the same state,
//! which the usual checkers verify.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_ledger::FEATURE_LEVEL_KNOWN;
use quorate_raft::Profile;
use quorate_types::member::{MemberRequest, NewLevel};
use quorate_types::rng::Rng;
use quorate_types::{NodeId, Reply, Request};

use crate::fleet::Cluster;
use crate::knobs::{Knobs, Plan};
use crate::law::{Law, Violation};
use crate::node::SimNode;
use crate::run::simulate;
use crate::runtime::{SimRuntime, elapsed};
use crate::stage::Fixture;
use crate::workload::{self, Api};
use crate::world::{World, locked};

/// Raising the level queries every member and then commits an entry.
const TIMEOUT_MS: u64 = 12_000;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A node that has not shut down within this time is powered off.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const STOP_STEP: Duration = Duration::from_millis(10);

pub(crate) struct RollingUpgrade {
    api: Api,
    cluster: Cluster,
    rng: Rng,
}

impl RollingUpgrade {
    pub(crate) fn new(api: Api, cluster: Cluster, rng: Rng) -> Self {
        Self { api, cluster, rng }
    }

    /// Runs until every node has the newest binary and the feature level is raised.
    pub(crate) async fn roll_out(mut self) {
        while let Some(node) = self.any_older() {
            if !self.api.is_over() {
                self.sleep_ms(500, 9_500).await;
            }
            self.upgrade(node).await;
            // Usually too early: the request is rejected, or raises the level as far as all
            // support.
            if self.rng.chance(400_000) {
                self.raise().await;
            }
        }
        while level(&self.cluster) < FEATURE_LEVEL_KNOWN {
            self.raise().await;
            SimRuntime::sleep(RETRY_DELAY).await;
        }
    }

    fn any_older(&mut self) -> Option<NodeId> {
        let older = self.cluster.ids_where(SimNode::is_older);
        let drawn = self.rng.below(u64::try_from(older.len()).unwrap_or(0).max(1));
        older.into_iter().nth(usize::try_from(drawn).unwrap_or(0))
    }

    /// Stops a node, usually gracefully, and starts the newest binary on its data.
    async fn upgrade(&mut self, id: NodeId) {
        let world = self.api.world();
        world.fault(&format!("{id} is upgraded"), 0);
        if self.rng.chance(700_000)
            && let Some(has_stopped) = self.cluster.on(id, SimNode::terminate)
        {
            let killed_at = elapsed() + STOP_TIMEOUT;
            while !has_stopped() && elapsed() < killed_at {
                SimRuntime::sleep(STOP_STEP).await;
            }
        }
        world.set_stable(BTreeSet::new());
        self.cluster.on(id, |node| {
            node.crash();
            node.set_binary(None);
        });
        self.sleep_ms(5, 300).await;
        self.cluster.on(id, |node| {
            // Meanwhile the fault injector may have restarted the node or corrupted its disk.
            if !node.is_running() && !node.is_unrecoverable() {
                node.boot();
            }
        });
    }

    async fn raise(&mut self) {
        let level = MemberRequest::Level(NewLevel { to: None });
        let request = Request::Membership(level);
        let pending =
            self.api.request_with_timeout(&mut self.rng, "raise the level", request, TIMEOUT_MS);
        let result = match pending.await {
            Some(Ok(Reply::Done)) => "done".to_owned(),
            Some(Err(error)) => error.to_string(),
            Some(Ok(_)) | None => "no answer".to_owned(),
        };
        self.api.world().annotate(|| format!("request to raise the feature level: {result}"));
    }

    async fn sleep_ms(&mut self, least: u64, spread: u64) {
        SimRuntime::sleep(Duration::from_millis(least + self.rng.below(spread))).await;
    }
}

/// The highest feature level that any node has applied.
fn level(cluster: &Cluster) -> u32 {
    let handles = cluster.handles().into_iter().filter_map(|(_, handle)| handle);
    handles.map(|handle| handle.views().system().feature_level()).max().unwrap_or(0)
}

/// The final check: the feature level must be the newest, unless a member is lost, because a lost
/// member's version is unknown.
pub(crate) fn check_final(world: &World, cluster: &Cluster) {
    let lost = cluster.ids_where(|node| !node.is_healthy());
    let agreed = level(cluster);
    if lost.is_empty() && agreed < FEATURE_LEVEL_KNOWN {
        let message = format!("all nodes were upgraded, but the feature level is still {agreed}");
        world.report(Law::Liveness, message);
    }
}

/// The results of a rolling upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeReport {
    /// The cluster's feature level before the first upgrade and after the last.
    pub levels: [u32; 2],
    /// The number of task submissions acknowledged.
    pub acks: u64,
    /// The violations found.
    // RENAME: violations
    pub complaints: Vec<Violation>,
}

/// Upgrades three nodes under load. `known` is each node's initial feature level (`None`: newest).
// RENAME: run_rolling_upgrade
pub fn play_updates(known: [Option<u32>; 3]) -> UpgradeReport {
    let levels = Arc::new(Mutex::new([0; 2]));
    let found = Arc::clone(&levels);
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let (outcome, _lines) = simulate(1, &plan, false, move |world| run(world, known, found));
    let levels = *locked(&levels);
    UpgradeReport { levels, acks: outcome.tally.acks, complaints: outcome.complaints }
}

async fn run(world: World, known: [Option<u32>; 3], levels: Arc<Mutex<[u32; 2]>>) {
    let mut rng = Rng::new(1);
    let knobs = Knobs::calm(Profile::Default);
    let mut fixture = Fixture::start(world, &mut rng, &known, knobs).await;
    let api = fixture.api(Duration::from_secs(30));
    workload::start(&api, &mut rng, 10, Profile::Default);
    SimRuntime::sleep(Duration::from_secs(5)).await;
    locked(&levels)[0] = level(&fixture.cluster);
    let updates = RollingUpgrade::new(api, fixture.cluster.clone(), rng.fork());
    if SimRuntime::timeout(Duration::from_secs(60), updates.roll_out()).await.is_ok() {
        locked(&levels)[1] = level(&fixture.cluster);
    }
    // Check that all nodes can read entries written at the new level.
    SimRuntime::sleep(Duration::from_secs(5)).await;
    fixture.end();
}
