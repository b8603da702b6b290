//! One instance of a policy component, in either world.
//!
//! Each call sets the fuel and epoch deadline, then enters the guest through functions that were
//! resolved and type-checked at instantiation. After a trap, an exceeded budget or an illegal
//! result, the instance's state is unknown and it is never called again.

use std::sync::Arc;
use std::time::Duration;

use quorate_policy::{Descriptor, Fault, Snapshot};
use wasmtime::Store;
use wasmtime::component::ResourceAny;

use crate::limits::PolicyLimits;
use crate::policy::abi::Lifecycle as _;
use crate::policy::cpu_share::{CpuShare, cpu_deadline};
use crate::policy::state::PolicyState;
use crate::policy::world::World;
use crate::ticker::TickGuard;
use crate::trap::Abort;

/// The way in which a policy instance failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The guest trapped.
    Trap,
    /// Fuel or wall time ran out.
    OverBudget,
    /// The guest gave an answer that its contract forbids, such as a slot outside the pool.
    Illegal,
    /// The guest rejected a valid endpoint table.
    Refused,
}

/// A store and its instance, after `describe` and before `open`.
pub(super) struct Sandbox<A: ?Sized> {
    pub(super) store: Store<PolicyState>,
    pub(super) abi: Box<A>,
    pub(super) timeout_ticks: Option<u64>,
    /// Keeps the epoch ticker running as long as the instance exists.
    pub(super) hold: Option<TickGuard>,
}

impl<A: ?Sized> Sandbox<A> {
    /// Takes back the fuel that a call borrowed by writing to standard error, since it did not trap.
    #[inline]
    pub(super) fn repay_fuel(&mut self) -> Result<(), Fault> {
        if self.store.data().stderr.is_empty() {
            return Ok(());
        }
        self.store.data_mut().stderr.clear();
        let left = self.store.get_fuel().unwrap_or(0).checked_sub(self.store.data().report_fuel);
        left.and_then(|left| self.store.set_fuel(left).ok()).ok_or(Fault::OverBudget)
    }
}

/// One instance of an admitted policy.
pub struct PolicyInstance<W: World> {
    pub(super) sandbox: Sandbox<W::Abi>,
    resource: ResourceAny,
    pub(super) descriptor: Arc<Descriptor>,
    pub(super) limits: PolicyLimits,
    pub(super) state: W::State,
    pub(super) failure: Option<Failure>,
    /// Set when the policy shares its thread with the event loop.
    share: Option<Arc<CpuShare>>,
    /// The CPU time that each call gets, if its timeout is not measured by the wall clock.
    cpu_timeout: Option<Duration>,
    /// Fuel given to the last call.
    given: u64,
    /// Fuel that earlier calls left over, and that the next may use beyond its own budget.
    reserve: u64,
}

impl<W: World> PolicyInstance<W> {
    pub(super) fn new(
        sandbox: Sandbox<W::Abi>,
        resource: ResourceAny,
        descriptor: Arc<Descriptor>,
        limits: PolicyLimits,
        share: Option<Arc<CpuShare>>,
    ) -> Self {
        let given = limits.open_fuel;
        let reserve = limits.reserve_fuel;
        Self {
            sandbox,
            resource,
            descriptor,
            limits,
            state: W::State::default(),
            failure: None,
            share,
            cpu_timeout: None,
            given,
            reserve,
        }
    }

    /// Returns why this instance failed, or `None` while it is healthy.
    pub fn failure(&self) -> Option<Failure> {
        self.failure
    }

    /// Returns the fuel used by the last call, which is deterministic across machines.
    pub fn fuel_used(&self) -> u64 {
        self.given.saturating_sub(self.sandbox.store.get_fuel().unwrap_or(0))
    }

    /// Exempts the instance from the component's share of the event loop. A smoke test makes its
    /// calls back to back on another thread, and would use up that share on a busy machine. Its
    /// timeouts are measured in CPU time, so that the machine's load cannot fail it.
    pub(crate) fn on_own_thread(self) -> Self {
        Self { share: None, cpu_timeout: self.limits.net, ..self }
    }

    /// Returns the total size of the instance's linear memories.
    pub fn memory_bytes(&self) -> usize {
        self.sandbox.store.data().limiter.memory_bytes()
    }

    pub(crate) fn snapshot(&mut self) -> Result<Snapshot, Fault> {
        let fuel = self.limits.open_fuel;
        let saved = self.enter(fuel, |guest, store, resource| guest.save(store, resource))??;
        let (got, limit) = (saved.body.len(), self.limits.snapshot_bytes_max);
        if got > limit {
            return Err(Fault::Internal(format!(
                "the policy saved a snapshot of {got} bytes and the limit is {limit}"
            )));
        }
        Ok(saved)
    }

    #[inline]
    pub(super) fn enter<R>(
        &mut self,
        fuel: u64,
        call: impl FnOnce(&mut W::Abi, &mut Store<PolicyState>, ResourceAny) -> wasmtime::Result<R>,
    ) -> Result<R, Fault> {
        if self.failure.is_some() {
            return Err(Fault::Internal("the instance has failed before".to_owned()));
        }
        let fuel = fuel.saturating_add(self.reserve);
        self.given = fuel;
        let started = self.ticks();
        let Sandbox { store, abi, timeout_ticks, .. } = &mut self.sandbox;
        let ready = store.set_fuel(fuel);
        if let Some(ticks) = *timeout_ticks {
            store.data_mut().late_since = self.cpu_timeout.and_then(cpu_deadline);
            store.set_epoch_deadline(ticks);
        }
        let answer = match ready.and_then(|()| call(abi.as_mut(), store, self.resource)) {
            Ok(answer) => answer,
            Err(error) => return Err(self.abort(&error)),
        };
        self.sandbox.repay_fuel().inspect_err(|_fault| self.failure = Some(Failure::OverBudget))?;
        self.reserve = self.sandbox.store.get_fuel().unwrap_or(0).min(self.limits.reserve_fuel);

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
        self.sandbox.hold.as_ref().map_or(0, TickGuard::ticks)
    }

    #[cold]
    fn abort(&mut self, error: &wasmtime::Error) -> Fault {
        let abort = self.sandbox.store.data().abort(error);
        self.failure = Some(match abort {
            Abort::OverBudget => Failure::OverBudget,
            Abort::Trap(_) => Failure::Trap,
        });
        abort_fault(&abort)
    }

    #[cold]
    pub(super) fn illegal(&mut self, what: String) -> Fault {
        self.failure = Some(Failure::Illegal);
        Fault::Internal(what)
    }
}

pub(crate) fn abort_fault(abort: &Abort) -> Fault {
    match abort {
        Abort::OverBudget => Fault::OverBudget,
        Abort::Trap(reason) => Fault::Internal(reason.clone()),
    }
}
