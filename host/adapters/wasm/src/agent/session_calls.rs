//! The host interface `quorate:session/session`. Without a cluster, events and messages are logged.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_types::http::check_task_addressable;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::service::{Publication, StateQuery};
use quorate_types::session::{
    STATE_BYTES_MAX, SessionId, SessionSettings, SessionTarget, StatePage, check_state_key,
};
use quorate_types::workflow::{EntryContent, EntryKind, TIMER_MS_MAX};
use quorate_types::{Payload, Submission};
use tokio::task::JoinSet;

use super::action_calls::submission;
use super::blobs::OnOutage;
use super::cluster_calls::or_fault;
use super::effects::PendingEffects;
use super::env::Level;
use super::host_calls::{HostResult, check_size, fault};
use super::state::AgentState;
use super::work::Turn;
use super::workflow_writes::journals;
use crate::agent::bindings::quorate::actions::tasks;
use crate::agent::bindings::quorate::common::types::Fault;
use crate::agent::bindings::quorate::session::session::{self, SendOptions};
use crate::memory::buffer::BufferError;

/// From this size, the events outside steps get a write of their own.
const OUTSIDE_BYTES_MAX: usize = 256 << 10;

const DEFAULT_OPTIONS: SendOptions = SendOptions {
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

fn turn_of(effects: &PendingEffects) -> Result<&Turn, Fault> {
    let reason = "only a turn has state; use `quorate session send`, or `plugin run --session`";
    effects.turn.as_ref().ok_or_else(|| Fault::Invalid(reason.to_owned()))
}

fn check_outside_steps(effects: &PendingEffects, what: &str) -> Result<(), Fault> {
    effects.events.lock().running_step().map_or(Ok(()), |step| {
        Err(Fault::Invalid(format!(
            "a replay would skip {what} in the step `{step}`; move it after `end-step`"
        )))
    })
}

impl AgentState {
    async fn read_state(&mut self, query: StateQuery) -> Result<StatePage, Fault> {
        let env = Arc::clone(&self.env);
        let run = self.run()?;
        journals(&*env)?.state(run.task, run.token, query).await.map_err(fault)
    }

    async fn state_value(&mut self, key: String) -> Result<Option<Vec<u8>>, Fault> {
        let effects = self.effects()?;
        let turn = turn_of(&effects)?;
        check_state_key(&key).map_err(fault)?;
        if let Some(changed) = effects.changes.lock().get(&key) {
            return Ok(changed.as_ref().map(|value| value.as_ref().to_vec()));
        }

        let stored = match &turn.state {
            Some(state) => state.get(&key).cloned(),
            None => self.read_state(StateQuery::Key(key.clone())).await?.values.remove(&key),
        };
        match stored {
            None => Ok(None),
            Some(Payload::Inline(value)) => Ok(Some(value.into())),
            Some(Payload::Blob { digest, .. }) => {
                let value = self.read_held(digest, OnOutage::Defer).await?;
                self.release_bytes(value.len() as u64);
                Ok(Some(value.into()))
            }
        }
    }

    async fn stored_keys(&mut self, turn: &Turn) -> Result<BTreeSet<String>, Fault> {
        if let Some(state) = &turn.state {
            return Ok(state.keys().cloned().collect());
        }

        let mut keys = BTreeSet::new();
        let mut cursor = Some(String::new());
        while let Some(after) = cursor {
            let page = self.read_state(StateQuery::After(after)).await?;
            keys.extend(page.values.into_keys());
            cursor = page.cursor;
        }
        Ok(keys)
    }

    fn change_state(&self, key: String, value: Option<&[u8]>) -> Result<(), Fault> {
        let effects = self.effects()?;
        turn_of(&effects)?;
        check_outside_steps(&effects, "a change of the state")?;
        check_state_key(&key).map_err(fault)?;

        let mut buffer =
            self.buffers.create(usize::try_from(STATE_BYTES_MAX).unwrap_or(usize::MAX));
        buffer.push(value.unwrap_or_default()).map_err(|error| match error {
            BufferError::NodeFull => Fault::Unavailable(1_000),
            BufferError::TooLarge(_) | BufferError::InstanceFull => {
                Fault::Invalid(format!("cannot keep the value of `{key}`: {error}"))
            }
        })?;
        effects.changes.lock().insert(key, value.map(|_value| buffer))
    }

    /// Learns which events a replay must leave out. The leader refuses if the task can have none.
    async fn start_publisher(&mut self) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        let effects = self.effects()?;
        // With the journal at hand, a wait that follows is written before its event is published.
        let run = self.loaded_run().await?;
        let empty =
            Publication { task: run.task, token: run.token, events: Vec::new(), drops: Vec::new() };

        let known = journals(&*env)?.publish(empty.clone()).await.map_err(fault)?;
        effects.events.lock().start(known);
        run.publisher.insert(JoinSet::new()).spawn(effects.publish(env, empty));
        Ok(())
    }

    /// Builds and checks a turn, without its input.
    fn new_turn(
        &self,
        capability: String,
        name: String,
        options: SendOptions,
    ) -> Result<Submission, Fault> {
        SessionId::new("", &capability, &name).check().map_err(fault)?;
        if let Some(ms) = options.delay_ms.filter(|ms| *ms > TIMER_MS_MAX) {
            return Err(Fault::Invalid(format!("a delay of {ms} ms exceeds {TIMER_MS_MAX} ms")));
        }

        let spec = tasks::Spec {
            capabilities: vec![capability],
            input: tasks::Content::Inline(Vec::new()),
            content_type: options.content_type,
            queue: options.queue,
            priority: options.priority,
            delay_ms: options.delay_ms,
            attempts_max: options.attempts_max,
            run_timeout_ms: options.run_timeout_ms,
            heartbeat_timeout_ms: None,
            idempotency_key: None,
            labels: options.labels,
        };
        let mut turn = submission(spec, self.trace)?;
        if let Some(journals) = self.env.journals() {
            journals.check_child(&turn.spec).map_err(fault)?;
        }

        let settings = SessionSettings::new(options.idle_ms, options.events_ms);
        turn.spec.session = Some(Box::new(SessionTarget { name, settings }));
        check_task_addressable(&turn.spec).map_err(fault)?;
        Ok(turn)
    }

    async fn send_once(
        &mut self,
        name: String,
        mut turn: Submission,
        message: Vec<u8>,
    ) -> Result<(), Fault> {
        if self.loaded_run().await?.journal.stored_kind(&name, EntryKind::Step).is_none() {
            turn.spec.input = self.store_value(message).await?;
        }
        if self.claim(&name, EntryKind::Step).await? {
            return Ok(());
        }

        let run = self.run()?;
        run.interrupt(&name)?;
        run.add(name, EntryContent::Send(Box::new(turn)));
        self.write_changes(None).await
    }

    async fn emit_event(&mut self, data: Vec<u8>) -> Result<(), Fault> {
        let effects = self.effects()?;
        check_size("an event", data.len(), INLINE_BYTES_MAX)?;
        let data = self.console.lock().redact_event(data);
        if self.env.journals().is_none() {
            self.show("emitted", &data);
            return Ok(());
        }

        if self.run()?.publisher.is_none() {
            self.start_publisher().await?;
        }
        if effects.events.lock().outside_bytes() >= OUTSIDE_BYTES_MAX {
            self.write_outside_events().await?;
        }

        effects.events.lock().emit(data.into())?;
        effects.emitted.notify_one();
        Ok(())
    }

    fn restart_events(&self) -> Result<(), Fault> {
        let effects = self.effects()?;
        effects.events.lock().restart_step()?;
        effects.emitted.notify_one();
        Ok(())
    }

    async fn send_turn(
        &mut self,
        name: String,
        turn: Submission,
        message: Vec<u8>,
    ) -> Result<(), Fault> {
        let effects = self.effects()?;
        check_outside_steps(&effects, "a message")?;

        if self.env.journals().is_none()
            && let Some(to) = SessionId::of(&turn.spec)
        {
            self.show(&format!("would send to {to}:"), &message);
            return Ok(());
        }
        self.send_once(name, turn, message).await
    }

    fn show(&self, what: &str, content: &[u8]) {
        let text = self.console.lock().redact(&String::from_utf8_lossy(content));
        self.env.log(Level::Info, &format!("{what} {text}"));
    }
}

impl session::Host for AgentState {
    fn name(&mut self) -> wasmtime::Result<Option<String>> {
        let turn = self.effects.as_ref().and_then(|effects| effects.turn.as_ref());
        Ok(turn.map(|turn| turn.session.clone()))
    }

    async fn get(&mut self, key: String) -> HostResult<Option<Vec<u8>>> {
        let value = self.state_value(key).await;
        self.answer(value)
    }

    fn set(&mut self, key: String, value: Vec<u8>) -> HostResult<()> {
        self.answer(self.change_state(key, Some(&value)))
    }

    fn delete(&mut self, key: String) -> HostResult<()> {
        self.answer(self.change_state(key, None))
    }

    async fn keys(&mut self) -> HostResult<Vec<String>> {
        let effects = or_fault!(self.effects());
        let mut keys = or_fault!(self.stored_keys(or_fault!(turn_of(&effects))).await);
        effects.changes.lock().apply_to_keys(&mut keys);
        Ok(Ok(keys.into_iter().collect()))
    }

    async fn emit(&mut self, data: Vec<u8>) -> HostResult<()> {
        let emitted = self.emit_event(data).await;
        self.answer(emitted)
    }

    fn drop_events(&mut self) -> HostResult<()> {
        self.answer(self.restart_events())
    }

    async fn send(
        &mut self,
        name: String,
        capability: String,
        session: String,
        message: Vec<u8>,
        options: Option<SendOptions>,
    ) -> HostResult<()> {
        let sent = match self.new_turn(capability, session, options.unwrap_or(DEFAULT_OPTIONS)) {
            Ok(turn) => self.send_turn(name, turn, message).await,
            Err(refusal) => Err(refusal),
        };
        self.answer(sent)
    }
}
