//! Atomic file replacement: write a temporary file, sync it, rename it, then sync the directory.
//! Also the checksum line that ends each small text file.

use bytes::Bytes;
use quorate_types::{Disk, DiskFile, OpenMode};

use crate::disk_error::{DiskError, failed};

/// Bytes per read or write of a large file: enough to amortise the hop to a disk thread, yet
/// hashing one chunk does not stall the runtime (SHA-256 of 1 MiB takes about 1 ms).
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// A large file is synced whenever this much has been written. On a journaling file system, a sync
/// of the log can wait for all of another file's dirty pages, which delays every commit.
const UNSYNCED_BYTES_MAX: u64 = 2 << 20;

/// Atomically and durably writes the concatenated `parts` to `dir`/`name`, via `temporary`.
///
/// # Errors
/// The disk failed. The previous content is preserved.
pub async fn write_atomic<D: Disk>(
    disk: &D,
    temporary: &str,
    (dir, name): (&str, &str),
    parts: impl IntoIterator<Item = Bytes, IntoIter: Send> + Send,
) -> Result<(), DiskError> {
    let mut file = TemporaryFile::create(disk.clone(), temporary.to_owned()).await?;
    for part in parts {
        file.append(part).await?;
    }
    file.persist(dir, name).await
}

/// A file that gets its name once it is complete. An error removes it.
pub(crate) struct TemporaryFile<D: Disk> {
    disk: D,
    path: String,
    file: D::File,
    written: u64,
    synced: u64,
}

impl<D: Disk> TemporaryFile<D> {
    pub(crate) async fn create(disk: D, path: String) -> Result<Self, DiskError> {
        let opened = disk.open(&path, OpenMode::Any).await;
        let file = remove_on_error(&disk, &path, "create", opened).await?;
        let truncated = file.set_len(0).await;
        remove_on_error(&disk, &path, "truncate", truncated).await?;
        Ok(Self { disk, path, file, written: 0, synced: 0 })
    }

    pub(crate) async fn append(&mut self, mut part: Bytes) -> Result<(), DiskError> {
        while !part.is_empty() {
            if self.written - self.synced >= UNSYNCED_BYTES_MAX {
                self.sync().await?;
            }
            let (offset, chunk) = (self.written, part.split_to(part.len().min(CHUNK_BYTES)));
            self.written += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
            let result = self.file.write_at(offset, chunk).await;
            remove_on_error(&self.disk, &self.path, "write", result).await?;
        }
        Ok(())
    }

    async fn sync(&mut self) -> Result<(), DiskError> {
        self.synced = self.written;
        let result = self.file.sync().await;
        remove_on_error(&self.disk, &self.path, "sync", result).await
    }

    /// Durably makes this file `dir`/`name`.
    pub(crate) async fn persist(self, dir: &str, name: &str) -> Result<(), DiskError> {
        let disk = self.disk.clone();
        self.rename(dir, name).await?;

        let shown = if dir.is_empty() { "the data directory" } else { dir };
        disk.sync_dir(dir).await.map_err(failed("sync", shown))
    }

    /// Syncs this file and makes it `dir`/`name`. The name is durable once `dir` is synced.
    pub(crate) async fn rename(mut self, dir: &str, name: &str) -> Result<(), DiskError> {
        self.sync().await?;
        let Self { disk, path: temporary, file, .. } = self;
        drop(file);

        let path = if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") };
        disk.rename(&temporary, &path).await.map_err(failed("rename", &temporary))
    }
}

async fn remove_on_error<D: Disk, T>(
    disk: &D,
    path: &str,
    action: &'static str,
    result: std::io::Result<T>,
) -> Result<T, DiskError> {
    if result.is_err() {
        // Free the space for other writers. If this fails too, the next start removes the file.
        disk.remove(path).await.ok();
    }
    result.map_err(failed(action, path))
}

/// Opens a file that may be absent.
///
/// # Errors
/// The disk fails.
pub async fn open_if_exists<D: Disk>(disk: &D, path: &str) -> Result<Option<D::File>, DiskError> {
    match disk.open(path, OpenMode::Existing).await {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("open", path)(error)),
    }
}

/// Creates a directory directly under `parent` and syncs `parent`.
pub(crate) async fn make_dir<D: Disk>(disk: &D, parent: &str, dir: &str) -> Result<(), DiskError> {
    disk.create_dir(dir).await.map_err(failed("create", dir))?;
    let shown = if parent.is_empty() { "the data directory" } else { parent };
    disk.sync_dir(parent).await.map_err(failed("sync", shown))
}

/// Appends a line with the CRC-32 of `lines`.
pub(crate) fn with_checksum(lines: String) -> String {
    let sum = crc32fast::hash(lines.as_bytes());
    format!("{lines}checksum {sum:08x}\n")
}

/// Verifies the checksum line and returns the text above it.
pub(crate) fn verify_checksum(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_source| "invalid UTF-8")?;
    let end = text.find("checksum ").ok_or("no checksum")?;
    let (lines, sum) = text.split_at(end);
    if sum == format!("checksum {:08x}\n", crc32fast::hash(lines.as_bytes())) {
        Ok(lines)
    } else {
        Err("checksum mismatch")
    }
}
