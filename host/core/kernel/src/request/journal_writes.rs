//! Proposes writes to journals, and remembers a step's result for which there was no space.
//!
//! Such a result waits in its agent's slot, which leaves no trace in the ledger. An agent that drains
//! cannot wait, so its writes may exceed the limits.
//!
//! Journals shrink only when their tasks end. If every slot waited for their memory, none would. So
//! one run of each shard is *exempt* from that limit, until it ends or waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::{Outcome, ShardCommand, large_values_refusal};
use quorate_types::doctor::ReachedLimit;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::workflow::{EntryKind, JournalWrite};
use quorate_types::{AgentId, Incarnation, RequestError, TaskId, Time};

use super::sessions::check_sends;
use crate::context::Ctx;

/// Agents repeat a refused write well within this time.
const REFUSAL_TTL: Duration = Duration::from_secs(15);
/// An exempt run that writes nothing for this long gives way, since its step may never end.
const EXEMPTION_TTL: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Exemption {
    task: TaskId,
    until: Time,
}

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
    /// By shard.
    exemptions: BTreeMap<u16, Exemption>,
}

impl JournalWrites {
    pub(crate) fn on_worker_paused(&mut self, worker: (AgentId, Incarnation)) {
        self.paused_workers.insert(worker);
    }

    pub(crate) fn on_worker_resumed(&mut self, worker: (AgentId, Incarnation)) {
        self.paused_workers.remove(&worker);
    }

    pub(super) fn command(
        &mut self,
        cx: &Ctx<'_>,
        write: JournalWrite,
    ) -> Result<ShardCommand, RequestError> {
        check_sends(cx, &write)?;
        Ok(if self.is_holder_leaving(cx, write.task) {
            ShardCommand::WriteWhileLeaving(write)
        } else if self.claim_exemption(cx, &write) {
            ShardCommand::WriteBeyondLimit(write)
        } else {
            ShardCommand::WriteJournal(write)
        })
    }

    /// Exempts the writer if memory is short, unless another running task is exempt.
    fn claim_exemption(&mut self, cx: &Ctx<'_>, write: &JournalWrite) -> bool {
        let task = write.task;
        let is_short = cx.view.shard_of(task).is_some_and(|shard| shard.lacks_journal_memory());
        if !is_short || !cx.supports(FEATURE_LEVEL_SAFE_RUNS) {
            return false;
        }

        let now = cx.now.mono;
        let is_taken = self.exemptions.get(&task.shard()).is_some_and(|other| {
            other.task != task && now < other.until && cx.view.lease(other.task).is_some()
        });
        if !is_taken {
            self.exemptions.insert(task.shard(), Exemption { task, until: now + EXEMPTION_TTL });
        }
        !is_taken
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
