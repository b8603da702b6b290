//! The routing hot path. Each worker has one router, and each router has one policy instance.
//!
//! A router leases picks from its policy in batches and hands them out one by one. A new table
//! voids the batch. Before each batch, the in-flight column is patched from the shared counts, so
//! the policy sees other workers' picks and voided batches. Batched picks get sequential keys; a
//! policy with a batch size of one gets the work's own key. Every pick is closed exactly once: by
//! `close`, or as `Unused` if it was leased but never handed out.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::endpoints::Endpoints;
use crate::policy_loader::GuardedPolicy;
use quorate_policy::{Descriptor, Feature, Observation, Outcome, Slot, Snapshot};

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

/// Observations are buffered up to this count, or until the next batch.
const OBSERVE_BATCH: usize = 64;

/// A policy instance over a table.
pub struct Router {
    policy: Box<dyn GuardedPolicy>,
    /// The policy's descriptor, cached at creation.
    descriptor: Descriptor,
    table: Arc<Endpoints>,
    batch: u32,
    /// Leased picks in reverse order.
    leased: Vec<Slot>,
    leased_by_fallback: bool,
    key: u64,
    ended: Vec<Observation>,
    slots: Vec<Slot>,
    columns: Vec<i64>,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("policy", &self.descriptor.name).finish_non_exhaustive()
    }
}

impl Router {
    /// Creates a router that leases `batch` picks at a time (at least 1).
    pub fn new(mut policy: Box<dyn GuardedPolicy>, batch: u32) -> Self {
        let descriptor = policy.balancer().describe().clone();
        let mut router = Self {
            policy,
            descriptor,
            table: Arc::new(Endpoints::default()),
            batch,
            leased: Vec::new(),
            leased_by_fallback: false,
            key: 0,
            ended: Vec::new(),
            slots: Vec::new(),
            columns: Vec::new(),
        };
        router.set_batch(batch);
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

    /// Whether the native fallback is answering for the policy.
    pub fn is_using_fallback(&self) -> bool {
        self.policy.fell_back()
    }

    /// The current endpoint table.
    pub fn table(&self) -> &Arc<Endpoints> {
        &self.table
    }

    /// Switches to `table` if it differs from the current one, which voids all leased picks.
    #[inline]
    pub fn refresh(&mut self, table: &Arc<Endpoints>) {
        if !Arc::ptr_eq(&self.table, table) {
            self.reload(Arc::clone(table));
        }
    }

    fn reload(&mut self, table: Arc<Endpoints>) {
        self.void();
        self.flush();
        self.table = table;
        self.slots.clear();
        self.slots.extend(self.table.rows().iter().map(|row| row.slot));
        self.columns.clear();
        for feature in &self.descriptor.features {
            self.table.column(*feature, &mut self.columns);
        }
        let revision = self.table.revision();
        let replaced = self.policy.balancer().replace(revision, &self.slots, &self.columns);
        if let Err(fault) = replaced {
            // The policy has already fallen back, so the fallback makes the next pick.
            tracing::warn!(policy = self.policy(), %fault, "the policy failed to update endpoints");
        }
    }

    /// Picks an endpoint, or `None` if the table is empty. `key` is the work's affinity key.
    #[inline]
    pub fn pick(&mut self, key: Option<u64>) -> Option<Pick> {
        let pick = self.suggest(key)?;
        if let Some(count) = self.table.count(pick.slot) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        Some(pick)
    }

    /// Picks like [`Router::pick`] without counting the pick as in flight, for a version that does
    /// not decide. Close the pick with [`Router::learn`].
    #[inline]
    pub fn suggest(&mut self, key: Option<u64>) -> Option<Pick> {
        let mut failed = false;
        if self.leased.is_empty() {
            self.lease(key);
            failed = self.policy.failed();
        }
        let slot = self.leased.pop()?;
        Some(Pick { slot, fallback: self.leased_by_fallback, failed })
    }

    fn lease(&mut self, key: Option<u64>) {
        self.flush();
        if self.table.rows().is_empty() {
            return;
        }
        if self.batch > 1 || self.key > 0 {
            self.patch_in_flight();
        }
        let first = key.filter(|_key| self.descriptor.batch_max == 1).unwrap_or(self.key);
        let answered = self.policy.balancer().pick_batch(first, self.batch, &mut self.leased);
        self.key = self.key.wrapping_add(u64::from(self.batch));
        self.leased_by_fallback = self.policy.fell_back();
        if let Err(fault) = answered {
            tracing::warn!(policy = self.policy(), %fault, "the policy failed to pick an endpoint");
        }
        self.leased.reverse();
    }

    fn patch_in_flight(&mut self) {
        if !self.descriptor.features.contains(&Feature::InFlight) {
            return;
        }
        self.columns.clear();
        self.table.column(Feature::InFlight, &mut self.columns);
        let patched = self.policy.balancer().patch(Feature::InFlight, &self.slots, &self.columns);
        if let Err(fault) = patched {
            tracing::warn!(policy = self.policy(), %fault, "the policy failed to update a column");
        }
    }

    /// Closes a pick and decrements its in-flight count.
    pub fn close(&mut self, slot: Slot, latency_us: u64, outcome: Outcome) {
        if let Some(count) = self.table.count(slot) {
            count.fetch_sub(1, Ordering::Relaxed);
        }
        self.learn(slot, latency_us, outcome);
    }

    /// Reports a pick's outcome to the policy without changing the in-flight count.
    pub fn learn(&mut self, slot: Slot, latency_us: u64, outcome: Outcome) {
        self.ended.push(Observation { slot, latency_us, outcome });
        if self.ended.len() >= OBSERVE_BATCH {
            self.flush();
        }
    }

    /// Saves the policy's state for a successor. Returns `None` if saving fails.
    pub fn save(&mut self) -> Option<Snapshot> {
        self.void();
        self.flush();
        self.policy.balancer().save().ok()
    }

    fn void(&mut self) {
        let unused = |slot| Observation { slot, latency_us: 0, outcome: Outcome::Unused };
        self.ended.extend(self.leased.drain(..).map(unused));
    }

    fn flush(&mut self) {
        if self.ended.is_empty() {
            return;
        }
        if let Err(fault) = self.policy.balancer().observe(&self.ended) {
            tracing::warn!(policy = self.policy(), %fault, "the policy failed to observe outcomes");
        }
        self.ended.clear();
    }
}
