//! The host interface `quorate:actions/locks`. A task's run learns which locks its attempt holds.

use quorate_types::kv::check_key;
use wasmtime::component::Resource;

use super::action_calls::{capped, fault};
use super::cluster_calls::or_fault;
use super::host_calls::HostResult;
use crate::agent::node::env::is_outage;
use crate::agent::store::arguments;
use crate::agent::store::bindings::quorate::actions::locks;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::resources::Lock;
use crate::agent::store::state::AgentState;
use crate::agent::workflows::attempt::{Attempt, Halt};
use crate::limits::LOCK_HANDLES_MAX;

/// The pause before the check of a lock is repeated, milliseconds.
const RETRY_PAUSE_MS: u64 = 200;

impl AgentState {
    /// Pauses the run if it has lost one of its locks, under which `step` has run.
    pub(in crate::agent) async fn check_locks(
        &mut self,
        attempt: &Attempt,
        step: &str,
    ) -> Result<(), Fault> {
        for (handle, lock) in attempt.locks() {
            self.check_lock(attempt, handle, lock, step).await?;
        }
        Ok(())
    }

    async fn check_lock(
        &mut self,
        attempt: &Attempt,
        handle: u32,
        lock: String,
        step: &str,
    ) -> Result<(), Fault> {
        let is_held = loop {
            let Ok(Lock(held)) = self.locks.get(&Resource::<Lock>::new_borrow(handle)) else {
                return Ok(());
            };
            match held.is_held().await {
                Err(error) if is_outage(&error) => self.env.sleep(RETRY_PAUSE_MS).await,
                answer => break answer.unwrap_or(false),
            }
        };

        if is_held {
            return Ok(());
        }
        attempt.halt(Halt::LockLost { step: step.to_owned(), lock }).await
    }

    /// Takes a lock off the run before its release, and checks it if a step is running.
    async fn before_release(&mut self, handle: u32) -> Result<(), Fault> {
        let Some(attempt) = self.attempt.clone() else { return Ok(()) };
        let lock = attempt.on_unlocked(handle);
        let step = attempt.running_step();

        match lock.zip(step) {
            Some((lock, step)) => self.check_lock(&attempt, handle, lock, &step).await,
            None => Ok(()),
        }
    }
}

impl locks::Host for AgentState {
    async fn acquire(&mut self, name: String, wait_ms: u32) -> HostResult<Option<Resource<Lock>>> {
        or_fault!(check_key(&name).map_err(fault));
        let lock = or_fault!(self.actions()).lock(name.clone(), capped(wait_ms)).await;
        let Some(lock) = or_fault!(lock.map_err(arguments::fault)) else { return Ok(Ok(None)) };

        let Ok(handle) = self.locks.push(Lock(lock)) else {
            return Ok(Err(Fault::Internal(format!(
                "the instance has {LOCK_HANDLES_MAX} lock handles; drop those that are released"
            ))));
        };
        if let Some(attempt) = &self.attempt {
            attempt.on_locked(handle.rep(), name);
        }
        Ok(Ok(Some(handle)))
    }
}

impl locks::HostLock for AgentState {
    fn token(&mut self, lock: Resource<Lock>) -> wasmtime::Result<u64> {
        Ok(self.locks.get(&lock)?.0.token().0)
    }

    async fn is_held(&mut self, lock: Resource<Lock>) -> HostResult<bool> {
        Ok(self.locks.get(&lock)?.0.is_held().await.map_err(arguments::fault))
    }

    async fn release(&mut self, lock: Resource<Lock>) -> HostResult<()> {
        or_fault!(self.before_release(lock.rep()).await);
        Ok(self.locks.get(&lock)?.0.release().await.map_err(arguments::fault))
    }

    async fn drop(&mut self, lock: Resource<Lock>) -> wasmtime::Result<()> {
        // A destructor has no result. The run stays halted, so the end of its step gets the fault.
        self.before_release(lock.rep()).await.ok();
        self.locks.delete(lock)?;
        Ok(())
    }
}
