//! The registered nodes. Each start of a node is a new incarnation, which fences the earlier ones.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::{AgentSpec, Incarnation, NodeId, RequestError};

use super::members::MemberList;
use super::records::Node;
use crate::command::NodeUp;
use crate::limits::GENERATION_GAP;
use crate::set_hash::{RecordHash, SetHash};

#[derive(Clone, Debug, Default)]
pub(crate) struct Nodes {
    records: OrdMap<NodeId, Arc<Node>>,
    /// The cluster's shard count, or 0 until the first node registers.
    shards: u16,
    sum: SetHash,
}

/// The result of a node's registration.
pub(super) enum Start {
    New(Incarnation),
    /// The command was a repetition.
    Known(Incarnation),
}

fn hash(node: &Node) -> RecordHash {
    RecordHash::of("node", node)
}

impl Nodes {
    pub(crate) const fn records(&self) -> &OrdMap<NodeId, Arc<Node>> {
        &self.records
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Node> {
        self.records.get(&id).map(Arc::as_ref)
    }

    pub(super) const fn shards(&self) -> u16 {
        self.shards
    }

    /// Looks up a node, which must be at this incarnation.
    pub(super) fn find(&self, id: NodeId, incarnation: Incarnation) -> Result<&Node, RequestError> {
        let node = self.get(id).ok_or_else(|| RequestError::NotFound(format!("node {id}")))?;
        if node.incarnation != incarnation {
            let reason =
                format!("node {id} is at incarnation {}, not {incarnation}", node.incarnation);
            return Err(RequestError::Conflict(reason));
        }
        Ok(node)
    }

    pub(super) fn start(&mut self, up: NodeUp) -> Result<Start, RequestError> {
        let NodeUp { node: id, name, api, shards, boot } = up;
        let fixed = self.shards;
        if fixed != 0 && fixed != shards {
            return Err(RequestError::Conflict(format!(
                "the cluster's shard count is fixed at {fixed}, but node {id} is configured with \
                 {shards}; set `shards = {fixed}` under [cluster] in its config file"
            )));
        }
        self.shards = shards;

        let before = self.get(id);
        if let Some(node) = before.filter(|node| node.down.is_none() && node.boot == boot) {
            return Ok(Start::Known(node.incarnation));
        }

        let incarnation = Incarnation(before.map_or(0, |node| node.incarnation.0) + 1);
        self.store(Node { id, incarnation, name, api, boot, down: None });
        Ok(Start::New(incarnation))
    }

    /// Ends a node's incarnation. Returns false if the node was not up.
    pub(super) fn mark_down(&mut self, id: NodeId, reason: &str) -> bool {
        let Some(node) = self.get(id).filter(|node| node.down.is_none()) else { return false };
        self.store(Node { down: Some(reason.to_owned()), ..node.clone() });
        true
    }

    /// Drops the records of the nodes that were removed earlier. The node that is being `removed`
    /// keeps its record until the next removal, because that record fences it if it still runs.
    pub(super) fn drop_former(&mut self, members: &MemberList, removed: NodeId) {
        for (id, node) in self.records.clone() {
            if id != removed && members.is_former(id) {
                self.sum.remove(hash(&node));
                self.records.remove(&id);
            }
        }
    }

    /// Marks every node as down and advances its incarnation.
    pub(super) fn reset_generation(&mut self, reason: &str) {
        for node in self.records.clone().values() {
            let down = Some(node.down.clone().unwrap_or_else(|| reason.to_owned()));
            let incarnation = Incarnation(node.incarnation.0 + GENERATION_GAP);
            self.store(Node { incarnation, down, ..Node::clone(node) });
        }
    }

    pub(super) const fn restore_shards(&mut self, shards: u16) {
        self.shards = shards;
    }

    pub(super) fn restore(&mut self, node: Node) {
        self.store(node);
    }

    fn store(&mut self, node: Node) {
        self.sum.add(hash(&node));
        if let Some(before) = self.records.insert(node.id, Arc::new(node)) {
            self.sum.remove(hash(&before));
        }
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records.values().map(|node| hash(node)).collect()
    }
}

/// The nodes as hosts of agents: whether each is up, and the namespaces that it may use.
#[derive(Clone, Copy)]
pub(super) struct Hosts<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) members: &'a MemberList,
}

impl Hosts<'_> {
    /// Checks that an agent's node is up, and may use the agent's namespace.
    pub(super) fn check_host(self, spec: &AgentSpec) -> Result<(), RequestError> {
        let id = spec.node;
        let node = self.nodes.find(id, spec.node_incarnation)?;
        if let Some(reason) = &node.down {
            return Err(RequestError::Conflict(format!(
                "node {id} was declared down in incarnation {}: {reason}; it must register again",
                node.incarnation
            )));
        }

        let namespace = &spec.namespace;
        if !self.members.allows(id, namespace) {
            return Err(RequestError::Denied(format!(
                "node {id} may not use namespace `{namespace}`"
            )));
        }
        Ok(())
    }
}
