//! The data in a policy's store.

use quorate_types::rng::Rng;

use crate::excerpt::Excerpt;
use crate::limits::PolicyLimits;
use crate::memory::limiter::MemoryLimiter;
use crate::trap::Abort;

pub(crate) struct PolicyState {
    pub(super) limiter: MemoryLimiter,
    /// The thread's CPU time, in nanoseconds, from which the current call is past its timeout.
    pub(super) late_since: Option<u64>,
    pub(super) rng: Rng,
    /// The current call's standard error. Once it is not empty, the call has borrowed `report_fuel`.
    pub(super) stderr: Vec<u8>,
    /// Fuel that a call may borrow to print its stack, which costs far more than a decision.
    pub(super) report_fuel: u64,
}

impl PolicyState {
    pub(super) fn new(limits: &PolicyLimits, seed: u64) -> Self {
        Self {
            limiter: MemoryLimiter::within(&limits.shape),
            late_since: None,
            rng: Rng::new(seed),
            stderr: Vec::new(),
            report_fuel: limits.open_fuel,
        }
    }

    /// Classifies a failed call, and adds the guest's own message to a trap.
    pub(super) fn abort(&self, error: &wasmtime::Error) -> Abort {
        let Abort::Trap(cause) = Abort::of(error) else { return Abort::OverBudget };
        let mut excerpt = Excerpt::default();
        String::from_utf8_lossy(&self.stderr).lines().for_each(|line| excerpt.push(line));
        Abort::Trap(excerpt.explain(&cause))
    }
}
