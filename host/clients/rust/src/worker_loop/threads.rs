//! Runs functions away from the threads of the worker's runtime.
//!
//! A function may block its thread. On the runtime, that would stop the lease renewals, and keep
//! both `run` and the process from ending. But waking a thread for each poll costs more than most
//! polls. So one thread polls the functions in turn, and those that it keeps waiting get threads of
//! their own. A function that waits holds no thread. It still uses the runtime's timers and sockets,
//! and spawns its tasks there.

use std::any::Any;
use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, Once, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};

use super::failure::JobError;

/// The longest that a function waits for the shared thread.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// No practical limit: a function takes at most two threads, and the slots bound the functions.
const THREADS_MAX: usize = 1 << 20;
/// As much as a main thread has on Linux. Only the pages in use take memory.
const STACK_BYTES: usize = 8 << 20;

/// Only this runtime's blocking pool is used. Its threads exit when they have been idle for 10 s.
static THREADS: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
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

/// The functions of one worker that are ready to be polled.
pub(super) struct Pool {
    threads: &'static Runtime,
    runtime: Handle,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Each function is here once at most, with the time at which it was woken.
    ready: VecDeque<(Arc<Task>, Instant)>,
    /// The number of the shared thread, unless it is idle or has been given up.
    runner: Option<u64>,
    runners: u64,
    is_watched: bool,
}

impl Pool {
    /// Creates a pool whose functions run in the context of the current runtime.
    pub(super) fn new() -> Result<Arc<Self>, &'static io::Error> {
        Ok(Arc::new(Self {
            threads: THREADS.as_ref()?,
            runtime: Handle::current(),
            queue: Mutex::default(),
        }))
    }

    pub(super) fn spawn(self: &Arc<Self>, future: BoxFuture<'static, ()>) {
        let task = Task {
            pool: Arc::clone(self),
            future: Mutex::new(Some(future)),
            is_scheduled: AtomicBool::new(false),
        };
        Arc::new(task).wake();
    }

    fn schedule(self: &Arc<Self>, task: Arc<Task>) {
        let mut queue = self.queue();
        queue.ready.push_back((task, Instant::now()));

        if queue.runner.is_none() {
            queue.runners += 1;
            let number = queue.runners;
            queue.runner = Some(number);
            drop(queue);
            self.on_thread(move |pool| pool.run(number));
        } else if !std::mem::replace(&mut queue.is_watched, true) {
            drop(queue);
            self.on_thread(Self::watch);
        }
    }

    fn on_thread(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) + Send + 'static) {
        let pool = Arc::clone(self);
        drop(self.threads.spawn_blocking(move || work(pool)));
    }

    fn run(&self, number: u64) {
        loop {
            let mut queue = self.queue();
            if queue.runner != Some(number) {
                return;
            }
            let Some((task, _since)) = queue.ready.pop_front() else {
                queue.runner = None;
                return;
            };
            drop(queue);
            task.poll();
        }
    }

    /// Gives up on a shared thread that keeps functions waiting, because one of them may be blocking it.
    fn watch(self: Arc<Self>) {
        let mut pause = WAIT_MAX;
        let waiting = loop {
            std::thread::sleep(pause);
            let mut queue = self.queue();
            let waited = queue.ready.front().map(|(_task, since)| since.elapsed());

            if let Some(left) = waited.and_then(|waited| WAIT_MAX.checked_sub(waited)) {
                pause = left;
                continue;
            }
            queue.is_watched = false;
            if waited.is_some() {
                queue.runner = None;
            }
            break std::mem::take(&mut queue.ready);
        };

        for (task, _since) in waiting {
            self.on_thread(move |_pool| task.poll());
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Task {
    pool: Arc<Pool>,
    /// Locked during a poll, and empty once the future has ended.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    /// Whether a poll is waiting to start.
    is_scheduled: AtomicBool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !self.is_scheduled.swap(true, Ordering::AcqRel) {
            Arc::clone(&self.pool).schedule(self);
        }
    }
}

impl Task {
    fn poll(self: Arc<Self>) {
        let _entered = self.pool.runtime.enter();
        let mut stored = self.future.lock().unwrap_or_else(PoisonError::into_inner);
        // A swap, unlike a store, sees the writes of those whose wake-ups this poll serves.
        self.is_scheduled.swap(false, Ordering::AcqRel);
        let Some(mut future) = stored.take() else { return };

        // A destructor that panics must not take the shared thread with it.
        let waker = Waker::from(Arc::clone(&self));
        let poll = move || {
            future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(future)
        };
        *stored = panic::catch_unwind(AssertUnwindSafe(poll)).ok().flatten();
    }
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
            assert_eq!(error.to_string(), format!("panic: {message}"));
            assert!(error.0.reason().starts_with(&format!("panic: {message}{at}")), "{error:?}");
        }
    }
}
