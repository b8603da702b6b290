//! Disk-full state, which the writer updates and the handles read.
//!
//! The disk counts as full when the spare segment cannot be allocated. Allocation starts when the
//! active segment is half used, so the other half remains for accepted operations, votes and marks.
//! While the disk is full, the caller should reject work ([`Log::is_full`](crate::Log::is_full)).
//! Once half of the remainder is used, the log itself rejects appends. Allocation is retried until
//! it succeeds.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::segment_writer::to_usize;

pub(super) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Bytes reserved for votes and marks on a full disk: tens of thousands of them at 16 MiB.
const fn reserved_bytes(segment_bytes: u32) -> u32 {
    segment_bytes / 4
}

/// Shared by the writer and the handles. The atomics are independent, so relaxed ordering suffices.
#[derive(Debug)]
pub(super) struct Space {
    segment_bytes: u32,
    full: AtomicBool,
    left: AtomicU64,
    abandoned: AtomicBool,
}

impl Space {
    pub(super) fn new(segment_bytes: u32) -> Self {
        let left = AtomicU64::new(u64::from(segment_bytes));
        let (full, abandoned) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { segment_bytes, full, left, abandoned }
    }

    /// Whether allocating the spare has failed for lack of space.
    pub(super) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    pub(super) fn set_full(&self, full: bool) {
        if self.full.swap(full, Ordering::Relaxed) != full {
            if full {
                tracing::error!("the disk is full: work is refused until there is space again");
            } else {
                tracing::info!("the disk has space again");
            }
        }
    }

    /// Sets the number of bytes that can be written without allocating.
    pub(super) fn set_left(&self, left: u64) {
        self.left.store(left, Ordering::Relaxed);
    }

    /// Bytes left for appends after `taken` queued bytes, or `None` if the disk is not full.
    pub(super) fn for_appends(&self, taken: usize) -> Option<usize> {
        let left = usize::try_from(self.left.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
        let reserved = to_usize(reserved_bytes(self.segment_bytes));
        self.is_full().then(|| left.saturating_sub(taken).saturating_sub(reserved))
    }

    /// Whether `bytes` fit without allocating and without using the reserve.
    pub(super) fn holds(&self, bytes: u64) -> bool {
        let reserved = u64::from(reserved_bytes(self.segment_bytes));
        bytes.saturating_add(reserved) <= self.left.load(Ordering::Relaxed)
    }

    /// Makes writes fail on a full disk instead of waiting, because no caller is left.
    pub(super) fn abandon(&self) {
        self.abandoned.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Relaxed)
    }
}
