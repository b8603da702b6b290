//! A source of native policies that counts their use, and misbehaves on request.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_dispatch::{GuardedFailure, GuardedPolicy, PolicyRef, PolicySource};
use quorate_policy::failure::{Action, Failure, FailurePolicy, HeartbeatStats, Successes};
use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};

use super::routing_inputs::ShortQueue;
use super::weights::ByWeight;
use super::*;

/// Native policies, of which `bad` always falls back, `absent` is never loaded, and `quitter` never
/// retries. `short-queue` is [`ShortQueue`], and `by-weight` is [`ByWeight`].
#[derive(Default)]
pub(super) struct FakeSource {
    /// Whether no component is ever loaded.
    pub(super) all_absent: bool,
    /// Whether every balancer is a fresh round-robin, whatever its name.
    pub(super) rotates: bool,
    /// If set, the plan of every failure policy.
    pub(super) plan: Option<Vec<Action>>,
    pub(super) counts: Arc<Counts>,
}

#[derive(Default)]
pub(super) struct Counts {
    /// The balancers that were ever opened.
    pub(super) opened: AtomicUsize,
    /// The balancers that are open now.
    pub(super) open: AtomicUsize,
    /// The whole tables that balancers have received.
    pub(super) tables: AtomicUsize,
}

impl Harness {
    pub(super) fn use_source(&mut self, source: FakeSource) -> Arc<Counts> {
        let counts = Arc::clone(&source.counts);
        self.kernel.state.source = Box::new(source);
        counts
    }
}

impl PolicySource for FakeSource {
    fn open(&self, of: &PolicyRef, seed: u64, state: Option<&Snapshot>) -> Box<dyn GuardedPolicy> {
        if of.name == "short-queue" {
            return Box::new(ShortQueue::new());
        }
        if of.name == "by-weight" {
            return Box::new(ByWeight::new());
        }
        let mut native = if self.rotates {
            NativeSource.open(&named("round-robin", ""), seed, None)
        } else {
            NativeSource.open(of, seed, state)
        };
        self.counts.opened.fetch_add(1, Ordering::Relaxed);
        self.counts.open.fetch_add(1, Ordering::Relaxed);
        let (descriptor, counts) = (native.balancer().describe().clone(), Arc::clone(&self.counts));
        Box::new(Instance { native, descriptor, traps: of.name == "bad", counts })
    }

    fn open_failure(
        &self,
        of: &PolicyRef,
        seed: u64,
        state: Option<&Snapshot>,
    ) -> Box<dyn GuardedFailure> {
        let open = |policy: &PolicyRef| NativeSource.open_failure(policy, seed, state);
        match (&self.plan, of.name.as_str()) {
            (Some(plan), _) => Box::new(Scripted(plan.clone())),
            (None, "bad") => Box::new(Trapping(open(&named("standard", "")))),
            (None, "quitter") => open(&named("standard", r#"{"call-attempts": 1}"#)),
            (None, _) => open(of),
        }
    }

    fn ready(&self, digest: &Digest) -> bool {
        !self.all_absent && *digest != Digest::of(b"absent")
    }
}

fn named(name: &str, config: &str) -> PolicyRef {
    PolicyRef { name: name.to_owned(), config: config.into(), ..PolicyRef::default() }
}

struct Instance {
    native: Box<dyn GuardedPolicy>,
    descriptor: Descriptor,
    traps: bool,
    counts: Arc<Counts>,
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.counts.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl GuardedPolicy for Instance {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }

    fn fell_back(&self) -> bool {
        self.traps
    }

    fn restored_state(&self) -> bool {
        self.native.restored_state()
    }
}

impl Balancer for Instance {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        self.counts.tables.fetch_add(usize::from(!slots.is_empty()), Ordering::Relaxed);
        self.native.balancer().replace(revision, slots, columns)
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.native.balancer().patch(feature, slots, values)
    }

    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault> {
        self.native.balancer().pick(key, cost)
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.native.balancer().observe(ended)
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        self.native.balancer().save()
    }
}

struct Trapping(Box<dyn GuardedFailure>);

impl GuardedFailure for Trapping {
    fn policy(&mut self) -> &mut dyn FailurePolicy {
        self.0.policy()
    }

    fn fell_back(&self) -> bool {
        true
    }

    fn failed(&self) -> bool {
        true
    }
}

/// A failure policy with one plan for everything, which suspects nobody.
struct Scripted(Vec<Action>);

impl FailurePolicy for Scripted {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        Ok(vec![0; peers.len()])
    }

    fn plan(&mut self, _failure: &Failure) -> Result<Vec<Action>, Fault> {
        Ok(self.0.clone())
    }

    fn succeeded(&mut self, _now_ms: u64, _batch: &[Successes]) -> Result<(), Fault> {
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        quorate_policy::failure::fallback("fixed-retry", &[], 0).save()
    }
}

impl GuardedFailure for Scripted {
    fn policy(&mut self) -> &mut dyn FailurePolicy {
        self
    }

    fn fell_back(&self) -> bool {
        false
    }

    fn failed(&self) -> bool {
        false
    }
}
