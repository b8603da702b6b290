//! Snapshots on their way to followers. openraft cuts the log behind each newer
//! snapshot, whoever is being sent an older one: that follower would find no entry
//! behind what it has just installed, and need the newer one, for as long as there is
//! load. So while one is on its way, from when it is read, no other is begun, and one that
//! was begun before is not reported, unless the log grows too large.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::types::locked;

/// Of one group. Each word stands by itself, so relaxed does.
#[derive(Debug, Default)]
pub(crate) struct Sendings {
    under_way: AtomicUsize,
    too_dear: AtomicBool,
    /// Held by all that have begun since the last snapshot was written.
    newest: Mutex<Arc<()>>,
}

/// A snapshot is on its way for as long as this lives.
#[derive(Debug)]
pub(crate) struct Sending {
    all: Arc<Sendings>,
    _snapshot: Arc<()>,
}

/// A snapshot's body, on its way.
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
    /// The same body: as long as anybody holds it, or a part of it, it is on its way.
    pub(crate) fn hold(self, body: Bytes) -> Bytes {
        Bytes::from_owner(Held { body, _sending: self })
    }
}

impl Sendings {
    /// One is about to be read.
    pub(crate) fn begin(self: &Arc<Self>) -> Sending {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        Sending { all: Arc::clone(self), _snapshot: Arc::clone(&locked(&self.newest)) }
    }

    /// A newer snapshot is on the disk, for all that begin from now on. Gives the question whether
    /// it must still wait for one that began before.
    pub(crate) fn supersede(&self) -> impl Fn() -> bool {
        let older = std::mem::take(&mut *locked(&self.newest));
        move || Arc::strong_count(&older) > 1 && self.hold_others_back()
    }

    /// Whether the log has grown so much that nobody is waited for.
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
