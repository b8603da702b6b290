//! Proposes writes to journals, and remembers a step's result for which there was no space.
//!
//! Such a result waits in its agent's slot, which leaves no trace in the ledger. An agent that drains
//! cannot wait, so its writes may exceed the limits.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_ledger::{Outcome, ShardCommand, large_values_refusal};
use quorate_types::doctor::ReachedLimit;
use quorate_types::feature_level::{
    FEATURE_LEVEL_ANCESTORS, FEATURE_LEVEL_PAUSES, FEATURE_LEVEL_REPLAY,
};
use quorate_types::workflow::{EntryKind, JournalWrite};
use quorate_types::{AgentId, Incarnation, RequestError, TaskId, Time};

use super::sessions::check_sends;
use crate::context::{Ctx, needs_upgrade};

/// Agents repeat a refused write well within this time.
const REFUSAL_TTL: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Refusal {
    task: TaskId,
    at: Time,
    reason: String,
}

#[derive(Debug, Default)]
pub(crate) struct JournalWrites {
    paused_workers: BTreeSet<(AgentId, Incarnation)>,
    last_refusal: Option<Refusal>,
}

impl JournalWrites {
    pub(crate) fn on_worker_paused(&mut self, worker: (AgentId, Incarnation)) {
        self.paused_workers.insert(worker);
    }

    pub(crate) fn on_worker_resumed(&mut self, worker: (AgentId, Incarnation)) {
        self.paused_workers.remove(&worker);
    }

    pub(super) fn command(
        &self,
        cx: &Ctx<'_>,
        write: JournalWrite,
    ) -> Result<ShardCommand, RequestError> {
        // The node that admitted the write may know of a new level before this one does.
        if !cx.supports(FEATURE_LEVEL_PAUSES) && write.level() == FEATURE_LEVEL_PAUSES {
            return Err(needs_upgrade("a save or this note in a journal"));
        }
        if !cx.supports(FEATURE_LEVEL_REPLAY) {
            if write.level() == FEATURE_LEVEL_REPLAY {
                return Err(needs_upgrade("an event, a send or a note in a journal"));
            }
            return Ok(ShardCommand::WriteJournal(write));
        }

        check_sends(cx, &write)?;
        Ok(if !cx.supports(FEATURE_LEVEL_ANCESTORS) {
            ShardCommand::WriteWithNotes(write)
        } else if self.is_holder_leaving(cx, write.task) {
            ShardCommand::WriteWhileLeaving(write)
        } else {
            ShardCommand::WriteWithAncestors(write)
        })
    }

    fn is_holder_leaving(&self, cx: &Ctx<'_>, task: TaskId) -> bool {
        let holder = cx.view.lease(task).and_then(|lease| cx.view.agent(lease.agent));
        let Some(holder) = holder else { return false };

        cx.view.system().is_draining(holder)
            || cx.view.system().is_stopping_replica(holder)
            || self.paused_workers.contains(&(holder.id, holder.incarnation))
    }

    pub(super) fn on_outcome(&mut self, now: Time, write: &JournalWrite, outcome: &Outcome) {
        self.last_refusal.take_if(|refusal| refusal.task == write.task);

        if let Outcome::Rejected(error @ RequestError::Full { .. }) = outcome
            && *error != large_values_refusal()
            && write.entries.iter().any(|new| new.content.kind() == EntryKind::Step)
        {
            self.last_refusal =
                Some(Refusal { task: write.task, at: now, reason: error.to_string() });
        }
    }

    /// A task that still waits in its slot, if this node has refused its write.
    pub(crate) fn reached_limit(&self, cx: &Ctx<'_>) -> Option<ReachedLimit> {
        let Refusal { task, at, reason } = self.last_refusal.as_ref()?;
        let is_waiting = cx.now.mono < *at + REFUSAL_TTL && cx.view.lease(*task).is_some();

        is_waiting.then(|| ReachedLimit {
            subject: format!("a step of task {task}"),
            reason: reason.clone(),
            task: Some(*task),
        })
    }
}
