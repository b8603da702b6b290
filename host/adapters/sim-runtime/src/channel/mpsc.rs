//! A bounded multi-producer, single-consumer channel.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use openraft_rt::mpsc::{SendError, TryRecvError};
use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend};
use parking_lot::Mutex;

use super::{Waiters, wake_all};
use crate::sleep::wake_at;

struct Queue<T> {
    queue: VecDeque<T>,
    capacity: usize,
    senders: usize,
    has_receiver: bool,
    reader: Option<Waker>,
    writers: Waiters,
}

type Shared<T> = Arc<Mutex<Queue<T>>>;

/// Creates bounded channels.
#[derive(Debug)]
pub struct SimMpsc;

/// The sending half of a bounded channel.
pub struct Sender<T>(Shared<T>);

pub struct WeakSender<T>(Weak<Mutex<Queue<T>>>);

/// The receiving half of a bounded channel.
pub struct Receiver<T>(Shared<T>);

impl Mpsc for SimMpsc {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(buffer: usize) -> (Sender<T>, Receiver<T>) {
        assert!(buffer > 0, "channel capacity must be positive");
        let shared = Arc::new(Mutex::new(Queue {
            queue: VecDeque::new(),
            capacity: buffer,
            senders: 1,
            has_receiver: true,
            reader: None,
            writers: Waiters::default(),
        }));
        (Sender(Arc::clone(&shared)), Receiver(shared))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=usize::MAX
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let reader = {
            let mut state = self.0.lock();
            state.senders -= 1;
            if state.senders == 0 { state.reader.take() } else { None }
        };
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl<T> Sender<T> {
    /// Sends `msg`, or returns it if the channel is full or closed. A waiting receiver is woken at
    /// virtual time `due`, because it would only sleep until then.
    pub fn try_send(&self, msg: T, due: Duration) -> Result<(), T> {
        let mut state = self.0.lock();
        if !state.has_receiver || state.queue.len() >= state.capacity {
            return Err(msg);
        }
        state.queue.push_back(msg);
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            wake_at(due, reader);
        }
        Ok(())
    }
}

/// A sender's entry in the wait queue, removed on drop.
struct WaitGuard<'a, T>(&'a Shared<T>, Option<u64>);

impl<T> Drop for WaitGuard<'_, T> {
    fn drop(&mut self) {
        if self.1.is_some() {
            let waker = self.0.lock().writers.leave(self.1);
            drop(waker);
        }
    }
}

impl<T: OptionalSend> MpscSender<SimMpsc, T> for Sender<T> {
    async fn send(&self, msg: T) -> Result<(), SendError<T>> {
        let mut msg = Some(msg);
        // The closure must borrow the guard: a copy of its id would not be removed on drop.
        let mut guard = WaitGuard(&self.0, None);
        poll_fn(|context| {
            let mut state = guard.0.lock();
            let has_capacity = state.queue.len() < state.capacity;
            let Some(taken) = msg.take_if(|_| has_capacity || !state.has_receiver) else {
                state.writers.wait(&mut guard.1, context.waker());
                return Poll::Pending;
            };
            if !state.has_receiver {
                return Poll::Ready(Err(SendError(taken)));
            }
            state.queue.push_back(taken);
            let reader = state.reader.take();
            drop(state);
            if let Some(reader) = reader {
                reader.wake();
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::downgrade(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<T: OptionalSend> MpscWeakSender<SimMpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let shared = self.0.upgrade()?;
        {
            let mut state = shared.lock();
            if state.senders == 0 {
                return None;
            }
            state.senders += 1;
        }
        Some(Sender(shared))
    }
}

impl<T> Receiver<T> {
    /// Pops a message and wakes all blocked senders, so that a cancelled one cannot stall the rest.
    fn next(&self, reader: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.0.lock();
        let Some(value) = state.queue.pop_front() else {
            if state.senders == 0 {
                return Err(TryRecvError::Disconnected);
            }
            if let Some(reader) = reader
                && !state.reader.as_ref().is_some_and(|stored| stored.will_wake(reader))
            {
                state.reader = Some(reader.clone());
            }
            return Err(TryRecvError::Empty);
        };
        let writers = state.writers.take();
        drop(state);
        wake_all(writers);
        Ok(value)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        poll_fn(move |context| match self.next(Some(context.waker())) {
            Ok(value) => Poll::Ready(Some(value)),
            Err(TryRecvError::Disconnected) => Poll::Ready(None),
            Err(TryRecvError::Empty) => Poll::Pending,
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.next(None)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let (left, writers) = {
            let mut state = self.0.lock();
            state.has_receiver = false;
            (std::mem::take(&mut state.queue), state.writers.take())
        };
        wake_all(writers);
        drop(left); // Outside the lock: a message's destructor may do anything.
    }
}

#[cfg(test)]
impl<T> Sender<T> {
    pub(super) fn waiting(&self) -> usize {
        self.0.lock().writers.waiting.len()
    }
}
