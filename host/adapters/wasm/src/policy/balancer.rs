//! Adapts a policy component to the [`Balancer`] trait.
//!
//! Each call sets the fuel and epoch deadline, then enters the guest once through functions that
//! were resolved and type-checked at instantiation. A pick does not allocate. Every result is
//! validated against the pool's slots. After a trap, an exceeded budget or an illegal result, the
//! instance's state is unknown and it is never called again.

use std::sync::Arc;

use quorate_policy::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use wasmtime::Store;
use wasmtime::component::ResourceAny;

use crate::limits::PolicyLimits;
use crate::memory::limiter::MemoryLimiter;
use crate::policy::abi::PolicyAbi;
use crate::policy::cpu_share::CpuShare;
use crate::policy::host::BalancerInstance;
use crate::policy::slot_set::SlotSet;
use crate::ticker::TickGuard;
use crate::trap::Abort;

/// The way in which a policy instance failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The guest trapped.
    Trap,
    /// Fuel or wall time ran out.
    OverBudget,
    /// The guest picked a slot outside the pool, or nothing from a non-empty pool.
    Illegal,
    /// The guest rejected a valid endpoint table.
    Refused,
}

/// One instance of an admitted policy.
pub struct ComponentBalancer {
    instance: BalancerInstance,
    pool: ResourceAny,
    descriptor: Arc<Descriptor>,
    limits: PolicyLimits,
    members: SlotSet,
    failure: Option<Failure>,
    /// Set when the policy shares its thread with the event loop.
    share: Option<Arc<CpuShare>>,
    /// Fuel given to the last call.
    given: u64,
    /// The first pick gets extra fuel, because interpreters initialize lazily.
    has_picked: bool,
}

impl ComponentBalancer {
    pub(crate) fn new(
        instance: BalancerInstance,
        pool: ResourceAny,
        descriptor: Arc<Descriptor>,
        limits: PolicyLimits,
        share: Option<Arc<CpuShare>>,
    ) -> Self {
        let given = limits.open_fuel;
        let (members, failure, has_picked) = (SlotSet::default(), None, false);
        Self { instance, pool, descriptor, limits, members, failure, share, given, has_picked }
    }

    /// Returns why this instance failed, or `None` while it is healthy.
    pub fn failure(&self) -> Option<Failure> {
        self.failure
    }

    /// Returns the fuel used by the last call, which is deterministic across machines.
    pub fn fuel_used(&self) -> u64 {
        self.given.saturating_sub(self.instance.store.get_fuel().unwrap_or(0))
    }

    /// Returns the total size of the instance's linear memories.
    pub fn memory_bytes(&self) -> usize {
        self.instance.store.data().memory_bytes()
    }

    #[inline]
    fn fuel_for_picks(&mut self, picks: usize) -> u64 {
        let fuel = self.limits.fuel_for_picks(picks, self.members.len());
        if std::mem::replace(&mut self.has_picked, true) {
            fuel
        } else {
            fuel.saturating_add(self.limits.bulk_fuel)
        }
    }

    #[inline]
    fn enter<R>(
        &mut self,
        fuel: u64,
        call: impl FnOnce(
            &mut dyn PolicyAbi,
            &mut Store<MemoryLimiter>,
            ResourceAny,
        ) -> wasmtime::Result<R>,
    ) -> Result<R, Fault> {
        if self.failure.is_some() {
            return Err(Fault::Internal("the instance has failed before".to_owned()));
        }
        self.given = fuel;
        let started = self.ticks();
        let BalancerInstance { store, abi, timeout_ticks, .. } = &mut self.instance;
        let ready = store.set_fuel(fuel);
        if let Some(ticks) = *timeout_ticks {
            store.data_mut().late_since = None;
            store.set_epoch_deadline(ticks);
        }
        let answer = match ready.and_then(|()| call(abi.as_mut(), store, self.pool)) {
            Ok(answer) => answer,
            Err(error) => return Err(self.abort(&error)),
        };
        let ended = self.ticks();
        if ended != started
            && let Some(share) = &self.share
            && share.exceeds_share(started, ended)
        {
            self.failure = Some(Failure::OverBudget);
            return Err(Fault::OverBudget);
        }
        Ok(answer)
    }

    /// Returns the engine's tick count, which stays 0 without a wall-clock limit.
    #[inline]
    fn ticks(&self) -> u64 {
        self.instance.hold.as_ref().map_or(0, TickGuard::ticks)
    }

    #[cold]
    fn abort(&mut self, error: &wasmtime::Error) -> Fault {
        let abort = Abort::of(error);
        self.failure = Some(match abort {
            Abort::OverBudget => Failure::OverBudget,
            Abort::Trap(_) => Failure::Trap,
        });
        abort_fault(&abort)
    }

    #[cold]
    fn illegal(&mut self, what: String) -> Fault {
        self.failure = Some(Failure::Illegal);
        Fault::Internal(what)
    }

    #[cold]
    fn refused(&mut self, rejection: Fault) -> Fault {
        self.failure = Some(Failure::Refused);
        rejection
    }

    #[inline]
    fn check(&mut self, picked: Option<Slot>) -> Result<Option<Slot>, Fault> {
        match picked {
            Some(slot) if self.members.contains(slot) => Ok(picked),
            None if self.members.is_empty() => Ok(None),
            Some(slot) => {
                let message = format!("the policy picked slot {slot}, which is not in the pool");
                Err(self.illegal(message))
            }
            None => {
                Err(self.illegal(format!("policy picked none of {} slots", self.members.len())))
            }
        }
    }
}

impl Balancer for ComponentBalancer {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        check_table(&self.descriptor, slots, columns)?;
        let fuel = self.limits.fuel_for_items(slots.len() + columns.len() + self.members.len());
        let taken = self.enter(fuel, |guest, store, pool| {
            guest.replace(store, pool, revision, slots, columns)
        })?;
        taken.map_err(|rejection| self.refused(rejection))?;
        self.members.replace(slots);
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        let index = check_patch(&self.descriptor, &self.members, feature, slots, values)?;
        let fuel = self.limits.fuel_for_items(slots.len());
        let taken = self
            .enter(fuel, |guest, store, pool| guest.patch(store, pool, (index, slots, values)))?;
        taken.map_err(|rejection| self.refused(rejection))
    }

    #[inline]
    fn pick(&mut self, key: u64, cost: u32) -> Result<Option<Slot>, Fault> {
        let fuel = self.fuel_for_picks(1);
        let picked = self.enter(fuel, |guest, store, pool| guest.pick(store, pool, key, cost))?;
        self.check(picked)
    }

    fn pick_batch(&mut self, first_key: u64, count: u32, out: &mut Vec<Slot>) -> Result<(), Fault> {
        let before = out.len();
        let mut done = 0;
        while done < count {
            let wanted = (count - done).min(self.descriptor.batch_max);
            let key = first_key.wrapping_add(u64::from(done));
            let fuel = self.fuel_for_picks(length(wanted));
            let picked =
                self.enter(fuel, |guest, store, pool| guest.pick_batch(store, pool, key, wanted))?;
            if self.members.is_empty() && picked.is_empty() {
                return Ok(());
            }
            let legal = picked.len() == length(wanted)
                && picked.iter().all(|slot| self.members.contains(*slot));
            if !legal {
                out.truncate(before);
                return Err(self.illegal(format!(
                    "a batch of {wanted} from {} slots gave {} picks, or one not in the pool",
                    self.members.len(),
                    picked.len()
                )));
            }
            out.extend_from_slice(&picked);
            done += wanted;
        }
        Ok(())
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        let fuel = self.limits.fuel_for_items(ended.len());
        self.enter(fuel, |guest, store, pool| guest.observe(store, pool, ended))
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let fuel = self.limits.open_fuel;
        let saved = self.enter(fuel, |guest, store, pool| guest.save(store, pool))??;
        let (got, limit) = (saved.body.len(), self.limits.snapshot_bytes_max);
        if got > limit {
            return Err(Fault::Internal(format!(
                "the policy saved a snapshot of {got} bytes and the limit is {limit}"
            )));
        }
        Ok(saved)
    }
}

pub(crate) fn check_table(
    descriptor: &Descriptor,
    slots: &[Slot],
    columns: &[i64],
) -> Result<(), Fault> {
    if !slots.is_sorted_by(|left, right| left < right) {
        return Err(Fault::Invalid("slots must ascend without repeats".to_owned()));
    }
    let (features, wanted) = (descriptor.features.len(), descriptor.features.len() * slots.len());
    if columns.len() == wanted {
        return Ok(());
    }
    let (got, slots) = (columns.len(), slots.len());
    Err(Fault::Invalid(format!(
        "{slots} slots of {features} features are {wanted} values, not {got}"
    )))
}

/// Validates a patch against the pool and returns the feature's index in the descriptor.
pub(crate) fn check_patch(
    descriptor: &Descriptor,
    members: &SlotSet,
    feature: Feature,
    slots: &[Slot],
    values: &[i64],
) -> Result<u32, Fault> {
    let index = (0..).zip(&descriptor.features).find(|(_index, one)| **one == feature);
    let Some((index, _feature)) = index else {
        let (policy, column) = (&descriptor.name, feature.name());
        return Err(Fault::Invalid(format!("{policy} has no column `{column}`")));
    };
    if slots.len() != values.len() {
        return Err(Fault::Invalid(format!("{} values for {} slots", values.len(), slots.len())));
    }
    match slots.iter().find(|slot| !members.contains(**slot)) {
        Some(slot) => Err(Fault::Invalid(format!("slot {slot} is not in the pool"))),
        None => Ok(index),
    }
}

pub(crate) fn abort_fault(abort: &Abort) -> Fault {
    match abort {
        Abort::OverBudget => Fault::OverBudget,
        Abort::Trap(reason) => Fault::Internal(reason.clone()),
    }
}

fn length(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}
