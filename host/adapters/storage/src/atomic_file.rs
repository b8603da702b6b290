//! Atomic file replacement: write a temporary file, sync it, rename it, then sync the directory.
//! Also the checksum line that ends each small text file.

use bytes::Bytes;
use quorate_types::{Disk, DiskFile, OpenMode};

use crate::disk_error::{DiskError, failed};

/// Bytes per read or write of a large file: enough to amortise the hop to a disk thread, yet
/// hashing one chunk does not stall the runtime (SHA-256 of 1 MiB takes about 1 ms).
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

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
    let written = fill(disk, temporary, parts).await;
    if written.is_err() {
        // Free the space for other writers. If this fails too, the next start removes the file.
        disk.remove(temporary).await.ok();
    }
    written?;
    let path = if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") };
    disk.rename(temporary, &path).await.map_err(failed("rename", temporary))?;
    let shown = if dir.is_empty() { "the data directory" } else { dir };
    disk.sync_dir(dir).await.map_err(failed("sync", shown))
}

async fn fill<D: Disk>(
    disk: &D,
    temporary: &str,
    parts: impl IntoIterator<Item = Bytes, IntoIter: Send> + Send,
) -> Result<(), DiskError> {
    let file = disk.open(temporary, OpenMode::Any).await.map_err(failed("create", temporary))?;
    file.set_len(0).await.map_err(failed("truncate", temporary))?;
    let mut offset = 0;
    for mut part in parts {
        while !part.is_empty() {
            let chunk = part.split_to(part.len().min(CHUNK_BYTES));
            let next = offset + u64::try_from(chunk.len()).unwrap_or(u64::MAX);
            file.write_at(offset, chunk).await.map_err(failed("write", temporary))?;
            offset = next;
        }
    }
    file.sync().await.map_err(failed("sync", temporary))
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
