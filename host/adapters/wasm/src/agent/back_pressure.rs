//! Waits for space in a queue, under a cap or on a disk.
//!
//! A workflow waits without its slot, because the tasks that would make space may need it. Only the
//! result of a step waits in the slot, since another attempt would run the step again.

use std::sync::Arc;

use bytes::Bytes;
use quorate_types::workflow::{JournalWrite, JournalWritten};
use quorate_types::{Digest, RequestError};

use super::env::is_outage;
use super::state::AgentState;
use super::workflow::JournalEnv;

/// The pause before a refused request is repeated in the slot, milliseconds.
const PAUSE_MS: u64 = 200;
/// The refusals that a first attempt waits out. If later attempts waited too, they could take turns
/// at filling every slot.
const REFUSALS_IN_SLOT: u64 = 5;
/// The least delay of a deferred task doubles with its attempts, up to 3.2 s.
const DOUBLINGS_MAX: u32 = 4;

impl AgentState {
    /// Commits a write once there is space. Never returns if it defers the task.
    pub(super) async fn write_when_space(
        &mut self,
        journals: &dyn JournalEnv,
        write: JournalWrite,
    ) -> Result<JournalWritten, RequestError> {
        let mut refusals = 0;
        loop {
            match journals.write(write.clone()).await {
                Err(error @ (RequestError::Busy { .. } | RequestError::Full { .. })) => {
                    refusals += 1;
                    self.wait_for_space(&error, refusals).await;
                }
                written => return written,
            }
        }
    }

    /// Stores a task's value once there is space. Never returns if it defers the task.
    pub(super) async fn store_when_space(&mut self, value: Bytes) -> Result<Digest, RequestError> {
        let mut refusals = 0;
        loop {
            match self.env.write_blob(value.clone()).await {
                Err(error) if is_outage(&error) && self.workflow.is_some() => {
                    refusals += 1;
                    self.wait_for_space(&error, refusals).await;
                }
                stored => return stored,
            }
        }
    }

    async fn wait_for_space(&mut self, refusal: &RequestError, refusals: u64) {
        if let Some(run) = &self.workflow
            && run.can_replay()
            && (run.attempt > 1 || refusals > REFUSALS_IN_SLOT)
        {
            // The token differs between attempts, which spreads the tasks that wait together.
            let least_ms = PAUSE_MS << run.attempt.min(DOUBLINGS_MAX);
            let delay_ms = least_ms + least_ms * (run.token.0 % 16) / 16;
            self.defer(delay_ms, refusal.to_string()).await;
        }

        if refusals == 2 * REFUSALS_IN_SLOT
            && let Some(run) = &self.workflow
        {
            tracing::warn!(task = %run.task, %refusal, "the task keeps its slot until there is space");
        }
        self.env.sleep(PAUSE_MS).await;
    }

    /// Gives the task back without a failure. Returns only if the work cannot be deferred.
    pub(super) async fn defer(&mut self, delay_ms: u64, reason: String) {
        let env = Arc::clone(&self.env);
        let Some((run, journals)) = self.workflow.as_ref().zip(env.journals()) else { return };

        let deferral = run.deferral(delay_ms, reason);
        if journals.defer(deferral).await.is_ok() {
            // The node drops this work once it sees that the lease has ended.
            self.console.lock().flush();
            std::future::pending::<()>().await;
        }
    }
}
