//! Advances an engine's epoch from a background thread. The thread starts with the first
//! [`TickGuard`], sleeps after a whole period without one, and stops when the ticker is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use wasmtime::{Engine, EngineWeak};

pub(crate) struct Ticker {
    shared: Arc<TickerState>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

pub(crate) struct TickGuard(Arc<TickerState>);

struct TickerState {
    engine: EngineWeak,
    period: Duration,
    state: Mutex<State>,
    changed: Condvar,
    ticks: AtomicU64,
}

#[derive(Default)]
struct State {
    holds: usize,
    /// Whether a guard was created in this period. Between short calls there often is none.
    was_held: bool,
    /// Whether the thread is counting periods, so that a new guard need not wake it.
    is_ticking: bool,
    ended: bool,
}

impl Ticker {
    pub(crate) fn new(engine: &Engine, period: Duration) -> Self {
        let shared = Arc::new(TickerState {
            engine: engine.weak(),
            period,
            state: Mutex::default(),
            changed: Condvar::new(),
            ticks: AtomicU64::new(0),
        });
        Self { shared, thread: Mutex::new(None) }
    }

    /// Ticks until the guard is dropped. If the thread cannot be spawned, logs an error; the epoch
    /// then stands still and only fuel limits guests.
    pub(crate) fn hold(&self) -> TickGuard {
        let is_ticking = {
            let mut state = self.shared.lock();
            state.holds += 1;
            state.was_held = true;
            state.is_ticking
        };
        if !is_ticking {
            self.wake();
        }
        TickGuard(Arc::clone(&self.shared))
    }

    fn wake(&self) {
        let mut thread = self.thread.lock();
        if thread.is_none() {
            let shared = Arc::clone(&self.shared);
            match std::thread::Builder::new()
                .name("quorate-epoch".to_owned())
                .spawn(move || shared.run())
            {
                Ok(handle) => *thread = Some(handle),
                Err(error) => tracing::error!(%error, "cannot spawn the wasm epoch thread"),
            }
        }
        self.shared.changed.notify_all();
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.shared.lock().ended = true;
        self.shared.changed.notify_all();
        let thread = self.thread.get_mut().take();
        if let Some(Err(_panic)) = thread.map(JoinHandle::join) {
            tracing::error!("the wasm epoch thread panicked");
        }
    }
}

impl TickGuard {
    #[inline]
    pub(crate) fn ticks(&self) -> u64 {
        self.0.ticks.load(Ordering::Relaxed)
    }
}

impl Drop for TickGuard {
    fn drop(&mut self) {
        self.0.lock().holds -= 1;
    }
}

impl TickerState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn run(&self) {
        let mut state = self.lock();
        while !state.ended {
            state.is_ticking = std::mem::take(&mut state.was_held) || state.holds > 0;
            if !state.is_ticking {
                self.changed.wait(&mut state);
                continue;
            }
            // A late notification ends the wait early. An extra tick is harmless.
            self.changed.wait_for(&mut state, self.period);
            self.ticks.fetch_add(1, Ordering::Relaxed);
            match self.engine.upgrade() {
                Some(engine) => engine.increment_epoch(),
                None => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn eventually(condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !condition() {
            assert!(Instant::now() < deadline, "timed out");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn guards_do_not_wake_a_ticking_thread() {
        let engine = Engine::default();
        let ticker = Ticker::new(&engine, Duration::from_secs(3_600));
        let first = ticker.hold();
        eventually(|| ticker.shared.lock().is_ticking);
        for _call in 0..1_000 {
            drop(ticker.hold());
            std::thread::yield_now();
        }
        assert!(first.ticks() <= 1, "only the first guard's notification can cause a tick");
    }

    #[test]
    fn idle_thread_sleeps_until_the_next_guard() {
        let engine = Engine::default();
        let ticker = Ticker::new(&engine, Duration::from_millis(1));
        for _round in 0..3 {
            let guard = ticker.hold();
            let before = guard.ticks();
            eventually(|| guard.ticks() > before + 2);
            drop(guard);
            eventually(|| !ticker.shared.lock().is_ticking);
        }
    }
}
