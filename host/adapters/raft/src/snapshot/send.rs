//! Reads a snapshot for a follower, and defers new snapshots meanwhile.
//!
//! openraft purges the log after each new snapshot. A follower that was receiving an older one
//! would then find no entries after it and need another snapshot, indefinitely under load. So from
//! the time a snapshot is read for sending, no new one is started and none already started is
//! reported to openraft, unless the log grows too large.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use openraft::base::BoxFuture;
use parking_lot::Mutex;
use quorate_storage::{SnapshotError, SnapshotReader};
use quorate_types::DiskFile;

/// One group's snapshot transfers. The atomics are independent, so relaxed ordering suffices.
#[derive(Debug, Default)]
pub(crate) struct ActiveSends {
    in_flight: AtomicUsize,
    log_too_large: AtomicBool,
    /// Shared by all transfers that started since the last snapshot was written.
    newest: Mutex<Arc<()>>,
}

/// Counts as one transfer in flight until dropped.
#[derive(Debug)]
pub(crate) struct SendGuard {
    all: Arc<ActiveSends>,
    _snapshot: Arc<()>,
}

/// A snapshot's file, without the type of its disk.
pub(crate) trait BodyFile: Send {
    fn read_part(&mut self, offset: usize) -> BoxFuture<'_, Result<Bytes, SnapshotError>>;
}

impl<F: DiskFile> BodyFile for SnapshotReader<F> {
    fn read_part(&mut self, offset: usize) -> BoxFuture<'_, Result<Bytes, SnapshotError>> {
        Box::pin(self.part_at(offset))
    }
}

/// An open and verified snapshot. Its transfer is in flight until this is dropped.
pub(crate) struct OutgoingBody {
    pub(crate) file: Box<dyn BodyFile>,
    pub(crate) bytes: usize,
    /// The CRC-32 of the whole body.
    pub(crate) sum: u32,
    _sending: SendGuard,
}

impl OutgoingBody {
    /// Reads the whole file once, because a transfer's id contains the checksum of its body.
    pub(crate) async fn open<F: DiskFile>(
        mut reader: SnapshotReader<F>,
        sending: SendGuard,
    ) -> Result<Self, SnapshotError> {
        let bytes = reader.remaining();
        let mut sum = crc32fast::Hasher::new();
        while let Some(part) = reader.next_part().await? {
            sum.update(&part);
        }
        Ok(Self { file: Box::new(reader), bytes, sum: sum.finalize(), _sending: sending })
    }

    /// Up to `bytes_max` bytes from `offset` on.
    pub(crate) async fn chunk_at(
        &mut self,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Bytes, SnapshotError> {
        let mut part = self.file.read_part(usize::try_from(offset).unwrap_or(usize::MAX)).await?;
        part.truncate(bytes_max);
        Ok(part)
    }
}

impl ActiveSends {
    /// Registers a transfer before its snapshot is read.
    pub(crate) fn start(self: &Arc<Self>) -> SendGuard {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        SendGuard { all: Arc::clone(self), _snapshot: Arc::clone(&self.newest.lock()) }
    }

    /// Records that a newer snapshot is on disk. The returned predicate is true while that snapshot
    /// must wait for an older transfer.
    pub(crate) fn supersede(&self) -> impl Fn() -> bool {
        let older = std::mem::take(&mut *self.newest.lock());
        move || Arc::strong_count(&older) > 1 && self.blocks_new_snapshots()
    }

    pub(crate) fn set_log_too_large(&self, log_too_large: bool) {
        self.log_too_large.store(log_too_large, Ordering::Relaxed);
    }

    pub(crate) fn blocks_new_snapshots(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0 && !self.log_too_large.load(Ordering::Relaxed)
    }
}

impl Drop for SendGuard {
    fn drop(&mut self) {
        self.all.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_blocks_new_snapshots_unless_log_is_too_large() {
        let sends = Arc::new(ActiveSends::default());
        assert!(!sends.blocks_new_snapshots());
        let [one, other] = [sends.start(), sends.start()];
        drop(one);
        assert!(sends.blocks_new_snapshots());
        sends.set_log_too_large(true);
        assert!(!sends.blocks_new_snapshots());
        sends.set_log_too_large(false);
        drop(other);
        assert!(!sends.blocks_new_snapshots());
    }

    #[test]
    fn new_snapshot_waits_only_for_older_transfers() {
        let sends = Arc::new(ActiveSends::default());
        let older = sends.start();
        let must_wait = sends.supersede();
        let _itself = sends.start();
        assert!(must_wait());
        sends.set_log_too_large(true);
        assert!(!must_wait());
        sends.set_log_too_large(false);
        drop(older);
        assert!(!must_wait());
    }
}
