//! Admission errors, each with the operator's next step.

use std::sync::Arc;

use quorate_storage::{DirectoryId, DiskError, VoterClaim, rejoin_hint};
use quorate_types::member::NodeRole;
use quorate_types::{Generation, NodeId};

/// The reason that a node may not vote.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AdmissionError {
    /// The node has voted from a different directory.
    #[error(
        "node {node} has voted from data directory {known} according to node {witness}, but this \
         is directory {own}; its earlier votes are unknown, so it must not vote again. Put the \
         old directory back under `data_dir`, or {}",
        rejoin_hint(.node)
    )]
    OtherDirectory {
        /// This node.
        node: NodeId,
        /// The rejecting peer.
        witness: NodeId,
        /// The directory that the node voted from.
        known: DirectoryId,
        /// The current directory.
        own: DirectoryId,
    },
    /// The directory is behind the state that a peer has recorded.
    #[error(
        "the data directory of node {node} is stale: it has boot count {} and log position {:#x}, \
         but node {witness} has seen boot count {} and log position {:#x}. It is an old copy, or \
         the disk lost synced data, so votes and acknowledged writes may be missing. Put the \
         newest directory back under `data_dir`, or {}",
        own.boot_count, own.position, known.boot_count, known.position, rejoin_hint(.node)
    )]
    Behind {
        /// This node.
        node: NodeId,
        /// The rejecting peer.
        witness: NodeId,
        /// The peer's record.
        known: Box<VoterClaim>,
        /// This node's claim.
        own: Box<VoterClaim>,
    },
    /// Another process is running from a copy of the directory.
    #[error(
        "another process runs as node {node} from a copy of this data directory, according to \
         node {witness}. Stop one of them and remove its copy; to run both, {}",
        rejoin_hint(.node)
    )]
    DuplicateProcess {
        /// This node.
        node: NodeId,
        /// The rejecting peer.
        witness: NodeId,
    },
    /// This worker was started from a copy of a running worker's directory.
    #[error(
        "another process runs as worker node {node} {evidence}, so this directory is a copy. To \
         add a worker node, start it in an empty directory with `--join` and a token from `quorate \
         cluster invite --role worker`; to move this one, stop the other process first"
    )]
    CopiedWorker {
        /// This node.
        node: NodeId,
        /// Where the other process was found, or who reported it.
        evidence: String,
    },
    /// The cluster has started a later generation without this node.
    #[error(
        "the data directory of node {node} belongs to generation {own}, but node {witness} \
         reports that the cluster was restored or recovered as generation {now}, so this node's \
         data is obsolete (an emptied directory counts as generation 0). To rejoin, {}; if {node} \
         is no longer a member, use `quorate cluster member add NEW@ADDRESS --peer PEER`",
        rejoin_hint(.node)
    )]
    EarlierGeneration {
        /// This node.
        node: NodeId,
        /// The rejecting peer.
        witness: NodeId,
        /// The directory's generation.
        own: Generation,
        /// The peer's generation.
        now: Generation,
    },
    /// Too many voters are in other generations for this node to form a quorum.
    #[error(
        "the data directory of node {node} belongs to generation {own}, and too many of its \
         voters are in other generations to form a quorum: {}. If they are serving, this \
         directory was restored beside a running cluster and must not overwrite its data: {}. If \
         no node is serving, stop all nodes, empty every `data_dir` and restore them into one \
         generation: pass the value that the first `quorate cluster restore` prints to the others \
         as `--generation`",
        describe_peers(.others), rejoin_hint(.node)
    )]
    Outnumbered {
        /// This node.
        node: NodeId,
        /// The directory's generation.
        own: Generation,
        /// The foreign voters and their generations.
        others: Vec<(NodeId, Generation)>,
    },
    /// The members belong to a different cluster than the config file names.
    #[error(
        "node {node} is configured for cluster `{own}`, but node {witness} reports that its \
         members belong to `{theirs}`. Correct `id` under [cluster] and empty `data_dir`, which \
         was created for `{own}`; if `{own}` is right, correct the [[member]] entries"
    )]
    OtherCluster {
        /// This node.
        node: NodeId,
        /// The rejecting peer.
        witness: NodeId,
        /// The cluster id in the config file.
        own: String,
        /// The peer's cluster id.
        theirs: String,
    },
    /// The members list this node's key under a different node id.
    #[error(
        "this node is configured as {node}, but its key was admitted as node {listed}. On a \
         member, run `quorate cluster member remove {}`, then `quorate cluster member add \
         NEW@ADDRESS --peer PEER` with an unused id; put that id in this config file and empty \
         `data_dir`",
        listed.0
    )]
    OtherId {
        /// The id in the config file.
        node: NodeId,
        /// The id in the member list.
        listed: NodeId,
    },
    /// The members list this node under the other role.
    #[error(
        "node {node} was admitted as a {listed}, and a member's role never changes. Set `role = \
         \"{listed}\"` under [node], or remove the member and join again with an empty directory"
    )]
    OtherRole {
        /// This node.
        node: NodeId,
        /// The role in the member list.
        listed: NodeRole,
    },
    /// The admission could not be persisted.
    #[error("cannot persist this node's admission: {0}")]
    Disk(Arc<DiskError>),
}

fn describe_peers(others: &[(NodeId, Generation)]) -> String {
    let describe = |(node, generation): &(NodeId, Generation)| {
        format!("node {node} in generation {generation}")
    };
    others.iter().map(describe).collect::<Vec<_>>().join(", ")
}
