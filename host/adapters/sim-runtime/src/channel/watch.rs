//! A watch channel: all receivers see the latest value.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::Poll;

use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{OptionalSend, OptionalSync, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::{Waiters, wake_all};

#[derive(Debug)]
pub struct SimWatch;

struct WaitState {
    senders: usize,
    waiters: Waiters,
}

/// openraft updates seven of these per loop iteration, and most have no waiter, so that case avoids
/// the lock. A run has one thread, so relaxed ordering is enough.
struct Channel<T> {
    newest: RwLock<T>,
    version: AtomicU64,
    receivers: AtomicUsize,
    /// Whether a receiver has started waiting since the last wake-up.
    is_awaited: AtomicBool,
    wait_state: Mutex<WaitState>,
}

impl<T> Channel<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.newest.read()
    }

    /// Applies `change`, and wakes the receivers if it returns true.
    fn change(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        if !change(&mut self.newest.write()) {
            return false;
        }
        self.version.store(self.version.load(Relaxed) + 1, Relaxed);
        if self.is_awaited.load(Relaxed) {
            self.is_awaited.store(false, Relaxed);
            let waiting = self.wait_state.lock().waiters.take();
            wake_all(waiting);
        }
        true
    }

    fn receiver(self: &Arc<Self>, seen: u64) -> Receiver<T> {
        self.receivers.store(self.receivers.load(Relaxed) + 1, Relaxed);
        Receiver { channel: Arc::clone(self), seen }
    }
}

pub struct Sender<T>(Arc<Channel<T>>);

pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen: u64,
}

impl Watch for SimWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let channel = Arc::new(Channel {
            newest: RwLock::new(init),
            version: AtomicU64::new(0),
            receivers: AtomicUsize::new(1),
            is_awaited: AtomicBool::new(false),
            wait_state: Mutex::new(WaitState { senders: 1, waiters: Waiters::default() }),
        });
        (Sender(Arc::clone(&channel)), Receiver { channel, seen: 0 })
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.wait_state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let waiting = {
            let mut wait_state = self.0.wait_state.lock();
            wait_state.senders -= 1;
            if wait_state.senders > 0 {
                return;
            }
            wait_state.waiters.take()
        };
        wake_all(waiting);
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<SimWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Relaxed) == 0 {
            return Err(SendError(value));
        }
        let mut before = None;
        self.0.change(|newest| {
            before = Some(std::mem::replace(newest, value));
            true
        });
        drop(before); // Outside the lock.
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        self.0.change(modify)
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver(self.0.version.load(Relaxed))
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.channel.receiver(self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let receivers = &self.channel.receivers;
        receivers.store(receivers.load(Relaxed) - 1, Relaxed);
    }
}

/// An entry in the wait queue, removed on drop.
struct WaitGuard<'a, T>(&'a Channel<T>, Option<u64>);

impl<T> Drop for WaitGuard<'_, T> {
    fn drop(&mut self) {
        if self.1.is_some() && self.0.is_awaited.load(Relaxed) {
            let waker = self.0.wait_state.lock().waiters.leave(self.1);
            drop(waker);
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<SimWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let seen = &mut self.seen;
        let mut guard = WaitGuard(&self.channel, None);
        poll_fn(|context| {
            let version = guard.0.version.load(Relaxed);
            if std::mem::replace(seen, version) != version {
                return Poll::Ready(Ok(()));
            }
            let mut wait_state = guard.0.wait_state.lock();
            if wait_state.senders == 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            wait_state.waiters.wait(&mut guard.1, context.waker());
            guard.0.is_awaited.store(true, Relaxed);
            Poll::Pending
        })
        .await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        self.seen = self.channel.version.load(Relaxed);
        self.channel.read()
    }
}

#[cfg(test)]
impl<T> Sender<T> {
    pub(super) fn waiting(&self) -> usize {
        self.0.wait_state.lock().waiters.waiting.len()
    }
}
