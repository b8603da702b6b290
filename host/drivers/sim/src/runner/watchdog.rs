//! A real-time watchdog that prints a hung seed and aborts the process. A loop without an await
//! blocks its thread and virtual time, which nothing inside the run can detect.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::config::Plan;
use crate::runner::replay_hint;

/// The slowest seed takes a few seconds. A seed counts as hung once it has run for this long and
/// also for as long as it simulates.
const SEED_WALL_MAX: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Running {
    running: BTreeMap<usize, (u64, Instant)>,
    closed: bool,
}

/// The seed that each worker thread is running, and since when.
#[derive(Default)]
pub(crate) struct Watchdog {
    state: Mutex<Running>,
    wakeup: Condvar,
}

impl Watchdog {
    pub(crate) fn start(&self, worker: usize, seed: u64, now: Instant) {
        self.state.lock().running.insert(worker, (seed, now));
    }

    pub(crate) fn end(&self, worker: usize) {
        self.state.lock().running.remove(&worker);
    }

    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.wakeup.notify_all();
    }

    fn overdue(&self, now: Instant, limit: Duration) -> Option<u64> {
        let state = self.state.lock();
        let late = |since: &Instant| now.saturating_duration_since(*since) >= limit;
        state.running.values().find(|(_, since)| late(since)).map(|(seed, _)| *seed)
    }

    /// Polls until `close` is called, and aborts the process if a seed hangs.
    pub(crate) fn watch(&self, plan: &Plan) {
        let limit = SEED_WALL_MAX.max(Duration::from_secs(plan.seconds));
        loop {
            if let Some(seed) = self.overdue(Instant::now(), limit) {
                let hint = replay_hint(&plan.command(seed));
                let message = format!("seed {seed} hangs: still running after {limit:?}");
                // Bypasses the test runner's output capture, which the abort would discard.
                writeln!(std::io::stderr(), "{message}; {hint}").ok();
                std::process::abort();
            }
            let mut state = self.state.lock();
            if state.closed {
                return;
            }
            self.wakeup.wait_for(&mut state, POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_hung_seed() {
        let (watchdog, started) = (Watchdog::default(), Instant::now());
        watchdog.start(0, 7, started);
        watchdog.start(1, 8, started + SEED_WALL_MAX);
        assert_eq!(watchdog.overdue(started + SEED_WALL_MAX / 2, SEED_WALL_MAX), None);
        assert_eq!(watchdog.overdue(started + SEED_WALL_MAX, SEED_WALL_MAX), Some(7));
        watchdog.end(0);
        assert_eq!(watchdog.overdue(started + SEED_WALL_MAX, SEED_WALL_MAX), None);
        watchdog.close();
        watchdog.watch(&Plan::default());
    }
}
