//! Restores a cluster from a backup.
//!
//! Each node is restored from the same file, with the same generation, into an empty directory. The
//! members in its config file become the voters; their ids, keys and addresses may be new. The
//! generation's nonce identifies the backup, so that nodes restored from different backups cannot
//! mistake each other's state for their own.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_ledger::{ClusterMember, FEATURE_LEVEL_SUPPORTED};
use quorate_storage::{BackupError, BackupItem, BackupReader, Blobs, DataDir, rejoin_hint};
use quorate_types::service::BorrowedFuture;
use quorate_types::{Digest, Generation, NodeId};

use super::decisions::DecisionImport;
use super::staging::{Staging, state_files};
use super::{CreateDirError, GroupState, LogPosition, NewGeneration, Operation, Plan};
use super::{create_dir, max_node_id, members_of, new_nonce, retired_secret, unfinished};
use crate::config::NodeConfig;
use crate::disk::{FileDisk, FileDiskError};
use crate::secrets::read_key;
use crate::storage::{BackupReport, inspect_backup, read_group};

/// A running node accepts a connection well within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A failed restore. No earlier data was changed.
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
        /// The names of the node's files in it.
        files: Vec<&'static str>,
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
        let staging = Staging::of(dir, Operation::Restore);

        // Locking creates a missing directory, which a rejected restore must not leave behind.
        let existing = dir.exists().then(|| FileDisk::open(dir)).transpose()?;
        if let Some(disk) = &existing {
            check_empty(dir, disk, &staging).await?;
        }
        if is_first {
            check_members_stopped(config).await?;
        }
        read_key(&config.node.key_file).map_err(|error| CreateDirError::Key(Box::new(error)))?;
        let lock = existing.map_or_else(|| FileDisk::open(dir), Ok)?;
        // A node may have run in the meantime.
        check_empty(dir, &lock, &staging).await?;

        let building = staging.begin()?;
        let written = CreateDirError::at(&building);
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
        let retired_secret = retired_secret(config, &states);
        let reason = format!("the cluster was restored from a backup of era {}", head.generation);
        let plan =
            Plan { config, generation, members, max_node_id: max_node_id(&states), reason, former };
        let disk = create_dir(&building, &plan, states).await?;
        let store = Blobs::open(disk.clone()).await.map_err(|error| written(error.into()))?;
        let mut decisions = DecisionImport::new(config);
        // Blobs and decisions follow the groups, and are held in memory one at a time.
        while let Some(item) = next {
            match item {
                BackupItem::Blob(digest, content) => {
                    store.put(digest, content).await.map_err(|error| written(error.into()))?;
                }
                BackupItem::Decision(content) => {
                    decisions.add(&disk, &content).await.map_err(|error| written(error.into()))?;
                }
                BackupItem::Group(..) | BackupItem::Absent(_) | BackupItem::End(_) => {}
            }
            next = reader.next_item()?;
        }
        let has_other_council = decisions.is_of_other_council();
        decisions.finish().await.map_err(|error| written(error.into()))?;
        drop((store, disk));

        let placed = staging.commit().and_then(|()| staging.install()).and_then(|()| staging.end());
        placed.map_err(|error| CreateDirError::at(dir)(error.into()))?;
        drop(lock);

        let restored = NewGeneration {
            node: config.id(),
            cluster: config.cluster.id.clone(),
            generation,
            voters: plan.members.iter().map(|member| member.id).collect(),
            groups,
            dir: dir.clone(),
            old_dir: None,
            missing_blobs: found.missing_blobs.clone(),
            retired_secret,
            has_other_council,
        };
        Ok((restored, found))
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

/// Checks that the directory holds no node's data. Other files, such as `lost+found`, do not count.
async fn check_empty(
    dir: &Path,
    disk: &FileDisk,
    staging: &Staging<'_>,
) -> Result<(), RestoreError> {
    if let Some(recovery) = unfinished(dir).filter(|it| it.operation == Operation::Recover) {
        return Err(CreateDirError::from(recovery).into());
    }
    let files = state_files(dir);
    let Some(first) = files.first().filter(|_first| !staging.is_partly_installed()) else {
        return Ok(());
    };

    let found = match DataDir::read(disk).await {
        Ok(Some(identity)) => {
            let generation = identity.generation.unwrap_or_default();
            format!("node {} of `{}`, generation {generation}", identity.node, identity.cluster)
        }
        Ok(None) | Err(_) => format!("`{first}`"),
    };
    Err(RestoreError::NotEmpty { dir: dir.to_owned(), found, files })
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
