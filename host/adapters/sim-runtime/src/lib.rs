//! A deterministic async runtime: openraft's `AsyncRuntime` on one thread and virtual time. The
//! simulator runs on it, and so do the unit tests of code that is generic over the runtime.
//!
//! * **Random scheduling.** The seed picks among ready tasks, so no code can rely on wake order.
//! * **Per-node clocks.** A task belongs to the node that spawned it and reads that node's clock,
//!   which has its own origin and skew. Wall clocks also jump. Node 0 reads virtual time.
//! * **Kill and freeze.** [`kill`] drops all tasks of a node at their current await points.
//!   [`freeze`] suspends them while time passes and messages queue up.
//! * **A schedule hash.** Every choice is folded into a running hash. The last steps can be
//!   recorded; nothing else grows with the length of a run.
//! * **Termination.** A busy loop or a deadlock panics with an explanation.
//!
//! `now`, `sleep`, `spawn` and the channels are for tasks, and the functions panic outside
//! [`SimRuntime::block_on`]. Channels wake waiters in arrival order. Nothing reads a real clock,
//! and `spawn_blocking` returns an error.

#![forbid(unsafe_code)]

mod channel;
mod clock;
mod executor;
mod instant;
mod join;
mod ready;
mod rng;
mod sleep;
mod state;
mod tasks;
mod timers;

#[cfg(test)]
mod tests;

use std::fmt;
use std::future::Future;
use std::io;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _, OptionalSend};
use quorate_types::{NodeId, Time};

pub use self::channel::SimMpsc;
pub use self::channel::mpsc::{Receiver as MpscReceiver, Sender as MpscSender};
use self::channel::{SimMutex, SimOneshot, SimWatch};
pub use self::clock::Clock;
pub use self::executor::TIME_STALLED;
pub use self::instant::SimInstant;
pub use self::join::{JoinError, JoinHandle};
use self::rng::SimRng;
pub use self::sleep::{Elapsed, Sleep, Timeout};
use self::state::Core;

/// The pseudo-node that owns the scenario, network and client tasks.
pub const WORLD: NodeId = NodeId(0);

/// The runtime. During `block_on` its core moves into a thread-local.
pub struct SimRuntime {
    core: Option<Box<Core>>,
}

impl SimRuntime {
    /// Creates a runtime whose scheduling and random numbers are determined by `seed`.
    pub fn with_seed(seed: u64) -> Self {
        Self { core: Some(Box::new(Core::new(seed))) }
    }

    /// Starts recording the last steps, for [`Self::take_steps`].
    pub fn keep_steps(&mut self) {
        if let Some(core) = &mut self.core {
            core.steps.keep();
        }
    }

    /// The last steps, oldest first.
    pub fn take_steps(&mut self) -> Vec<String> {
        self.core.as_mut().map(|core| core.steps.take()).unwrap_or_default()
    }

    /// The hash of all scheduling choices so far.
    pub fn hash(&self) -> u64 {
        self.core.as_ref().map_or(0, |core| core.steps.hash())
    }
}

impl fmt::Debug for SimRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimRuntime").finish_non_exhaustive()
    }
}

impl Drop for SimRuntime {
    fn drop(&mut self) {
        if let Some(core) = self.core.take() {
            executor::end(core);
        }
    }
}

/// Spawns a task on `node` instead of the caller's node.
#[track_caller]
pub fn spawn_at<T>(node: NodeId, future: T) -> JoinHandle<T::Output>
where
    T: Future + OptionalSend + 'static,
    T::Output: OptionalSend + 'static,
{
    executor::spawn(Some(node), future)
}

/// Drops every task of `node` immediately. The destructors run in that node's context.
pub fn kill(node: NodeId) {
    executor::kill(node);
}

/// Suspends the tasks of `node` until [`thaw`]. They can be woken, but do not run.
pub fn freeze(node: NodeId) {
    executor::with_core(|core| core.freeze(node));
}

/// Resumes the tasks of `node` after [`freeze`].
pub fn thaw(node: NodeId) {
    executor::with_core(|core| core.thaw(node));
}

/// How often `node` has been frozen, and whether it is now. A freeze excuses a missed deadline.
pub fn freezes(node: NodeId) -> (u64, bool) {
    executor::with_core(|core| core.freezes(node))
}

/// Sets the clock of `node`. Call this before the node's first task reads the time.
pub fn set_clock(node: NodeId, clock: Clock) {
    executor::with_core(|core| core.clocks.set(node, clock));
}

/// Shifts the wall clock of `node`, but not its monotonic clock.
pub fn jump(node: NodeId, by_us: i64) {
    executor::with_core(|core| core.clocks.jump(node, by_us));
}

/// The virtual time since the start of the run, regardless of the caller's clock.
pub fn elapsed() -> Duration {
    executor::with_core(|core| Duration::from_nanos(core.elapsed()))
}

/// Sleeps until virtual time `at`, regardless of the caller's clock.
pub fn sleep_until(at: Duration) -> Sleep {
    Sleep::at(at)
}

/// The time on the wall clock of `node`.
pub fn wall(node: NodeId) -> Time {
    executor::with_core(|core| core.clocks.wall(node, core.now()))
}

impl AsyncRuntime for SimRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SimRng;

    #[track_caller]
    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        executor::spawn(None, future)
    }

    #[track_caller]
    fn sleep(duration: Duration) -> Self::Sleep {
        Self::sleep_until(SimInstant::now() + duration)
    }

    #[track_caller]
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Sleep::until(deadline)
    }

    #[track_caller]
    fn timeout<R, F>(duration: Duration, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        Timeout::new(future, Self::sleep(duration))
    }

    #[track_caller]
    fn timeout_at<R, F>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        Timeout::new(future, Self::sleep_until(deadline))
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        matches!(join_error, JoinError::Panicked(_))
    }

    #[track_caller]
    fn thread_rng() -> Self::ThreadLocalRng {
        SimRng::new(executor::with_core(|core| core.rng.next_u64()))
    }

    type Mpsc = SimMpsc;
    type Watch = SimWatch;
    type Oneshot = SimOneshot;
    type Mutex<T: OptionalSend + 'static> = SimMutex<T>;

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        executor::block_on(&mut self.core, future)
    }

    fn spawn_blocking<F, T>(_f: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let message = "blocking tasks are not deterministic";
        std::future::ready(Err(io::Error::new(io::ErrorKind::Unsupported, message)))
    }
}
