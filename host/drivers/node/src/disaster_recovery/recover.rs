//! Recovers from a permanent quorum loss: one survivor becomes the sole voter of a new generation.
//!
//! The survivor's whole log is applied, including entries not known to be committed, because it may
//! hold the last copy of an acknowledged one. Entries that it lacks are lost without trace. The
//! survivor with the longest log is therefore the right one, and the others must never take part
//! again. The old files are not modified, but moved aside once the new ones are complete.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_ledger::{ApplyError, ClusterMember, Ledger, RestoreError};
use quorate_raft::{LogEntry, log_committed, log_entry, snapshot_voters};
use quorate_storage::{Blobs, DataDir, Identity, LogOptions, LogReport, Snapshots};
use quorate_types::service::BorrowedFuture;
use quorate_types::{Digest, Faults, Generation, GroupId, Index, NodeId};
use serde::Serialize;

use super::decisions::keep_decisions;
use super::staging::Staging;
use super::{
    BoxError, CreateDirError, FORMER_MEMBERS_FILE, GroupState, LogPosition, NewGeneration,
    Operation, Plan, create_dir, max_node_id, member_list_of, members_of, new_nonce,
    retired_secret, unfinished,
};
use crate::config::NodeConfig;
use crate::disk::{FileDisk, FileDiskError, sync_folder, sync_name};
use crate::location::sibling;
use crate::storage::{MissingBlob, missing_from_dir};

/// The I/O threads of a dropped disk release its lock within milliseconds.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// A failed recovery. The data directory is unchanged, or a repeat finishes the change.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory is unusable or in use.
    #[error(transparent)]
    Disk(#[from] FileDiskError),
    /// The directory belongs to another node or cluster.
    #[error("data directory `{}` belongs to {found}, but the config file is for {wanted}", dir.display())]
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// The directory's owner.
        found: String,
        /// The node in the config file.
        wanted: String,
    },
    /// The directory has no log to recover from.
    #[error("`{}` has no log for group {group}: the node never took part", dir.display())]
    NoLog {
        /// The directory.
        dir: PathBuf,
        /// The group without a log.
        group: GroupId,
    },
    /// The directory is corrupt.
    #[error("cannot recover from `{}`: the directory is corrupt", dir.display())]
    Corrupt {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        #[source]
        source: BoxError,
    },
    /// The node is the only voter, so no quorum was lost.
    #[error("node {node} is the only voter of every group and needs no recovery; start it")]
    Alone {
        /// The node.
        node: NodeId,
    },
    /// The new directory cannot be written.
    #[error(transparent)]
    CreateDir(#[from] CreateDirError),
}

/// A survivor's status in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SurvivorGroup {
    /// The end of the log.
    #[serde(flatten)]
    pub position: LogPosition,
    /// The highest index known to be committed.
    pub committed: Index,
    /// The voters according to the log.
    pub voters: Vec<NodeId>,
}

/// The state of a surviving node's data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Survivor {
    /// The node.
    pub node: NodeId,
    /// The cluster id.
    pub cluster: String,
    /// The cluster generation.
    #[serde(rename = "era")]
    pub generation: Generation,
    /// The status of each group.
    pub groups: Vec<SurvivorGroup>,
    /// The data directory.
    pub dir: PathBuf,
    /// The blobs that the log's records refer to, and of which the directory has no valid copy.
    pub missing_blobs: Vec<MissingBlob>,
}

struct Replayed {
    survivor: Survivor,
    states: Vec<GroupState>,
    /// Holds the directory lock, so that no node can start.
    disk: FileDisk,
}

/// Inspects the configured node's data directory without changing it.
pub fn inspect_survivor(config: &NodeConfig) -> BorrowedFuture<'_, Result<Survivor, RecoverError>> {
    Box::pin(async move { Ok(find(config).await?.survivor) })
}

/// Starts a new generation from this node's data, with this node as the only voter.
pub fn recover(config: &NodeConfig) -> BorrowedFuture<'_, Result<NewGeneration, RecoverError>> {
    Box::pin(async move {
        let dir = &config.node.data_dir;
        let staging = Staging::of(dir, Operation::Recover);
        if let Some(result) = finish(config, &staging).await? {
            return Ok(result);
        }

        let Replayed { survivor, states, disk } = find(config).await?;
        let node = survivor.node;
        if survivor.groups.iter().all(|group| group.voters == [node]) {
            return Err(RecoverError::Alone { node });
        }

        let generation = survivor.generation.next(new_nonce());
        let plan = plan(config, generation, &states);
        let groups = states.iter().map(|state| state.position).collect();
        let retired_secret = retired_secret(config, &states);

        let building = staging.begin()?;
        let written = |error: io::Error| CreateDirError::at(&building)(error.into());
        drop(create_dir(&building, &plan, states).await?);
        if !staging.shares_blobs() {
            link_blobs(&dir.join("blobs"), &building.join("blobs")).map_err(written)?;
        }
        keep_decisions(dir, &building).map_err(written)?;
        staging.check_space().map_err(|error| CreateDirError::at(dir)(error.into()))?;
        staging.commit().map_err(written)?;

        let old_dir = put_in_place(&staging, &disk).await.map_err(CreateDirError::at(dir))?;
        Ok(NewGeneration {
            node,
            cluster: survivor.cluster,
            generation,
            voters: vec![node],
            groups,
            dir: dir.clone(),
            old_dir,
            missing_blobs: survivor.missing_blobs,
            retired_secret,
            has_other_council: false,
        })
    })
}

/// Plans a generation in which all other nodes are former members.
fn plan<'a>(config: &'a NodeConfig, generation: Generation, states: &[GroupState]) -> Plan<'a> {
    let node = config.id();
    let listed: Vec<ClusterMember> = match member_list_of(states).filter(|list| list.is_seeded()) {
        Some(list) => list.servers().cloned().collect(),
        None => members_of(config),
    };
    let max_node_id = max_node_id(states);
    let (own, former): (Vec<_>, Vec<_>) = listed.into_iter().partition(|one| one.id == node);
    // Prefer the config file, since the node's address may have changed.
    let own = members_of(config).into_iter().find(|one| one.id == node).or(own.into_iter().next());
    let reason = format!("the cluster lost its quorum and goes on from node {node}");
    Plan { config, generation, members: own.into_iter().collect(), max_node_id, reason, former }
}

async fn find(config: &NodeConfig) -> Result<Replayed, RecoverError> {
    let dir = &config.node.data_dir;
    let corrupt = |source: BoxError| RecoverError::Corrupt { dir: dir.clone(), source };
    let disk = FileDisk::open_to_read(dir)?;
    if let Some(unfinished) = unfinished(dir) {
        return Err(CreateDirError::from(unfinished).into());
    }

    let identity = DataDir::read(&disk).await.map_err(|error| corrupt(error.into()))?;
    let identity = identity.ok_or_else(|| corrupt("the identity file is missing".into()))?;
    let Identity { cluster, node, directory, generation, .. } = identity;
    if (&cluster, node) != (&config.cluster.id, config.id()) {
        let found = format!("node {node} of `{cluster}`");
        let wanted = format!("node {} of `{}`", config.id(), config.cluster.id);
        return Err(RecoverError::Foreign { dir: dir.clone(), found, wanted });
    }
    let log = LogReport::inspect(&disk, &LogOptions::new(directory)).await;
    let log = log.map_err(|error| corrupt(error.into()))?;
    if let Err(corruption) = log.recovered {
        return Err(corrupt(corruption.into()));
    }
    let snapshots = Snapshots::open_read_only(disk.clone());
    let (mut groups, mut states) = (Vec::new(), Vec::new());
    for group in config.layout().groups() {
        let (status, state) = replay(config, &log, &snapshots, group).await.map_err(corrupt)?;
        if status.position.last == Index(0) {
            return Err(RecoverError::NoLog { dir: dir.clone(), group });
        }
        groups.push(status);
        states.push(state);
    }

    let missing_blobs = find_missing_blobs(&disk, &states).await;
    let generation = generation.unwrap_or_default();
    let survivor = Survivor { node, cluster, generation, groups, dir: dir.clone(), missing_blobs };
    Ok(Replayed { survivor, states, disk })
}

/// Reads every referenced blob, because the last valid copy of a corrupt one may be in a directory
/// that the operator is about to delete.
async fn find_missing_blobs(disk: &FileDisk, states: &[GroupState]) -> Vec<MissingBlob> {
    let ledgers: Vec<&Ledger> = states.iter().map(|state| &state.ledger).collect();
    let mut references: BTreeSet<Digest> = BTreeSet::new();
    for ledger in &ledgers {
        references.extend(ledger.blobs().chain(ledger.kv_blob_refs()).chain(ledger.attachments()));
    }

    let store = Blobs::open_read_only(disk.clone());
    let mut valid = BTreeSet::new();
    for digest in references {
        if let Ok(Some(_content)) = store.get(digest).await {
            valid.insert(digest);
        }
    }
    missing_from_dir(disk, &ledgers, &valid).await
}

/// Applies a group's entire log to its latest snapshot.
async fn replay(
    config: &NodeConfig,
    log: &LogReport,
    snapshots: &Snapshots<FileDisk>,
    group: GroupId,
) -> Result<(SurvivorGroup, GroupState), BoxError> {
    let mut ledger = Ledger::for_group(config.layout(), group, &Faults::none());
    let mut position = LogPosition { group, last: Index(0), term: quorate_types::Term(0) };
    let (mut voters, mut committed) = (Vec::new(), Index(0));
    if let Some((meta, body)) = snapshots.latest(group).await? {
        ledger = Ledger::restore(ledger, &body).map_err(|error: RestoreError| error)?;
        (position.last, position.term, committed) = (meta.index, meta.term, meta.index);
        voters = snapshot_voters(&meta.membership)?;
    }
    if let Ok(recovered) = &log.recovered
        && let Some(found) = recovered.groups.get(&group)
    {
        if found.purged.is_some_and(|(purged, _)| purged > position.last) {
            let reason = format!("group {group}: the log was purged and no snapshot covers it");
            return Err(reason.into());
        }
        let mark = found.committed.as_ref().map(|mark| log_committed(mark)).transpose()?;
        committed = committed.max(mark.unwrap_or_default());
    }
    let start = position.last;
    for record in log.records(group).into_iter().filter(|record| record.index > start) {
        let index = record.index;
        match log_entry(record.payload)? {
            LogEntry::Command(command) => {
                ledger.apply(index, &command).map_err(|error: ApplyError| {
                    format!("group {group}: entry {index} cannot be applied: {error}")
                })?;
            }
            LogEntry::Blank => {}
            LogEntry::Voters(sets) => {
                voters = sets.concat();
                voters.sort_unstable();
                voters.dedup();
            }
        }
        (position.last, position.term) = (index, record.term);
    }
    Ok((SurvivorGroup { position, committed, voters }, GroupState { position, ledger }))
}

/// Hard-links or copies the blobs into another directory. Blobs are never modified in place, so
/// both directories can share the files.
fn link_blobs(from: &Path, to: &Path) -> io::Result<()> {
    let names = match fs::read_dir(from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    fs::create_dir_all(to)?;
    for name in names {
        let name = name?;
        let (source, target) = (name.path(), to.join(name.file_name()));
        if name.file_type()?.is_dir() {
            link_blobs(&source, &target)?;
        } else if fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target)?;
            fs::File::open(&target)?.sync_all()?;
        }
    }
    sync_folder(to)
}

/// The suffix or name of the directory for the files that `generation` has replaced.
fn old_name(generation: Generation) -> String {
    format!("era-{}", generation.number.saturating_sub(1))
}

/// Replaces the old files by the committed ones, and returns the directory that keeps them. `disk`
/// holds the data directory's lock.
async fn put_in_place(staging: &Staging<'_>, disk: &FileDisk) -> Result<Option<PathBuf>, BoxError> {
    staging.install()?;

    let identity = DataDir::read(disk).await?;
    let generation = identity.and_then(|it| it.generation).ok_or("the new identity is missing")?;
    let old_dir = staging.keep_previous(&old_name(generation))?;
    staging.end()?;
    Ok(old_dir)
}

/// Completes an attempt that was interrupted after it had written all new files.
async fn finish(
    config: &NodeConfig,
    staging: &Staging<'_>,
) -> Result<Option<NewGeneration>, RecoverError> {
    let dir = &config.node.data_dir;
    let legacy = Operation::Recover.legacy_dir(dir);
    let mut old_dir = None;
    if staging.is_committed() {
        let disk = FileDisk::open_to_read(dir)?;
        old_dir = put_in_place(staging, &disk).await.map_err(CreateDirError::at(dir))?;
        disk.release(RELEASE_TIMEOUT).await;
    } else if !dir.exists() && legacy.join(FORMER_MEMBERS_FILE).exists() {
        // An earlier release stopped between its two renames. It writes `formers` last.
        let placed = fs::rename(legacy, dir).and_then(|()| sync_name(dir));
        placed.map_err(|error| CreateDirError::at(dir)(error.into()))?;
    } else {
        return Ok(None);
    }

    let Survivor { node, cluster, generation, groups, dir, missing_blobs } =
        inspect_survivor(config).await?;
    let name = old_name(generation);
    let moved_before = [dir.join(&name), sibling(&dir, &name)].into_iter().find(|it| it.exists());
    Ok(Some(NewGeneration {
        node,
        cluster,
        generation,
        voters: vec![node],
        groups: groups.into_iter().map(|group| group.position).collect(),
        dir,
        old_dir: old_dir.or(moved_before),
        missing_blobs,
        retired_secret: None,
        has_other_council: false,
    }))
}
