//! The memory budget shared by all agents of a node. Per-instance limits are not enough, because a
//! thousand instances at their limit would exceed the machine's memory. Budgets of the same type
//! count the disk space and the descriptors of agents' files.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    bytes_max: AtomicUsize,
    taken: AtomicUsize,
}

impl MemoryBudget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max: AtomicUsize::new(bytes_max), taken: AtomicUsize::new(0) })
    }

    fn limit(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    /// Changes the limit for later reservations.
    pub(crate) fn set_limit(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Whether idle instances may keep their memory. Half of the budget is left for busy ones.
    pub(crate) fn is_half_free(&self) -> bool {
        self.taken.load(Ordering::Relaxed) <= self.limit() / 2
    }
}

/// One instance's part of a budget, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
    pub(crate) was_denied: bool,
}

impl Reservation {
    pub(crate) fn of(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: 0, was_denied: false }
    }

    /// Reserves `more` bytes. Returns false if the budget has too few left.
    pub(crate) fn take(&mut self, more: usize) -> bool {
        let fits = |taken: usize| taken.checked_add(more).filter(|sum| *sum <= self.budget.limit());
        let taken = self.budget.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits);
        self.was_denied |= taken.is_err();
        self.bytes += if taken.is_ok() { more } else { 0 };
        taken.is_ok()
    }

    /// Whether this part of the budget would still be free after `more` bytes.
    pub(crate) fn leaves_free(&self, more: usize, percent: usize) -> bool {
        let taken = self.budget.taken.load(Ordering::Relaxed);
        taken.saturating_add(more) <= self.budget.limit() / 100 * (100 - percent)
    }

    /// Changes the reservation to `total`. Returns false if the budget has too little left.
    pub(crate) fn resize(&mut self, total: usize) -> bool {
        self.release(self.bytes.saturating_sub(total));
        self.take(total - self.bytes)
    }

    pub(crate) fn release(&mut self, fewer: usize) {
        let fewer = fewer.min(self.bytes);
        self.bytes -= fewer;
        self.budget.taken.fetch_sub(fewer, Ordering::Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}
