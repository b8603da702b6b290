//! The partial copy of the state that a worker node holds, and the changes that update it.
//!
//! A worker has the whole system state. It starts from a snapshot without tasks and keys, and then
//! applies the same system commands as the servers, which retain the [recent](crate::recent) ones.
//! Of a shard it has single tasks, which arrive as whole records. Neither the snapshot nor the
//! commands carry the ciphertext of secrets. A worker that is restricted to some namespaces gets
//! the variables of the other namespaces' deployments without their values, on which no command's
//! outcome depends.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::restriction::Restriction;
use quorate_types::{Digest, EventKind, Faults, Index, TaskId, Time};

use crate::command::{Command, DeploymentCommand, SystemCommand};
use crate::ledger::Ledger;
use crate::limits::Limits;
use crate::outcome::{ApplyError, RestoreError};
use crate::shard::Shard;
use crate::shard::task::{Phase, Task};
use crate::system::deployments::clear_values;

/// Clears the variables of a retained command that deploys outside the restriction's namespaces.
fn redact(entry: Bytes, restriction: &Restriction) -> Bytes {
    let Ok((mut command, time)) = Command::decode(&entry) else { return entry };
    let inner =
        if let Command::As(_actor, inner) = &mut command { &mut **inner } else { &mut command };
    if let Command::System(SystemCommand::Deployment(DeploymentCommand::Deploy(new))) = inner
        && !restriction.allows(&new.id.namespace)
    {
        clear_values(&mut new.spec);
        return command.encode(time);
    }
    entry
}

/// A task as it is sent to a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskRecord(Box<Task>);

/// The server's side.
impl Ledger {
    /// The system commands after an index, or `None` if some of them are no longer retained.
    pub fn system_entries_after(&self, index: Index) -> Option<Vec<(Index, Bytes)>> {
        self.recent.after(index)
    }

    /// Like [`Self::system_entries_after`], for a restricted worker.
    pub fn restricted_entries_after(
        &self,
        index: Index,
        restriction: &Restriction,
    ) -> Option<Vec<(Index, Bytes)>> {
        let entries = self.system_entries_after(index)?.into_iter();
        Some(entries.map(|(at, entry)| (at, redact(entry, restriction))).collect())
    }

    /// Like [`Self::system_snapshot`], for a restricted worker.
    pub fn restricted_snapshot(&self, restriction: &Restriction) -> Bytes {
        let mut redacted = self.clone();
        redacted.system.redact(restriction);
        redacted.system_snapshot()
    }

    /// An index after which the system state has not changed.
    pub fn system_changed_at(&self) -> Index {
        self.recent.changed_at()
    }

    /// The index of the snapshot that this state was restored from, or 0.
    pub const fn restored_at(&self) -> Index {
        self.recent.restored_at()
    }

    /// A snapshot without tasks, keys and the ciphertext of secrets.
    pub fn system_snapshot(&self) -> Bytes {
        let mut system = self.clone();
        system.shard = Shard::new(self.group(), &Faults::none(), Limits::default());
        system.shard.store_clock(self.shard.clock().clone());
        system.system.drop_ciphertexts();
        system.snapshot()
    }

    /// The digest of the system state alone, which does not depend on the index.
    pub fn system_digest(&self) -> Digest {
        self.system.sum().digest()
    }

    /// A task's record, without its routing history.
    pub fn task_record(&self, id: TaskId) -> Option<TaskRecord> {
        let mut task = Task::clone(self.shard.task(id)?);
        task.progress_mut().decisions.clear();
        Some(TaskRecord(Box::new(task)))
    }
}

/// The worker's side.
impl Ledger {
    /// Replaces the system state by a [`Ledger::system_snapshot`], and keeps the tasks. `empty` is
    /// a new ledger of the same group.
    ///
    /// # Errors
    /// The same as [`Ledger::restore`].
    pub fn mirror_snapshot(&mut self, empty: Self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let restored = Self::restore(empty, snapshot)?;
        self.mirror_position(restored.index, restored.time);
        self.system = restored.system;
        self.shard.store_clock(restored.shard.clock().clone());
        Ok(())
    }

    /// Applies one of [`Ledger::system_entries_after`], and returns its events.
    ///
    /// # Errors
    /// The same as [`Ledger::apply`].
    pub fn mirror_entry(
        &mut self,
        index: Index,
        entry: &[u8],
    ) -> Result<Vec<EventKind>, ApplyError> {
        let applied = self.apply(index, entry)?;
        self.recent.skip_to(index);
        Ok(applied.events)
    }

    /// Records that the copy is current up to this index and time.
    pub fn mirror_position(&mut self, index: Index, time: Time) {
        self.index = self.index.max(index);
        self.advance(time);
    }

    /// Stores a task, or drops it if there is no record. Adds an event for the lease that this ends,
    /// whose state is always `Queued`, and one for the lease that it starts.
    pub fn mirror_task(
        &mut self,
        id: TaskId,
        record: Option<TaskRecord>,
        events: &mut Vec<EventKind>,
    ) {
        let task = record.map(|TaskRecord(task)| *task).filter(|task| task.id == id);
        let before = self.shard.task(id).cloned();
        let old = before.as_ref().and_then(|task| Some((task, task.lease()?)));
        let new = task.as_ref().and_then(|task| Some((task, task.lease()?)));
        if old.map(|(_task, lease)| lease.token) != new.map(|(_task, lease)| lease.token) {
            events.extend(old.map(|(task, lease)| {
                let mut queued = Task::clone(task);
                queued.progress_mut().stage = Phase::Queued;
                queued.event(Some(lease), None)
            }));
            events.extend(new.map(|(task, lease)| task.event(Some(lease), None)));
        }
        self.shard.forget_task(id);
        if let Some(task) = task {
            self.shard.restore_task(task);
        }
    }

    /// The ids of all tasks.
    pub fn task_ids(&self) -> impl Iterator<Item = TaskId> {
        self.shard.tasks().records().keys().copied()
    }
}
