//! The host interfaces `quorate:workflow/journal`, `quorate:replay/replay` and
//! `quorate:session/session`.

use std::sync::Arc;

use quorate_types::Payload;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::workflow::Signal;
use quorate_worker::step_key;

use super::attempt::{Attempt, Timed, journals};
use crate::agent::node::env::is_outage;
use crate::agent::services::action_calls::fault;
use crate::agent::services::cluster_calls::or_fault;
use crate::agent::services::host_calls::HostResult;
use crate::agent::store::arguments::{self, parse};
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::replay::replay;
use crate::agent::store::bindings::quorate::session::session::{self, SendOptions};
use crate::agent::store::bindings::quorate::workflow::journal::{
    self, ChildOptions, Ended, Outcome,
};
use crate::agent::store::state::AgentState;

/// The pause before a task tries again to store the value of a signal, milliseconds.
const STORE_PAUSE_MS: u64 = 200;

const CHILD_DEFAULTS: ChildOptions = ChildOptions {
    content_type: None,
    queue: None,
    priority: None,
    delay_ms: None,
    attempts_max: None,
    run_timeout_ms: None,
    labels: Vec::new(),
    detached: false,
};

const SEND_DEFAULTS: SendOptions = SendOptions {
    delay_ms: None,
    content_type: None,
    queue: None,
    priority: None,
    attempts_max: None,
    run_timeout_ms: None,
    labels: Vec::new(),
    idle_ms: None,
    events_ms: None,
};

impl AgentState {
    fn workflow(&self) -> Result<Arc<Attempt>, Fault> {
        journals(&*self.env)?;
        let reason = "a call has no journal; submit a task instead";
        self.attempt.clone().ok_or_else(|| Fault::Invalid(reason.to_owned()))
    }

    fn session(&self) -> Result<Arc<Attempt>, Fault> {
        let reason = "a call has no session and no events; submit a task instead";
        self.attempt.clone().ok_or_else(|| Fault::Invalid(reason.to_owned()))
    }

    /// Hands the outcome of a call to the guest.
    fn answer<T>(&self, outcome: Result<T, Fault>) -> HostResult<T> {
        if let Err(Fault::Invalid(refusal)) = &outcome
            && let Some(attempt) = &self.attempt
        {
            attempt.on_refused(refusal);
        }
        Ok(outcome)
    }

    async fn close_step(&mut self, name: &str, outcome: Outcome) -> Result<(), Fault> {
        let attempt = self.workflow()?;
        attempt.check_is_running(name)?;

        self.check_locks(&attempt, name).await?;
        attempt.end_step(name, outcome).await
    }

    async fn signal_task(&mut self, task: &str, name: String, value: Vec<u8>) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        let task = parse(task)?;
        let journals = journals(&*env)?;

        let value = self.store_signal(value).await?;
        journals.signal(Signal { task, name, value }).await.map_err(fault)
    }

    async fn store_signal(&mut self, value: Vec<u8>) -> Result<Payload, Fault> {
        if value.len() <= INLINE_BYTES_MAX {
            return Ok(Payload::Inline(value.into()));
        }

        let size = value.len() as u64;
        let value = bytes::Bytes::from(value);
        self.hold_bytes(size)?;

        let stored = loop {
            match self.env.write_blob(value.clone()).await {
                Err(error) if is_outage(&error) && !self.is_call => {
                    self.env.sleep(STORE_PAUSE_MS).await;
                }
                stored => break stored,
            }
        };

        self.release_bytes(size);
        Ok(Payload::Blob { digest: stored.map_err(arguments::fault)?, size })
    }
}

impl journal::Host for AgentState {
    async fn begin_step(&mut self, name: String) -> HostResult<Option<Outcome>> {
        let recorded = or_fault!(self.workflow()).begin_step(name).await;
        self.answer(recorded)
    }

    async fn end_step(&mut self, name: String, outcome: Outcome) -> HostResult<()> {
        let ended = self.close_step(&name, outcome).await;
        self.answer(ended)
    }

    fn key(&mut self, name: String) -> HostResult<String> {
        let task = or_fault!(self.workflow()).task();
        Ok(task.map(|task| step_key(self.trace, task, &name)))
    }

    async fn spawn(
        &mut self,
        name: String,
        capability: String,
        input: Vec<u8>,
        options: Option<ChildOptions>,
    ) -> HostResult<()> {
        let options = options.unwrap_or(CHILD_DEFAULTS);
        let spawned = or_fault!(self.workflow()).spawn(name, capability, input, options).await;
        self.answer(spawned)
    }

    async fn task_id(&mut self, name: String) -> HostResult<String> {
        let task = or_fault!(self.workflow()).task_id(&name).await;
        self.answer(task.map(|task| task.to_string()))
    }

    async fn all(&mut self, names: Vec<String>) -> HostResult<Vec<Outcome>> {
        let outcomes = or_fault!(self.workflow()).await_all(&names).await;
        self.answer(outcomes)
    }

    async fn first(&mut self, names: Vec<String>) -> HostResult<Ended> {
        let first = or_fault!(self.workflow()).await_first(&names).await;
        self.answer(first)
    }

    async fn signal(
        &mut self,
        name: String,
        timeout_ms: Option<u64>,
    ) -> HostResult<Option<Vec<u8>>> {
        let value = or_fault!(self.workflow()).await_timed(name, Timed::Signal(timeout_ms)).await;
        self.answer(value)
    }

    async fn sleep(&mut self, name: String, duration_ms: u64) -> HostResult<()> {
        let slept = or_fault!(self.workflow()).await_timed(name, Timed::Sleep(duration_ms)).await;
        self.answer(slept.map(drop))
    }

    async fn send_signal(&mut self, task: String, name: String, value: Vec<u8>) -> HostResult<()> {
        let sent = self.signal_task(&task, name, value).await;
        self.answer(sent)
    }

    fn is_cancelling(&mut self) -> wasmtime::Result<bool> {
        Ok(self.attempt.as_ref().is_some_and(|attempt| attempt.is_cancelling()))
    }
}

impl replay::Host for AgentState {
    async fn patched(&mut self, name: String) -> HostResult<bool> {
        let is_patched = or_fault!(self.workflow()).is_patched(name).await;
        self.answer(is_patched)
    }

    /// Every run is strict.
    fn set_strict(&mut self) -> HostResult<()> {
        Ok(self.workflow().map(drop))
    }

    async fn start_signal(&mut self, name: String, timeout_ms: Option<u64>) -> HostResult<()> {
        let started = or_fault!(self.workflow()).start_timed(name, Timed::Signal(timeout_ms)).await;
        self.answer(started)
    }

    async fn start_sleep(&mut self, name: String, duration_ms: u64) -> HostResult<()> {
        let started = or_fault!(self.workflow()).start_timed(name, Timed::Sleep(duration_ms)).await;
        self.answer(started)
    }
}

impl session::Host for AgentState {
    fn name(&mut self) -> wasmtime::Result<Option<String>> {
        Ok(self.attempt.as_ref().and_then(|attempt| attempt.session()))
    }

    async fn get(&mut self, key: String) -> HostResult<Option<Vec<u8>>> {
        let value = or_fault!(self.session()).state_value(&key).await;
        self.answer(value)
    }

    async fn set(&mut self, key: String, value: Vec<u8>) -> HostResult<()> {
        let changed = or_fault!(self.session()).change_state(key, Some(value)).await;
        self.answer(changed)
    }

    async fn delete(&mut self, key: String) -> HostResult<()> {
        let changed = or_fault!(self.session()).change_state(key, None).await;
        self.answer(changed)
    }

    async fn keys(&mut self) -> HostResult<Vec<String>> {
        Ok(or_fault!(self.session()).state_keys().await)
    }

    async fn emit(&mut self, data: Vec<u8>) -> HostResult<()> {
        let emitted = or_fault!(self.session()).emit(data).await;
        self.answer(emitted)
    }

    fn drop_events(&mut self) -> HostResult<()> {
        self.answer(or_fault!(self.session()).drop_events())
    }

    async fn send(
        &mut self,
        name: String,
        capability: String,
        session: String,
        message: Vec<u8>,
        options: Option<SendOptions>,
    ) -> HostResult<()> {
        let options = options.unwrap_or(SEND_DEFAULTS);
        let attempt = or_fault!(self.session());

        let sent = attempt.send(name, (capability, session), message, options).await;
        self.answer(sent)
    }
}
