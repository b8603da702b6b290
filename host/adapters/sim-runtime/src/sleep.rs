//! The sleep and timeout futures.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pin_project_lite::pin_project;

use super::clock::EPOCH;
use super::executor::{try_with_core, with_core};
use super::instant::SimInstant;
use super::timers::TimerId;

/// Completes when the clock of the node that created it reaches the deadline.
#[derive(Debug)]
#[must_use = "futures do nothing unless awaited"]
pub struct Sleep {
    /// The deadline in virtual time. Converting once is enough, because skew is constant.
    at: u64,
    timer: Option<TimerId>,
}

impl Sleep {
    #[track_caller]
    pub(super) fn until(deadline: SimInstant) -> Self {
        let at = with_core(|core| core.clocks.reached(core.current, deadline.0));
        Self { at, timer: None }
    }

    pub(super) fn at(since_start: Duration) -> Self {
        Self { at: virtual_time(since_start), timer: None }
    }
}

fn virtual_time(since_start: Duration) -> u64 {
    EPOCH.saturating_add(u64::try_from(since_start.as_nanos()).unwrap_or(u64::MAX))
}

/// Wakes `waker` at a virtual time. The timer cannot be cancelled.
pub(super) fn wake_at(since_start: Duration, waker: Waker) {
    with_core(|core| core.timers.set(virtual_time(since_start), waker));
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { at, timer } = *self;
        let (timer, polled) = with_core(|core| {
            if core.now() >= at {
                return (timer, Poll::Ready(()));
            }
            let timer = match timer {
                Some(id) => {
                    core.timers.change(id, context.waker());
                    id
                }
                None => core.timers.set(at, context.waker().clone()),
            };
            (Some(timer), Poll::Pending)
        });
        self.timer = timer;
        polled
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(timer) = self.timer {
            // Dropping a waker may drop other state, so it happens while the core is not borrowed.
            drop(try_with_core(|core| core.timers.cancel(timer)));
        }
    }
}

/// The error of a [`Timeout`] whose deadline passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deadline elapsed")
    }
}

impl std::error::Error for Elapsed {}

pin_project! {
    /// A future with a deadline.
    #[derive(Debug)]
    #[must_use = "futures do nothing unless awaited"]
    pub struct Timeout<F> {
        #[pin]
        future: F,
        #[pin]
        sleep: Sleep,
    }
}

impl<F> Timeout<F> {
    pub(super) fn new(future: F, sleep: Sleep) -> Self {
        Self { future, sleep }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.future.poll(context) {
            return Poll::Ready(Ok(output));
        }
        this.sleep.poll(context).map(|()| Err(Elapsed))
    }
}
