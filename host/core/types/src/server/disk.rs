//! The interface to durable storage. `node` implements it with files. `sim` implements it with a
//! disk that loses unsynced writes, tears writes and models latency.
//!
//! Paths are `/`-separated, relative to the data directory (the empty path), and never leave it.
//! Every call is asynchronous, because a stalled disk must not block the event loop.

use std::future::Future;
use std::io;

use bytes::Bytes;

/// The way to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Open an existing file.
    Existing,
    /// Create a new file. The name is durable only after `sync_dir` of its directory.
    New,
    /// Open the file, creating it if needed.
    Any,
}

/// A node's data directory.
pub trait Disk: Clone + Send + Sync + 'static {
    /// An open file.
    type File: DiskFile;

    /// Opens the file at `path` for reading and writing.
    fn open(
        &self,
        path: &str,
        mode: OpenMode,
    ) -> impl Future<Output = io::Result<Self::File>> + Send;

    /// Lists the file names in `dir`, sorted. A missing directory is empty.
    fn list(&self, dir: &str) -> impl Future<Output = io::Result<Vec<String>>> + Send;

    /// Creates `dir` and its parents.
    fn create_dir(&self, dir: &str) -> impl Future<Output = io::Result<()>> + Send;

    /// Atomically replaces `to` with `from`; durable after `sync_dir`.
    fn rename(&self, from: &str, to: &str) -> impl Future<Output = io::Result<()>> + Send;

    /// Removes the file at `path`; durable after `sync_dir`.
    fn remove(&self, path: &str) -> impl Future<Output = io::Result<()>> + Send;

    /// Returns the free and total bytes, or `None` if they are unknown.
    fn space(&self) -> impl Future<Output = io::Result<Option<[u64; 2]>>> + Send {
        std::future::ready(Ok(None))
    }

    /// Makes the names in `dir` durable.
    fn sync_dir(&self, dir: &str) -> impl Future<Output = io::Result<()>> + Send;
}

/// An open file. Calls may overlap, so a caller that needs an order must await each call.
#[expect(clippy::len_without_is_empty, reason = "no caller checks for an empty file")]
pub trait DiskFile: Send + Sync + 'static {
    /// Reads `len` bytes at `offset`, or fewer at the end of the file.
    fn read_at(&self, offset: u64, len: usize) -> impl Future<Output = io::Result<Bytes>> + Send;

    /// Writes all of `data` at `offset`, extending the file if needed. Not durable until `sync`.
    fn write_at(&self, offset: u64, data: Bytes) -> impl Future<Output = io::Result<()>> + Send;

    /// Makes all earlier writes durable.
    ///
    /// An error is fatal: the caller must stop acknowledging writes and must not retry. The error
    /// kind is never `StorageFull` or `QuotaExceeded`, even if the OS reported that, because those
    /// kinds mean a rejected write that may be retried.
    fn sync(&self) -> impl Future<Output = io::Result<()>> + Send;

    /// Runs `write_at`, then `sync`. Implementations can do both in one thread hand-off.
    fn write_and_sync(
        &self,
        offset: u64,
        data: Bytes,
    ) -> impl Future<Output = io::Result<()>> + Send {
        async move {
            self.write_at(offset, data).await?;
            self.sync().await
        }
    }

    /// The file's length, bytes.
    fn len(&self) -> impl Future<Output = io::Result<u64>> + Send;

    /// Truncates the file, or extends it with zeroes that are allocated on disk.
    fn set_len(&self, len: u64) -> impl Future<Output = io::Result<()>> + Send;
}
