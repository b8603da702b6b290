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

/// The part of a budget that one agent's instances hold together. Beyond the needs of one instance,
/// they leave an eighth of the budget to other agents.
#[derive(Debug)]
pub(crate) struct Share {
    instance_bytes: usize,
    taken: AtomicUsize,
}

impl Share {
    pub(crate) fn new(instance_bytes: usize) -> Arc<Self> {
        Arc::new(Self { instance_bytes, taken: AtomicUsize::new(0) })
    }

    /// The most that all agents may hold once this one has taken `more` bytes.
    fn limit_within(&self, limit: usize, more: usize) -> usize {
        let total = self.taken.load(Ordering::Relaxed).saturating_add(more);
        if more > 0 && total > self.instance_bytes { limit - limit / 8 } else { limit }
    }
}

/// One instance's part of a budget, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    share: Option<Arc<Share>>,
    bytes: usize,
    pub(crate) was_denied: bool,
}

impl Reservation {
    pub(crate) fn of(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), share: None, bytes: 0, was_denied: false }
    }

    pub(crate) fn count_in(&mut self, share: &Arc<Share>) {
        assert_eq!(self.bytes, 0, "a share counts all bytes of its reservations");
        self.share = Some(Arc::clone(share));
    }

    /// Reserves `more` bytes. Returns false if the budget has too few left.
    pub(crate) fn take(&mut self, more: usize) -> bool {
        let limit = self.budget.limit();
        let limit = self.share.as_ref().map_or(limit, |share| share.limit_within(limit, more));

        let fits = |taken: usize| taken.checked_add(more).filter(|sum| *sum <= limit);
        if self.budget.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_err() {
            self.was_denied = true;
            return false;
        }

        self.bytes += more;
        if let Some(share) = &self.share {
            share.taken.fetch_add(more, Ordering::Relaxed);
        }
        true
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
        if let Some(share) = &self.share {
            share.taken.fetch_sub(fewer, Ordering::Relaxed);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}
