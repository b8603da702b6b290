//! A rolling upgrade: replaces older binaries one node at a time during a run, and raises the
//! feature level once all nodes support it.
//!
//! Until then both versions must write what the older one can read, and must reach the same state,
//! which the usual checkers verify.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_ledger::FEATURE_LEVEL_SUPPORTED;
use quorate_types::member::{MemberRequest, NewLevel};
use quorate_types::rng::Rng;
use quorate_types::{NodeId, Reply, Request};

use crate::cluster::Cluster;
use crate::cluster::node::SimNode;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed};
use crate::workload::Api;
use crate::world::World;

/// Raising the level queries every member and then commits an entry.
const TIMEOUT_MS: u64 = 12_000;
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A node that has not shut down within this time is powered off.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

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
        await_creation(&self.cluster).await;
        while let Some(node) = self.any_older() {
            if !self.api.is_over() {
                self.sleep_ms(500, 9_500).await;
            }
            self.upgrade(node).await;
            // Usually too early: the request fails, or raises the level as far as all support.
            if self.rng.bernoulli(400_000) {
                self.raise().await;
            }
        }
        while level(&self.cluster) < FEATURE_LEVEL_SUPPORTED {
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
        if self.rng.bernoulli(700_000)
            && let Some(has_stopped) = self.cluster.on(id, SimNode::terminate)
        {
            let killed_at = elapsed() + STOP_TIMEOUT;
            while !has_stopped() && elapsed() < killed_at {
                SimRuntime::sleep(POLL_INTERVAL).await;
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

/// Waits until the cluster has its first level. A fault before that could hide the older binaries
/// from the leader, which would then choose a level that they lack.
pub(crate) async fn await_creation(cluster: &Cluster) {
    let give_up_at = elapsed() + CREATION_TIMEOUT;
    while level(cluster) < FEATURE_LEVEL_SUPPORTED - 1 && elapsed() < give_up_at {
        SimRuntime::sleep(POLL_INTERVAL).await;
    }
}

/// The highest feature level that any node has applied.
pub(crate) fn level(cluster: &Cluster) -> u32 {
    let handles = cluster.handles().into_iter().filter_map(|(_, handle)| handle);
    handles.map(|handle| handle.views().system().feature_level()).max().unwrap_or(0)
}

/// Checks that the feature level is the newest, unless a member of unknown version is lost.
pub(crate) fn check_final(world: &World, cluster: &Cluster) {
    let lost = cluster.ids_where(|node| !node.is_healthy());
    let agreed = level(cluster);
    if lost.is_empty() && agreed < FEATURE_LEVEL_SUPPORTED {
        let message = format!("all nodes were upgraded, but the feature level is still {agreed}");
        world.report(Invariant::Liveness, message);
    }
}
