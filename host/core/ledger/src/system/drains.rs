//! The nodes that an operator has drained. Their hosted agents get no new work.

use quorate_types::NodeId;

use super::records::Agent;
use super::table::{Item, Stored, Table};

#[derive(Clone, Debug)]
pub(crate) struct Drains {
    drained: Table<NodeId, ()>,
}

impl Drains {
    pub(super) fn new() -> Self {
        Self { drained: Table::new(|node, ()| Item::Drained(node)) }
    }

    pub(super) fn table(&self) -> &dyn Stored {
        &self.drained
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.drained.keys().copied()
    }

    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.drained.contains_key(&node)
    }

    /// Whether the agent runs on a drained node. An external worker only connects to its node.
    pub(crate) fn is_draining(&self, agent: &Agent) -> bool {
        agent.spec.hosted && self.is_drained(agent.spec.node)
    }

    /// Marks a node, or removes the mark. Returns false if there was no mark to remove.
    pub(super) fn set(&mut self, node: NodeId, drained: bool) -> bool {
        if !drained {
            return self.drained.remove(&node);
        }
        self.drained.insert(node, ());
        true
    }
}
