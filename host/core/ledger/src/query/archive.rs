//! The size of the archive, its packs, and the commands that need their records.

use bytes::Bytes;
use quorate_types::doctor::Evictions;
use quorate_types::recovery::TaskSelector;
use quorate_types::{Digest, RequestError, TaskId, TaskState};

use crate::command::{Retry, ShardCommand};
use crate::ledger::Ledger;
use crate::outcome::Outcome;
use crate::shard::archive::{has_ended, retry_of_archived};
use crate::shard::packs::{Drafts, Returning};
use crate::shard::select::{select_removed, select_retried};

impl Ledger {
    /// The number of archived tasks that will expire.
    pub const fn archived_tasks(&self) -> u64 {
        self.shard.archive().shares().weight()
    }

    /// The number of archived dead letters, with the tasks that their retry needs.
    pub const fn archived_dead_letters(&self) -> u64 {
        self.shard.archive().kept().weight()
    }

    /// Whether the shard has applied `ShardCommand::KeepDeadLetters`.
    pub const fn keeps_dead_letters(&self) -> bool {
        self.shard.tasks().keeps_dead_letters()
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

    /// The command that retries the selected task or page, optionally from an entry of the journal.
    /// It carries the records that this copy of the state has loaded for it. Also returns the number
    /// of tasks that stay because their pack is lost.
    ///
    /// # Errors
    /// Those of `RetryTasks`.
    pub fn retry_command(
        &self,
        selector: TaskSelector,
        entry: Option<String>,
    ) -> Result<(ShardCommand, u64), RequestError> {
        let shard = &self.shard;
        let mut returning = Returning::new(shard.listing(), shard.journals());
        let mut lost = 0;

        let retry = match selector {
            TaskSelector::Id(id) => {
                returning.add(id);
                match (returning.is_empty(), entry) {
                    (true, None) => return Ok((ShardCommand::RetryTasks(selector), 0)),
                    (true, Some(entry)) => return Ok((ShardCommand::RetryFrom(id, entry), 0)),
                    (false, None) => Retry::Task(id),
                    (false, Some(entry)) => Retry::From(id, entry),
                }
            }
            TaskSelector::Matching { .. } if !self.keeps_dead_letters() => {
                return Ok((ShardCommand::RetryTasks(selector), 0));
            }
            TaskSelector::Matching { state, .. } => {
                let (mut tasks, mut next) = select_retried(shard.listing(), &selector)?;
                if let Some(end) = tasks.iter().position(|id| !returning.add(*id)) {
                    next = Some(tasks[end]);
                    tasks.truncate(end);
                }
                lost = tasks.extract_if(.., |id| shard.archive().is_lost(*id)).count() as u64;
                Retry::Listed { tasks, state: state.unwrap_or(TaskState::DeadLetter), next }
            }
        };
        Ok((ShardCommand::RetryArchived(returning.finish(), retry), lost))
    }

    /// Like [`Self::retry_command`] from a step, which gets this result instead of running again.
    pub fn result_command(&self, id: TaskId, step: String, result: Bytes) -> ShardCommand {
        let mut returning = Returning::new(self.shard.listing(), self.shard.journals());
        returning.add(id);
        ShardCommand::RetryArchived(returning.finish(), Retry::WithResult(id, step, result))
    }

    /// Whether a retry was refused because its task moved to disk after the command was built.
    pub fn is_retry_outdated(error: &RequestError) -> bool {
        *error == retry_of_archived()
    }

    /// Whether a command may have got this error only because the task's record was archived.
    pub fn may_need_record(task: TaskId, error: &RequestError) -> bool {
        TaskState::ALL.into_iter().any(|state| state.is_final() && *error == has_ended(task, state))
    }

    /// The outcome that a command would have in this state, which does not change.
    pub fn dry_run(&self, command: ShardCommand) -> Outcome {
        self.shard.clone().apply(self.position(), command.into(), &mut Vec::new())
    }
}
