//! Creates the data directory of a new cluster generation, from a backup ([`restore`]) or from a
//! survivor of a lost quorum ([`recover`]).
//!
//! The directory holds each group's state as a snapshot after a large index gap (`quorate_ledger`'s
//! `GenerationReset`), a log purged up to that index, and a vote in a term that the previous
//! generation cannot have reached. All new voters start from the same position and elect a leader
//! as after any restart. The files are built in a subdirectory, and moved in once they are durable.
//!
//! The file `formers` lists the previous generation's members that were left out, one `NODE PEER
//! ADDRESS` per line. They may connect so that admission can reject them with a reason.

mod decisions;
pub mod recover;
pub mod restore;
mod staging;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use openraft_rt_tokio::TokioRuntime;
use quorate_ledger::{ClusterMember, GENERATION_GAP, GenerationReset, Ledger, MemberList};
use quorate_raft::{bootstrap_membership, committed_mark, self_vote};
use quorate_storage::{
    DataDir, DirectoryId, Identity, Log, LogOptions, SnapshotMeta, Snapshots, VoterClaim,
    VoterDirectories,
};
use quorate_transport::PeerAddress;
use quorate_types::rotation::SecretId;
use quorate_types::{Faults, Generation, GroupId, Index, NodeId, Term};
use serde::Serialize;

pub(crate) use self::staging::unfinished;
pub use self::staging::{Operation, Unfinished};
use crate::config::NodeConfig;
use crate::credentials::keyring::Secrets;
use crate::disk::FileDisk;
use crate::error::StartError;
use crate::secrets::{entropy, read_key};
use crate::storage::MissingBlob;

const FORMER_MEMBERS_FILE: &str = "formers";

/// The end of a group's log in the previous generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LogPosition {
    /// The group.
    pub group: GroupId,
    /// The index of the last entry.
    pub last: Index,
    /// The term of the last entry.
    pub term: Term,
}

/// The result of a restore or recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NewGeneration {
    /// The node that owns the directory.
    pub node: NodeId,
    /// The cluster's id.
    pub cluster: String,
    /// The new generation.
    #[serde(rename = "era")]
    pub generation: Generation,
    /// The new generation's voters.
    pub voters: Vec<NodeId>,
    /// The log positions that the generation starts from.
    pub groups: Vec<LogPosition>,
    /// The new data directory.
    pub dir: PathBuf,
    /// The directory that the previous files were moved to.
    #[serde(rename = "aside")]
    pub old_dir: Option<PathBuf>,
    /// The referenced blobs of which the new directory has no valid copy.
    pub missing_blobs: Vec<MissingBlob>,
    /// The cluster secret that the node would use, if the previous generation had retired it.
    #[serde(skip)]
    pub retired_secret: Option<SecretId>,
    /// Whether the backup's decisions were left out, because the node's council has another genesis.
    #[serde(skip)]
    pub has_other_council: bool,
}

/// A group's state at the end of the previous generation.
pub(crate) struct GroupState {
    pub(crate) position: LogPosition,
    pub(crate) ledger: Ledger,
}

fn member_list_of(states: &[GroupState]) -> Option<&MemberList> {
    let system = states.iter().find(|state| state.position.group == GroupId::SYSTEM)?;
    Some(system.ledger.member_list())
}

/// Returns the highest node id that the previous generation assigned.
fn max_node_id(states: &[GroupState]) -> NodeId {
    member_list_of(states).map_or(NodeId(0), |member_list| NodeId(member_list.next_id().0 - 1))
}

/// Returns the node's cluster secret if the state lists it as retired, as after the loss of the
/// keyring. The new generation forgets that list.
fn retired_secret(config: &NodeConfig, states: &[GroupState]) -> Option<SecretId> {
    let system = states.iter().find(|state| state.position.group == GroupId::SYSTEM)?;
    let current = Secrets::of(config).ok().flatten()?.in_use().current;
    system.ledger.rotation()?.retired.contains(&current).then_some(current)
}

/// The parameters of the new generation on one node.
pub(crate) struct Plan<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) generation: Generation,
    pub(crate) members: Vec<ClusterMember>,
    pub(crate) max_node_id: NodeId,
    pub(crate) reason: String,
    pub(crate) former: Vec<ClusterMember>,
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A failure to create the new data directory.
#[derive(Debug, thiserror::Error)]
pub enum CreateDirError {
    /// The node's key is unusable.
    #[error(transparent)]
    Key(#[from] Box<StartError>),
    /// An entry of the data directory is a mount point whose content cannot be replaced.
    #[error("`{}` is a mount point inside the data directory, and cannot be moved", dir.display())]
    Mounted {
        /// The subdirectory.
        dir: PathBuf,
    },
    /// An interrupted operation must be finished first.
    #[error(transparent)]
    Unfinished(#[from] Unfinished),
    /// A write failed.
    #[error("cannot write `{}`", path.display())]
    Write {
        /// The path being written.
        path: PathBuf,
        /// The cause.
        #[source]
        source: BoxError,
    },
}

impl CreateDirError {
    fn at(path: &Path) -> impl Fn(BoxError) -> Self + '_ {
        |source| Self::Write { path: path.to_owned(), source }
    }
}

/// Writes a complete data directory, except for blobs, at `root`, which must not exist yet.
pub(crate) async fn create_dir(
    root: &Path,
    plan: &Plan<'_>,
    states: Vec<GroupState>,
) -> Result<FileDisk, CreateDirError> {
    let key = read_key(&plan.config.node.key_file).map_err(Box::new)?;
    let peer = quorate_transport::peer_id_of(&key);
    write(root, plan, peer, states).await.map_err(CreateDirError::at(root))
}

async fn write(
    root: &Path,
    plan: &Plan<'_>,
    peer: String,
    states: Vec<GroupState>,
) -> Result<FileDisk, BoxError> {
    let disk = FileDisk::open(root)?;
    let (node, directory) = (plan.config.id(), DirectoryId(entropy()));
    let (cluster, generation) = (plan.config.cluster.id.clone(), Some(plan.generation));
    let identity = Identity { cluster, node, peer, directory, generation };
    DataDir::open_or_create(&disk, identity).await?;
    let snapshots = Snapshots::open(disk.clone()).await?;
    let options = LogOptions::new(directory);
    let (log, _empty) =
        Log::<TokioRuntime, _>::open(disk.clone(), options, &Faults::none()).await?;
    let system = states.iter().find(|state| state.position.group == GroupId::SYSTEM);
    let feature_level = system.map_or(0, |state| state.ledger.feature_level());
    for state in states {
        init_group(plan, feature_level, &log, &snapshots, state).await?;
    }
    log.close().await?;
    if plan.members.len() == 1 {
        // A sole voter admits itself: only peers of the old generation knew another directory.
        let own = VoterClaim { directory, boot_count: 0, boot_id: 0, position: 0 };
        VoterDirectories::open(disk.clone()).await?.check_and_record(node, own).await?;
    }
    save_former_members(root, &plan.former)?;
    Ok(disk)
}

async fn init_group(
    plan: &Plan<'_>,
    feature_level: u32,
    log: &Log<TokioRuntime, FileDisk>,
    snapshots: &Snapshots<FileDisk>,
    GroupState { position, ledger }: GroupState,
) -> Result<(), BoxError> {
    let LogPosition { group, last, term } = position;
    let reset = GenerationReset {
        members: plan.members.clone(),
        max_node_id: plan.max_node_id,
        reason: plan.reason.clone(),
        feature_level,
    };
    let ledger = ledger.reset_generation(last, &reset);
    let (index, term) = (ledger.index(), Term(term.0 + GENERATION_GAP));
    let voters: BTreeSet<NodeId> = plan.members.iter().map(|member| member.id).collect();
    let membership = bootstrap_membership(&voters, index, term);
    snapshots.write(group, SnapshotMeta { index, term, membership }, ledger.snapshot()).await?;
    // Closing the log waits for durability and reports any failure.
    log.save_vote(group, self_vote(term, plan.config.id()), |_later| {})?;
    log.purge_upto(group, index, term, |_later| {})?;
    if let Some(mark) = committed_mark(index, term) {
        log.save_committed(group, mark)?;
    }
    Ok(())
}

fn members_of(config: &NodeConfig) -> Vec<ClusterMember> {
    let member = |member: &crate::config::MemberSection| ClusterMember {
        id: NodeId(member.id),
        name: member.name.clone(),
        peer: member.peer.clone(),
        address: member.address.to_string(),
    };
    config.members.iter().map(member).collect()
}

fn save_former_members(root: &Path, former: &[ClusterMember]) -> io::Result<()> {
    let line = |former: &ClusterMember| {
        let ClusterMember { id, peer, address, .. } = former;
        format!("{id} {peer} {address}\n")
    };
    let path = root.join(FORMER_MEMBERS_FILE);
    fs::write(&path, former.iter().map(line).collect::<String>())?;
    File::open(&path)?.sync_all()
}

/// Reads the previous generation's members. Unreadable entries are skipped, which is safe: those
/// nodes are then refused as unknown peers.
pub(crate) fn former_members(root: &Path) -> BTreeMap<NodeId, PeerAddress> {
    let text = fs::read_to_string(root.join(FORMER_MEMBERS_FILE)).unwrap_or_default();
    let former = |line: &str| {
        let mut fields = line.split(' ');
        let node = fields.next()?.parse().ok()?;
        let peer_id = fields.next()?.to_owned();
        let address = fields.next()?.parse().ok()?;
        Some((node, PeerAddress { peer_id, address }))
    };
    text.lines().filter_map(former).collect()
}

fn new_nonce() -> u128 {
    u128::from_le_bytes(entropy()).max(1)
}
