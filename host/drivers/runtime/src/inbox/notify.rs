//! Wakes watchers on any runtime. A notification carries no data; watchers re-read the state.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

#[derive(Default)]
struct NotifierState {
    version: u64,
    closed: bool,
    next: u64,
    waiters: BTreeMap<u64, Waker>,
}

/// The sending side. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct Notifier(Arc<Mutex<NotifierState>>);

impl std::fmt::Debug for Notifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Notifier").field("version", &self.lock().version).finish_non_exhaustive()
    }
}

impl Notifier {
    /// Wakes the watchers.
    pub(crate) fn wake(&self) {
        wake(self.lock());
    }

    /// Ends all current and future waits.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        wake(state);
    }

    pub(crate) fn subscribe(&self) -> Subscription {
        let mut state = self.lock();
        state.next += 1;
        Subscription { notifier: self.clone(), id: state.next, seen: 0 }
    }

    fn lock(&self) -> MutexGuard<'_, NotifierState> {
        self.0.lock()
    }
}

fn wake(mut state: MutexGuard<'_, NotifierState>) {
    state.version += 1;
    let waiters = std::mem::take(&mut state.waiters);
    drop(state);
    waiters.into_values().for_each(Waker::wake);
}

pub(crate) struct Subscription {
    notifier: Notifier,
    id: u64,
    seen: u64,
}

impl Subscription {
    /// Marks all notifications as seen. Call this before reading the state, so that none is missed.
    pub(crate) fn mark_seen(&mut self) {
        self.seen = self.notifier.lock().version;
    }

    /// Waits for the first notification after `mark_seen`. Returns false if the notifier is closed.
    pub(crate) async fn changed(&mut self) -> bool {
        poll_fn(|context| {
            let mut state = self.notifier.lock();
            if state.closed {
                return Poll::Ready(false);
            }
            if state.version != self.seen {
                return Poll::Ready(true);
            }
            state.waiters.insert(self.id, context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.notifier.lock().waiters.remove(&self.id);
    }
}
