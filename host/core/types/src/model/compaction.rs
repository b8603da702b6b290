//! The result of a compaction, which erases deleted data from every node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The response to `POST /v1/cluster/compact`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Compaction {
    /// Whether every node was compacted, and every pack could be read.
    pub complete: bool,
    /// The result of each member.
    pub nodes: Vec<NodeCompaction>,
    /// The number of packs that were written again without their removed tasks.
    pub packs_rewritten: u64,
    /// The number of packs that could not be read. Their damaged files may hold removed tasks.
    pub packs_unreadable: u64,
}

/// The part of a compaction that one node did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeCompaction {
    /// The node.
    pub node: NodeId,
    /// The number of blobs that the node deleted.
    pub blobs_deleted: u64,
    /// The number of uploads that the node kept, because a reference to them may still follow.
    pub uploads_kept: u64,
    /// The reason why the node may still hold deleted data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl NodeCompaction {
    /// The result of a node that has done nothing yet.
    pub const fn new(node: NodeId) -> Self {
        Self { node, blobs_deleted: 0, uploads_kept: 0, error: None }
    }
}
