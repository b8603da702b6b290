//! The methods with which a function uses its session's state, and sends messages to sessions.

use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::TaskSpec;
use quorate_types::session::{SessionId, check_state_key};
use quorate_worker::{Ask, Failure, Need, StatePart, TurnState};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::new_task;
use super::run::Run;
use super::step::current_step;
use super::unpolled::Unpolled;
use crate::json::encode_stored;
use crate::tasks::delayed_task_body;
use crate::tasks::sessions::{
    CONTENT_TYPE_JSON, TYPES_KEY_PREFIX, addressed, decode_state, message_spec,
};
use crate::worker_loop::failure::JobError;
use crate::worker_loop::job::Job;

const NO_TURN: &str = "this job is no turn of a session; send its input to a session";

/// A session's JSON values by key, as one turn sees them. The turn's changes commit with its result,
/// so every attempt starts from the same state. Outside a turn, the methods fail.
#[derive(Clone, Copy, Debug)]
pub struct SessionState<'a>(Option<&'a Run>);

impl<'a> SessionState<'a> {
    /// Reads a value, including the turn's own changes. A value of another type is a permanent error.
    pub async fn get<T: DeserializeOwned>(self, key: &str) -> Result<Option<T>, JobError> {
        check_state_key(key).map_err(JobError::invalid)?;
        let data = self.read(StatePart::Value(key.to_owned()), |state| state.get(key)).await?;
        data.map(|data| decode_state(key, &data).map_err(JobError::invalid)).transpose()
    }

    /// Reads at most `count` items from the end of a list, without fetching the rest. A key without a
    /// value has none.
    pub async fn get_last<T: DeserializeOwned>(
        self,
        key: &str,
        count: usize,
    ) -> Result<Vec<T>, JobError> {
        check_state_key(key).map_err(JobError::invalid)?;
        let part = StatePart::Last(key.to_owned(), count);
        let data = self.read(part, |state| state.get_last(key, count)).await?;
        data.map_or(Ok(Vec::new()), |data| decode_state(key, &data).map_err(JobError::invalid))
    }

    /// The keys, in order.
    pub async fn keys(self) -> Result<Vec<String>, JobError> {
        let mut keys = self.read(StatePart::Keys, TurnState::keys).await?;
        keys.retain(|key| !key.starts_with(TYPES_KEY_PREFIX));
        Ok(keys)
    }

    /// Sets a value. A large one becomes a blob. Fails in a step, a spawned task or a thread, because
    /// a replay may skip those. Also fails for a value that JSON would change, such as a NaN.
    pub fn set(self, key: &str, value: &(impl Serialize + ?Sized)) -> Result<(), JobError> {
        let value = encode_stored("the state's value", value).map_err(JobError::invalid)?;
        self.change(key, Some(value))
    }

    /// Adds an item to a list, and writes only that item. A key without a value becomes a list, and
    /// any other value fails the turn. Fails where [`Self::set`] does.
    pub fn append(self, key: &str, item: &(impl Serialize + ?Sized)) -> Result<(), JobError> {
        let item = encode_stored("the list's item", item).map_err(JobError::invalid)?;
        self.modify(key, |state| state.append(key, &item))?.map_err(JobError)
    }

    /// Deletes a key, which need not exist. Fails where [`Self::set`] does.
    pub fn delete(self, key: &str) -> Result<(), JobError> {
        self.change(key, None)
    }

    /// Commits the changes so far, so that the session keeps them even if this turn fails or is
    /// cancelled. Readers see them once the turn has ended.
    ///
    /// A cancel never interrupts a save. A save that exceeds the state's limits ends the attempt.
    /// Fails where [`Self::set`] does.
    pub async fn save(self) -> Result<(), JobError> {
        let run = self.turn()?;
        if let Some(place) = skippable_place(run) {
            return Err(JobError::needs_repair(format!(
                "{place} saves the state, but a replay may skip it; save it afterwards"
            )));
        }

        run.with(quorate_worker::Run::save)?;
        run.join(&[], Need::All).await.map(drop)
    }

    fn turn(self) -> Result<&'a Run, JobError> {
        self.0.filter(|run| run.session.is_some()).ok_or_else(|| JobError::needs_repair(NO_TURN))
    }

    async fn read<T>(
        self,
        part: StatePart,
        read: impl Fn(&mut TurnState) -> Poll<Result<T, Failure>>,
    ) -> Result<T, JobError> {
        let run = self.turn()?;
        if current_step().is_none() && run.activity().is_caller() {
            run.with(|run| run.prepare_read(part))?;
            run.join(&[], Need::All).await?;
        }

        let read =
            run.port.until(|port| port.with_run(|run, _wakers| run.state().map(&read))?).await;
        read.ok_or_else(JobError::attempt_ended)?.map_err(JobError)
    }

    fn change(self, key: &str, value: Option<Bytes>) -> Result<(), JobError> {
        self.modify(key, |state| state.change(key, value))
    }

    fn modify<T>(self, key: &str, modify: impl FnOnce(&mut TurnState) -> T) -> Result<T, JobError> {
        let run = self.turn()?;
        check_state_key(key).map_err(JobError::invalid)?;
        let Some(place) = skippable_place(run) else {
            return run
                .with(|run| run.state().map(modify))?
                .ok_or_else(|| JobError::needs_repair(NO_TURN));
        };

        Err(JobError::needs_repair(format!(
            "{place} changes the state, but a replay may skip it; return the value from there, and \
             set `{key}` afterwards"
        )))
    }
}

/// Describes the caller, if it is code that a replay may skip.
fn skippable_place(run: &Run) -> Option<String> {
    match current_step() {
        Some(step) => Some(format!("the step `{step}`")),
        None if !run.is_own_future() => Some("a spawned task or a thread".to_owned()),
        None => None,
    }
}

/// Methods for sessions.
impl Job {
    /// The name of the session, if the job is a turn.
    pub fn session(&self) -> Option<&str> {
        self.session_id().map(SessionId::name)
    }

    /// The state of the turn's session.
    pub fn state(&self) -> SessionState<'_> {
        SessionState(self.run.as_deref())
    }

    /// Sends a message as JSON to a session of this namespace, exactly once. It is a workflow method
    /// that any task can call, and does not wait for the turn. A later failure does not undo it.
    pub fn send(
        &self,
        name: impl Into<String>,
        capability: &str,
        session: &str,
        message: &(impl Serialize + Sync + ?Sized),
    ) -> impl Future<Output = Result<(), JobError>> {
        self.send_after(name, capability, session, message, Duration::ZERO)
    }

    /// Like [`Self::send`], for a turn that takes its place in the line only after `delay`.
    pub fn send_after(
        &self,
        name: impl Into<String>,
        capability: &str,
        session: &str,
        message: &(impl Serialize + Sync + ?Sized),
        delay: Duration,
    ) -> impl Future<Output = Result<(), JobError>> {
        let unpolled = Unpolled::new(self, name.into());
        async move {
            let name = unpolled.into_name();
            let spec = message_spec(message).map_err(JobError::invalid)?;
            self.send_spec(name, capability, session, spec, delay).await
        }
    }

    /// Like [`Self::send_after`], with all options of a task except an idempotency key.
    pub fn send_spec(
        &self,
        name: impl Into<String>,
        capability: &str,
        session: &str,
        spec: TaskSpec,
        delay: Duration,
    ) -> impl Future<Output = Result<(), JobError>> {
        let unpolled = Unpolled::new(self, name.into());
        async move {
            let name = unpolled.into_name();
            let namespace = self.workflow()?.inherited().namespace;
            let session = SessionId::new(&namespace, capability, session);

            let spec = addressed(spec, &session).map_err(JobError::invalid)?;

            let turn = new_task(spec, |spec| {
                let mut body = delayed_task_body(spec, false, delay);
                body["session"] = session.name().into();
                body
            });
            self.await_entry(name, Ask::Send(turn)).await.map(drop)
        }
    }

    pub(in crate::worker_loop) fn session_id(&self) -> Option<&SessionId> {
        self.run.as_ref()?.session.as_ref()
    }

    /// The message of a turn. Other clients send a string as plain text.
    pub(in crate::worker_loop) fn message<T: DeserializeOwned>(&self) -> Result<T, JobError> {
        self.session_id().ok_or_else(|| JobError(Failure::bad_input(NO_TURN)))?;
        self.parse().or_else(|error| {
            let is_json = self.content_type.starts_with(CONTENT_TYPE_JSON);
            let text = self.text().ok().filter(|_text| !is_json);
            text.and_then(|text| serde_json::from_value(text.into()).ok()).ok_or(error)
        })
    }
}
