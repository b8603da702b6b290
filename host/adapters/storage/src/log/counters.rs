//! Counters that the writer updates. Only metrics read them, so relaxed ordering suffices.

use std::sync::atomic::{AtomicU64, Ordering};

/// A snapshot of the log's counters since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCounts {
    /// Batches made durable.
    pub batches: u64,
    /// Operations made durable. Divide by `batches` for the mean size of a group commit.
    pub operations: u64,
    /// Operations in the largest batch.
    pub batch_operations_max: u64,
    /// Writes, each with its sync.
    pub syncs: u64,
    /// Bytes in those writes.
    pub bytes: u64,
    /// The durable end: segment number times 2^32 plus offset. Monotonic, even across restarts.
    pub position: u64,
}

#[derive(Default)]
pub(super) struct Counters {
    batches: AtomicU64,
    operations: AtomicU64,
    batch_operations_max: AtomicU64,
    syncs: AtomicU64,
    bytes: AtomicU64,
    position: AtomicU64,
}

impl Counters {
    pub(super) fn durable(&self, segment: u64, end: u32) {
        self.position.store((segment << 32) | u64::from(end), Ordering::Relaxed);
    }

    pub(super) fn batch(&self, operations: usize) {
        let operations = u64::try_from(operations).unwrap_or(u64::MAX);
        self.batches.fetch_add(1, Ordering::Relaxed);
        self.operations.fetch_add(operations, Ordering::Relaxed);
        self.batch_operations_max.fetch_max(operations, Ordering::Relaxed);
    }

    pub(super) fn written(&self, syncs: u64, bytes: u64) {
        self.syncs.store(syncs, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn read(&self) -> LogCounts {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LogCounts {
            batches: of(&self.batches),
            operations: of(&self.operations),
            batch_operations_max: of(&self.batch_operations_max),
            syncs: of(&self.syncs),
            bytes: of(&self.bytes),
            position: of(&self.position),
        }
    }
}
