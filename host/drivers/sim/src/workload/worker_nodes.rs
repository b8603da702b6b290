//! Follows the removal of nodes, and checks workers, deployments and swarms after a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::{NodeId, NodeService as _};

use crate::checkers::{Swarms, Workers};
use crate::cluster::Cluster;
use crate::cluster::node::{SimHandle, SimNode};
use crate::invariant::{Invariant, Verdict};
use crate::runtime::{SimRuntime, elapsed};
use crate::world::World;

const REMOVAL_POLL: Duration = Duration::from_millis(250);
/// A real server asks its peers whether it was removed, and exits. The simulator has no such
/// exchange, so it switches the server off after this time, unless the operator has done so.
const SERVER_EXIT_DELAY: Duration = Duration::from_secs(5);

/// Switches off each node that the cluster has removed. Clients are first routed away from a worker.
pub(crate) async fn stop_removed(cluster: Cluster) {
    let mut removed_at: BTreeMap<NodeId, Duration> = BTreeMap::new();
    loop {
        SimRuntime::sleep(REMOVAL_POLL).await;
        let handles = cluster.handles().into_iter().filter_map(|(_, handle)| handle);
        let views: Vec<_> = handles.map(|handle| handle.views()).collect();
        let is_removed = |id: &NodeId| views.iter().any(|it| it.member_list().is_former(*id));
        for server in cluster.ids_where(|node| !node.is_worker()).into_iter().filter(is_removed) {
            if *removed_at.entry(server).or_insert_with(elapsed) + SERVER_EXIT_DELAY <= elapsed() {
                cluster.remove(server);
            }
        }
        for worker in cluster.workers().into_iter().filter(is_removed) {
            if cluster.on(worker, |node| node.is_drained()) == Some(false) {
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
