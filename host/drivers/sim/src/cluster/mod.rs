//! A simulated cluster: its set of nodes, which changes as members join and leave.

pub(crate) mod fake_agents;
mod incarnation;
pub(crate) mod node;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::NodeId;
use quorate_types::quorum::fault_tolerance;

use crate::cluster::node::{SimHandle, SimNode};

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
        self.0.lock().nodes.push(node);
    }

    /// Powers a node off permanently.
    pub(crate) fn remove(&self, id: NodeId) {
        let mut state = self.0.lock();
        if let Some(index) = state.nodes.iter().position(|node| node.id == id) {
            state.nodes.remove(index).crash();
        }
    }

    /// The ids of all nodes, in the order in which they were added.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.0.lock().nodes.iter().map(|node| node.id).collect()
    }

    pub(crate) fn ids_where(&self, predicate: impl Fn(&SimNode) -> bool) -> BTreeSet<NodeId> {
        self.0.lock().nodes.iter().filter(|node| predicate(node)).map(|node| node.id).collect()
    }

    pub(crate) fn workers(&self) -> BTreeSet<NodeId> {
        self.ids_where(SimNode::is_worker)
    }

    pub(crate) fn on<T>(&self, id: NodeId, op: impl FnOnce(&mut SimNode) -> T) -> Option<T> {
        self.0.lock().nodes.iter_mut().find(|node| node.id == id).map(op)
    }

    pub(crate) fn each(&self, op: impl FnMut(&mut SimNode)) {
        self.0.lock().nodes.iter_mut().for_each(op);
    }

    /// Each node's handle, or `None` while the node is down.
    pub(crate) fn handles(&self) -> Vec<(NodeId, Option<SimHandle>)> {
        self.0.lock().nodes.iter().map(|node| (node.id, node.handle())).collect()
    }

    /// Replaces the voter sets that are, or will soon be, in effect.
    pub(crate) fn set_voters(&self, sets: Vec<BTreeSet<NodeId>>) {
        self.0.lock().sets = sets;
    }

    /// Whether a node may lose its data. A majority of every voter set must keep theirs.
    pub(crate) fn may_lose_data(&self, id: NodeId) -> bool {
        let state = self.0.lock();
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
