//! A simulated cluster: its set of nodes, which changes as members join and leave.

pub(crate) mod fake_agents;
mod incarnation;
pub(crate) mod node;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use quorate_types::NodeId;
use quorate_types::quorum::fault_tolerance;

use crate::cluster::node::{SimHandle, SimNode};
use crate::sync::locked;

/// The nodes of a cluster. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Cluster(Arc<Mutex<ClusterState>>);

#[derive(Default)]
struct ClusterState {
    nodes: Vec<SimNode>,
    /// The voter sets that may be in effect. Each must keep a majority that has lost no data.
    sets: Vec<BTreeSet<NodeId>>,
}

impl Cluster {
    /// Creates a cluster whose initial voters are `nodes`.
    pub(crate) fn new(nodes: Vec<SimNode>) -> Self {
        let sets = vec![nodes.iter().map(|node| node.id).collect()];
        Self(Arc::new(Mutex::new(ClusterState { nodes, sets })))
    }

    pub(crate) fn add(&self, node: SimNode) {
        locked(&self.0).nodes.push(node);
    }

    /// Powers a node off permanently.
    pub(crate) fn remove(&self, id: NodeId) {
        let mut state = locked(&self.0);
        if let Some(index) = state.nodes.iter().position(|node| node.id == id) {
            state.nodes.remove(index).crash();
        }
    }

    /// The ids of all nodes, in the order in which they were added.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        locked(&self.0).nodes.iter().map(|node| node.id).collect()
    }

    pub(crate) fn ids_where(&self, predicate: impl Fn(&SimNode) -> bool) -> BTreeSet<NodeId> {
        locked(&self.0).nodes.iter().filter(|node| predicate(node)).map(|node| node.id).collect()
    }

    pub(crate) fn on<T>(&self, id: NodeId, op: impl FnOnce(&mut SimNode) -> T) -> Option<T> {
        locked(&self.0).nodes.iter_mut().find(|node| node.id == id).map(op)
    }

    pub(crate) fn each(&self, op: impl FnMut(&mut SimNode)) {
        locked(&self.0).nodes.iter_mut().for_each(op);
    }

    /// Each node's handle, or `None` while the node is down.
    pub(crate) fn handles(&self) -> Vec<(NodeId, Option<SimHandle>)> {
        locked(&self.0).nodes.iter().map(|node| (node.id, node.handle())).collect()
    }

    /// Replaces the voter sets that are, or will soon be, in effect.
    pub(crate) fn set_voters(&self, sets: Vec<BTreeSet<NodeId>>) {
        locked(&self.0).sets = sets;
    }

    /// Whether a node may lose its data. A majority of every voter set must keep theirs.
    pub(crate) fn may_lose_data(&self, id: NodeId) -> bool {
        let state = locked(&self.0);
        let is_lost = |other: &NodeId| {
            let node = state.nodes.iter().find(|node| node.id == *other);
            *other == id || node.is_none_or(SimNode::has_lost_data)
        };
        // Bootstrap needs all initial voters.
        let is_needed =
            state.nodes.iter().any(|node| node.awaits_admission() && !node.has_lost_data());
        !is_needed
            && state.sets.iter().all(|set| {
                let lost = set.iter().filter(|other| is_lost(other)).count();
                lost == 0 || lost <= fault_tolerance(set.len())
            })
    }
}
