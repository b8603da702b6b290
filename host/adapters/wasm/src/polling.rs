//! Runs a call to an async guest on the current thread, without waiting for anything.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Polls `call` until it ends, and fails if it blocks. A call that only yields, as every garbage
/// collection does, is polled again, so its store needs a limit on fuel or time.
pub(crate) fn run_without_blocking<T>(
    call: impl Future<Output = wasmtime::Result<T>>,
) -> wasmtime::Result<T> {
    // A WASI timer panics outside a tokio runtime, so the call gets one that never runs.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let entered = runtime.enter();
    let ended = poll_while_woken(tokio::task::coop::unconstrained(call));
    drop(entered);
    runtime.shutdown_background();

    ended.unwrap_or_else(|| wasmtime::bail!("the call blocked on a host function"))
}

fn poll_while_woken<F: Future>(future: F) -> Option<F::Output> {
    let woken = Arc::new(WakeFlag::default());
    let waker = Waker::from(Arc::clone(&woken));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);

    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return Some(output);
        }
        if !woken.0.swap(false, Ordering::Relaxed) {
            return None;
        }
    }
}
