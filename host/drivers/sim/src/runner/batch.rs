//! Runs a batch of seeds on several threads, within a real-time budget.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::config::Plan;
use crate::invariant::{Invariant, Violation};
use crate::runner::watchdog::Watchdog;
use crate::runner::{Outcome, replay_hint, run_seed};
use crate::stats::Stats;

/// One seed in this many runs twice, to check determinism.
const REPEAT_EVERY: u64 = 20;

/// The real time and threads that a batch may use.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// No seed starts after this much real time. With `None`, all seeds run.
    pub wall: Option<Duration>,
    /// The number of threads. At least one is used.
    pub threads: usize,
}

/// The results of a batch.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of distinct seeds that finished.
    pub seeds: u64,
    /// The number of seeds that ran twice.
    pub repeated: u64,
    /// Simulated cluster time, excluding repeated runs.
    pub simulated: Duration,
    /// Injected faults, excluding repeated runs.
    pub faults: u64,
    /// Workload counters, excluding repeated runs.
    pub stats: Stats,
    /// Trace events, excluding repeated runs.
    pub events: u64,
    /// The seeds that violated an invariant or were not deterministic, in ascending order.
    pub failed: Vec<Failure>,
}

/// A seed that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violations found.
    pub violations: Vec<Violation>,
    /// The command that replays the seed.
    pub command: String,
}

impl Failure {
    /// Whether the seed violated any of `invariants`.
    pub fn violates(&self, invariants: &[Invariant]) -> bool {
        self.violations.iter().any(|violation| invariants.contains(&violation.invariant))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, command, .. } = self;
        write!(f, "seed {seed} failed; {}", replay_hint(command))?;
        self.violations.iter().try_for_each(|violation| write!(f, "\n  {violation}"))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.simulated.as_secs_f64() / 3600.0;
        let (seeds, repeated, failed) = (self.seeds, self.repeated, self.failed.len());
        let (faults, events, stats) = (self.faults, self.events, self.stats);
        write!(
            f,
            "{seeds} seeds, {hours:.2} cluster-hours, {faults} faults, {repeated} runs repeated, \
             {failed} seeds failed; {events} events, {stats}"
        )
    }
}

impl Summary {
    fn add(&mut self, mut outcome: Outcome, again: Option<Outcome>, plan: &Plan) {
        self.seeds += 1;
        self.simulated += outcome.lasted;
        self.faults += outcome.faults;
        self.stats += outcome.stats;
        self.events += outcome.events;
        if let Some(again) = again {
            self.repeated += 1;
            outcome.compare(&again);
        }
        let Outcome { seed, violations, .. } = outcome;
        if !violations.is_empty() {
            self.failed.push(Failure { seed, violations, command: plan.command(seed) });
            self.failed.sort_by_key(|failure| failure.seed);
        }
    }
}

/// Runs `seeds` in order. `stop` is called after each seed, and can end the batch early.
///
/// If a seed hangs, the process prints the replay command and aborts.
pub fn run_batch(
    seeds: Range<u64>,
    plan: &Plan,
    budget: Budget,
    stop: impl Fn(&Summary) -> bool + Sync,
) -> Summary {
    let started = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let summary = Mutex::new(Summary::default());
    let watchdog = Watchdog::default();
    let work = |worker: usize| {
        while budget.wall.is_none_or(|wall| started.elapsed() < wall) && !stop(&summary.lock()) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            watchdog.start(worker, seed, Instant::now());
            let first = run_seed(seed, plan);
            let again = seed.is_multiple_of(REPEAT_EVERY).then(|| run_seed(seed, plan));
            watchdog.end(worker);
            summary.lock().add(first, again, plan);
        }
    };
    std::thread::scope(|scope| {
        let work = &work;
        let indexes = 0..budget.threads.max(1);
        let workers: Vec<_> = indexes.map(|worker| scope.spawn(move || work(worker))).collect();
        scope.spawn(|| watchdog.watch(plan));
        let ended: Vec<_> = workers.into_iter().map(ScopedJoinHandle::join).collect();
        watchdog.close();
        if let Some(panic) = ended.into_iter().find_map(Result::err) {
            std::panic::resume_unwind(panic);
        }
    });
    summary.into_inner()
}
