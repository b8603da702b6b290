//! Scripted scenarios, which draw no random faults, and the cluster fixture that they share.

pub(crate) mod back_pressure;
pub(crate) mod blobs;
pub(crate) mod failover;
pub(crate) mod growth;
pub(crate) mod initial_raise;
pub(crate) mod machines;
pub(crate) mod once_steps;
pub(crate) mod ordering;
pub(crate) mod partition;
pub(crate) mod paused_runs;
pub(crate) mod restarts;
pub(crate) mod rogue_worker;
pub(crate) mod rolling_upgrade;
mod scripted_worker;
mod steps;
pub(crate) mod task_keys;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::{Faults, NodeId};

use crate::chaos::FaultInjector;
use crate::cluster::Cluster;
use crate::cluster::node::{ClusterEnv, Handles, SimNode};
use crate::config::Knobs;
use crate::network::SimNetwork;
use crate::runtime::SimRuntime;
use crate::workload::Api;
use crate::world::World;

/// A cluster elects its first leader within this time.
const STARTUP: Duration = Duration::from_secs(3);

pub(crate) struct Fixture {
    pub(crate) env: ClusterEnv,
    pub(crate) cluster: Cluster,
    pub(crate) chaos: FaultInjector,
    pub(crate) nodes: usize,
}

impl Fixture {
    /// Starts one node per entry of `levels`: its highest feature level, or `None` for the newest.
    pub(crate) async fn start(
        world: World,
        rng: &mut Rng,
        levels: &[Option<u32>],
        knobs: Knobs,
    ) -> Self {
        Self::start_with(world, rng, levels, knobs, Faults::none()).await
    }

    /// Like `start`, with injected bugs.
    pub(crate) async fn start_with(
        world: World,
        rng: &mut Rng,
        levels: &[Option<u32>],
        knobs: Knobs,
        faults: Faults,
    ) -> Self {
        let fixture = Self::boot(world, rng, levels, knobs, faults);
        SimRuntime::sleep(STARTUP).await;
        fixture
    }

    /// Like `start_with`, but does not wait for the first leader.
    pub(crate) fn boot(
        world: World,
        rng: &mut Rng,
        levels: &[Option<u32>],
        knobs: Knobs,
        faults: Faults,
    ) -> Self {
        let network = SimNetwork::new(world.clone(), rng.next_u64(), &knobs);
        let voters: BTreeSet<NodeId> = (1..).map(NodeId).take(levels.len()).collect();
        let env = ClusterEnv {
            world,
            network,
            handles: Handles::default(),
            all_handles: Handles::default(),
            faults,
            knobs,
            initial_voters: voters.clone(),
        };
        let start_node = |(id, level): (NodeId, &Option<u32>)| {
            let mut node = SimNode::new(env.clone(), id, rng.fork());
            node.set_binary(*level);
            node.boot();
            node
        };
        let cluster = Cluster::new(voters.into_iter().zip(levels).map(start_node).collect());
        let chaos = FaultInjector::new(env.clone(), cluster.clone());
        Self { env, cluster, chaos, nodes: levels.len() }
    }

    pub(crate) fn api(&self, duration: Duration) -> Api {
        Api::new(self.env.world.clone(), Arc::clone(&self.env.handles), duration)
    }

    pub(crate) fn end(&mut self) {
        self.chaos.end();
        self.env.network.end();
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::Profile;

    use super::*;

    /// With a fixed tick, each of the three nodes would wake a hundred times per second.
    #[test]
    fn idle_node_does_not_tick() {
        let mut runtime = SimRuntime::with_seed(1);
        runtime.keep_steps();
        runtime.block_on(async {
            let world = World::new(false, BTreeSet::new());
            let knobs = Knobs::calm(Profile::Default);
            let fixture = Fixture::start(world, &mut Rng::new(1), &[None; 3], knobs).await;
            SimRuntime::sleep(Duration::from_secs(5)).await;
            drop(fixture);
        });
        let steps = runtime.take_steps();
        let ticks: Vec<_> = steps.iter().filter(|step| step.contains("tick.rs")).collect();
        assert!(steps.len() > 100 && ticks.is_empty(), "{ticks:#?}");
    }
}
