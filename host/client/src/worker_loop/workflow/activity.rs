//! Tells whether a function can go on by itself, in which case its task must not suspend.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Wake, Waker};

use futures::task::AtomicWaker;

/// The function has yet to be polled, for the first time or after a wake-up.
const WOKEN: u8 = 0;
/// The function is being polled, or has ended.
const POLLING: u8 = 1;
const IDLE: u8 = 2;

#[derive(Default)]
pub(super) struct Activity {
    phase: AtomicU8,
    waker: AtomicWaker,
}

impl Wake for Activity {
    fn wake(self: Arc<Self>) {
        self.phase.store(WOKEN, SeqCst);
        self.waker.wake();
    }
}

impl Activity {
    /// Whether every branch of the function is pending, and none has been woken.
    pub(super) fn is_idle(&self) -> bool {
        self.phase.load(SeqCst) == IDLE
    }

    /// Runs the function, and calls `on_idle` whenever it becomes idle.
    pub(super) async fn observe<F: Future>(
        self: Arc<Self>,
        function: F,
        on_idle: impl Fn(),
    ) -> F::Output {
        let (mut function, waker) = (pin!(function), Waker::from(Arc::clone(&self)));
        poll_fn(move |context| {
            self.waker.register(context.waker());
            self.phase.store(POLLING, SeqCst);
            let polled = function.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_pending()
                && self.phase.compare_exchange(POLLING, IDLE, SeqCst, SeqCst).is_ok()
            {
                on_idle();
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
        let (activity, (send, receive)) = (Arc::<Activity>::default(), oneshot::channel());
        let mut function = pin!(Arc::clone(&activity).observe(receive, || ()));
        assert!(!activity.is_idle());
        assert!(poll!(&mut function).is_pending() && activity.is_idle());
        send.send(()).expect("open");
        assert!(!activity.is_idle());
        assert!(poll!(&mut function).is_ready() && !activity.is_idle());
    }
}
