//! The methods with which a function uses its session's state, and sends messages to sessions.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::TaskSpec;
use quorate_types::session::{SessionId, check_state_key};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::journal::Content;
use super::run::Run;
use super::step::current_step;
use super::turn_state::{StatePart, TurnState};
use super::waits::Need;
use crate::tasks::sessions::{CONTENT_TYPE_JSON, addressed, decode_state, encode, message_spec};
use crate::worker_loop::failure::{JobError, Permanence};
use crate::worker_loop::job::Job;

/// A session's JSON values by key, as one turn sees them. The turn's changes commit with its result,
/// so every attempt starts from the same state. Outside a turn, the methods fail.
#[derive(Clone, Copy, Debug)]
pub struct SessionState<'a>(Option<&'a Run>);

impl<'a> SessionState<'a> {
    /// Reads a value, including the turn's own changes. A value of another type is a permanent error.
    pub async fn get<T: DeserializeOwned>(self, key: &str) -> Result<Option<T>, JobError> {
        check_state_key(key).map_err(JobError::invalid)?;
        let (run, turn) = self.prepare(StatePart::Value(key.to_owned())).await?;

        let data = turn.get(&run.link.client, key).await?;
        data.map(|data| decode_state(key, &data).map_err(JobError::invalid)).transpose()
    }

    /// Reads at most `count` items from the end of a list, without fetching the rest. A key without a
    /// value has none. Needs feature level 27.
    pub async fn get_last<T: DeserializeOwned>(
        self,
        key: &str,
        count: usize,
    ) -> Result<Vec<T>, JobError> {
        check_state_key(key).map_err(JobError::invalid)?;
        self.turn()?.0.state().scheduler.check_level("get_last")?;
        let (run, turn) = self.prepare(StatePart::Last(key.to_owned(), count)).await?;

        let data = turn.get_last(&run.link.client, key, count).await?;
        data.map_or(Ok(Vec::new()), |data| decode_state(key, &data).map_err(JobError::invalid))
    }

    /// The keys, in order.
    pub async fn keys(self) -> Result<Vec<String>, JobError> {
        let (run, turn) = self.prepare(StatePart::Keys).await?;
        turn.keys(&run.link.client).await
    }

    /// Sets a value. A large one becomes a blob. Fails in a step, a spawned task or a thread, because
    /// a replay may skip those.
    pub fn set(self, key: &str, value: &(impl Serialize + ?Sized)) -> Result<(), JobError> {
        self.change(key, Some(encode("the state's value", value).map_err(JobError::invalid)?))
    }

    /// Adds an item to a list, and writes only that item. A key without a value becomes a list, and
    /// any other value fails the turn. Fails where [`Self::set`] does. Needs feature level 27.
    pub fn append(self, key: &str, item: &(impl Serialize + ?Sized)) -> Result<(), JobError> {
        let item = encode("the list's item", item).map_err(JobError::invalid)?;
        self.turn()?.0.state().scheduler.check_level("append")?;
        self.changeable(key)?.append(key, &item)
    }

    /// Deletes a key, which need not exist. Fails where [`Self::set`] does.
    pub fn delete(self, key: &str) -> Result<(), JobError> {
        self.change(key, None)
    }

    /// Commits the changes so far, so that the session keeps them even if this turn fails or is
    /// cancelled. Readers see them once the turn has ended. Needs feature level 27.
    ///
    /// A cancel never interrupts a save. A save that exceeds the state's limits ends the attempt.
    /// Fails where [`Self::set`] does.
    pub async fn save(self) -> Result<(), JobError> {
        let (run, turn) = self.turn()?;
        if let Some(place) = skippable_place(run) {
            return Err(JobError::needs_repair(format!(
                "{place} saves the state, but a replay may skip it; save it afterwards"
            )));
        }

        run.state().scheduler.save(turn)?;
        run.join(&[], Need::All).await.map(drop)
    }

    fn turn(self) -> Result<(&'a Run, &'a TurnState), JobError> {
        let reason = "this job is no turn of a session; send its input to a session";
        let turn = self.0.and_then(|run| run.turn.as_ref());
        self.0.zip(turn).ok_or_else(|| JobError::needs_repair(reason))
    }

    /// Outside a step, a read goes through the scheduler even if its value is at hand. So the branches
    /// go on in the same order whether or not an attempt has to fetch it.
    async fn prepare(self, part: StatePart) -> Result<(&'a Run, &'a TurnState), JobError> {
        let (run, turn) = self.turn()?;
        if current_step().is_none() && run.activity.is_caller() {
            if !turn.has(&part) {
                run.state().scheduler.unread.insert(part);
            }
            run.join(&[], Need::All).await?;
        }
        Ok((run, turn))
    }

    fn change(self, key: &str, value: Option<Bytes>) -> Result<(), JobError> {
        self.changeable(key).map(|turn| turn.change(key, value))
    }

    fn changeable(self, key: &str) -> Result<&'a TurnState, JobError> {
        let (run, turn) = self.turn()?;
        check_state_key(key).map_err(JobError::invalid)?;

        let Some(place) = skippable_place(run) else { return Ok(turn) };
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

/// Methods for sessions, which need feature level 26.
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
    pub async fn send(
        &self,
        name: impl Into<String>,
        capability: &str,
        session: &str,
        message: &(impl Serialize + Sync + ?Sized),
    ) -> Result<(), JobError> {
        self.send_after(name, capability, session, message, Duration::ZERO).await
    }

    /// Like [`Self::send`], for a turn that takes its place in the line only after `delay`.
    pub async fn send_after(
        &self,
        name: impl Into<String>,
        capability: &str,
        session: &str,
        message: &(impl Serialize + Sync + ?Sized),
        delay: Duration,
    ) -> Result<(), JobError> {
        let spec = message_spec(message).map_err(JobError::invalid)?;
        self.send_spec(name, capability, session, spec, delay).await
    }

    /// Like [`Self::send_after`], with all options of a task except an idempotency key.
    pub async fn send_spec(
        &self,
        name: impl Into<String>,
        capability: &str,
        session: &str,
        spec: TaskSpec,
        delay: Duration,
    ) -> Result<(), JobError> {
        let session = SessionId::new(&self.workflow()?.inherited().namespace, capability, session);
        let spec = Box::new(addressed(spec, &session).map_err(JobError::invalid)?);
        self.await_entry(name.into(), Content::Send { spec, session, delay }).await.map(drop)
    }

    pub(in crate::worker_loop) fn session_id(&self) -> Option<&SessionId> {
        Some(&self.run.as_ref()?.turn.as_ref()?.session)
    }

    /// The message of a turn. Other clients send a string as plain text.
    pub(in crate::worker_loop) fn message<T: DeserializeOwned>(&self) -> Result<T, JobError> {
        self.state().turn().map_err(|error| error.with_permanence(Permanence::BadInput))?;
        self.parse().or_else(|error| {
            let is_json = self.content_type.starts_with(CONTENT_TYPE_JSON);
            let text = self.text().ok().filter(|_text| !is_json);
            text.and_then(|text| serde_json::from_value(text.into()).ok()).ok_or(error)
        })
    }
}
