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

mod backup;
mod beneath;
mod blobs;
mod data_dir;
mod directories;
mod disk_error;
mod disowned;
mod durable;
mod kept_members;
mod life;
mod log;
mod memory_disk;
mod record;
mod snapshots;
#[cfg(test)]
mod tests;

pub use backup::{
    BACKUP_FORMAT, BackupError, BackupGroup, BackupHead, BackupItem, BackupReader, BackupTotals,
    BackupWriter,
};
pub use blobs::{BlobError, Blobs};
pub use data_dir::{DataDir, DataDirError, DirectoryId, FORMAT, Identity, JOIN_ANEW, join_anew};
pub use directories::{Directories, DirectoriesError, Life, Verdict};
pub use disk_error::{DiskError, is_full};
pub use disowned::{disown_era, disowned_eras};
pub use durable::{open_if_there, write_whole};
pub use kept_members::{keep_members, kept_members};
pub use life::{LifeError, begin_life, lives};
pub use log::{
    Anew, Log, LogCounts, LogError, LogOptions, LogSurvey, OnDone, OpenError, Recovered,
    RecoveredGroup, Remains, RewriteError, Salvage, SegmentState, SegmentSurvey, SubmitError,
};
pub use memory_disk::{MemoryDisk, MemoryFile};
pub use record::Record;
pub use snapshots::{DamagedSnapshot, SnapshotError, SnapshotFile, SnapshotMeta, Snapshots};
