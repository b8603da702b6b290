//! Runs functions away from the threads of the worker's runtime.
//!
//! A function may block its thread. On the runtime, that would stop the lease renewals, and keep
//! both `run` and the process from ending. So each poll of a function takes a thread from a pool
//! that grows on demand and is never joined. A function that waits holds no thread. It still uses
//! the runtime's timers and sockets, and spawns its tasks there.

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Once, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};

use super::failure::JobError;

/// No practical limit: a function takes at most two threads, and the slots bound the functions.
const THREADS_MAX: usize = 1 << 20;
/// As much as a main thread has on Linux. Only the pages in use take memory.
const STACK_BYTES: usize = 8 << 20;

/// Only this runtime's blocking pool is used. Its threads exit when they have been idle for 10 s.
static POOL: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("quorate-job")
        .thread_stack_size(STACK_BYTES)
        .max_blocking_threads(THREADS_MAX)
        .build()
});

thread_local! {
    /// The location of this thread's latest panic, which only a panic hook can see.
    static PANIC_LOCATION: Cell<Option<String>> = const { Cell::new(None) };
}

struct Task {
    pool: &'static Runtime,
    runtime: Handle,
    /// Locked during a poll, and empty once the future has ended.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    /// Whether a poll is waiting to start.
    is_scheduled: AtomicBool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !self.is_scheduled.swap(true, Ordering::AcqRel) {
            let pool = self.pool;
            drop(pool.spawn_blocking(move || self.poll()));
        }
    }
}

impl Task {
    fn poll(self: Arc<Self>) {
        let _entered = self.runtime.enter();
        let mut stored = self.future.lock().unwrap_or_else(PoisonError::into_inner);
        // A swap, unlike a store, sees the writes of those whose wake-ups this poll serves.
        self.is_scheduled.swap(false, Ordering::AcqRel);
        let Some(mut future) = stored.take() else { return };
        let waker = Waker::from(Arc::clone(&self));
        if future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            *stored = Some(future);
        }
    }
}

/// Runs `future` on the pool until it ends, in the context of the current runtime.
pub(super) fn spawn(future: BoxFuture<'static, ()>) -> Result<(), JobError> {
    let pool = POOL.as_ref().map_err(|error| {
        JobError::retryable(format!("cannot create the threads for functions: {error}"))
    })?;
    let (future, is_scheduled) = (Mutex::new(Some(future)), AtomicBool::new(false));
    Arc::new(Task { pool, runtime: Handle::current(), future, is_scheduled }).wake();
    Ok(())
}

/// Turns a panic of `future` into an error with the panic's message and location.
pub(super) async fn catch_panic<T>(
    future: impl Future<Output = Result<T, JobError>>,
) -> Result<T, JobError> {
    record_panic_locations();
    let mut future = pin!(future);
    poll_fn(|context| {
        PANIC_LOCATION.set(None);
        let polled = panic::catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
        polled.unwrap_or_else(|payload| {
            Poll::Ready(Err(JobError::panicked(message_of(&*payload), PANIC_LOCATION.take())))
        })
    })
    .await
}

/// Adds to the process's panic hook, which goes on working as before.
fn record_panic_locations() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let location = info.location().map(ToString::to_string);
            // This fails only while the thread exits.
            PANIC_LOCATION.try_with(|latest| latest.set(location)).ok();
            previous(info);
        }));
    });
}

fn message_of(payload: &(dyn Any + Send)) -> &str {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or("the payload is not a string")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_has_its_message_and_location() {
        let at = format!("\n  at {}:{}:", file!(), line!() + 1);
        let panics: [fn(); 3] = [|| panic!("a"), || panic!("{}", line!()), || panic::panic_any(7)];
        let messages = ["a", &(line!() - 1).to_string(), "the payload is not a string"];
        for (raise, message) in panics.into_iter().zip(messages) {
            let caught = catch_panic(async {
                raise();
                Ok(())
            });
            let error = caught.await.expect_err("a panic");
            assert_eq!(error.summary, format!("panic: {message}"));
            assert!(error.reason.starts_with(&format!("panic: {message}{at}")), "{error:?}");
        }
    }
}
