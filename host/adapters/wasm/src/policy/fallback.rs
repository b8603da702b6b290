//! A balancer that falls back to native code when its component fails.
//!
//! When the component traps, exceeds its budget, returns an illegal pick or rejects a table, the
//! native policy of the same name makes the current decision, and a new instance is created with
//! the current table. The failed instance's learned state is lost. The host's measurements survive,
//! because they are in the table.
//!
//! Policies have no clock, so backoff is counted in decisions. The first failure restarts the
//! component immediately, and each further failure waits four times as long. A long run of
//! successes resets the backoff.

mod backoff;
mod counters;
mod native;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};

use crate::error::OpenError;
use crate::policy::balancer::{ComponentBalancer, check_patch, check_table};
use crate::policy::host::PolicyComponent;
use backoff::Backoff;
use native::{Native, Table};

pub use counters::{GuardCounters, GuardCounts};

/// A balancer component with a native fallback.
pub struct GuardedBalancer {
    component: Arc<PolicyComponent>,
    config: Vec<u8>,
    seed: u64,
    live: Option<ComponentBalancer>,
    /// Version of the compiled code in use.
    code: u32,
    native: Native,
    table: Table,
    backoff: Backoff,
    counters: Arc<GuardCounters>,
    last_was_fallback: bool,
    failed_since_decision: bool,
    failed_before_decision: bool,
}

impl GuardedBalancer {
    /// Like [`PolicyComponent::open`]. A failure to open is returned and has no fallback.
    pub fn open(
        component: Arc<PolicyComponent>,
        config: &[u8],
        seed: u64,
    ) -> Result<Self, OpenError> {
        let live = component.open(config, seed)?;
        Ok(Self::new(component, config, seed, live))
    }

    /// Like [`PolicyComponent::restore`].
    pub fn restore(
        component: Arc<PolicyComponent>,
        config: &[u8],
        seed: u64,
        prior: &Snapshot,
    ) -> Result<Self, OpenError> {
        let live = component.restore(config, seed, prior)?;
        Ok(Self::new(component, config, seed, live))
    }

    fn new(
        component: Arc<PolicyComponent>,
        config: &[u8],
        seed: u64,
        live: ComponentBalancer,
    ) -> Self {
        Self {
            code: component.code_version(),
            component,
            config: config.to_vec(),
            seed,
            live: Some(live),
            native: Native::default(),
            table: Table::default(),
            backoff: Backoff::default(),
            counters: Arc::default(),
            last_was_fallback: false,
            failed_since_decision: false,
            failed_before_decision: false,
        }
    }

    /// Uses these counters, which other balancers may share.
    pub fn counting(mut self, counters: Arc<GuardCounters>) -> Self {
        self.counters = counters;
        self
    }

    /// Returns a shared handle to the counters.
    pub fn counters(&self) -> Arc<GuardCounters> {
        Arc::clone(&self.counters)
    }

    /// Whether the native fallback made the last decision.
    pub fn last_was_fallback(&self) -> bool {
        self.last_was_fallback
    }

    /// Whether the component failed during the last decision or since the one before it.
    pub fn last_had_failed(&self) -> bool {
        self.last_was_fallback || self.failed_before_decision
    }

    /// Returns the component instance, if a healthy one exists.
    pub fn live(&self) -> Option<&ComponentBalancer> {
        self.live.as_ref()
    }

    /// Makes a decision with the component, or with the native fallback if that fails.
    #[inline]
    fn decide<R>(
        &mut self,
        decisions: u64,
        mut call: impl FnMut(&mut dyn Balancer) -> Result<R, Fault>,
    ) -> Result<R, Fault> {
        self.failed_before_decision = std::mem::take(&mut self.failed_since_decision);
        if self.live.is_none() && self.backoff.spend(decisions) {
            self.restart();
        }
        if let Some(live) = &mut self.live {
            match call(live) {
                Ok(answer) => {
                    self.backoff.record_success(decisions);
                    self.last_was_fallback = false;
                    return Ok(answer);
                }
                Err(fault) => self.handle_failure(&fault),
            }
        }
        self.fall_back(call)
    }

    #[cold]
    fn fall_back<R>(
        &mut self,
        mut call: impl FnMut(&mut dyn Balancer) -> Result<R, Fault>,
    ) -> Result<R, Fault> {
        self.last_was_fallback = true;
        // This decision already reports the failure.
        self.failed_since_decision = false;
        self.counters.fallbacks.fetch_add(1, Ordering::Relaxed);
        let descriptor = self.component.descriptor();
        let name = &descriptor.name;
        let native = self.native.ready(name, &self.config, self.seed, &self.table, descriptor)?;
        call(native)
    }

    /// Counts a failure and drops the instance. After a first failure, restarts it immediately.
    #[cold]
    fn handle_failure(&mut self, fault: &Fault) {
        self.failed_since_decision = true;
        let failure = self.live.take().and_then(|live| live.failure());
        self.counters.failed(failure);
        self.native.current = false;
        self.backoff.record_failure();
        tracing::warn!(
            policy = self.component.descriptor().name,
            component = %self.component.digest().short(),
            %fault,
            ?failure,
            failures = self.backoff.failures,
            native_decisions = self.backoff.wait,
            "policy component failed; using the native fallback"
        );
        if self.backoff.wait == 0 {
            self.restart();
        }
    }

    #[cfg(test)]
    pub(crate) const fn code(&self) -> u32 {
        self.code
    }

    /// Switches to optimized code once it is ready, preserving the state and the table.
    #[inline]
    fn upgrade_if_ready(&mut self) {
        let code = self.component.code_version();
        if code != std::mem::replace(&mut self.code, code) {
            self.switch_to_optimized();
        }
    }

    #[cold]
    fn switch_to_optimized(&mut self) {
        let Some(live) = &mut self.live else { return };
        let saved = live.save().map_err(|fault| fault.to_string());
        let better = saved.and_then(|saved| {
            let restored = self.component.restore(&self.config, self.seed, &saved);
            let mut better = restored.map_err(|error| error.to_string())?;
            let Table { revision, members, columns } = &self.table;
            let filled = better.replace(*revision, members.slots(), columns);
            filled.map(|()| better).map_err(|fault| fault.to_string())
        });
        let policy = &self.component.descriptor().name;
        match better {
            Ok(better) => {
                tracing::debug!(policy, "policy switched to optimized code");
                self.live = Some(better);
            }
            Err(reason) => tracing::warn!(policy, reason, "policy cannot switch to optimized code"),
        }
    }

    /// Creates a new instance with the current table. A failure increases the backoff.
    #[cold]
    fn restart(&mut self) {
        // Change the seed, or a randomized policy would repeat the path that led to the trap.
        self.seed = self.seed.wrapping_add(1);
        self.counters.restarts.fetch_add(1, Ordering::Relaxed);
        let opened = self.component.open(&self.config, self.seed);
        let outcome = opened.map_err(|error| (None, error.to_string())).and_then(|mut fresh| {
            match fresh.replace(
                self.table.revision,
                self.table.members.slots(),
                &self.table.columns,
            ) {
                Ok(()) => Ok(fresh),
                Err(fault) => Err((fresh.failure(), fault.to_string())),
            }
        });
        match outcome {
            Ok(fresh) => self.live = Some(fresh),
            Err((failure, reason)) => {
                self.counters.failed(failure);
                self.backoff.record_failure();
                tracing::warn!(
                    policy = self.component.descriptor().name,
                    reason,
                    native_decisions = self.backoff.wait,
                    "policy component failed to restart"
                );
            }
        }
    }
}

impl Balancer for GuardedBalancer {
    fn describe(&self) -> &Descriptor {
        self.component.descriptor()
    }

    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        check_table(self.component.descriptor(), slots, columns)?;
        self.upgrade_if_ready();
        self.table.replace(revision, slots, columns);
        self.native.current = false;
        if let Some(Err(fault)) =
            self.live.as_mut().map(|live| live.replace(revision, slots, columns))
        {
            self.handle_failure(&fault);
        }
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        let descriptor = self.component.descriptor();
        let index = check_patch(descriptor, &self.table.members, feature, slots, values)?;
        self.table.patch(index, slots, values);
        self.native.patch(feature, slots, values);
        if let Some(Err(fault)) = self.live.as_mut().map(|live| live.patch(feature, slots, values))
        {
            self.handle_failure(&fault);
        }
        Ok(())
    }

    #[inline]
    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault> {
        self.decide(1, |policy| policy.pick(key, cost))
    }

    fn pick_batch(&mut self, first_key: u64, count: u32, out: &mut Vec<Slot>) -> Result<(), Fault> {
        self.decide(u64::from(count), |policy| policy.pick_batch(first_key, count, out))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        // Check here too, because `replace` may not be called for days.
        self.upgrade_if_ready();
        match &mut self.live {
            Some(live) => {
                if let Err(fault) = live.observe(ended) {
                    self.handle_failure(&fault);
                }
                Ok(())
            }
            None => self.native.observe(ended),
        }
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let Some(live) = &mut self.live else { return Err(Fault::Unavailable(0)) };
        let saved = live.save();
        if let (Err(fault), Some(_)) = (&saved, live.failure()) {
            self.handle_failure(fault);
        }
        saved
    }
}
