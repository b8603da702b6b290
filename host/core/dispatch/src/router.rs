//! The routing hot path: one policy instance over one endpoint table.
//!
//! A router leases picks from its policy in batches and hands them out one by one. A new table or
//! load sample voids the batch. Before each batch, the rows that have changed are patched, so the
//! cost does not depend on the size of the table. Batched picks get sequential keys, so work with
//! a key or a cost bypasses the batch, as does all work under a policy that reads details. Every
//! pick is closed exactly once: by `learn`, or as `Unused` if it was leased but never handed out.
//!
//! A *parked* router has given up its instance, and keeps the instance's saved state instead.

use std::sync::Arc;

use quorate_policy::{
    Decision, Descriptor, Fault, Feature, Inputs, Observation, Outcome, Slot, Snapshot,
};
use quorate_types::routing::Rejection;

use crate::endpoints::Endpoints;
use crate::policy_loader::GuardedPolicy;
use crate::work::WorkItem;

/// One pick from a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pick {
    /// The chosen slot, needed to close the pick.
    pub slot: Slot,
    /// Whether the policy's native fallback made the pick.
    pub fallback: bool,
    /// Whether the component failed on this request. A failed batch counts only for its first pick.
    pub failed: bool,
}

/// An answer that names no endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoPick {
    /// The work's next step.
    pub reason: NoPickReason,
    /// Whether the component failed on this request, or since the one before it.
    pub failed: bool,
}

/// The reason for which a policy has named no endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum NoPickReason {
    /// The table is empty, the router is parked, or the policy wants the work to wait.
    #[default]
    Declined,
    /// The policy ends the work.
    Rejected(Box<Rejection>),
    /// The policy has no instance, and must not be replaced by its fallback.
    Unavailable,
}

/// Observations are buffered up to this count, or until the next batch.
const OBSERVE_BATCH: usize = 64;

/// The features that follow from a slot's open picks, and those that follow from its load sample.
const COUNTED: &[Feature] = &[Feature::InFlight, Feature::Load, Feature::TotalInFlight];
const SAMPLED: &[Feature] =
    &[Feature::Load, Feature::LatencyUs, Feature::SuccessPpm, Feature::TotalInFlight];

/// The slots for which the policy has outdated values of some features.
struct Outdated {
    /// Those of the features that the policy reads.
    features: Vec<Feature>,
    slots: Vec<Slot>,
}

impl Outdated {
    fn new(features: &[Feature], policy: &Descriptor) -> Self {
        let read = features.iter().filter(|feature| policy.features.contains(feature));
        Self { features: read.copied().collect(), slots: Vec::new() }
    }

    fn add(&mut self, slot: Slot, table: &Endpoints) {
        if self.features.is_empty() {
            return;
        }
        if self.slots.len() > 2 * table.width() + OBSERVE_BATCH {
            self.compact(table);
        }
        self.slots.push(slot);
    }

    fn compact(&mut self, table: &Endpoints) {
        self.slots.sort_unstable();
        self.slots.dedup();
        self.slots.retain(|slot| table.at(*slot).is_some());
    }

    fn patch(&mut self, policy: &mut dyn GuardedPolicy, table: &Endpoints, values: &mut Vec<i64>) {
        self.compact(table);
        if self.slots.is_empty() {
            return;
        }
        for feature in &self.features {
            values.clear();
            values.extend(self.slots.iter().map(|slot| table.value(*slot, *feature)));
            if let Err(fault) = policy.balancer().patch(*feature, &self.slots, values) {
                let policy = &policy.balancer().describe().name;
                tracing::warn!(policy, %fault, "the policy failed to update a column");
            }
        }
        self.slots.clear();
    }
}

enum Instance {
    Open(Box<dyn GuardedPolicy>),
    /// The saved state, if saving succeeded, and whether the native fallback was answering.
    Parked(Option<Snapshot>, bool),
}

/// A policy instance over a table.
pub struct Router {
    instance: Instance,
    /// The policy's descriptor, cached when the instance was opened.
    descriptor: Descriptor,
    /// The optional inputs, if the policy reads details.
    inputs: Option<Arc<Inputs>>,
    batch: u32,
    /// Leased picks in reverse order.
    leased: Vec<Slot>,
    leased_by_fallback: bool,
    key: u64,
    /// Outcomes that the policy has not observed. Parking leaves at most one for each open pick.
    ended: Vec<Observation>,
    counts: Outdated,
    samples: Outdated,
    values: Vec<i64>,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("policy", &self.descriptor.name).finish_non_exhaustive()
    }
}

impl Router {
    /// Creates a router over `table` that leases `batch` picks at a time (at least 1).
    pub fn new(mut policy: Box<dyn GuardedPolicy>, batch: u32, table: &Endpoints) -> Self {
        let descriptor = policy.balancer().describe().clone();
        let inputs = policy.balancer().inputs().cloned().map(Arc::new);
        let mut router = Self {
            instance: Instance::Open(policy),
            counts: Outdated::new(COUNTED, &descriptor),
            samples: Outdated::new(SAMPLED, &descriptor),
            descriptor,
            inputs,
            batch,
            leased: Vec::new(),
            leased_by_fallback: false,
            key: 0,
            ended: Vec::new(),
            values: Vec::new(),
        };
        router.set_batch(batch);
        router.replace(table);
        router
    }

    /// Sets the batch size, limited to the policy's maximum.
    pub fn set_batch(&mut self, batch: u32) {
        self.batch = batch.clamp(1, self.descriptor.batch_max.max(1));
    }

    /// The name of the policy.
    pub fn policy(&self) -> &str {
        &self.descriptor.name
    }

    /// The optional inputs, if the policy reads details.
    pub const fn inputs(&self) -> Option<&Arc<Inputs>> {
        self.inputs.as_ref()
    }

    /// Whether the native fallback is answering for the policy.
    pub fn is_using_fallback(&self) -> bool {
        match &self.instance {
            Instance::Open(policy) => policy.fell_back(),
            Instance::Parked(_saved, fell_back) => *fell_back,
        }
    }

    /// Gives the policy the whole table, which voids all leased picks.
    pub fn replace(&mut self, table: &Endpoints) {
        self.void();
        self.flush();
        self.counts.slots.clear();
        self.samples.slots.clear();
        let Instance::Open(policy) = &mut self.instance else { return };
        self.values.clear();
        for feature in &self.descriptor.features {
            self.values.extend(table.members().iter().map(|slot| table.value(*slot, *feature)));
        }
        let replaced = policy.balancer().replace(table.revision(), table.members(), &self.values);
        if self.inputs.is_some() {
            policy.balancer().set_entry_labels(table.home_labels());
            send_details(policy.as_mut(), table, table.members());
        }
        if let Err(fault) = replaced {
            // The policy has already fallen back, so the fallback makes the next pick.
            tracing::warn!(policy = self.policy(), %fault, "the policy failed to update endpoints");
        }
    }

    /// Notes that a slot has a new load sample, which voids all leased picks.
    pub fn on_sample(&mut self, slot: Slot, table: &Endpoints) {
        self.void();
        self.samples.add(slot, table);
    }

    /// Notes that a slot's number of open picks has changed, in the table or in the policy.
    #[inline]
    pub fn on_count(&mut self, slot: Slot, table: &Endpoints) {
        self.counts.add(slot, table);
    }

    /// Picks an endpoint. `passed` counts the picks for this attempt that were of no use, and
    /// offsets the key of a policy that cannot be told which slots to skip. The caller counts the
    /// pick in the table if it uses the pick.
    ///
    /// # Errors
    /// The reason why there is no pick.
    #[inline]
    pub fn pick(
        &mut self,
        work: &WorkItem<'_>,
        passed: u64,
        table: &Endpoints,
    ) -> Result<Pick, NoPick> {
        let is_ordinary = work.key.is_none() && work.cost.is_none() && self.inputs.is_none();
        if !is_ordinary || self.descriptor.batch_max == 1 {
            return self.pick_alone(work, passed, table);
        }

        let failed = self.leased.is_empty() && self.lease(table);
        let slot = self.leased.pop().ok_or_else(NoPick::default)?;
        Ok(Pick { slot, fallback: self.leased_by_fallback, failed })
    }

    /// Asks the policy about this very work. Leased picks stay valid for other work.
    fn pick_alone(
        &mut self,
        work: &WorkItem<'_>,
        passed: u64,
        table: &Endpoints,
    ) -> Result<Pick, NoPick> {
        if !self.catch_up(table) {
            return Err(NoPick::default());
        }
        let Instance::Open(policy) = &mut self.instance else { return Err(NoPick::default()) };

        let key = work.key.or(work.rollout_key).map_or(self.key, |key| key.wrapping_add(passed));
        self.key = self.key.wrapping_add(1);
        let decision = policy.balancer().decide(key, &work.shown(self.inputs.as_deref()));
        let failed = policy.failed();

        let reason = match decision {
            Ok(Decision::Endpoint(slot)) => {
                self.counts.add(slot, table);
                return Ok(Pick { slot, fallback: policy.fell_back(), failed });
            }
            Ok(Decision::Wait) => NoPickReason::Declined,
            Ok(Decision::Reject(rejection)) => NoPickReason::Rejected(Box::new(rejection)),
            Err(Fault::Unavailable(_)) => NoPickReason::Unavailable,
            Err(fault) => {
                let policy = &self.descriptor.name;
                tracing::warn!(policy, %fault, "the policy failed to pick an endpoint");
                NoPickReason::Declined
            }
        };
        Err(NoPick { reason, failed })
    }

    /// Tells the policy what has changed since its last pick. Returns whether it can pick.
    fn catch_up(&mut self, table: &Endpoints) -> bool {
        self.flush();
        let Instance::Open(policy) = &mut self.instance else { return false };
        if table.members().is_empty() {
            return false;
        }

        if self.inputs.as_ref().is_some_and(|inputs| inputs.metrics) {
            self.samples.compact(table);
            send_details(policy.as_mut(), table, &self.samples.slots);
        }
        self.samples.patch(policy.as_mut(), table, &mut self.values);
        self.counts.patch(policy.as_mut(), table, &mut self.values);
        true
    }

    /// Leases the next batch. Returns whether the component failed.
    fn lease(&mut self, table: &Endpoints) -> bool {
        if !self.catch_up(table) {
            return false;
        }
        let Instance::Open(policy) = &mut self.instance else { return false };

        let first = self.key;
        if let Err(fault) = policy.balancer().pick_batch(first, self.batch, &mut self.leased) {
            let policy = &self.descriptor.name;
            tracing::warn!(policy, %fault, "the policy failed to pick an endpoint");
        }
        self.key = self.key.wrapping_add(u64::from(self.batch));
        self.leased_by_fallback = policy.fell_back();
        self.leased.reverse();
        // The policy counts these picks from now on, and the table only those that are used.
        self.leased.iter().for_each(|slot| self.counts.add(*slot, table));
        policy.failed()
    }

    /// Reports a pick's outcome to the policy.
    pub fn learn(&mut self, observation: Observation) {
        self.ended.push(observation);
        if self.ended.len() >= OBSERVE_BATCH {
            self.flush();
        }
    }

    /// Saves the policy's state for a successor, or returns `None` if saving fails. The state of a
    /// parked router lacks the [`Self::unobserved`] outcomes.
    pub fn save(&mut self) -> Option<Snapshot> {
        self.void();
        self.flush();
        match &mut self.instance {
            Instance::Open(policy) => policy.balancer().save().ok(),
            Instance::Parked(saved, _fell_back) => saved.clone(),
        }
    }

    /// The outcomes that the policy has yet to observe.
    pub fn unobserved(&self) -> &[Observation] {
        &self.ended
    }

    /// Replaces the instance with its saved state. Returns the size of that state in bytes.
    pub fn park(&mut self) -> usize {
        let (fell_back, saved) = (self.is_using_fallback(), self.save());
        let bytes = saved.as_ref().map_or(0, |saved| saved.body.len());
        self.instance = Instance::Parked(saved, fell_back);
        self.values = Vec::new();
        bytes
    }

    /// Opens an instance from the saved state, if the router is parked. Returns false if the new
    /// instance starts without that state, and so knows none of the open picks.
    pub fn resume(
        &mut self,
        table: &Endpoints,
        open: impl FnOnce(Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) -> bool {
        let Instance::Parked(saved, _fell_back) = &self.instance else { return true };
        let policy = open(saved.as_ref());
        let is_restored = policy.restored_state();
        // Saved state has no table, so the outcomes must follow the table.
        let resumed = Self::new(policy, self.batch, table);
        let before = std::mem::replace(self, resumed);
        self.key = before.key;
        for end in before.ended.into_iter().filter(|_end| is_restored) {
            self.on_count(end.slot, table);
            self.ended.push(end);
        }
        is_restored
    }

    fn void(&mut self) {
        let unused = |slot| Observation::new(slot, 0, Outcome::Unused);
        self.ended.extend(self.leased.drain(..).map(unused));
    }

    fn flush(&mut self) {
        let Instance::Open(policy) = &mut self.instance else { return };
        if self.ended.is_empty() {
            return;
        }
        if let Err(fault) = policy.balancer().observe(&self.ended) {
            tracing::warn!(policy = self.policy(), %fault, "the policy failed to observe outcomes");
        }
        self.ended.clear();
    }
}

fn send_details(policy: &mut dyn GuardedPolicy, table: &Endpoints, slots: &[Slot]) {
    let details = slots.iter().filter_map(|slot| Some((*slot, table.at(*slot)?.details.clone())));
    policy.balancer().set_details(&details.collect::<Vec<_>>());
}
