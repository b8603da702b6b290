//! The `Disk` trait implemented on a directory of files.
//!
//! Blocking calls run on the disk's own threads. One is reserved for `write_and_sync`, so that
//! other I/O never delays the log, and a few serve everything else. The directory stays locked
//! while the disk exists, so two processes never share it.
//!
//! `sync` is `fdatasync`: contents and length, no timestamps. Files grow by writing real zeroes,
//! because blocks reserved with `fallocate` cost a journal entry on their first write, which is the
//! cost that preallocation should avoid.
//!
//! A failed sync is fatal for the whole directory: the OS may have dropped the pages and would
//! report the next sync as successful. All later writes, syncs and renames fail,
//! [`FileDisk::failure`] gives the reason, and the process is expected to exit. Symbolic links are
//! followed, since anyone who can write to the data directory can replace its contents anyway.
//!
//! A failed `open` loses nothing, so it is not a failed sync. When the process has no free file
//! descriptor, the call waits for one, as it would wait for a slow disk.

#[cfg(test)]
mod tests;
mod threads;

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_types::metrics::Histogram;
use quorate_types::{Disk, DiskFile, OpenMode};
use rustix::io::Errno;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use threads::Threads;

pub(crate) const LOCK: &str = "lock";
/// Threads for everything but the log: enough for a few concurrent blob and snapshot writers. More
/// would only queue in the OS.
const THREADS: usize = 4;
/// Limit on open blob files, so that clients' transfers cannot use up the descriptors that are
/// reserved for the log and for peers. Further transfers wait. Eight per thread keep the disk busy.
const BLOB_FILES_MAX: usize = 8 * THREADS;
const DESCRIPTOR_RETRY: Duration = Duration::from_millis(20);
const ZEROES_BYTES: usize = 1 << 20;
/// Owner-only access, because the log holds tenants' data.
const FILE_MODE: u32 = 0o600;
pub(crate) const DIR_MODE: u32 = 0o700;
/// Bucket bounds in microseconds, from an NVMe drive to a disk that loses elections.
const SYNC_BUCKETS: &[u64] = &[
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000,
];

/// A failure to open a directory as a disk.
#[derive(Debug, thiserror::Error)]
pub enum FileDiskError {
    /// A file operation failed.
    #[error("could not {operation} `{}`", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Another process holds the directory lock.
    #[error(
        "the data directory `{}` is in use by another process: stop that node first, or give this \
         one its own `data_dir`",
        root.display()
    )]
    InUse {
        /// The directory.
        root: PathBuf,
    },
}

struct Shared {
    root: PathBuf,
    threads: Threads,
    log: Threads,
    guard: Arc<WriteGuard>,
    blob_files: Arc<Semaphore>,
    /// Held by the I/O threads while any of them can still write.
    lock: Weak<File>,
}

#[derive(Debug)]
struct WriteGuard {
    /// The first failed sync.
    sync: OnceLock<String>,
    read_only: bool,
    log_syncs: Mutex<Histogram>,
}

impl WriteGuard {
    fn check(&self) -> io::Result<()> {
        if self.read_only {
            let reason = "the data directory was opened for reading only";
            return Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, reason));
        }
        match self.sync.get() {
            None => Ok(()),
            Some(first) => Err(io::Error::other(format!("an earlier sync failed: {first}"))),
        }
    }

    /// Runs a sync. The error kind is erased, so that a failure is never mistaken for a full disk.
    fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.check()?;
        sync().map_err(|error| {
            let first = self.sync.get_or_init(|| error.to_string());
            io::Error::other(format!("a sync failed: {first}"))
        })
    }
}

/// A directory used as a [`Disk`]. The lock is released with the last clone and the last open file.
#[derive(Clone)]
pub struct FileDisk(Arc<Shared>);

impl std::fmt::Debug for FileDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FileDisk").field(&self.0.root).finish()
    }
}

impl FileDisk {
    /// Creates `root` if needed, locks it and starts the I/O threads. Blocks briefly.
    pub fn open(root: &Path) -> Result<Self, FileDiskError> {
        Self::open_with_threads(root, THREADS)
    }

    /// Like [`Self::open`], with this many threads besides the log's.
    pub(crate) fn open_with_threads(root: &Path, threads: usize) -> Result<Self, FileDiskError> {
        make_root(root).map_err(failed("create", root))?;
        let path = root.join(LOCK);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        Self::locked(root, options.open(&path).map_err(failed("open", &path))?, threads, false)
    }

    /// Drops the disk and waits for the lock, which I/O threads and background work release later.
    pub(crate) async fn release(self, timeout: Duration) {
        let (lock, root) = (self.0.lock.clone(), self.0.root.clone());
        drop(self);
        let deadline = Instant::now() + timeout;
        while lock.strong_count() > 0 && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if lock.strong_count() > 0 {
            tracing::warn!(root = %root.display(), "the data directory is still in use after shutdown");
        }
    }

    /// Opens an existing, unlocked directory read-only.
    pub fn open_to_read(root: &Path) -> Result<Self, FileDiskError> {
        let path = root.join(LOCK);
        Self::locked(root, File::open(&path).map_err(failed("open", &path))?, THREADS, true)
    }

    fn locked(
        root: &Path,
        lock: File,
        threads: usize,
        read_only: bool,
    ) -> Result<Self, FileDiskError> {
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(FileDiskError::InUse { root: root.to_owned() });
            }
            Err(TryLockError::Error(source)) => {
                return Err(failed("lock", &root.join(LOCK))(source));
            }
        }
        let lock = Arc::new(lock);
        let start = |name, count| {
            Threads::start(name, count, &lock).map_err(failed("start threads for", root))
        };
        let (threads, log) = (start("disk", threads)?, start("disk-log", 1)?);
        let log_syncs = Mutex::new(Histogram::new(SYNC_BUCKETS));
        let guard = Arc::new(WriteGuard { sync: OnceLock::new(), read_only, log_syncs });
        let (root, lock) = (root.to_owned(), Arc::downgrade(&lock));
        let blob_files = Arc::new(Semaphore::new(BLOB_FILES_MAX));
        Ok(Self(Arc::new(Shared { root, threads, log, guard, blob_files, lock })))
    }

    /// Returns the sync failure that has blocked all writes, if any.
    pub fn failure(&self) -> Option<String> {
        let first = self.0.guard.sync.get()?;
        Some(format!("a sync in `{}` failed: {first}", self.0.root.display()))
    }

    /// Returns the durations of the log's syncs.
    pub(crate) fn log_syncs(&self) -> Histogram {
        self.0.guard.log_syncs.lock().clone()
    }

    /// Resolves `path`, rejecting any component that could escape the directory.
    fn locate(&self, path: &str) -> io::Result<PathBuf> {
        let mut location = self.0.root.clone();
        for name in path.split('/').filter(|_| !path.is_empty()) {
            if name.is_empty() || name == "." || name == ".." || name.contains(['\0', '\\']) {
                let reason = format!("`{path}` is not a path within the data directory");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
            }
            location.push(name);
        }
        Ok(location)
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.0.threads.run(work).await
    }

    /// Runs `work`, which begins by opening a file, again until a descriptor is free. The wait is
    /// not on the disk's threads, because the jobs queued there are what closes other files.
    async fn run_with_descriptor<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<T> {
        let mut has_warned = false;
        loop {
            match self.run(work.clone()).await {
                // A read-only disk serves an offline command, which has nothing to wait for.
                Err(error) if lacks_descriptor(&error) && !self.0.guard.read_only => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "waiting for a file descriptor; raise `ulimit -n`");
                    }
                    tokio::time::sleep(DESCRIPTOR_RETRY).await;
                }
                result => return result,
            }
        }
    }
}

impl Disk for FileDisk {
    type File = FileOnDisk;

    async fn open(&self, path: &str, how: OpenMode) -> io::Result<FileOnDisk> {
        let location = self.locate(path)?;
        let read_only = self.0.guard.read_only;
        let mut permit = None;
        if Path::new(path).starts_with(quorate_storage::BLOBS_DIR) {
            permit = Arc::clone(&self.0.blob_files).acquire_owned().await.ok();
        }
        let file = self.run_with_descriptor(move || open_file(&location, how, read_only)).await?;
        Ok(FileOnDisk { file: Arc::new(file), disk: self.clone(), _permit: permit })
    }

    async fn space(&self) -> io::Result<Option<[u64; 2]>> {
        let root = self.0.root.clone();
        self.run(move || {
            let found = rustix::fs::statvfs(root)?;
            Ok(Some([found.f_bavail, found.f_blocks].map(|blocks| blocks * found.f_frsize)))
        })
        .await
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let location = self.locate(dir)?;
        self.run_with_descriptor(move || list_files(&location)).await
    }

    async fn create_dir(&self, dir: &str) -> io::Result<()> {
        let location = self.locate(dir)?;
        let guard = Arc::clone(&self.0.guard);
        self.run(move || {
            guard.check()?;
            DirBuilder::new().recursive(true).mode(DIR_MODE).create(location)
        })
        .await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.locate(from)?, self.locate(to)?);
        let guard = Arc::clone(&self.0.guard);
        self.run(move || guard.check().and_then(|()| std::fs::rename(from, to))).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        let location = self.locate(path)?;
        let guard = Arc::clone(&self.0.guard);
        self.run(move || guard.check().and_then(|()| std::fs::remove_file(location))).await
    }

    async fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let location = self.locate(dir)?;
        // A directory opened read-only can be synced. std has no O_DIRECTORY, and none is needed: a
        // file at this path would be the caller's bug.
        let guard = Arc::clone(&self.0.guard);
        self.run_with_descriptor(move || {
            let dir = File::open(location)?;
            guard.sync(|| dir.sync_all())
        })
        .await
    }
}

fn lacks_descriptor(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileDiskError {
    let path = path.to_owned();
    move |source| FileDiskError::Io { operation, path, source }
}

/// Durably creates the data directory. One that vanished in a power loss would look wiped, and
/// admission would reject its node.
fn make_root(root: &Path) -> io::Result<()> {
    if root.is_dir() {
        return Ok(());
    }
    let is_there = |above: &&Path| above.as_os_str().is_empty() || above.is_dir();
    let made = root.ancestors().skip(1).take_while(|above| !is_there(above)).count();
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(root)?;
    // Each new directory's entry is in its parent, up to the first that already existed.
    for above in root.ancestors().skip(1).take(made + 1) {
        sync_folder(above)?;
    }
    Ok(())
}

/// Syncs a directory's entries. An empty path means the working directory.
pub(crate) fn sync_folder(folder: &Path) -> io::Result<()> {
    let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    File::open(folder)?.sync_all()
}

/// Makes the name of a file or directory durable by syncing its parent.
pub fn sync_name(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), sync_folder)
}

fn open_file(location: &Path, how: OpenMode, read_only: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    if read_only {
        return options.read(true).open(location);
    }
    options.read(true).write(true).mode(FILE_MODE);
    match how {
        OpenMode::Existing => {}
        OpenMode::New => {
            options.create_new(true);
        }
        OpenMode::Any => {
            options.create(true).truncate(false);
        }
    }
    options.open(location)
}

fn list_files(location: &Path) -> io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(location) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        // The node never creates names that are not UTF-8.
        if let (true, Ok(name)) = (entry.file_type()?.is_file(), entry.file_name().into_string()) {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// An open file of a [`FileDisk`].
pub struct FileOnDisk {
    file: Arc<File>,
    disk: FileDisk,
    _permit: Option<OwnedSemaphorePermit>,
}

impl std::fmt::Debug for FileOnDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FileOnDisk").field(&self.file).finish()
    }
}

impl FileOnDisk {
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = Arc::clone(&self.file);
        self.disk.run(move || work(&file)).await
    }
}

impl DiskFile for FileOnDisk {
    async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.run(move |file| read_up_to(file, offset, len)).await
    }

    async fn write_at(&self, offset: u64, data: Bytes) -> io::Result<()> {
        let guard = Arc::clone(&self.disk.0.guard);
        self.run(move |file| guard.check().and_then(|()| file.write_all_at(&data, offset))).await
    }

    async fn sync(&self) -> io::Result<()> {
        let guard = Arc::clone(&self.disk.0.guard);
        self.run(move |file| guard.sync(|| file.sync_data())).await
    }

    async fn write_and_sync(&self, offset: u64, data: Bytes) -> io::Result<()> {
        let (file, guard) = (Arc::clone(&self.file), Arc::clone(&self.disk.0.guard));
        let work = move || {
            guard.check()?;
            file.write_all_at(&data, offset)?;
            let started = Instant::now();
            guard.sync(|| file.sync_data())?;
            guard.log_syncs.lock().record(started.elapsed());
            Ok(())
        };
        self.disk.0.log.run(work).await
    }

    async fn len(&self) -> io::Result<u64> {
        self.run(|file| Ok(file.metadata()?.len())).await
    }

    async fn set_len(&self, len: u64) -> io::Result<()> {
        let guard = Arc::clone(&self.disk.0.guard);
        self.run(move |file| guard.check().and_then(|()| resize(file, len))).await
    }
}

fn read_up_to(file: &File, offset: u64, len: usize) -> io::Result<Bytes> {
    // The file's size bounds the buffer, however much the caller requests.
    let available = file.metadata()?.len().saturating_sub(offset);
    let len = len.min(usize::try_from(available).unwrap_or(usize::MAX));
    let mut bytes = BytesMut::zeroed(len);
    let mut filled = 0;
    while filled < len {
        let at = offset + u64::try_from(filled).map_err(io::Error::other)?;
        match file.read_at(&mut bytes[filled..], at) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(filled);
    Ok(bytes.freeze())
}

fn resize(file: &File, len: u64) -> io::Result<()> {
    let mut at = file.metadata()?.len();
    if len <= at {
        return file.set_len(len);
    }
    let zeroes = vec![0; ZEROES_BYTES];
    while at < len {
        let piece = usize::try_from(len - at).unwrap_or(ZEROES_BYTES).min(ZEROES_BYTES);
        file.write_all_at(&zeroes[..piece], at)?;
        at += u64::try_from(piece).map_err(io::Error::other)?;
    }
    Ok(())
}
