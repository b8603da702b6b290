//! A node's directory for the files of agents, and the budgets that keep them from harming the node.
//!
//! Nothing in it is durable. A subdirectory is removed with its last user, and whatever a killed
//! node has left is removed at its next start.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use quorate_types::Digest;
use rustix::process::{Resource, getrlimit};

use super::archive::{ArchiveError, Tree};
use super::packages::{self, PackagesError};
use crate::memory::budget::{MemoryBudget, Reservation, Share};

/// The unit in which file systems commonly allocate space.
pub(super) const BLOCK_BYTES: u64 = 4_096;

/// Agents leave this much of the disk free, or a smaller disk's [`FREE_PERCENT_MIN`]. That is more
/// than blobs leave to the log, so agents' files are the first to be refused.
const FREE_BYTES_MIN: u64 = 3 << 30;
const FREE_PERCENT_MIN: u64 = 15;

/// Agents' files get one in this many of the process's descriptors.
const DESCRIPTOR_SHARE: u64 = 8;

/// A failure to provide files to an agent.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The instance has used up its space.
    #[error("/tmp is full: an instance may write {} KiB (see `--tmp-size`)", .0 >> 10)]
    TmpFull(u64),
    /// The instance has created too many files.
    #[error("/tmp is full: an instance may create {0} files and directories")]
    TooManyFiles(u64),
    /// The instance has nested directories too deeply.
    #[error("/tmp is full: directories may be nested {0} deep")]
    TooDeep(usize),
    /// The instance has too many files open.
    #[error("an instance may have {0} files and directories open")]
    TooManyOpen(usize),
    /// All agents together have used up their space.
    #[error(
        "the node has no space for more files; raise `files_mib` under [plugins] in its config"
    )]
    NodeFull,
    /// The rest of the disk is kept for the log.
    #[error("the node's disk is nearly full")]
    DiskFull,
    /// All agents together have too many files open.
    #[error("the node's agents have too many files open; raise the node's `ulimit -n`")]
    NoDescriptors,
    /// A mount's blob is invalid.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The blob of a worker's packages is invalid.
    #[error(transparent)]
    Packages(#[from] PackagesError),
    /// The file system has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Disk space and directory entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) bytes: u64,
    pub(super) entries: u64,
}

impl Usage {
    pub(super) fn of_entry(length: u64) -> Self {
        Self { bytes: length.div_ceil(BLOCK_BYTES).max(1).saturating_mul(BLOCK_BYTES), entries: 1 }
    }

    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            entries: self.entries + other.entries,
        }
    }
}

/// The files of all agents on a node.
pub struct FileStore {
    root: PathBuf,
    space: Arc<MemoryBudget>,
    /// Created at first use, by when the node has raised its limit.
    descriptors: OnceLock<Arc<MemoryBudget>>,
    mounts: Mutex<BTreeMap<Digest, Weak<Unpacked>>>,
    packages: Mutex<BTreeMap<Digest, PackagesSlot>>,
}

/// Locked while its packages are unpacked, so that only those who need them wait.
type PackagesSlot = Arc<Mutex<Weak<Unpacked>>>;

/// A folder on this node's disk, which all deployments with its digest share.
pub struct Unpacked {
    pub(super) dir: Directory,
    pub(super) usage: Usage,
}

impl FileStore {
    /// Takes over `root`, and **removes everything in it**. It is created at first use.
    pub fn new(root: PathBuf, bytes_max: usize) -> Arc<Self> {
        // The directory itself may be a mount point or a link to another disk.
        for entry in fs::read_dir(&root).into_iter().flatten().flatten() {
            remove(&entry.path());
        }

        Arc::new(Self {
            root,
            space: MemoryBudget::new(bytes_max),
            descriptors: OnceLock::new(),
            mounts: Mutex::default(),
            packages: Mutex::default(),
        })
    }

    /// Creates a store in the system's temporary directory, which only the disk limits.
    pub(crate) fn temporary() -> io::Result<Arc<Self>> {
        let name = format!("quorate-{}", random_name()?);
        Ok(Self::new(std::env::temp_dir().join(name), usize::MAX))
    }

    /// Returns a mount that is already unpacked.
    pub fn find(&self, digest: Digest) -> Option<Arc<Unpacked>> {
        self.mounts.lock().get(&digest)?.upgrade()
    }

    /// Unpacks the blob with this digest. Blocks.
    pub fn unpack(
        self: &Arc<Self>,
        digest: Digest,
        archive: &[u8],
    ) -> Result<Arc<Unpacked>, FileError> {
        let tree = Tree::read(archive)?;
        let usage = tree.lengths().map(Usage::of_entry).fold(Usage::default(), Usage::plus);
        let mut dir = self.create_directory()?;
        dir.reserve(0, usage.bytes)?;
        tree.write(dir.path())?;

        let unpacked = Arc::new(Unpacked { dir, usage });
        let mut mounts = self.mounts.lock();
        mounts.retain(|_digest, mount| mount.strong_count() > 0);
        mounts.insert(digest, Arc::downgrade(&unpacked));
        Ok(unpacked)
    }

    /// Returns a worker's packages. Calls `fetch` for their blob unless they are unpacked. Blocks.
    pub(crate) fn packages<B: AsRef<[u8]>, E: From<FileError>>(
        self: &Arc<Self>,
        digest: Digest,
        fetch: impl FnOnce() -> Result<B, E>,
    ) -> Result<Arc<Unpacked>, E> {
        let slot = {
            let mut slots = self.packages.lock();
            // A slot without other references is not locked.
            slots.retain(|_digest, it| Arc::strong_count(it) > 1 || it.lock().strong_count() > 0);
            Arc::clone(slots.entry(digest).or_default())
        };
        let mut slot = slot.lock();
        if let Some(unpacked) = slot.upgrade() {
            return Ok(unpacked);
        }

        let blob = fetch()?;
        let dir = self.create_directory().map_err(FileError::Io)?;
        let unpacked = Arc::new(packages::unpack(blob.as_ref(), dir)?);
        *slot = Arc::downgrade(&unpacked);
        Ok(unpacked)
    }

    pub(super) fn create_directory(self: &Arc<Self>) -> io::Result<Directory> {
        let path = self.root.join(random_name()?);
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        Ok(Directory { path, space: Reservation::of(&self.space), store: Arc::clone(self) })
    }

    /// Returns an empty reservation of file descriptors.
    pub(super) fn descriptors(&self, share: &Arc<Share>) -> Reservation {
        let mut reservation = Reservation::of(self.descriptors.get_or_init(|| {
            let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            MemoryBudget::new(usize::try_from(limit / DESCRIPTOR_SHARE).unwrap_or(usize::MAX))
        }));
        reservation.count_in(share);
        reservation
    }
}

impl Drop for FileStore {
    fn drop(&mut self) {
        // This fails harmlessly if the directory was never needed.
        fs::remove_dir(&self.root).ok();
    }
}

/// A directory of the store, which is removed on drop.
pub(super) struct Directory {
    path: PathBuf,
    space: Reservation,
    store: Arc<FileStore>,
}

impl Directory {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn count_in(&mut self, share: &Arc<Share>) {
        self.space.count_in(share);
    }

    /// Returns the reserved space beyond `used`. False if the rest is needed by running instances.
    pub(super) fn keep_while_idle(&mut self, used: u64) -> bool {
        self.space.resize(usize::try_from(used).unwrap_or(usize::MAX))
            && (used == 0 || self.store.space.is_half_free())
    }

    /// Reserves the space for `used` bytes, which are on the disk, and for `more`.
    pub(super) fn reserve(&mut self, used: u64, more: u64) -> Result<(), FileError> {
        let disk = rustix::fs::statvfs(&self.path).map_err(io::Error::from)?;
        let share = disk.f_blocks.saturating_mul(disk.f_frsize) / 100 * FREE_PERCENT_MIN;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let has_inodes = disk.f_favail >= disk.f_files / 100;
        if free < more.saturating_add(share.min(FREE_BYTES_MIN)) || !has_inodes {
            return Err(FileError::DiskFull);
        }

        let total = usize::try_from(used.saturating_add(more)).unwrap_or(usize::MAX);
        if self.space.resize(total) { Ok(()) } else { Err(FileError::NodeFull) }
    }
}

impl Drop for Directory {
    /// The last user may be the event loop, which must not wait for the disk.
    fn drop(&mut self) {
        let removal = Removal {
            path: std::mem::take(&mut self.path),
            _space: std::mem::replace(&mut self.space, Reservation::of(&self.store.space)),
            _store: Arc::clone(&self.store),
        };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn_blocking(move || drop(removal)));
        }
    }
}

/// Removes a directory on drop, and so also if its task never runs.
struct Removal {
    path: PathBuf,
    _space: Reservation,
    _store: Arc<FileStore>,
}

impl Drop for Removal {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

fn remove(path: &Path) {
    // The last call of a cancelled guest may create a file during the first pass.
    if let Err(error) = fs::remove_dir_all(path).or_else(|_first| fs::remove_dir_all(path)) {
        tracing::warn!(path = %path.display(), %error, "cannot remove an agent's files");
    }
}

fn random_name() -> io::Result<String> {
    let number = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{number:016x}"))
}
