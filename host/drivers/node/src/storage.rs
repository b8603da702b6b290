//! Inspection and verification of a stopped node's data directory, and of backups.
//!
//! Verification checks that the identity, the boot count and the peers' directory records are
//! readable, and that every live segment reads to its end. It checks every snapshot block and
//! recomputes each snapshot's state digest. It replays the committed log and compares the
//! incremental digest with a recomputed one. Finally it checks every blob against its digest, and
//! lists the referenced blobs that are missing. Only [`import_blobs`] writes.

mod backup;
mod check;
mod import;
mod missing;

use std::collections::BTreeMap;
use std::path::Path;

use quorate_raft::{log_committed, log_vote};
use quorate_storage::{
    Blobs, DataDir, LogOptions, LogReport, RecoveredGroup, SegmentState, Snapshots, read_boot_count,
};
use quorate_types::service::BorrowedFuture;
use quorate_types::{GroupId, Index, NodeId, Term};
use serde::Serialize;

use crate::disk::{FileDisk, FileDiskError};
pub(crate) use backup::read_group;
pub use backup::{BackupReport, inspect_backup, inspect_backup_stream};
pub use check::{Check, Verification, verify};
pub use import::{ImportError, Imported, import_blobs};
pub use missing::MissingBlob;
pub(crate) use missing::missing_from_dir;

/// A failure to inspect a data directory.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The directory is unusable or in use.
    #[error(transparent)]
    Disk(#[from] FileDiskError),
    /// A file is unreadable.
    #[error("cannot read the data directory")]
    Read(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The directory has no identity file.
    #[error("`{0}` is not a node's data directory: it has no `identity` file")]
    NoIdentity(String),
}

/// A summary of a data directory.
#[derive(Clone, Debug, Serialize)]
pub struct Inspection {
    /// The cluster id.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// The node's peer id.
    pub peer: String,
    /// The directory's own id.
    pub directory: String,
    /// The number of times the node has started.
    #[serde(rename = "lives")]
    pub boot_count: u64,
    /// Whether the last process closed the log cleanly; `None` if the log is unreadable.
    pub closed_in_order: Option<bool>,
    /// The error that opening the log would report, if any.
    pub damage: Option<String>,
    /// The log's files.
    pub segments: Vec<SegmentView>,
    /// Groups in the log.
    pub groups: Vec<StoredGroup>,
    /// Snapshots.
    pub snapshots: Vec<StoredSnapshot>,
    /// The number of blobs.
    pub blobs: usize,
}

/// A segment of the log.
#[derive(Clone, Debug, Serialize)]
pub struct SegmentView {
    /// The segment number.
    pub number: u64,
    /// `live`, `free` or `unwritten`.
    pub state: &'static str,
    /// The file size in bytes.
    pub bytes: u64,
    /// The byte offset at which the frames end.
    pub used: u64,
    /// The number of frames.
    pub frames: u64,
    /// The entries, by group.
    pub entries: BTreeMap<GroupId, EntryRange>,
}

/// One group's entries in one segment. Some may be purged or duplicated.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct EntryRange {
    /// The number of entries.
    pub count: u64,
    /// The lowest index.
    pub first: Index,
    /// The highest index.
    pub last: Index,
}

/// A group's state in the log.
#[derive(Clone, Debug, Serialize)]
pub struct StoredGroup {
    /// The group.
    pub group: GroupId,
    /// The term of the last vote.
    pub term: Option<Term>,
    /// The candidate voted for in that term.
    pub voted_for: Option<NodeId>,
    /// The highest index known to be committed.
    pub committed: Option<Index>,
    /// The last purged index.
    pub purged: Option<Index>,
    /// The last index.
    pub last: Option<Index>,
    /// Live entries.
    pub entries: usize,
}

/// A snapshot file.
#[derive(Clone, Debug, Serialize)]
pub struct StoredSnapshot {
    /// The group.
    pub group: GroupId,
    /// The index of the last included entry.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The file size in bytes.
    pub bytes: u64,
}

fn read_error(error: impl std::error::Error + Send + Sync + 'static) -> InspectError {
    InspectError::Read(Box::new(error))
}

/// Summarizes a data directory.
pub fn inspect(root: &Path) -> BorrowedFuture<'_, Result<Inspection, InspectError>> {
    Box::pin(async move {
        let disk = FileDisk::open_to_read(root)?;
        let identity = DataDir::read(&disk).await.map_err(read_error)?;
        let identity =
            identity.ok_or_else(|| InspectError::NoIdentity(root.display().to_string()))?;
        let log = LogReport::inspect(&disk, &LogOptions::new(identity.directory)).await;
        let log = log.map_err(read_error)?;
        let snapshots = Snapshots::open_read_only(disk.clone()).list().await.map_err(read_error)?;
        let snapshots = snapshots.into_iter().map(|file| StoredSnapshot {
            group: file.group,
            index: file.index,
            term: file.term,
            bytes: file.bytes,
        });
        let blobs = Blobs::open_read_only(disk.clone()).list().await.map_err(read_error)?.len();
        let found = log.recovered.as_ref().ok();
        let groups =
            found.map(|found| found.groups.iter().map(|(id, group)| stored_group(*id, group)));
        Ok(Inspection {
            cluster: identity.cluster,
            node: identity.node,
            peer: identity.peer,
            directory: identity.directory.to_string(),
            boot_count: read_boot_count(&disk).await.map_err(read_error)?,
            closed_in_order: found.map(|found| found.sealed),
            damage: log.recovered.as_ref().err().map(ToString::to_string),
            segments: log.segments.iter().map(segment).collect(),
            groups: groups.into_iter().flatten().collect(),
            snapshots: snapshots.collect(),
            blobs,
        })
    })
}

fn segment(found: &quorate_storage::SegmentReport) -> SegmentView {
    let state = match found.state {
        SegmentState::Live => "live",
        SegmentState::Free => "free",
        SegmentState::Unwritten => "unwritten",
    };
    let range = |(count, first, last): (u64, Index, Index)| EntryRange { count, first, last };
    SegmentView {
        number: found.number,
        state,
        bytes: found.bytes,
        used: found.used,
        frames: found.frames,
        entries: found.entries.iter().map(|(group, entries)| (*group, range(*entries))).collect(),
    }
}

fn stored_group(group: GroupId, found: &RecoveredGroup) -> StoredGroup {
    let vote = found.vote.as_ref().and_then(|vote| log_vote(vote).ok());
    StoredGroup {
        group,
        term: vote.map(|(term, ..)| term),
        voted_for: vote.map(|(_, node, _)| node),
        committed: found.committed.as_ref().and_then(|mark| log_committed(mark).ok()),
        purged: found.purged.map(|(index, _)| index),
        last: found.last.map(|(index, _)| index),
        entries: found.entries,
    }
}
