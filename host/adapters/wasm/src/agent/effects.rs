//! The uncommitted state and events of one attempt. They are shared, because events are published
//! while the guest runs, and because a program's store is gone before its result is known.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::cbor;
use quorate_types::service::Publication;
use quorate_types::session::Effects;
use quorate_types::workflow::WRITE_BYTES_MAX;
use tokio::sync::Notify;

use super::env::AgentEnv;
use super::events::Events;
use super::session_state::Changes;
use super::work::{AgentFault, Turn};

/// The time for which events are gathered into one publication, milliseconds.
const BATCH_MS: u64 = 5;
/// The interval at which a quiet attempt checks that the leader has its events, milliseconds.
const CHECK_MS: u64 = 1_000;
/// The pause before events go again to a leader that is new or full, milliseconds.
const REPEAT_PAUSE_MS: u64 = 250;

#[derive(Default)]
pub(super) struct PendingEffects {
    pub(super) turn: Option<Turn>,
    pub(super) changes: Mutex<Changes>,
    pub(super) events: Mutex<Events>,
    /// Wakes [`Self::publish`] after an event or a drop.
    pub(super) emitted: Notify,
}

impl PendingEffects {
    /// Publishes events until the future is dropped. `empty` names the lease.
    pub(super) async fn publish(self: Arc<Self>, env: Arc<dyn AgentEnv>, empty: Publication) {
        let Some(journals) = env.journals() else { return };
        let mut unsent = 1;
        loop {
            if !self.events.lock().has_live_from(unsent) {
                tokio::select! {
                    () = self.emitted.notified() => {}
                    () = env.sleep(CHECK_MS) => {}
                }
            }
            env.sleep(BATCH_MS).await;
            if !self.events.lock().has_live_from(1) {
                continue;
            }

            let mut publication = empty.clone();
            let expected = self.events.lock().fill(&mut publication, unsent);
            // A refusal only delays the events until they are stored.
            if let Ok(published) = journals.publish(publication).await {
                unsent = expected.min(published.next);
            }
            if unsent < expected {
                env.sleep(REPEAT_PAUSE_MS).await;
            }
        }
    }

    /// Returns the effects of an attempt that has succeeded, if it has any.
    pub(super) async fn finish(
        &self,
        env: &dyn AgentEnv,
    ) -> Result<Option<Box<Effects>>, AgentFault> {
        let events = self.events.lock().outside().to_vec();
        let changes = std::mem::take(&mut *self.changes.lock());
        if events.is_empty() && changes.is_empty() {
            return Ok(None);
        }

        let space = WRITE_BYTES_MAX.saturating_sub(cbor::length(&events));
        let state = Box::pin(changes.store(env, space)).await;
        let state = state
            .map_err(|error| AgentFault::Failed(format!("cannot store the state: {error}")))?;

        let effects = Effects { state, events, ..Effects::default() };
        effects.check().map_err(|error| AgentFault::BadAnswer(error.to_string()))?;
        Ok(Some(Box::new(effects)))
    }
}
