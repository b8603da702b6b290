//! An async mutex. The guard owns the value and returns it on drop, because a standard guard is not
//! `Send` and so cannot be held by a task.

use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::task::Poll;

use openraft_rt::{Mutex, OptionalSend};
use parking_lot::Mutex as BlockingMutex;

use super::{Waiters, wake_all};

struct Locked<T> {
    /// `None` while the mutex is locked.
    value: Option<Box<T>>,
    waiters: Waiters,
}

pub struct SimMutex<T>(BlockingMutex<Locked<T>>);

pub struct Guard<'a, T> {
    lock: &'a SimMutex<T>,
    value: Option<Box<T>>,
}

/// Only `drop` takes the value out of a guard.
const HELD: &str = "a guard owns its value until dropped";

impl<T> Deref for Guard<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        match &self.value {
            Some(value) => value,
            None => unreachable!("{HELD}"),
        }
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        match &mut self.value {
            Some(value) => value,
            None => unreachable!("{HELD}"),
        }
    }
}

impl<T> Drop for Guard<'_, T> {
    fn drop(&mut self) {
        let waiting = {
            let mut state = self.lock.0.lock();
            state.value = self.value.take();
            state.waiters.take()
        };
        wake_all(waiting);
    }
}

/// An entry in the wait queue, removed on drop.
struct WaitGuard<'a, T>(&'a SimMutex<T>, Option<u64>);

impl<T> Drop for WaitGuard<'_, T> {
    fn drop(&mut self) {
        if self.1.is_some() {
            let waker = self.0.0.lock().waiters.leave(self.1);
            drop(waker);
        }
    }
}

impl<T: OptionalSend + 'static> Mutex<T> for SimMutex<T> {
    type Guard<'a> = Guard<'a, T>;

    fn new(value: T) -> Self {
        let value = Some(Box::new(value));
        Self(BlockingMutex::new(Locked { value, waiters: Waiters::default() }))
    }

    async fn lock(&self) -> Guard<'_, T> {
        // The closure must borrow the guard: a copy of its id would not be removed on drop.
        let mut guard = WaitGuard(self, None);
        poll_fn(|context| {
            let lock = guard.0;
            let mut state = lock.0.lock();
            match state.value.take() {
                Some(value) => Poll::Ready(Guard { lock, value: Some(value) }),
                None => {
                    state.waiters.wait(&mut guard.1, context.waker());
                    Poll::Pending
                }
            }
        })
        .await
    }
}

#[cfg(test)]
impl<T> SimMutex<T> {
    pub(super) fn waiting(&self) -> usize {
        self.0.lock().waiters.waiting.len()
    }
}
