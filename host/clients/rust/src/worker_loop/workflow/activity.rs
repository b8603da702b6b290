//! Tells whether a function can go on by itself, in which case it gets no result and its task does
//! not suspend.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::task::{Context, Wake, Waker};

use futures::task::AtomicWaker;

/// The function has yet to be polled, for the first time or after a wake-up.
const WOKEN: u8 = 0;
/// The function is being polled, or has ended.
const POLLING: u8 = 1;
const IDLE: u8 = 2;

/// A function that has yielded this often in a row counts as quiet, since one of its branches may
/// be spinning until another gets a result.
const YIELDS_MAX: u32 = 1000;

tokio::task_local! {
    /// The activity of the function that is being polled.
    static POLLED: Arc<Activity>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    Busy,
    Idle,
    /// The function keeps yielding, and so has not become idle.
    Spinning,
}

#[derive(Default)]
pub(in crate::worker_loop) struct Activity {
    phase: AtomicU8,
    polls: AtomicU64,
    is_in_poll: AtomicBool,
    waker: AtomicWaker,
}

impl Wake for Activity {
    fn wake(self: Arc<Self>) {
        self.wake_function();
    }
}

impl Activity {
    pub(in crate::worker_loop) fn wake_function(&self) {
        self.phase.store(WOKEN, SeqCst);
        self.waker.wake();
    }

    /// Whether every branch of the function is pending, and none has been woken.
    pub(super) fn is_idle(&self) -> bool {
        self.phase.load(SeqCst) == IDLE
    }

    /// The number of the function's latest poll.
    pub(super) fn polls(&self) -> u64 {
        self.polls.load(SeqCst)
    }

    /// Whether the caller runs within the function's own future, and not in a task that it spawned.
    pub(super) fn is_caller(self: &Arc<Self>) -> bool {
        POLLED.try_with(|polled| Arc::ptr_eq(polled, self)).unwrap_or(false)
    }

    /// Like [`Self::is_caller`], but false in the destructors that run when the worker drops the function.
    pub(super) fn is_polling_caller(self: &Arc<Self>) -> bool {
        self.is_caller() && self.is_in_poll.load(SeqCst)
    }

    /// Runs the function, and tells `report` of each poll and of each time that it becomes quiet.
    pub(super) async fn observe<F: Future>(
        self: Arc<Self>,
        function: F,
        report: impl Fn(Report),
    ) -> F::Output {
        let mut function = pin!(POLLED.scope(Arc::clone(&self), function));
        let waker = Waker::from(Arc::clone(&self));
        let mut yields = 0;

        poll_fn(move |context| {
            self.waker.register(context.waker());
            self.polls.fetch_add(1, SeqCst);
            self.phase.store(POLLING, SeqCst);
            report(Report::Busy);
            self.is_in_poll.store(true, SeqCst);
            let polled = function.as_mut().poll(&mut Context::from_waker(&waker));
            self.is_in_poll.store(false, SeqCst);

            if polled.is_pending() {
                let is_idle = self.phase.compare_exchange(POLLING, IDLE, SeqCst, SeqCst).is_ok();
                yields += 1;
                if is_idle || yields == YIELDS_MAX {
                    yields = 0;
                    report(if is_idle { Report::Idle } else { Report::Spinning });
                }
            }
            polled
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn function_is_idle_only_while_nothing_has_woken_it() {
        let activity = Arc::<Activity>::default();
        let (send, receive) = oneshot::channel();
        let mut function = pin!(Arc::clone(&activity).observe(receive, |_is_spinning| ()));
        assert!(!activity.is_idle());
        assert!(poll!(&mut function).is_pending() && activity.is_idle());
        send.send(()).expect("open");
        assert!(!activity.is_idle());
        assert!(poll!(&mut function).is_ready() && !activity.is_idle());
    }
}
