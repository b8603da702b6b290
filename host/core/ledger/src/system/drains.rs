//! The nodes whose hosted agents get no new work.
//!
//! An operator's drain lasts until it is undone. A node also drains itself before it stops, and that
//! mark ends with its incarnation, so the node takes work again after a restart.

use quorate_types::NodeId;
use quorate_types::service::NodePhase;

use super::records::Agent;
use super::table::{Item, Stored, Table};

#[derive(Clone, Debug)]
pub(crate) struct Drains {
    drained: Table<NodeId, ()>,
    stopping: Table<NodeId, ()>,
}

impl Drains {
    pub(super) fn new() -> Self {
        Self {
            drained: Table::new(|node, ()| Item::Drained(node)),
            stopping: Table::new(|node, ()| Item::Stopping(node)),
        }
    }

    pub(super) fn tables(&self) -> [&dyn Stored; 2] {
        [&self.drained, &self.stopping]
    }

    /// The nodes that have either mark.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let only_stopping = self.stopping.keys().filter(|node| !self.drained.contains_key(*node));
        self.drained.keys().chain(only_stopping).copied()
    }

    pub(crate) fn phase(&self, node: NodeId) -> NodePhase {
        if self.stopping.contains_key(&node) {
            NodePhase::Stopping
        } else if self.is_drained_by_operator(node) {
            NodePhase::Drained
        } else {
            NodePhase::Serving
        }
    }

    pub(super) fn is_drained_by_operator(&self, node: NodeId) -> bool {
        self.drained.contains_key(&node)
    }

    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.phase(node) != NodePhase::Serving
    }

    /// Whether the agent runs on a drained node. An external worker only connects to its node.
    pub(crate) fn is_draining(&self, agent: &Agent) -> bool {
        agent.spec.hosted && self.is_drained(agent.spec.node)
    }

    /// Sets or removes an operator's mark. Returns false if there was no mark to remove.
    pub(super) fn set(&mut self, node: NodeId, drained: bool) -> bool {
        set_mark(&mut self.drained, node, drained)
    }

    /// Like [`Self::set`], for a node's own mark.
    pub(super) fn set_stopping(&mut self, node: NodeId, stopping: bool) -> bool {
        set_mark(&mut self.stopping, node, stopping)
    }
}

fn set_mark(marks: &mut Table<NodeId, ()>, node: NodeId, is_set: bool) -> bool {
    if is_set {
        marks.insert(node, ());
        return true;
    }
    // Readers would take even a removal of nothing for a change.
    marks.contains_key(&node) && marks.remove(&node)
}
