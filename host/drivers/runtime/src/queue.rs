//! A bounded single-consumer queue that works on any async runtime.
//!
//! Producers never wait: a full queue returns the item, and the producer decides what to do.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

struct QueueState<T> {
    items: VecDeque<T>,
    closed: bool,
    reader: Option<Waker>,
}

/// Both ends of a queue. Clones share it.
pub struct Queue<T> {
    state: Arc<Mutex<QueueState<T>>>,
    limit: usize,
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self { state: Arc::clone(&self.state), limit: self.limit }
    }
}

impl<T> std::fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").field("len", &self.len()).field("limit", &self.limit).finish()
    }
}

impl<T> Queue<T> {
    /// Creates an empty queue that holds at most `limit` items.
    pub fn new(limit: usize) -> Self {
        let state = QueueState { items: VecDeque::new(), closed: false, reader: None };
        Self { state: Arc::new(Mutex::new(state)), limit }
    }

    /// Appends an item, or returns it if the queue is full or closed.
    pub fn push(&self, item: T) -> Result<(), T> {
        let mut state = self.lock();
        if state.closed || state.items.len() >= self.limit {
            return Err(item);
        }
        state.items.push_back(item);
        wake(state);
        Ok(())
    }

    /// Appends regardless of the limit, for items that must not be lost and are bounded at source.
    pub fn push_always(&self, item: T) {
        let mut state = self.lock();
        if !state.closed {
            state.items.push_back(item);
            wake(state);
        }
    }

    /// Like [`Self::push_always`], but leaves the consumer asleep until the next push or
    /// [`Self::wake`], so that one wake-up serves many items.
    pub(crate) fn push_quietly(&self, item: T) {
        let mut state = self.lock();
        if !state.closed {
            state.items.push_back(item);
        }
    }

    /// Wakes the consumer if items are queued.
    pub(crate) fn wake(&self) {
        let state = self.lock();
        if !state.items.is_empty() {
            wake(state);
        }
    }

    /// Takes the waker of a waiting consumer. The caller must wake it, because pushes no longer do.
    pub(crate) fn take_reader(&self) -> Option<Waker> {
        self.lock().reader.take()
    }

    /// Rejects further items. Queued items can still be read.
    pub fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        wake(state);
    }

    /// Closes the queue and drops its items, for when the consumer is gone.
    pub fn abandon(&self) {
        let left = {
            let mut state = self.lock();
            state.closed = true;
            let left = std::mem::take(&mut state.items);
            wake(state);
            left
        };
        drop(left); // Outside the lock: a destructor may use this queue.
    }

    /// Whether the queue is closed.
    pub fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Returns the number of queued items.
    pub fn len(&self) -> usize {
        self.lock().items.len()
    }

    /// Whether no items are queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Takes the first item without waiting.
    pub fn try_pop(&self) -> Option<T> {
        self.lock().items.pop_front()
    }

    /// Waits for the first item. Returns `None` once the queue is closed and empty.
    pub async fn pop(&self) -> Option<T> {
        poll_fn(|context| {
            let mut state = self.lock();
            match state.items.pop_front() {
                Some(item) => Poll::Ready(Some(item)),
                None if state.closed => Poll::Ready(None),
                None => {
                    state.reader = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, QueueState<T>> {
        // No code under this lock can panic and leave the queue inconsistent.
        self.state.lock()
    }
}

/// Yields once, so that a consumer that other threads keep busy does not starve other tasks.
pub async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn wake<T>(mut state: MutexGuard<'_, QueueState<T>>) {
    let reader = state.reader.take();
    drop(state);
    if let Some(reader) = reader {
        reader.wake();
    }
}
