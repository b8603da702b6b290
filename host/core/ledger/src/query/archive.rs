//! The size of the archive, its packs, and the commands that need their records.

use quorate_types::doctor::Evictions;
use quorate_types::recovery::TaskSelector;
use quorate_types::{Digest, RequestError, TaskId};

use crate::command::ShardCommand;
use crate::ledger::Ledger;
use crate::outcome::Outcome;
use crate::shard::archive::refusal_of_archived;
use crate::shard::packs::Drafts;
use crate::shard::select::select_removed;

impl Ledger {
    /// The number of archived tasks.
    pub const fn archived_tasks(&self) -> u64 {
        self.shard.archive().shares().weight()
    }

    /// The ids of the archived tasks, pack by pack.
    pub fn archived_ids(&self) -> impl Iterator<Item = TaskId> {
        self.shard.archive().packs().values().flat_map(|pack| pack.tasks()).map(|(_queue, id)| id)
    }

    /// The blobs that have archived records, or parts of sessions.
    pub fn packs(&self) -> impl Iterator<Item = Digest> {
        self.shard.archive().packs().values().map(|pack| pack.digest).chain(self.session_packs())
    }

    /// An estimate of the memory that archiving could free at most, bytes.
    pub const fn completed_memory(&self) -> u64 {
        self.shard.completed_memory()
    }

    /// Writes packs of the tasks that completed first, so that three quarters of `memory_max` remain.
    /// Tasks that would make a tiny pack wait for more of their namespace.
    pub fn draft_packs(&self, memory_max: u64) -> Drafts {
        self.shard.draft_packs(memory_max)
    }

    /// The tasks that limits have removed early, with the civil time of the latest eviction.
    pub fn evictions(&self) -> Option<Evictions> {
        let evictions = self.shard.tasks().evictions()?.clone();
        Some(Evictions { last: self.display_time(evictions.last), ..evictions })
    }

    /// Evaluates one page of a removal, and returns the command that removes exactly those tasks.
    /// Also returns the number of tasks that stay because their pack is lost.
    ///
    /// # Errors
    /// Those of `RemoveTasks`.
    pub fn listed_removal(
        &self,
        selector: &TaskSelector,
    ) -> Result<(ShardCommand, u64), RequestError> {
        let (mut tasks, next) = select_removed(self.shard.listing(), selector)?;
        let lost = tasks.extract_if(.., |id| self.shard.archive().is_lost(*id)).count();

        let state = if let TaskSelector::Matching { state, .. } = selector { *state } else { None };
        let command = ShardCommand::RemoveListed { tasks, state, next };
        Ok((command, u64::try_from(lost).unwrap_or(u64::MAX)))
    }

    /// Whether a command may have got this error only because the task's record was archived.
    pub fn may_need_record(task: TaskId, error: &RequestError) -> bool {
        *error == refusal_of_archived(task)
    }

    /// The outcome that a command would have in this state, which does not change.
    pub fn dry_run(&self, command: ShardCommand) -> Outcome {
        self.shard.clone().apply(self.position(), command.into(), &mut Vec::new())
    }
}
