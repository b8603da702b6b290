//! Failure and fallback counters for guarded policies.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::policy::instance::Failure;

/// Atomic counters that metrics can read while a worker is picking.
#[derive(Debug, Default)]
pub struct GuardCounters {
    traps: AtomicU64,
    over_budget: AtomicU64,
    illegal: AtomicU64,
    refused: AtomicU64,
    pub(super) fallbacks: AtomicU64,
    pub(super) restarts: AtomicU64,
}

/// A snapshot of [`GuardCounters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GuardCounts {
    /// Calls that trapped.
    pub traps: u64,
    /// Calls that ran out of fuel or wall time.
    pub over_budget: u64,
    /// Answers that the contract forbids, such as a pick outside the pool or an empty plan.
    pub illegal: u64,
    /// Tables that the component rejected.
    pub refused: u64,
    /// Calls served by the native fallback.
    pub fallbacks: u64,
    /// Instances created after a failure.
    pub restarts: u64,
}

impl GuardCounters {
    /// Reads the counters. Each is exact, but they are not read atomically as a group.
    pub fn read(&self) -> GuardCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        GuardCounts {
            traps: read(&self.traps),
            over_budget: read(&self.over_budget),
            illegal: read(&self.illegal),
            refused: read(&self.refused),
            fallbacks: read(&self.fallbacks),
            restarts: read(&self.restarts),
        }
    }

    pub(super) fn failed(&self, failure: Option<Failure>) {
        let counter = match failure {
            Some(Failure::Trap) | None => &self.traps,
            Some(Failure::OverBudget) => &self.over_budget,
            Some(Failure::Illegal) => &self.illegal,
            Some(Failure::Refused) => &self.refused,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}
