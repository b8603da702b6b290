//! Verifies the integrity of a data directory.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_ledger::Ledger;
use quorate_raft::{LogEntry, log_committed, log_entry, log_vote};
use quorate_storage::{
    BlobError, Blobs, DataDir, Identity, LogOptions, LogReport, RecoveredGroup, SnapshotFile,
    Snapshots, VoterDirectories, read_boot_count,
};
use quorate_types::service::BorrowedFuture;
use quorate_types::{Digest, Faults, GroupId, Index, ShardLayout};
use serde::Serialize;

use super::{InspectError, MissingBlob, missing_from_dir, read_error};
use crate::disk::FileDisk;

/// The result of one integrity check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// The item checked.
    pub what: String,
    /// Whether the check passed.
    #[serde(rename = "sound")]
    pub valid: bool,
    /// A summary of the item, or the problem and its remedy.
    pub found: String,
}

impl Check {
    pub(super) fn of<E: std::fmt::Display>(
        what: impl Into<String>,
        result: Result<String, E>,
    ) -> Self {
        let what = what.into();
        match result {
            Ok(found) => Self { what, valid: true, found },
            Err(error) => Self { what, valid: false, found: error.to_string() },
        }
    }
}

/// The results of verifying a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verification {
    /// The results of the checks.
    pub checks: Vec<Check>,
    /// The blobs that committed records refer to, and of which the directory has no valid copy.
    pub missing_blobs: Vec<MissingBlob>,
}

/// Verifies a data directory. An unreadable item fails its check; an unreadable root is an error.
pub fn verify(root: &Path) -> BorrowedFuture<'_, Result<Verification, InspectError>> {
    Box::pin(async move {
        let disk = FileDisk::open_to_read(root)?;
        let mut checks = Vec::new();
        let identity = match DataDir::read(&disk).await {
            Ok(Some(identity)) => identity,
            Ok(None) => return Err(InspectError::NoIdentity(root.display().to_string())),
            // Without the directory id, the log's frames cannot be told from another directory's.
            Err(error) => {
                let checks = vec![Check::of("identity", Err(error))];
                return Ok(Verification { checks, missing_blobs: Vec::new() });
            }
        };
        let Identity { cluster, node, directory, .. } = &identity;
        let found = format!("{node} of `{cluster}`, directory {directory}");
        checks.push(Check::of("identity", Ok::<_, InspectError>(found)));
        let boots = read_boot_count(&disk).await;
        checks.push(Check::of("life", boots.map(|count| format!("{count} so far"))));
        let others = VoterDirectories::open(disk.clone()).await;
        checks.push(Check::of("directories", others.map(|_valid| "of peers".to_owned())));
        let log =
            LogReport::inspect(&disk, &LogOptions::new(*directory)).await.map_err(read_error)?;
        checks.push(check_log(&log));
        let files = Snapshots::open_read_only(disk.clone()).list().await.map_err(read_error)?;
        let layout = layout_of(&log, &files);
        let ledgers = check_snapshots(&disk, &files, layout, &mut checks).await?;
        let ledgers = check_groups(&log, layout, ledgers, &mut checks);

        let valid = check_blobs(&disk, &mut checks).await?;
        let missing_blobs = missing_from_dir(&disk, &Vec::from_iter(&ledgers), &valid).await;
        checks.extend(check_references(&ledgers, &missing_blobs));
        Ok(Verification { checks, missing_blobs })
    })
}

fn check_log(log: &LogReport) -> Check {
    let frames: u64 = log.segments.iter().map(|segment| segment.frames).sum();
    let found = |found: &quorate_storage::Recovered| {
        let torn = match found.torn_bytes {
            0 => String::new(),
            bytes => format!(", followed by {bytes} bytes of a torn write"),
        };
        format!("{frames} frames in {} segments{torn}", log.segments.len())
    };
    Check::of("log", log.recovered.as_ref().map(found))
}

/// Infers the shard layout from the groups on disk: all groups exist from bootstrap, and shards are
/// numbered from 1. The council shares the log but is no shard.
fn layout_of(log: &LogReport, snapshots: &[SnapshotFile]) -> ShardLayout {
    let written = log.segments.iter().flat_map(|segment| segment.entries.keys());
    let found = log.recovered.iter().flat_map(|found| found.groups.keys());
    let groups = written.chain(found).copied().chain(snapshots.iter().map(|file| file.group));
    let groups = groups.filter(|group| *group != GroupId::COUNCIL);
    let shards = groups.max().and_then(|last| u16::try_from(last.0).ok());
    shards.and_then(ShardLayout::new).unwrap_or(ShardLayout::ONE)
}

async fn check_snapshots(
    disk: &FileDisk,
    files: &[SnapshotFile],
    layout: ShardLayout,
    checks: &mut Vec<Check>,
) -> Result<Vec<(GroupId, Index, Ledger)>, InspectError> {
    let snapshots = Snapshots::open_read_only(disk.clone());
    let mut ledgers = Vec::new();
    for file in files {
        let what = format!("snapshot {} at {}", file.group, file.index);
        let body = match snapshots.read_file(file).await {
            Ok(Some((_meta, body))) => body,
            // The file was just removed, which the directory lock should prevent.
            Ok(None) => continue,
            Err(error) => {
                checks.push(Check::of(what, Err(error)));
                continue;
            }
        };
        // `restore` rejects a body that does not match its stated digest.
        let empty = Ledger::for_group(layout, file.group, &Faults::none());
        let ledger = Ledger::restore(empty, &body);
        checks.push(Check::of(what, ledger.as_ref().map(digest_of)));
        if let Ok(ledger) = ledger {
            ledgers.push((file.group, file.index, ledger));
        }
    }
    Ok(ledgers)
}

fn digest_of(ledger: &Ledger) -> String {
    format!("state digest {}", ledger.digest())
}

/// Returns the committed state of each group that passes.
fn check_groups(
    log: &LogReport,
    layout: ShardLayout,
    ledgers: Vec<(GroupId, Index, Ledger)>,
    checks: &mut Vec<Check>,
) -> Vec<Ledger> {
    let mut states = Vec::new();
    let Ok(recovered) = &log.recovered else { return states };

    // The council's records are not ledger commands.
    let groups = recovered.groups.iter().filter(|(group, _found)| **group != GroupId::COUNCIL);
    for (group, found) in groups {
        let newest = ledgers.iter().filter(|(of, ..)| of == group).max_by_key(|(_, at, _)| *at);
        let start = match newest {
            Some((_, at, ledger)) => Some((*at, ledger.clone())),
            None if found.purged.is_none() => {
                Some((Index(0), Ledger::for_group(layout, *group, &Faults::none())))
            }
            None => None,
        };
        let what = format!("group {group}");
        let checked = match start {
            Some((at, ledger)) => replay(log, *group, found, at, ledger),
            None => Err("the log was purged and no valid snapshot covers it".to_owned()),
        };
        let summary = checked.map(|(summary, state)| {
            states.push(state);
            summary
        });
        checks.push(Check::of(what, summary));
    }
    states
}

/// Applies the entries after a snapshot that are known to be committed. Returns a summary and the
/// state.
fn replay(
    log: &LogReport,
    group: GroupId,
    found: &RecoveredGroup,
    snapshot: Index,
    mut ledger: Ledger,
) -> Result<(String, Ledger), String> {
    if let Some((purged, _)) = found.purged.filter(|(purged, _)| *purged > snapshot) {
        return Err(format!("the log starts after {purged}, but the snapshot ends at {snapshot}"));
    }
    let term = found.vote.as_ref().map(|vote| log_vote(vote)).transpose()?;
    let committed = found.committed.as_ref().map(|mark| log_committed(mark)).transpose()?;
    let committed = committed.unwrap_or(snapshot);
    let mut applied = snapshot;
    for record in log.records(group).into_iter().filter(|record| record.index > snapshot) {
        if term.is_none_or(|(term, ..)| record.term > term) {
            return Err(format!("entry {} has a later term than the last vote", record.index));
        }
        let index = record.index;
        let entry = log_entry(record.payload).map_err(|error| format!("entry {index}: {error}"))?;
        if index > committed {
            continue;
        }
        if let LogEntry::Command(command) = entry {
            ledger.apply(index, &command).map_err(|error| format!("entry {index}: {error}"))?;
        }
        applied = index;
    }
    let (incremental, recomputed): (Digest, Digest) = (ledger.digest(), ledger.recompute_digest());
    if incremental != recomputed {
        return Err(format!(
            "at {applied} the incremental digest is {incremental}, but the recomputed digest is {recomputed}"
        ));
    }
    Ok((format!("{} entries; {} at {applied}", found.entries, digest_of(&ledger)), ledger))
}

/// Returns the blobs that match their digests.
async fn check_blobs(
    disk: &FileDisk,
    checks: &mut Vec<Check>,
) -> Result<BTreeSet<Digest>, InspectError> {
    let blobs = Blobs::open_read_only(disk.clone());
    let mut valid = BTreeSet::new();
    let mut bytes = 0;
    let mut bad = Vec::new();
    for digest in blobs.list().await.map_err(read_error)? {
        match blobs.get(digest).await {
            Ok(content) => {
                valid.insert(digest);
                bytes += content.map_or(0, |content| content.len());
            }
            Err(error @ (BlobError::Mismatch { .. } | BlobError::TooLarge { .. })) => {
                bad.push(error.to_string());
            }
            Err(error @ BlobError::Disk(_)) => return Err(read_error(error)),
        }
    }

    let found = match bad.is_empty() {
        true => Ok(format!("{} with {bytes} bytes", valid.len())),
        false => Err(format!(
            "{}. The running node replaces such a file with a peer's copy",
            bad.join("; ")
        )),
    };
    checks.push(Check::of("blobs", found));
    Ok(valid)
}

/// A server that stops is often a moment behind its peers, so a missing blob is damage only if the
/// server has no peer. A worker node has no groups, and gets no check.
fn check_references(ledgers: &[Ledger], missing: &[MissingBlob]) -> Option<Check> {
    if ledgers.is_empty() {
        return None;
    }

    // Only the system group has members, once it has recorded them.
    let is_alone = ledgers.iter().any(|ledger| ledger.member_list().servers().count() == 1);
    let found = match missing.iter().filter(|blob| blob.certain).count() {
        0 if missing.is_empty() => Ok("none missing".to_owned()),
        0 => Ok(format!("none missing; {} digests in keys match no blob", missing.len())),
        count if is_alone => Err(format!("{count} missing, and the cluster has no other server")),
        count => Ok(format!("{count} missing, which the running node fetches from its peers")),
    };
    Some(Check::of("referenced blobs", found))
}
