//! A new cluster from a backup. Each of its nodes is restored from the same file, in
//! the same era, into an empty directory; its node file names the members, who are the
//! voters. Ids, keys and addresses may be those of the cluster before, or others. The
//! era's mark names the backup: nodes that began from two of them would take each other's
//! state for their own.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_ledger::{FEATURE_LEVEL_KNOWN, RosterMember};
use quorate_storage::{BackupError, BackupItem, BackupReader, Blobs, DataDir, join_anew};
use quorate_types::door::Borrowed;
use quorate_types::{Digest, Era, NodeId};

use super::new_mark;
use super::{Begun, LayOutError, Place, Plan, RESTORED, State};
use super::{beside, check_place, clear, ids_given, lay_out, members_of};
use crate::config::NodeConfig;
use crate::disk::{FileDisk, FileDiskError, sync_folder, sync_name};
use crate::storage::{BackedUp, look_at_backup, read_group};

/// A node that runs takes a connection at once.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Why nothing was restored. The data directory is as it was.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// It can be read, and what is in it is not sound.
    #[error("{what} in the backup is not sound: {found}")]
    Unsound {
        /// What.
        what: String,
        /// In what way.
        found: String,
    },
    /// The cluster in it has another number of shards.
    #[error(
        "the backup is of a cluster of {backup} shards and the node file says {file}; that number \
         is fixed for good: write `shards = {backup}` under [cluster]"
    )]
    Shards {
        /// In the backup.
        backup: u16,
        /// In the node file.
        file: u16,
    },
    /// It speaks of what this program does not know.
    #[error(
        "the backup is of feature level {backup} and this program knows {known}; use a newer one"
    )]
    Level {
        /// In the backup.
        backup: u32,
        /// Here.
        known: u32,
    },
    /// The node is to join others.
    #[error(
        "the node file says `joins = true`, and a node that joins gets all from the others: start it \
         with an empty directory. Restored are the voters of the new cluster, each named by a \
         [[member]] in all of their files"
    )]
    Joins,
    /// The era that was named does not follow the backup's.
    #[error(
        "era {asked} does not follow era {backup} of the backup; give what the first `restore` \
         printed, or nothing"
    )]
    Era {
        /// Named.
        asked: Era,
        /// The backup's.
        backup: Era,
    },
    /// The era that was named began from another backup.
    #[error(
        "era {asked} began from another backup than `{}`, and nodes of one cluster begin from one state: \
         copy the file that the first `restore` was given to this node", file.display()
    )]
    OtherBackup {
        /// Named.
        asked: Era,
        /// The backup.
        file: PathBuf,
    },
    /// Something is there already.
    #[error(
        "the data directory `{}` is not empty: it holds {found}, and no backup is put over it, \
         since what was acknowledged after the backup would be lost unseen", dir.display()
    )]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
        /// What is in it.
        found: String,
    },
    /// A cluster runs.
    #[error(
        "{member} answers at {address}: a cluster runs, and no backup is put over what it has \
         acknowledged since. If {member} was restored already, give the era that this printed as \
         `--era`. If only node {node} lost its data: {}",
        join_anew(node)
    )]
    Running {
        /// Who answers.
        member: NodeId,
        /// Where.
        address: SocketAddr,
        /// This node.
        node: NodeId,
    },
    /// The directory cannot be used.
    #[error(transparent)]
    Disk(#[from] FileDiskError),
    /// Something of it cannot be written.
    #[error(transparent)]
    LayOut(#[from] LayOutError),
}

/// Lays out this node's data directory from a backup. All nodes of one cluster are restored in one
/// era: the first draws it.
pub fn restore<'a>(
    file: &'a Path,
    config: &'a NodeConfig,
    era: Option<Era>,
) -> Borrowed<'a, Result<(Begun, BackedUp), RestoreError>> {
    Box::pin(async move {
        let (found, is_first) = (look_at_backup(file)?, era.is_none());
        let era = check(&found, file, config, era)?;
        let dir = &config.node.data_dir;
        check_place(dir)?;
        check_empty(dir).await?;
        if is_first {
            check_silent(config).await?;
        }
        let anew = beside(dir, RESTORED);
        let written = LayOutError::at(&anew);
        clear(&anew).map_err(|error| written(error.into()))?;
        let members = members_of(config);
        let (mut reader, head) = BackupReader::open(BufReader::new(open(file)?))?;
        let (mut states, mut next) = (Vec::new(), reader.next_item()?);
        while let Some(BackupItem::Group(group, body)) = next {
            let ledger = read_group(config.layout(), &group, &body);
            let what = format!("group {}", group.group);
            let ledger = ledger.map_err(|found| RestoreError::Unsound { what, found })?;
            let place = Place { group: group.group, last: group.index, term: group.term };
            states.push(State { place, ledger });
            next = reader.next_item()?;
        }
        let formers = formers_of(&states, &members);
        let groups = states.iter().map(|state| state.place).collect();
        let reason = format!("the cluster was restored from a backup of era {}", head.era);
        let plan = Plan { config, era, members, ids_given: ids_given(&states), reason, formers };
        let disk = lay_out(&anew, &plan, states).await?;
        let store = Blobs::open(disk.clone()).await.map_err(|error| written(error.into()))?;
        // What follows the groups is blobs, of which one at a time is held.
        while let Some(item) = next {
            if let BackupItem::Blob(digest, content) = item {
                store.put(digest, content).await.map_err(|error| written(error.into()))?;
            }
            next = reader.next_item()?;
        }
        drop((store, disk));
        put_in_place(&anew, dir).map_err(|error| LayOutError::at(dir)(error.into()))?;
        let voters = plan.members.iter().map(|member| member.id).collect();
        let (node, cluster) = (config.id(), config.cluster.id.clone());
        Ok((Begun { node, cluster, era, voters, groups, dir: dir.clone(), aside: None }, found))
    })
}

fn open(file: &Path) -> Result<File, BackupError> {
    Ok(File::open(file)?)
}

/// Whether it can be restored here; the era.
fn check(
    found: &BackedUp,
    file: &Path,
    config: &NodeConfig,
    era: Option<Era>,
) -> Result<Era, RestoreError> {
    let head = &found.head;
    if config.node.joins {
        return Err(RestoreError::Joins);
    }
    if head.feature_level > FEATURE_LEVEL_KNOWN {
        let (backup, known) = (head.feature_level, FEATURE_LEVEL_KNOWN);
        return Err(RestoreError::Level { backup, known });
    }
    if head.shards != config.cluster.shards {
        let (backup, file) = (head.shards, config.cluster.shards);
        return Err(RestoreError::Shards { backup, file });
    }
    if let Some(check) = found.unsound() {
        let (what, found) = (check.what.clone(), check.found.clone());
        return Err(RestoreError::Unsound { what, found });
    }
    match era {
        None => Ok(head.era.next(name_of(found.digest) | new_mark() & DRAWN)),
        Some(asked) if asked != head.era.next(asked.mark) || asked.mark == 0 => {
            Err(RestoreError::Era { asked, backup: head.era })
        }
        Some(asked) if asked.mark & !DRAWN != name_of(found.digest) => {
            Err(RestoreError::OtherBackup { asked, file: file.to_owned() })
        }
        Some(era) => Ok(era),
    }
}

/// The part of a mark that is drawn; the rest names the backup.
const DRAWN: u128 = u64::MAX as u128;

fn name_of(backup: Digest) -> u128 {
    u128::from_be_bytes(backup.0.first_chunk().copied().unwrap_or_default()) & !DRAWN
}

async fn check_empty(dir: &Path) -> Result<(), RestoreError> {
    let names = match fs::read_dir(dir) {
        Ok(names) => names.filter_map(Result::ok).map(|name| name.file_name()).collect::<Vec<_>>(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(LayOutError::at(dir)(error.into()).into()),
    };
    let Some(first) = names.first() else { return Ok(()) };
    let found = match FileDisk::open_to_read(dir) {
        Ok(disk) => match DataDir::read(&disk).await {
            Ok(Some(identity)) => {
                let era = identity.era.unwrap_or_default();
                format!("node {} of `{}`, era {era}", identity.node, identity.cluster)
            }
            Ok(None) | Err(_) => format!("`{}`", first.display()),
        },
        Err(in_use @ FileDiskError::InUse { .. }) => return Err(in_use.into()),
        Err(FileDiskError::Io { .. }) => format!("`{}`", first.display()),
    };
    Err(RestoreError::NotEmpty { dir: dir.to_owned(), found })
}

/// Whoever restores the first node of a cluster has stopped all others.
async fn check_silent(config: &NodeConfig) -> Result<(), RestoreError> {
    let node = config.id();
    for member in config.members.iter().filter(|member| NodeId(member.id) != node) {
        let address = member.address;
        let connecting = tokio::net::TcpStream::connect(address);
        if let Ok(Ok(_answers)) = tokio::time::timeout(ANSWER_WITHIN, connecting).await {
            return Err(RestoreError::Running { member: NodeId(member.id), address, node });
        }
    }
    Ok(())
}

/// Members of the cluster before that are none of the new one.
fn formers_of(states: &[State], members: &[RosterMember]) -> Vec<RosterMember> {
    let before = states.iter().flat_map(|state| state.ledger.roster().members());
    let is_member = |former: &RosterMember| members.iter().any(|member| member.peer == former.peer);
    before.filter(|former| !is_member(former)).cloned().collect()
}

/// The directory gets its name, durable when this returns.
fn put_in_place(anew: &Path, dir: &Path) -> io::Result<()> {
    sync_folder(anew)?;
    // Takes the place of an empty directory, and of no other.
    fs::rename(anew, dir)?;
    sync_name(dir)
}
