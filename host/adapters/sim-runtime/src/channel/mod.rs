//! The channels and mutex that `AsyncRuntime` requires. Each holds its internal lock only briefly,
//! and calls wakers outside the lock, in arrival order.

pub(super) mod mpsc;
pub(super) mod mutex;
pub(super) mod oneshot;
pub(super) mod watch;

pub use mpsc::SimMpsc;
pub(crate) use mutex::SimMutex;
pub(crate) use oneshot::SimOneshot;
pub(crate) use watch::SimWatch;

use std::task::Waker;

#[derive(Debug, Default)]
struct Waiters {
    last: u64,
    waiting: Vec<(u64, Waker)>,
}

impl Waiters {
    /// Registers or updates the waker of `id`, and assigns an id if there is none.
    fn wait(&mut self, id: &mut Option<u64>, waker: &Waker) {
        let number = *id.get_or_insert_with(|| {
            self.last += 1;
            self.last
        });
        match self.waiting.iter_mut().find(|(waiting, _)| *waiting == number) {
            Some((_, stored)) if stored.will_wake(waker) => {}
            Some((_, stored)) => *stored = waker.clone(),
            None => self.waiting.push((number, waker.clone())),
        }
    }

    fn leave(&mut self, id: Option<u64>) -> Option<Waker> {
        let at = self.waiting.iter().position(|(waiting, _)| Some(*waiting) == id)?;
        Some(self.waiting.remove(at).1)
    }

    /// Removes all waiters, for the caller to wake outside the lock.
    fn take(&mut self) -> Vec<(u64, Waker)> {
        std::mem::take(&mut self.waiting)
    }
}

fn wake_all(waiting: Vec<(u64, Waker)>) {
    waiting.into_iter().for_each(|(_, waker)| waker.wake());
}

#[cfg(test)]
mod tests {
    use std::future::Future as _;
    use std::pin::pin;
    use std::task::Context;
    use std::time::Duration;

    use openraft_rt::{Mpsc as _, MpscSender as _, Mutex as _, Watch as _, WatchReceiver as _};

    use super::*;

    #[test]
    fn dropped_waiter_leaves_the_queue() {
        let mut context = Context::from_waker(Waker::noop());
        let (sender, mut receiver) = SimWatch::channel(0);
        assert!(pin!(receiver.changed()).poll(&mut context).is_pending());
        assert_eq!(sender.waiting(), 0);
        let (sender, receiver) = SimMpsc::channel(1);
        assert_eq!(sender.try_send(1, Duration::ZERO), Ok(()));
        assert!(pin!(sender.send(2)).poll(&mut context).is_pending());
        assert_eq!(sender.waiting(), 0);
        drop(receiver);
        let mutex = SimMutex::new(());
        let mut first = Box::pin(mutex.lock());
        let held = first.as_mut().poll(&mut context);
        assert!(held.is_ready());
        assert!(pin!(mutex.lock()).poll(&mut context).is_pending());
        assert_eq!(mutex.waiting(), 0);
        drop(held);
    }
}
