//! The state of a turn's session.

use std::task::Poll;

use quorate_types::session::{STATE_BYTES_MAX, STATE_KEYS_MAX, check_state_key};
use quorate_worker::{Failure, Run, TurnState};

use super::Attempt;
use crate::agent::store::arguments::fault;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::memory::buffer::BufferError;

/// Enough to delete a full state and to write another. Further keys are refused.
const CHANGES_MAX: usize = 2 * STATE_KEYS_MAX as usize;

fn state_of(run: &mut Run) -> &mut TurnState {
    let Some(state) = run.state() else { unreachable!("a turn has a state") };
    state
}

impl Attempt {
    pub(in crate::agent) async fn state_value(&self, key: &str) -> Result<Option<Vec<u8>>, Fault> {
        self.check_is_turn()?;
        check_state_key(key).map_err(fault)?;

        Ok(self.read_state(|state| state.get(key)).await?.map(Vec::from))
    }

    pub(in crate::agent) async fn state_keys(&self) -> Result<Vec<String>, Fault> {
        self.check_is_turn()?;
        self.read_state(TurnState::keys).await
    }

    pub(in crate::agent) async fn change_state(
        &self,
        key: String,
        value: Option<Vec<u8>>,
    ) -> Result<(), Fault> {
        self.check_is_turn()?;
        self.check_outside_steps("a change of the state")?;
        check_state_key(&key).map_err(fault)?;
        self.reserve_change(&key, value.as_ref().map_or(0, Vec::len))?;

        let link = self.link().await?;
        self.or_end(link.act(|run| state_of(run).change(&key, value.map(Into::into)))).await
    }

    /// If the state cannot be read, the attempt ends, so that the guest cannot take an outage for a
    /// failure of its turn.
    async fn read_state<T>(
        &self,
        mut read: impl FnMut(&mut TurnState) -> Poll<Result<T, Failure>>,
    ) -> Result<T, Fault> {
        let is_ready = |run: &mut Run| match read(state_of(run)) {
            Poll::Ready(read) => Some(read),
            Poll::Pending => None,
        };

        let read = self.link().await?.wait(is_ready).await;
        match self.or_end(read).await? {
            Ok(value) => Ok(value),
            Err(failure) => self.stop(failure).await,
        }
    }

    fn reserve_change(&self, key: &str, bytes: usize) -> Result<(), Fault> {
        let changes = &mut self.guest().changes;
        if changes.len() >= CHANGES_MAX && !changes.contains_key(key) {
            return Err(Fault::Invalid(format!("a turn changes at most {CHANGES_MAX} keys")));
        }

        let limit = usize::try_from(STATE_BYTES_MAX).unwrap_or(usize::MAX);
        let mut memory = self.buffers.create(0);
        let reserved =
            if bytes > limit { Err(BufferError::TooLarge(limit)) } else { memory.reserve(bytes) };
        reserved.map_err(|error| match error {
            BufferError::NodeFull => Fault::Unavailable(1_000),
            BufferError::TooLarge(_) | BufferError::InstanceFull => {
                Fault::Invalid(format!("cannot keep the value of `{key}`: {error}"))
            }
        })?;

        changes.insert(key.to_owned(), memory);
        Ok(())
    }

    fn check_is_turn(&self) -> Result<(), Fault> {
        let reason = "only a turn has state; use `quorate session send`, or `plugin run --session`";
        self.turn.as_ref().map(drop).ok_or_else(|| Fault::Invalid(reason.to_owned()))
    }

    pub(super) fn check_outside_steps(&self, what: &str) -> Result<(), Fault> {
        let Some(step) = self.running_step() else { return Ok(()) };
        Err(Fault::Invalid(format!(
            "a replay would skip {what} in the step `{step}`; move it after `end-step`"
        )))
    }
}
