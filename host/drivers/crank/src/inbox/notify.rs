//! Wakes key watchers on any runtime. A notification carries no data; watchers re-read the state.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use quorate_types::GroupId;
use quorate_types::kv::Revision;

#[derive(Default)]
struct State {
    /// Tracked per group, because different groups can have equal revisions.
    newest: BTreeMap<GroupId, Revision>,
    rung: u64,
    closed: bool,
    next: u64,
    waiting: BTreeMap<u64, Waker>,
}

/// The sending side. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct Bell(Arc<Mutex<State>>);

impl std::fmt::Debug for Bell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bell").field("rung", &self.lock().rung).finish_non_exhaustive()
    }
}

impl Bell {
    /// Publishes a group's newest revision, and wakes the watchers if it has changed.
    pub(crate) fn ring(&self, group: GroupId, newest: Option<Revision>) {
        let Some(newest) = newest else { return };
        let mut state = self.lock();
        if state.newest.insert(group, newest) != Some(newest) {
            wake(state);
        }
    }

    /// Ends all current and future waits.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        wake(state);
    }

    pub(crate) fn listen(&self) -> Ear {
        let mut state = self.lock();
        state.next += 1;
        Ear { bell: self.clone(), id: state.next, heard: 0 }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wake(mut state: MutexGuard<'_, State>) {
    state.rung += 1;
    let waiting = std::mem::take(&mut state.waiting);
    drop(state);
    waiting.into_values().for_each(Waker::wake);
}

/// One watcher's reusable subscription.
pub(crate) struct Ear {
    bell: Bell,
    id: u64,
    heard: u64,
}

impl Ear {
    /// Marks all notifications as seen. Call this before reading the state, so that none is missed.
    pub(crate) fn open(&mut self) {
        self.heard = self.bell.lock().rung;
    }

    /// Waits for the first notification after `mark_seen`. Returns false once the notifier is
    /// closed.
    pub(crate) async fn hear(&mut self) -> bool {
        poll_fn(|context| {
            let mut state = self.bell.lock();
            if state.closed {
                return Poll::Ready(false);
            }
            if state.rung != self.heard {
                return Poll::Ready(true);
            }
            state.waiting.insert(self.id, context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl Drop for Ear {
    fn drop(&mut self) {
        self.bell.lock().waiting.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Index;

    use super::*;

    #[test]
    fn groups_that_stand_at_the_same_revision_ring_each_for_itself() {
        let bell = Bell::default();
        let newest = Some(Revision::end_of(Index(41)));
        let mut ear = bell.listen();
        let mut rings = |group| {
            ear.open();
            bell.ring(GroupId(group), newest);
            bell.lock().rung != ear.heard
        };
        assert_eq!([1, 1, 2, 2, 1].map(&mut rings), [true, false, true, false, false]);
    }
}
