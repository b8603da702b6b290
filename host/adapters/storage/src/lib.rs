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
mod voter_directories;

pub use atomic_file::{open_if_there, write_whole};
pub use backup::{
    BACKUP_FORMAT, BackupError, BackupGroup, BackupHead, BackupItem, BackupReader, BackupTotals,
    BackupWriter,
};
pub use blobs::{BlobError, Blobs};
pub use boot_counter::{LifeError, begin_life, lives};
pub use data_dir::{DataDir, DataDirError, DirectoryId, FORMAT, Identity, REJOIN_HINT, join_anew};
pub use disk_error::{DiskError, is_full};
pub use log::{
    Anew, Log, LogCounts, LogError, LogOptions, LogSurvey, OnDone, OpenError, Recovered,
    RecoveredGroup, Remains, RewriteError, Salvage, SegmentState, SegmentSurvey, SubmitError,
};
pub use member_cache::{keep_members, kept_members};
pub use memory_disk::{MemoryDisk, MemoryFile};
pub use record::Record;
pub use rejected_generations::{disown_era, disowned_eras};
pub use snapshots::{DamagedSnapshot, SnapshotError, SnapshotFile, SnapshotMeta, Snapshots};
pub use voter_directories::{Directories, DirectoriesError, Life, Verdict};
