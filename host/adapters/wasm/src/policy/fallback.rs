//! A policy that falls back to native code when its component fails.
//!
//! When the component traps, exceeds its budget, gives an illegal answer or rejects a table, the
//! native policy of the same name, or else a default one, makes the current decision, and a new
//! instance is created. The failed instance's learned state is lost. The host's measurements and
//! circuit breakers survive.
//!
//! Policies have no clock, so backoff is counted in decisions. The first failure restarts the
//! component immediately, and each further failure waits four times as long. A long run of
//! successes resets the backoff. A balancer can do without a fallback; see `rejecting`.

mod backoff;
mod balancer;
mod counters;
mod failure;
pub(super) mod native;
mod rejecting;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_policy::{Descriptor, Fault, Snapshot};

use crate::error::OpenError;
use crate::policy::balancer::BalancerWorld;
use crate::policy::failure::FailureWorld;
use crate::policy::host::PolicyComponent;
use crate::policy::instance::PolicyInstance;
use crate::policy::world::World;
use backoff::Backoff;
use rejecting::Rejecting;

pub use counters::{GuardCounters, GuardCounts};

/// A balancer component with a native fallback.
pub type GuardedBalancer = Guarded<BalancerWorld>;

/// A failure policy component with a native fallback. `assess` and `plan` are its decisions.
pub type GuardedFailurePolicy = Guarded<FailureWorld>;

/// A policy component with a native fallback.
pub struct Guarded<W: World> {
    component: Arc<PolicyComponent<W>>,
    config: Vec<u8>,
    seed: u64,
    live: Option<PolicyInstance<W>>,
    fallback: W::Fallback,
    backoff: Backoff,
    /// Set if the fallback must never decide.
    rejecting: Option<Rejecting>,
    counters: Arc<GuardCounters>,
    report: Box<dyn Fn(&Fault) + Send>,
    last_fault: Option<Fault>,
    last_was_fallback: bool,
    failed_since_decision: bool,
    failed_before_decision: bool,
}

impl<W: World> Guarded<W> {
    /// Like [`PolicyComponent::open`]. A failure to open is returned and has no fallback.
    pub fn open(
        component: Arc<PolicyComponent<W>>,
        config: &[u8],
        seed: u64,
    ) -> Result<Self, OpenError> {
        let live = component.open(config, seed)?;
        Ok(Self::new(component, config, seed, live))
    }

    /// Like [`PolicyComponent::restore`].
    pub fn restore(
        component: Arc<PolicyComponent<W>>,
        config: &[u8],
        seed: u64,
        prior: &Snapshot,
    ) -> Result<Self, OpenError> {
        let live = component.restore(config, seed, prior)?;
        Ok(Self::new(component, config, seed, live))
    }

    fn new(
        component: Arc<PolicyComponent<W>>,
        config: &[u8],
        seed: u64,
        live: PolicyInstance<W>,
    ) -> Self {
        Self {
            component,
            config: config.to_vec(),
            seed,
            live: Some(live),
            fallback: W::Fallback::default(),
            backoff: Backoff::default(),
            rejecting: None,
            counters: Arc::default(),
            report: Box::new(|_fault| {}),
            last_fault: None,
            last_was_fallback: false,
            failed_since_decision: false,
            failed_before_decision: false,
        }
    }

    /// Uses these counters, which other instances may share.
    pub fn counting(mut self, counters: Arc<GuardCounters>) -> Self {
        self.counters = counters;
        self
    }

    /// Passes each failure of the component to `report`.
    pub fn reporting(mut self, report: impl Fn(&Fault) + Send + 'static) -> Self {
        self.report = Box::new(report);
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

    /// Returns the component's latest failure, even if a new instance has recovered from it.
    pub fn last_fault(&self) -> Option<&Fault> {
        self.last_fault.as_ref()
    }

    /// Returns the component's self-description.
    pub fn descriptor(&self) -> &Descriptor {
        self.component.descriptor()
    }

    /// Makes a decision with the component. Returns `None` if the native fallback must make it.
    #[inline]
    fn ask<R>(
        &mut self,
        decisions: u64,
        call: impl FnOnce(&mut PolicyInstance<W>) -> Result<R, Fault>,
    ) -> Option<R> {
        self.failed_before_decision = std::mem::take(&mut self.failed_since_decision);
        if self.live.is_none() && self.backoff.spend(decisions) {
            self.restart();
        }
        if let Some(live) = &mut self.live {
            match call(live) {
                Ok(answer) => {
                    self.backoff.record_success(decisions);
                    self.last_was_fallback = false;
                    return Some(answer);
                }
                Err(fault) => self.handle_failure(&fault),
            }
        }
        self.last_was_fallback = true;
        // This decision already reports the failure.
        self.failed_since_decision = false;
        self.counters.fallbacks.fetch_add(1, Ordering::Relaxed);
        None
    }

    /// Passes input to the component, if a healthy instance exists.
    fn notify(&mut self, call: impl FnOnce(&mut PolicyInstance<W>) -> Result<(), Fault>) {
        if let Some(Err(fault)) = self.live.as_mut().map(call) {
            self.handle_failure(&fault);
        }
    }

    fn snapshot(&mut self) -> Result<Snapshot, Fault> {
        let Some(live) = &mut self.live else { return Err(Fault::Unavailable(0)) };
        let saved = live.snapshot();
        if let (Err(fault), Some(_)) = (&saved, live.failure()) {
            self.handle_failure(fault);
        }
        saved
    }

    /// Counts a failure and drops the instance. After a first failure, restarts it immediately.
    #[cold]
    fn handle_failure(&mut self, fault: &Fault) {
        self.failed_since_decision = true;
        let failure = self.live.take().and_then(|live| live.failure());
        self.counters.failed(failure);
        W::component_failed(&mut self.fallback);
        (self.report)(fault);
        self.last_fault = Some(fault.clone());
        if self.rejecting.is_some() {
            let policy = &self.component.descriptor().name;
            return tracing::warn!(policy, %fault, ?failure, "policy component failed");
        }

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

    /// Creates a new instance. A failure increases the backoff.
    #[cold]
    fn restart(&mut self) {
        // Change the seed, or a randomized policy would repeat the path that led to the trap.
        self.seed = self.seed.wrapping_add(1);
        self.counters.restarts.fetch_add(1, Ordering::Relaxed);
        let opened = self.component.open(&self.config, self.seed);
        let outcome =
            opened.map_err(|error| (None, error.to_string())).and_then(|mut fresh| match W::prime(
                &mut fresh,
                &self.fallback,
            ) {
                Ok(()) => Ok(fresh),
                Err(fault) => Err((fresh.failure(), fault.to_string())),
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
