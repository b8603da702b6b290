//! Why a node may not take part, and what its people do next.

use std::sync::Arc;

use quorate_storage::{DirectoryId, DiskError, Life, join_anew};
use quorate_types::{Era, NodeId};

/// Why a node may not take part.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AdmissionError {
    /// It voted from another directory before.
    #[error(
        "node {node} has voted from the directory {known}, as node {witness} remembers, and this \
         one is {own}: what it promised there is not known here, so it must not vote again. Put \
         the old directory back under `data_dir`, or {}",
        join_anew(.node)
    )]
    VotedElsewhere {
        /// This node.
        node: NodeId,
        /// Who says so.
        witness: NodeId,
        /// The directory that it voted from.
        known: DirectoryId,
        /// The one that it has now.
        own: DirectoryId,
    },
    /// Its directory is not what it was.
    #[error(
        "the data directory of node {node} is older than the node: this is its life {} with a log \
         up to {:#x}, and node {witness} has met life {} with a log up to {:#x}. It is an old copy, \
         or its disk lost what it had synced; votes and acknowledged writes may be missing, so it \
         must not take part. Put the newest directory back under `data_dir`, or {}",
        own.life, own.position, known.life, known.position, join_anew(.node)
    )]
    Behind {
        /// This node.
        node: NodeId,
        /// Who says so.
        witness: NodeId,
        /// What it remembers.
        known: Box<Life>,
        /// What this is.
        own: Box<Life>,
    },
    /// Another process goes on from a copy of its directory.
    #[error(
        "another process runs as node {node} from a copy of this data directory, as node {witness} \
         sees: one of them must not. Stop one for good and remove its copy; if both shall run, {}",
        join_anew(.node)
    )]
    Elsewhere {
        /// This node.
        node: NodeId,
        /// Who says so.
        witness: NodeId,
    },
    /// The cluster has begun another life without it.
    #[error(
        "the data directory of node {node} is of era {own} of the cluster, which was begun anew as \
         era {now} since, from a backup or from a survivor, as node {witness} says: what this node \
         holds is no part of it any more, and an emptied directory counts as of era 0. So {}; or, \
         where {node} is no member now, `quorate cluster member add NEW@ADDRESS --peer PEER`",
        join_anew(.node)
    )]
    EarlierEra {
        /// This node.
        node: NodeId,
        /// Who says so.
        witness: NodeId,
        /// That of its directory.
        own: Era,
        /// The witness's.
        now: Era,
    },
    /// So many of its voters are of other eras that it can have no quorum in its own.
    #[error(
        "the data directory of node {node} is of era {own} of the cluster, and so many of its voters \
         are of another that no quorum is left for it: {}. Where they serve, this directory was \
         restored beside a running cluster, and nothing is put over what that one has acknowledged \
         since: {}. Where nothing serves, stop all nodes, empty every `data_dir`, and restore each in \
         one era: give what the first `quorate cluster restore` prints to the others as `--era`",
        places(.others), join_anew(.node)
    )]
    Outnumbered {
        /// This node.
        node: NodeId,
        /// That of its directory.
        own: Era,
        /// Those, each with its own.
        others: Vec<(NodeId, Era)>,
    },
    /// Its members are of another cluster than its file says.
    #[error(
        "node {node} is of the cluster `{own}` by its file, and its members are of `{theirs}`, as node \
         {witness} says. Correct `id` under [cluster] and empty `data_dir`, which was made for \
         `{own}`; or correct the [[member]]s, if `{own}` is right"
    )]
    OtherCluster {
        /// This node.
        node: NodeId,
        /// Who says so.
        witness: NodeId,
        /// By its file.
        own: String,
        /// The witness's.
        theirs: String,
    },
    /// Its members know its key under another id than its file says.
    #[error(
        "this is node {node} by its file, and its key was admitted as node {listed}: it would vote in \
         the name of that one. At a member run `quorate cluster member remove {}`, then `quorate \
         cluster member add NEW@ADDRESS --peer PEER` with an id that was never used; write that id \
         into this file, and empty `data_dir`",
        listed.0
    )]
    OtherId {
        /// This node, by its file.
        node: NodeId,
        /// As its members list it.
        listed: NodeId,
    },
    /// That it was admitted could not be kept.
    #[error("that this node may vote could not be kept: {0}")]
    Disk(Arc<DiskError>),
}

fn places(others: &[(NodeId, Era)]) -> String {
    let place = |(node, era): &(NodeId, Era)| format!("node {node} of era {era}");
    others.iter().map(place).collect::<Vec<_>>().join(", ")
}
