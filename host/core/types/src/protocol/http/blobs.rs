//! The state of each server's copies of blobs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::doctor::BlobFacts;
use crate::id::NodeId;

/// The response to `GET /v1/cluster/blobs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BlobStatus {
    /// The servers that have answered and have checked their copies, ordered by id.
    pub servers: Vec<ServerBlobs>,
}

/// One server's copies of the blobs that records refer to. There are no digests here, because a
/// digest lets its holder read the blob.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ServerBlobs {
    /// The server.
    pub node: NodeId,
    /// The blobs of which the server has no valid copy.
    pub missing: u64,
    /// The missing blobs of which no other server has a valid copy either.
    pub lost: u64,
    /// The blobs that remain of the copy in progress.
    pub copying: u64,
    /// Whether the last copy stopped for lack of disk space.
    pub lacks_space: bool,
}

impl ServerBlobs {
    /// Takes the counts from a server's facts.
    pub const fn of(node: NodeId, facts: &BlobFacts) -> Self {
        let &BlobFacts { missing, lost, copying, lacks_space, .. } = facts;
        Self { node, missing, lost, copying, lacks_space }
    }
}
