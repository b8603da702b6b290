//! Stores and settles entries, and wakes the task whose wait that meets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::run::CHILD_PERMANENT;
use quorate_types::workflow::{self, EntryKind, JournalEntry};
use quorate_types::{Payload, TaskId, TaskSpec, TaskState, Time};

use super::records::{Entry, Record, Wait};
use super::table::Journals;
use crate::limits::clip;
use crate::shard::blobs::{Blobs, JournalBlobs};
use crate::shard::context::Ctx;
use crate::shard::task::{Phase, Task};
use crate::shard::tasks::Tasks;

impl Journals {
    /// Stores a new or changed entry under its journal's next `seq`.
    pub(super) fn append_entry(&mut self, mut entry: Entry, blobs: &mut JournalBlobs<'_>) {
        entry.content.seq = self.update(entry.owner, |workflow| {
            workflow.seq += 1;
            workflow.seq
        });
        self.store_entry(Arc::new(entry), blobs);
    }

    pub(super) fn store_entry(&mut self, entry: Arc<Entry>, blobs: &mut JournalBlobs<'_>) {
        self.drop_entry(entry.owner, &entry.content.name, blobs);
        entry.content.value.iter().for_each(|value| blobs.count(entry.owner, value, true));
        self.insert_entry(entry);
    }

    pub(super) fn drop_entry(&mut self, task: TaskId, name: &str, blobs: &mut JournalBlobs<'_>) {
        if let Some(entry) = self.remove_entry(task, name) {
            entry.content.value.iter().for_each(|value| blobs.count(task, value, false));
        }
    }

    pub(in crate::shard) fn restore(&mut self, record: Record, tasks: &Tasks, blobs: &mut Blobs) {
        match record {
            Record::Workflow(mut workflow) => {
                let ended = tasks.get(workflow.task).filter(|_task| workflow.finished.is_some());
                let derived = Arc::make_mut(&mut workflow);
                derived.namespace = ended.map(|task| task.spec.namespace.as_str().into());
                derived.is_completed = ended.is_some_and(|task| task.result().is_some());
                derived.is_kept = ended.is_some_and(|task| task.is_kept());
                self.insert_workflow(workflow);
            }
            Record::Entry(entry) => self.store_entry(entry, &mut JournalBlobs { blobs, tasks }),
            Record::Wait(wait) => self.insert_wait(wait),
        }
    }

    /// Stores an entry that has got its outcome, and counts it towards its task's wait.
    pub(super) fn settle(&mut self, cx: &mut Ctx<'_>, mut entry: Entry) {
        let owner = entry.owner;
        let name = &entry.content.name;
        let is_awaited = self.wait(owner).is_some_and(|wait| wait.on.contains(name));
        let is_dependency = entry.content.kind == EntryKind::Dependency;
        let failure = entry.content.error.as_ref().filter(|_error| is_dependency);
        let failure = failure.map(|error| clip(format!("its dependency `{name}` failed: {error}")));
        let is_lost = entry.content.kind == EntryKind::Child && cx.faults.injected().wake_lost;

        entry.content.settled = Some(cx.at.now);
        self.append_entry(entry, &mut cx.store.journal_blobs());

        if let Some(reason) = failure {
            cx.end_if_open(owner, Phase::DeadLetter { at: cx.at.now }, &reason);
        } else if is_awaited && !is_lost {
            let missing = self.update(owner, |workflow| {
                workflow.missing = workflow.missing.saturating_sub(1);
                workflow.missing
            });
            if missing == 0 {
                self.wake(cx, owner, "its wait is over");
            }
        }
    }

    /// Settles the entries that refer to a finished task. They get a copy of its result, because its
    /// record may be purged before theirs.
    pub(super) fn settle_watchers(&mut self, cx: &mut Ctx<'_>, task: &Task) {
        while let Some(mut entry) = self.first_watcher(task.id).cloned() {
            entry.content.value = task.result().cloned();
            if task.run().is_permanent && entry.content.kind == EntryKind::Child {
                entry.content.value = Some(Payload::Inline(CHILD_PERMANENT.into()));
            }
            entry.content.error = match task.state() {
                TaskState::Cancelled => Some("it was cancelled".to_owned()),
                TaskState::DeadLetter => Some(task.progress().error.clone().unwrap_or_default()),
                TaskState::Completed
                | TaskState::Queued
                | TaskState::Leased
                | TaskState::Retrying => None,
            };
            self.settle(cx, entry);
        }
    }

    /// Settles one due sleep or timeout, or ends one grace period. Returns whether there was any.
    pub(in crate::shard) fn fire_timer(&mut self, cx: &mut Ctx<'_>) -> bool {
        let now = cx.at.now;
        let due_by =
            if cx.faults.injected().timer_early { now + Duration::from_secs(1) } else { now };

        if let Some(mut entry) = self.due_timer(due_by).cloned() {
            entry.content.timed_out = entry.content.kind == EntryKind::Signal;
            self.settle(cx, entry);
        } else if let Some(id) = self.ended_grace(now) {
            self.end_grace(cx, id);
        } else {
            return false;
        }
        true
    }

    /// Records a wait, unless it is already met. Returns whether it did.
    pub(super) fn suspend(
        &mut self,
        id: TaskId,
        workflow::Wait { on, need }: workflow::Wait,
        since: Option<Time>,
    ) -> bool {
        let count = |names: &BTreeSet<String>| u32::try_from(names.len()).unwrap_or(u32::MAX);
        let mut on: BTreeSet<String> = on.into_iter().collect();
        let all = count(&on);
        on.retain(|name| self.entry(id, name).is_some_and(Entry::is_pending));
        let missing = need.unwrap_or(all).saturating_sub(all - count(&on));
        if missing > 0 {
            self.start_wait(id, on, missing, since);
        }
        missing > 0
    }

    /// Records the wait of a task that is suspended, or is about to be.
    pub(super) fn start_wait(
        &mut self,
        task: TaskId,
        on: BTreeSet<String>,
        missing: u32,
        since: Option<Time>,
    ) {
        self.update(task, |workflow| workflow.missing = missing);
        self.insert_wait(Arc::new(Wait { task, on, since }));
    }

    /// Queues a task if it is suspended.
    pub(in crate::shard) fn wake(&mut self, cx: &mut Ctx<'_>, id: TaskId, reason: &str) {
        let Some(task) = cx.task(id).filter(|task| task.is_suspended()) else { return };
        let mut task = Task::clone(task);
        self.remove_wait(id);
        // A turn that has waited in its line may have no journal.
        if self.get(id).is_some() {
            self.update(id, |workflow| workflow.missing = 0);
        }

        if let Some(input) = self.piped_input(&task) {
            task.respecify(TaskSpec { input, ..task.spec.expand() }, cx.specs);
        }
        task.progress_mut().stage = Phase::Queued;
        task.recovery_mut().retried = Some(cx.at.now);

        cx.events.push(task.event(None, Some(reason.to_owned())));
        cx.store.replace(task);
    }

    /// The result of a task's only dependency, if the task has no input and has not run yet.
    fn piped_input(&self, task: &Task) -> Option<Payload> {
        if task.progress().attempts > 0 || task.spec.input != Payload::default() {
            return None;
        }
        let mut dependencies = self.dependencies(task.id);
        let only = dependencies.next().filter(|_first| dependencies.next().is_none())?;
        only.value.clone()
    }

    pub(super) fn dependencies(&self, task: TaskId) -> impl Iterator<Item = &JournalEntry> {
        let entries = self.entries(task, 0).map(|entry| &entry.content);
        entries.filter(|entry| entry.kind == EntryKind::Dependency)
    }
}
