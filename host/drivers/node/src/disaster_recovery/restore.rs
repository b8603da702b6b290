//! Restores a cluster from a backup.
//!
//! Each node is restored from the same file, with the same generation, into an empty directory. The
//! members in its config file become the voters; their ids, keys and addresses may be new. The
//! generation's nonce identifies the backup, so that nodes restored from different backups cannot
//! mistake each other's state for their own.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_ledger::{ClusterMember, FEATURE_LEVEL_SUPPORTED};
use quorate_storage::{BackupError, BackupItem, BackupReader, Blobs, DataDir, rejoin_hint};
use quorate_types::service::BorrowedFuture;
use quorate_types::{Digest, Generation, NodeId};

use super::new_nonce;
use super::{CreateDirError, GroupState, LogPosition, NewGeneration, Plan, RESTORED};
use super::{check_replaceable, clear, create_dir, max_node_id, members_of, sibling};
use crate::config::NodeConfig;
use crate::disk::{FileDisk, FileDiskError, sync_folder, sync_name};
use crate::storage::{BackupReport, inspect_backup, read_group};

/// A running node accepts a connection well within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A failed restore. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The backup is readable, but its content is corrupt.
    #[error("{what} in the backup is corrupt: {found}")]
    Corrupt {
        /// The corrupt item.
        what: String,
        /// The check's finding.
        found: String,
    },
    /// The shard counts of the backup and the config file differ.
    #[error(
        "the backup has {backup} shards, but the config file has {file}; the shard count cannot \
         change, so write `shards = {backup}` under [cluster]"
    )]
    Shards {
        /// The backup's shard count.
        backup: u16,
        /// The configured shard count.
        file: u16,
    },
    /// The backup needs a newer binary.
    #[error(
        "the backup has feature level {backup}, but this binary supports only {known}; use a \
         newer release"
    )]
    Level {
        /// The backup's feature level.
        backup: u32,
        /// The highest supported level.
        known: u32,
    },
    /// The node is configured to join an existing cluster.
    #[error(
        "cannot restore a node with `join = true`: start it with an empty directory, and it gets \
         its data from the cluster. Restore only the new cluster's voters, each listed as a \
         [[member]] in every config file"
    )]
    Joins,
    /// The requested generation is not the successor of the backup's.
    #[error(
        "generation {requested} does not follow the backup's generation {backup}; pass the value that \
         the first `restore` printed, or omit it"
    )]
    Generation {
        /// The requested generation.
        requested: Generation,
        /// The backup's generation.
        backup: Generation,
    },
    /// The requested generation was restored from a different backup.
    #[error(
        "generation {requested} was restored from a different backup than `{}`; copy the file used \
         for the first `restore` to this node", file.display()
    )]
    OtherBackup {
        /// The requested generation.
        requested: Generation,
        /// The backup.
        file: PathBuf,
    },
    /// The data directory is not empty.
    #[error(
        "the data directory `{}` is not empty: it holds {found}, and restoring over it would \
         silently lose the writes made since the backup", dir.display()
    )]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
        /// A description of its content.
        found: String,
    },
    /// Another member is running.
    #[error(
        "{member} is running at {address}, and a restore must not overwrite a live cluster. If \
         {member} was already restored, pass the generation that it printed as `--generation`. If \
         only node {node} lost its data: {}",
        rejoin_hint(node)
    )]
    Running {
        /// The running member.
        member: NodeId,
        /// The member's address.
        address: String,
        /// This node.
        node: NodeId,
    },
    /// The directory is unusable or in use.
    #[error(transparent)]
    Disk(#[from] FileDiskError),
    /// The new directory cannot be written.
    #[error(transparent)]
    CreateDir(#[from] CreateDirError),
}

/// Creates this node's data directory from a backup. The first node passes no generation and gets a
/// random one, which all other nodes must pass.
pub fn restore<'a>(
    file: &'a Path,
    config: &'a NodeConfig,
    generation: Option<Generation>,
) -> BorrowedFuture<'a, Result<(NewGeneration, BackupReport), RestoreError>> {
    Box::pin(async move {
        let (found, is_first) = (inspect_backup(file)?, generation.is_none());
        let generation = check(&found, file, config, generation)?;
        let dir = &config.node.data_dir;
        check_replaceable(dir)?;
        check_empty(dir).await?;
        if is_first {
            check_members_stopped(config).await?;
        }
        let staging = sibling(dir, RESTORED);
        let written = CreateDirError::at(&staging);
        clear(&staging).map_err(|error| written(error.into()))?;
        let members = members_of(config);
        let (mut reader, head) = BackupReader::open(BufReader::new(open(file)?))?;
        let (mut states, mut next) = (Vec::new(), reader.next_item()?);
        while let Some(BackupItem::Group(group, body)) = next {
            let ledger = read_group(config.layout(), &group, &body);
            let what = format!("group {}", group.group);
            let ledger = ledger.map_err(|found| RestoreError::Corrupt { what, found })?;
            let position = LogPosition { group: group.group, last: group.index, term: group.term };
            states.push(GroupState { position, ledger });
            next = reader.next_item()?;
        }
        let former = former_members_of(&states, &members);
        let groups = states.iter().map(|state| state.position).collect();
        let reason = format!("the cluster was restored from a backup of era {}", head.generation);
        let plan =
            Plan { config, generation, members, max_node_id: max_node_id(&states), reason, former };
        let disk = create_dir(&staging, &plan, states).await?;
        let store = Blobs::open(disk.clone()).await.map_err(|error| written(error.into()))?;
        // Blobs follow the groups, and are held in memory one at a time.
        while let Some(item) = next {
            if let BackupItem::Blob(digest, content) = item {
                store.put(digest, content).await.map_err(|error| written(error.into()))?;
            }
            next = reader.next_item()?;
        }
        drop((store, disk));
        put_in_place(&staging, dir).map_err(|error| CreateDirError::at(dir)(error.into()))?;
        let voters = plan.members.iter().map(|member| member.id).collect();
        let (node, cluster) = (config.id(), config.cluster.id.clone());
        let (dir, old_dir) = (dir.clone(), None);
        Ok((NewGeneration { node, cluster, generation, voters, groups, dir, old_dir }, found))
    })
}

fn open(file: &Path) -> Result<File, BackupError> {
    Ok(File::open(file)?)
}

/// Checks that the backup can be restored with this config, and returns the new generation.
fn check(
    found: &BackupReport,
    file: &Path,
    config: &NodeConfig,
    generation: Option<Generation>,
) -> Result<Generation, RestoreError> {
    let head = &found.head;
    if config.node.join {
        return Err(RestoreError::Joins);
    }
    if head.feature_level > FEATURE_LEVEL_SUPPORTED {
        let (backup, known) = (head.feature_level, FEATURE_LEVEL_SUPPORTED);
        return Err(RestoreError::Level { backup, known });
    }
    if head.shards != config.cluster.shards {
        let (backup, file) = (head.shards, config.cluster.shards);
        return Err(RestoreError::Shards { backup, file });
    }
    if let Some(check) = found.fatal_check() {
        let (what, found) = (check.what.clone(), check.found.clone());
        return Err(RestoreError::Corrupt { what, found });
    }
    let backup = head.generation;
    match generation {
        None => Ok(backup.next(backup_bits(found.digest) | new_nonce() & RANDOM_BITS)),
        Some(requested) if requested != backup.next(requested.nonce) || requested.nonce == 0 => {
            Err(RestoreError::Generation { requested, backup })
        }
        Some(requested) if requested.nonce & !RANDOM_BITS != backup_bits(found.digest) => {
            Err(RestoreError::OtherBackup { requested, file: file.to_owned() })
        }
        Some(generation) => Ok(generation),
    }
}

/// The random bits of a generation nonce. The other bits identify the backup.
const RANDOM_BITS: u128 = u64::MAX as u128;

fn backup_bits(backup: Digest) -> u128 {
    u128::from_be_bytes(backup.0.first_chunk().copied().unwrap_or_default()) & !RANDOM_BITS
}

async fn check_empty(dir: &Path) -> Result<(), RestoreError> {
    let names = match fs::read_dir(dir) {
        Ok(names) => names.filter_map(Result::ok).map(|name| name.file_name()).collect::<Vec<_>>(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(CreateDirError::at(dir)(error.into()).into()),
    };
    let Some(first) = names.first() else { return Ok(()) };
    let found = match FileDisk::open_to_read(dir) {
        Ok(disk) => match DataDir::read(&disk).await {
            Ok(Some(identity)) => {
                let generation = identity.generation.unwrap_or_default();
                format!("node {} of `{}`, generation {generation}", identity.node, identity.cluster)
            }
            Ok(None) | Err(_) => format!("`{}`", first.display()),
        },
        Err(in_use @ FileDiskError::InUse { .. }) => return Err(in_use.into()),
        Err(FileDiskError::Io { .. }) => format!("`{}`", first.display()),
    };
    Err(RestoreError::NotEmpty { dir: dir.to_owned(), found })
}

/// Checks that all other members are stopped, as they must be for the first restore.
async fn check_members_stopped(config: &NodeConfig) -> Result<(), RestoreError> {
    let node = config.id();
    for member in config.members.iter().filter(|member| NodeId(member.id) != node) {
        let address = member.address.to_string();
        let connecting = tokio::net::TcpStream::connect(address.clone());
        if let Ok(Ok(_answers)) = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
            return Err(RestoreError::Running { member: NodeId(member.id), address, node });
        }
    }
    Ok(())
}

fn former_members_of(states: &[GroupState], members: &[ClusterMember]) -> Vec<ClusterMember> {
    let before = states.iter().flat_map(|state| state.ledger.member_list().servers());
    let is_member =
        |former: &ClusterMember| members.iter().any(|member| member.peer == former.peer);
    before.filter(|former| !is_member(former)).cloned().collect()
}

fn put_in_place(staging: &Path, dir: &Path) -> io::Result<()> {
    sync_folder(staging)?;
    // A rename replaces only an empty directory.
    fs::rename(staging, dir)?;
    sync_name(dir)
}
