//! Advances an engine's epoch from a background thread. The thread starts with the first
//! [`TickGuard`], sleeps while there is none, and stops when the ticker is dropped.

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
        self.shared.lock().holds += 1;
        self.shared.changed.notify_all();
        TickGuard(Arc::clone(&self.shared))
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
            if state.holds == 0 {
                self.changed.wait(&mut state);
                continue;
            }
            // A new guard or shutdown ends the wait early. An extra tick is harmless.
            self.changed.wait_for(&mut state, self.period);
            self.ticks.fetch_add(1, Ordering::Relaxed);
            match self.engine.upgrade() {
                Some(engine) => engine.increment_epoch(),
                None => return,
            }
        }
    }
}
