//! Bounds the space and the files of one instance's scratch directory.
//!
//! Each call that can allocate is charged beforehand with the most that it can take. Nothing is
//! credited. Instead, the directory is measured when the charges reach the reserved space. So the
//! bound does not depend on what truncation, links, holes or renames do.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use walkdir::WalkDir;

use super::store::{BLOCK_BYTES, Directory, FileError, Usage};

/// Files and directories that an instance may add. A measurement visits each of them.
const ENTRIES_MAX: u64 = 4_096;

/// Measuring fewer files takes about as long as an agent's time slice.
const ENTRIES_QUICK_MAX: u64 = 256;

/// A measurement resolves each path from its root, so its cost grows with the depth.
pub(super) const DEPTH_MAX: usize = 64;

/// The least space that is reserved ahead of the charges, so that measurements are rare.
const HEADROOM_BYTES_MIN: u64 = 256 << 10;

/// Covers the rounding of charges and the directories themselves, so that a file of the stated
/// size fits.
pub(super) const TOLERANCE_BYTES: u64 = 64 << 10;

/// An instance shares its quota with its output streams.
pub(crate) type SharedQuota = Arc<Mutex<Quota>>;

/// A call that can take space.
#[derive(Clone, Copy)]
pub(crate) enum Growth {
    /// A new file, directory or link.
    Entry,
    /// A write of this many bytes.
    Bytes(u64),
}

impl Growth {
    /// A new name can enlarge its directory.
    pub(crate) const RENAME: Self = Self::Bytes(0);

    /// The most that the call can take: a write may begin and end in new blocks.
    const fn bound(self) -> Usage {
        match self {
            Self::Entry => Usage { bytes: 2 * BLOCK_BYTES, entries: 1 },
            Self::Bytes(length) => Usage { bytes: length + 2 * BLOCK_BYTES, entries: 0 },
        }
    }
}

pub(crate) struct Quota {
    dir: Directory,
    initial: Usage,
    /// The space that each attempt may add to the instance's initial files.
    tmp_bytes: u64,
    /// The attempts that share the instance.
    pub(super) attempts: u64,
    /// An upper bound on the usage.
    charged: Usage,
    reserved_bytes: u64,
    /// A removed file keeps its space while it is open.
    pub(super) open_files: Vec<Weak<File>>,
    is_touched: bool,
    /// Whether the current work has been charged.
    has_grown: bool,
}

impl Quota {
    pub(super) fn new(dir: Directory, initial: Usage, tmp_bytes: u64) -> Self {
        Self {
            dir,
            initial,
            tmp_bytes,
            attempts: 1,
            charged: initial,
            reserved_bytes: initial.bytes,
            open_files: Vec::new(),
            is_touched: false,
            has_grown: false,
        }
    }

    pub(super) const fn dir(&self) -> &Directory {
        &self.dir
    }

    /// The usage that the instance may add to its initial files.
    const fn allowance(&self) -> Usage {
        Usage {
            bytes: self.tmp_bytes.saturating_mul(self.attempts),
            entries: ENTRIES_MAX.saturating_mul(self.attempts),
        }
    }

    const fn limit(&self) -> Usage {
        self.initial.plus(self.allowance()).plus(Usage { bytes: TOLERANCE_BYTES, entries: 0 })
    }

    /// Whether the instance has ever tried to add anything.
    pub(super) const fn is_touched(&self) -> bool {
        self.is_touched
    }

    pub(crate) fn charge(&mut self, growth: Growth) -> Result<(), FileError> {
        self.is_touched = true;
        self.has_grown = true;
        let charged = self.charged.plus(growth.bound());
        if charged.bytes <= self.reserved_bytes && charged.entries <= self.limit().entries {
            self.charged = charged;
            return Ok(());
        }

        let used = self.measure()?;
        let needed = used.plus(growth.bound());
        if needed.entries > self.limit().entries {
            return Err(FileError::TooManyFiles(self.allowance().entries));
        }
        if needed.bytes > self.limit().bytes {
            return Err(FileError::TmpFull(self.allowance().bytes));
        }

        let headroom = (used.bytes / 4).max(HEADROOM_BYTES_MIN);
        let reserved_bytes = needed.bytes.saturating_add(headroom).min(self.limit().bytes);
        self.dir.reserve(used.bytes, reserved_bytes - used.bytes)?;
        self.reserved_bytes = reserved_bytes;
        self.charged = needed;
        Ok(())
    }

    /// Settles the charges of a work item. Returns whether the next would find half the quota free.
    pub(super) fn settle(&mut self) -> bool {
        if std::mem::take(&mut self.has_grown) {
            let Ok(used) = self.measure() else { return false };
            self.charged = used;
            self.reserved_bytes = used.bytes;
        }

        let next = self.charged.plus(Usage { bytes: self.tmp_bytes / 2, entries: ENTRIES_MAX / 2 });
        self.dir.keep_while_idle(self.reserved_bytes)
            && next.bytes <= self.limit().bytes
            && next.entries <= self.limit().entries
    }

    fn measure(&self) -> Result<Usage, FileError> {
        if self.charged.entries < ENTRIES_QUICK_MAX {
            return self.visit_files();
        }
        beside_other_agents(|| self.visit_files())
    }

    fn visit_files(&self) -> Result<Usage, FileError> {
        // Some file systems report new blocks late, so the length counts too.
        let usage_of = |it: &Metadata| Usage::of_entry(it.len().max(it.blocks() * 512));
        // The library's own error would show the node's path to the agent's callers.
        let failed = |error: walkdir::Error| {
            error.into_io_error().unwrap_or_else(|| io::ErrorKind::Other.into())
        };

        let mut used = Usage::default();
        // The first level holds the roots of `/tmp` and the copies.
        for entry in WalkDir::new(self.dir.path()).min_depth(2) {
            let entry = entry.map_err(failed)?;
            if entry.depth() > DEPTH_MAX + 1 {
                return Err(FileError::TooDeep(DEPTH_MAX));
            }
            used = used.plus(usage_of(&entry.metadata().map_err(failed)?));
        }
        for file in self.open_files.iter().filter_map(Weak::upgrade) {
            let metadata = file.metadata()?;
            if metadata.nlink() == 0 {
                used = used.plus(usage_of(&metadata));
            }
        }
        Ok(used)
    }
}

/// Runs blocking work, while another thread takes over the agents of this one. A stream's `write` is
/// synchronous, so the work cannot be awaited instead.
fn beside_other_agents<T>(work: impl FnOnce() -> T) -> T {
    // Each waiting instance has a thread. Together, they must not take more than one core.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    if !matches!(flavor, Ok(RuntimeFlavor::MultiThread)) {
        return work();
    }
    tokio::task::block_in_place(|| {
        let _turn = ONE_AT_A_TIME.lock();
        work()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    #[test]
    fn quota_grows_with_the_attempts() {
        let root = tempfile::tempdir().expect("a folder");
        let store = crate::files::FileStore::new(root.path().join("files"), 64 << 20);
        let dir = store.create_directory().expect("created");
        let mut quota = Quota::new(dir, Usage::default(), 1 << 20);

        let alone = quota.charge(Growth::Bytes(3 << 20));
        assert!(matches!(alone, Err(FileError::TmpFull(bytes)) if bytes == 1 << 20));

        quota.attempts = 3;
        assert!(quota.charge(Growth::Bytes(3 << 20)).is_ok());
        let shared = quota.charge(Growth::Bytes(4 << 20));
        assert!(matches!(shared, Err(FileError::TmpFull(bytes)) if bytes == 3 << 20));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_agents_run_during_a_long_measurement() {
        let measuring = tokio::spawn(async {
            let (sender, receiver) = channel();
            tokio::spawn(async move { sender.send(()) });
            beside_other_agents(|| receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(measuring.await.expect("no panic"), Ok(()));
    }
}
