//! Defers new snapshots while one is being sent to a follower.
//!
//! openraft purges the log after each new snapshot. A follower that was receiving an older one
//! would then find no entries after it and need another snapshot, indefinitely under load. So from
//! the time a snapshot is read for sending, no new one is started and none already started is
//! reported to openraft, unless the log grows too large.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::types::locked;

/// One group's snapshot transfers. The atomics are independent, so relaxed ordering suffices.
#[derive(Debug, Default)]
pub(crate) struct Sendings {
    under_way: AtomicUsize,
    too_dear: AtomicBool,
    /// Shared by all transfers that started since the last snapshot was written.
    newest: Mutex<Arc<()>>,
}

/// Counts as one transfer in flight until dropped.
#[derive(Debug)]
pub(crate) struct Sending {
    all: Arc<Sendings>,
    _snapshot: Arc<()>,
}

struct Held {
    body: Bytes,
    _sending: Sending,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Sending {
    /// Wraps `body` so that the transfer stays in flight while any slice of it is alive.
    pub(crate) fn hold(self, body: Bytes) -> Bytes {
        Bytes::from_owner(Held { body, _sending: self })
    }
}

impl Sendings {
    /// Registers a transfer before its snapshot is read.
    pub(crate) fn begin(self: &Arc<Self>) -> Sending {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        Sending { all: Arc::clone(self), _snapshot: Arc::clone(&locked(&self.newest)) }
    }

    /// Records that a newer snapshot is on disk. The returned predicate is true while that snapshot
    /// must wait for an older transfer.
    pub(crate) fn supersede(&self) -> impl Fn() -> bool {
        let older = std::mem::take(&mut *locked(&self.newest));
        move || Arc::strong_count(&older) > 1 && self.hold_others_back()
    }

    /// Sets whether the log is too large to wait for transfers.
    pub(crate) fn set_too_dear(&self, too_dear: bool) {
        self.too_dear.store(too_dear, Ordering::Relaxed);
    }

    /// Whether a newer snapshot must wait.
    pub(crate) fn hold_others_back(&self) -> bool {
        self.under_way.load(Ordering::Relaxed) > 0 && !self.too_dear.load(Ordering::Relaxed)
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.all.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_wait_while_one_is_sent_and_the_log_is_not_too_large() {
        let sendings = Arc::new(Sendings::default());
        assert!(!sendings.hold_others_back());
        let [one, other] = [sendings.begin(), sendings.begin()];
        drop(one);
        let body = other.hold(Bytes::from_static(b"state"));
        let part = body.slice(1..3);
        drop(body);
        assert_eq!(&*part, b"ta");
        assert!(sendings.hold_others_back());
        sendings.set_too_dear(true);
        assert!(!sendings.hold_others_back());
        sendings.set_too_dear(false);
        drop(part);
        assert!(!sendings.hold_others_back());
    }

    #[test]
    fn a_written_snapshot_waits_for_older_ones_and_not_for_itself() {
        let sendings = Arc::new(Sendings::default());
        let older = sendings.begin();
        let must_wait = sendings.supersede();
        let _itself = sendings.begin();
        assert!(must_wait());
        sendings.set_too_dear(true);
        assert!(!must_wait());
        sendings.set_too_dear(false);
        drop(older);
        assert!(!must_wait());
    }
}
