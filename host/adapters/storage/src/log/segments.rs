//! Allocates, activates and recycles segment files.
//!
//! A segment is named `log/NNNNNNNNNNNNNNNNNNNN.wal`, with its number in decimal. A segment without
//! live data is *free*: its file is renamed when the next segment is needed, so the steady state
//! allocates no blocks. Before its first use, a file is zero-filled and synced as `log/new.tmp`. A
//! spare, `log/spare`, is allocated in the background once the active segment is half full and no
//! file is free. `space` describes what happens when that fails.

use std::io;
use std::sync::Arc;

use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender};
use parking_lot::Mutex;
use quorate_types::{Disk, DiskFile, OpenMode};

use super::space::{RETRY_AFTER, Space};
use crate::disk_error::{DiskError, failed, is_full};

pub(super) const DIR: &str = "log";
/// A file that is being zero-filled.
pub(super) const NEW: &str = "log/new.tmp";
/// A zero-filled file that is ready for use.
pub(super) const SPARE: &str = "log/spare";
/// Further free files are deleted. One serves the next roll; one absorbs a purge that frees two.
const FREE_MAX: usize = 2;

pub(super) fn path_of(number: u64) -> String {
    format!("{DIR}/{number:020}.wal")
}

pub(super) fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    (digits.len() == 20).then(|| digits.parse().ok()).flatten()
}

/// Creates a file of `size` zeroes at [`NEW`] and syncs it, but not its directory.
async fn fill<D: Disk>(disk: &D, size: u32) -> Result<(), DiskError> {
    let file = disk.open(NEW, OpenMode::Any).await.map_err(failed("create", NEW))?;
    file.set_len(0).await.map_err(failed("truncate", NEW))?;
    if let Err(error) = file.set_len(u64::from(size)).await {
        if is_full(&error) {
            // Release the partial allocation for other writers.
            file.set_len(0).await.map_err(failed("truncate", NEW))?;
        }
        return Err(failed("allocate", NEW)(error));
    }
    file.sync().await.map_err(failed("sync", NEW))
}

async fn fill_spare<D: Disk>(disk: D, size: u32) -> Result<(), DiskError> {
    fill(&disk, size).await?;
    disk.rename(NEW, SPARE).await.map_err(failed("rename", NEW))?;
    disk.sync_dir(DIR).await.map_err(failed("sync", DIR))
}

pub(super) struct Active<F> {
    pub(super) file: F,
    pub(super) number: u64,
    /// The file's length in bytes.
    pub(super) size: u32,
}

struct Allocation<RT: AsyncRuntime> {
    result: Arc<Mutex<Option<Result<(), DiskError>>>>,
    done: <RT::Oneshot as Oneshot>::Receiver<()>,
}

impl<RT: AsyncRuntime> Allocation<RT> {
    fn spawn<D: Disk>(disk: D, size: u32) -> Self {
        let (sender, done) = RT::Oneshot::channel();
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        let _detached = RT::spawn(async move {
            let filled = fill_spare(disk, size).await;
            *slot.lock() = Some(filled);
            // If the receiver is gone, the log has stopped and needs no spare.
            sender.send(()).ok();
        });
        Self { result, done }
    }

    async fn join(self) -> Option<Result<(), DiskError>> {
        let Self { result, done } = self;
        drop(done.await);
        let mut result = result.lock();
        result.take()
    }

    fn try_result(&self) -> Option<Result<(), DiskError>> {
        self.result.lock().take()
    }
}

pub(super) struct Segments<RT: AsyncRuntime, D: Disk> {
    disk: D,
    size: u32,
    first: u64,
    active: Active<D::File>,
    free: Vec<String>,
    /// The segments up to this one are being erased, so their files are not recycled.
    retired: u64,
    allocation: Option<Allocation<RT>>,
    space: Arc<Space>,
    /// The time of the next allocation attempt on a full disk.
    retry_at: Option<RT::Instant>,
}

impl<RT: AsyncRuntime, D: Disk> Segments<RT, D> {
    pub(super) async fn create(
        disk: D,
        size: u32,
        first: u64,
        space: Arc<Space>,
    ) -> Result<Self, DiskError> {
        fill(&disk, size).await?;
        let active = activate(&disk, size, NEW, first).await?;
        Ok(Self::resume(disk, size, (first, active), Vec::new(), space))
    }

    pub(super) fn resume(
        disk: D,
        size: u32,
        (first, active): (u64, Active<D::File>),
        free: Vec<String>,
        space: Arc<Space>,
    ) -> Self {
        Self {
            disk,
            size,
            first,
            active,
            free,
            retired: 0,
            allocation: None,
            space,
            retry_at: None,
        }
    }

    pub(super) fn active(&self) -> &Active<D::File> {
        &self.active
    }

    /// The lowest live segment.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    pub(super) fn size(&self) -> u32 {
        self.size
    }

    pub(super) fn space(&self) -> &Arc<Space> {
        &self.space
    }

    /// Bytes that can be written without allocating, if the active segment is used up to `end`.
    pub(super) fn left(&self, end: u32) -> u64 {
        let free = u64::try_from(self.free.len()).unwrap_or(u64::MAX);
        u64::from(self.active.size - end) + free * u64::from(self.size)
    }

    /// Rolls to the next segment. The active one must be durable to its end. Waits while the disk
    /// is full, unless the log has been abandoned.
    pub(super) async fn advance(&mut self) -> Result<(), DiskError> {
        while !self.try_allocate().await? {
            if self.space.is_abandoned() {
                return Err(failed("allocate", NEW)(io::ErrorKind::StorageFull.into()));
            }
            RT::sleep(RETRY_AFTER).await;
        }
        let next = self.active.number + 1;
        let from = self.free.pop().unwrap_or_else(|| SPARE.to_owned());
        self.active = activate(&self.disk, self.size, &from, next).await?;
        Ok(())
    }

    /// Makes sure that a file is free. Returns false if the disk is full.
    pub(super) async fn try_allocate(&mut self) -> Result<bool, DiskError> {
        if self.free.is_empty() {
            let allocation = match self.allocation.take() {
                Some(allocation) => allocation,
                None => Allocation::spawn(self.disk.clone(), self.size),
            };
            // The result is missing only if the runtime dropped the task during shutdown.
            allocation.join().await.map_or(Ok(()), |result| self.take_spare(result))?;
        }
        Ok(!self.free.is_empty())
    }

    /// Deletes the free files that have been segments.
    pub(super) async fn delete_used_files(&mut self) -> Result<(), DiskError> {
        let used: Vec<_> = self.free.extract_if(.., |path| path != SPARE).collect();
        for path in used {
            self.disk.remove(&path).await.map_err(failed("remove", &path))?;
        }
        Ok(())
    }

    /// Retires every segment so far, and returns the last one.
    pub(super) fn retire(&mut self) -> u64 {
        self.retired = self.active.number;
        self.retired
    }

    pub(super) fn is_retired(&self, number: u64) -> bool {
        number <= self.retired
    }

    /// Makes the deletions of files durable.
    pub(super) fn sync_names(&self) -> impl Future<Output = Result<(), DiskError>> + use<RT, D> {
        let disk = self.disk.clone();
        async move { disk.sync_dir(DIR).await.map_err(failed("sync", DIR)) }
    }

    pub(super) async fn wait_idle(&mut self) {
        if let Some(allocation) = self.allocation.take() {
            // The spare is no longer needed, so its result does not matter.
            drop(allocation.join().await);
        }
    }

    /// Collects a finished spare, and starts an allocation if no file is free. A full disk is
    /// recorded and retried later; any other error is fatal.
    pub(super) fn prepare(&mut self) -> Result<(), DiskError> {
        if let Some(result) = self.allocation.as_ref().and_then(Allocation::try_result) {
            self.allocation = None;
            self.take_spare(result)?;
        }
        if !self.free.is_empty() {
            self.space.set_full(false);
        } else if self.allocation.is_none()
            && self.retry_at.as_ref().is_none_or(|at| *at <= RT::Instant::now())
        {
            self.allocation = Some(Allocation::spawn(self.disk.clone(), self.size));
        }
        Ok(())
    }

    fn take_spare(&mut self, result: Result<(), DiskError>) -> Result<(), DiskError> {
        match result {
            Ok(()) => {
                self.free.push(SPARE.to_owned());
                self.retry_at = None;
                self.space.set_full(false);
                Ok(())
            }
            Err(error) if error.is_full() => {
                self.retry_at = Some(RT::Instant::now() + RETRY_AFTER);
                self.space.set_full(true);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Frees the segments up to `number`. Their release must already be durable.
    pub(super) async fn release(&mut self, number: u64) -> Result<(), DiskError> {
        assert!(number < self.active.number, "the active segment is never released");
        for gone in self.first..=number {
            let path = path_of(gone);
            let is_wanted = self.free.len() < FREE_MAX && !self.is_retired(gone);
            if is_wanted && is_usable(&self.disk, &path, self.size).await? {
                self.free.push(path);
            } else {
                self.disk.remove(&path).await.map_err(failed("remove", &path))?;
            }
        }
        self.first = self.first.max(number + 1);
        Ok(())
    }
}

/// Whether a file can be recycled. An older file may have a different size.
pub(super) async fn is_usable<D: Disk>(disk: &D, path: &str, size: u32) -> Result<bool, DiskError> {
    let file = disk.open(path, OpenMode::Existing).await.map_err(failed("open", path))?;
    let len = file.len().await.map_err(failed("read the length of", path))?;
    Ok(len == u64::from(size))
}

/// Renames a free file to segment `number` and opens it.
async fn activate<D: Disk>(
    disk: &D,
    size: u32,
    from: &str,
    number: u64,
) -> Result<Active<D::File>, DiskError> {
    let path = path_of(number);
    disk.rename(from, &path).await.map_err(failed("rename", from))?;
    // The rename must be durable before the file gets new content.
    disk.sync_dir(DIR).await.map_err(failed("sync", DIR))?;
    let file = disk.open(&path, OpenMode::Existing).await.map_err(failed("open", &path))?;
    Ok(Active { file, number, size })
}
