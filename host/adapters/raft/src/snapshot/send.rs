//! Defers new snapshots while one is being sent to a follower.
//!
//! openraft purges the log after each new snapshot. A follower that was receiving an older one
//! would then find no entries after it and need another snapshot, indefinitely under load. So from
//! the time a snapshot is read for sending, no new one is started and none already started is
//! reported to openraft, unless the log grows too large.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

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

struct GuardedBody {
    body: Bytes,
    _sending: SendGuard,
}

impl AsRef<[u8]> for GuardedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl SendGuard {
    /// Wraps `body` so that the transfer stays in flight while any slice of it is alive.
    pub(crate) fn hold(self, body: Bytes) -> Bytes {
        Bytes::from_owner(GuardedBody { body, _sending: self })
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
        let body = other.hold(Bytes::from_static(b"state"));
        let part = body.slice(1..3);
        drop(body);
        assert_eq!(&*part, b"ta");
        assert!(sends.blocks_new_snapshots());
        sends.set_log_too_large(true);
        assert!(!sends.blocks_new_snapshots());
        sends.set_log_too_large(false);
        drop(part);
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
