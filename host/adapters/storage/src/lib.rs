//! A node's persistent storage: one write-ahead log for all its groups, snapshots, blobs and the
//! identity of its data directory, all on top of the `Disk` trait.
//!
//! An acknowledgement from this crate means *fsynced*. After a crash, an unacknowledged write may
//! or may not be present. An acknowledged write is present, or opening fails with an error that
//! names the file. Corrupt data is never served and never repaired by guessing.
//!
//! The crate is generic over the file system and the async runtime, so the same code runs on real
//! files with tokio and on a simulated disk with the deterministic runtime.

#![forbid(unsafe_code)]

mod atomic_file;
mod backup;
mod blobs;
mod boot_counter;
mod data_dir;
mod disk_error;
mod log;
mod member_cache;
mod memory_disk;
mod record;
mod rejected_generations;
mod snapshots;
mod subdir;
#[cfg(test)]
mod tests;
mod unused_blobs;
mod upload_marks;
mod voter_directories;

pub use atomic_file::{open_if_exists, write_atomic};
pub use backup::{
    BACKUP_FORMAT, BackupError, BackupGroup, BackupHeader, BackupItem, BackupReader, BackupTotals,
    BackupWriter,
};
pub use blobs::{AGENT_RESERVES, BlobError, Blobs, DIR as BLOBS_DIR, VerifiedBlob};
pub use boot_counter::{BootCounterError, increment_boot_count, read_boot_count};
pub use data_dir::{
    DataDir, DataDirError, DirectoryId, FORMAT, Identity, REJOIN_HINT, rejoin_hint,
};
pub use disk_error::{DiskError, is_full};
pub use log::{
    EraseError, GroupContents, Log, LogCounts, LogError, LogOptions, LogReport, OnDone, OpenError,
    ReadableGroup, Recovered, RecoveredGroup, RewriteError, Salvage, SegmentReport, SegmentState,
    SubmitError,
};
pub use member_cache::{load_members, save_members};
pub use memory_disk::{MemoryDisk, MemoryFile};
pub use record::Record;
pub use rejected_generations::{reject_generation, rejected_generations};
pub use snapshots::{
    CorruptSnapshot, SnapshotError, SnapshotFile, SnapshotMeta, SnapshotReader, SnapshotWriter,
    Snapshots,
};
pub use unused_blobs::BlobAges;
pub use upload_marks::{UploadMark, UploadMarks, UploadStamp};
pub use voter_directories::{ClaimVerdict, VoterClaim, VoterDirectories, VoterDirectoriesError};
