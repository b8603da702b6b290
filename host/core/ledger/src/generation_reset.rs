//! Starts a new cluster generation from a backup, or from a survivor after quorum loss.
//!
//! The previous generation may have continued past this state, and clients may hold revisions,
//! fencing tokens, leases, ids, offsets and incarnations from then. Every counter therefore jumps
//! past any value it can have reached, so no number is reused. All nodes are marked down, agents
//! retired, leases ended and locks released, and watchers must list again. Other records are
//! unchanged.
//!
//! The reset is deterministic: all members that start from the same backup get the same state.

use quorate_types::{GroupId, Index, NodeId};

use crate::command::ClusterMember;
use crate::ledger::Ledger;
use crate::limits::GENERATION_GAP;

/// The parameters of a new generation.
#[derive(Clone, Debug)]
pub struct GenerationReset {
    /// The new member list.
    pub members: Vec<ClusterMember>,
    /// The highest node id already used. Ids up to this one are not reused.
    pub max_node_id: NodeId,
    /// The reason recorded on the ended leases, agents and nodes.
    pub reason: String,
    /// The cluster's feature level, which only the system group's state has.
    pub feature_level: u32,
}

impl Ledger {
    /// Turns this state, whose log ended at `last`, into the first state of a new generation. The
    /// new index is `last + GENERATION_GAP`.
    pub fn reset_generation(mut self, last: Index, reset: &GenerationReset) -> Self {
        assert!(self.index <= last, "the state is ahead of its log");
        self.index = Index(last.0 + GENERATION_GAP);
        let at = self.position();
        if self.group() == GroupId::SYSTEM {
            let members = reset.members.clone();
            self.system.reset_generation(at, members, reset.max_node_id, &reset.reason);
        }
        self.shard.reset_generation(at, &reset.reason, reset.feature_level);
        self
    }
}
