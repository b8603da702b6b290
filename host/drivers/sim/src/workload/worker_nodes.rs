//! Follows the removal of worker nodes, and checks workers, deployments and swarms after a run.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::{NodeId, NodeService as _};

use crate::checkers::{Swarms, Workers};
use crate::cluster::Cluster;
use crate::cluster::node::{SimHandle, SimNode};
use crate::invariant::{Invariant, Verdict};
use crate::runtime::SimRuntime;
use crate::world::World;

const REMOVAL_POLL: Duration = Duration::from_millis(250);

/// Routes clients away from each worker that the cluster has removed, and then switches it off.
pub(crate) async fn stop_removed(cluster: Cluster) {
    loop {
        SimRuntime::sleep(REMOVAL_POLL).await;
        let handles = cluster.handles().into_iter().filter_map(|(_, handle)| handle);
        let views: Vec<_> = handles.map(|handle| handle.views()).collect();
        for worker in cluster.workers() {
            let is_removed = views.iter().any(|views| views.member_list().is_former(worker));
            if is_removed && cluster.on(worker, |node| node.is_drained()) == Some(false) {
                cluster.on(worker, SimNode::drain);
                let cluster = cluster.clone();
                drop(SimRuntime::spawn(async move {
                    SimRuntime::sleep(8 * REMOVAL_POLL).await;
                    cluster.remove(worker);
                }));
            }
        }
    }
}

/// The state that must hold soon after all faults are healed. `members` are the nodes that are up.
pub(crate) fn check_final(
    world: &World,
    cluster: &Cluster,
    members: &[(NodeId, Option<SimHandle>)],
) -> Verdict {
    let workers = cluster.workers();
    let running = || members.iter().filter_map(|(node, handle)| Some((*node, handle.as_ref()?)));
    let servers = running().filter(|(node, _)| !workers.contains(node));
    let views = servers.map(|(_, handle)| handle.views());
    let Some(newest) = views.max_by_key(|views| views.system().index()) else { return Ok(()) };
    for (node, handle) in running().filter(|(node, _)| workers.contains(node)) {
        let mut groups = handle.layout().groups();
        if groups.any(|group| handle.groups().get(group).is_some())
            || cluster.on(node, |node| node.has_log_entries()) == Some(true)
        {
            return Invariant::Worker.violated(format!("{node} replicates a Raft group"));
        }
        Workers::check_copy(node, &handle.views(), newest.system())?;
    }
    let up: BTreeSet<NodeId> = members.iter().map(|(node, _)| *node).collect();
    world.inspect(|checkers| checkers.deployments.check_final(newest.system(), &up))?;
    Swarms::check_final(newest.system())
}
