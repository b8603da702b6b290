//! Stores and settles entries, and wakes the task whose wait that meets.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_types::workflow::{EntryKind, JournalEntry};
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};

use super::table::{Entry, Record, Wait};
use crate::clock::ApplyAt;
use crate::limits::clip;
use crate::outcome::Events;
use crate::shard::Shard;
use crate::shard::submit::body_digest;
use crate::shard::task::{Phase, Task};

impl Shard {
    /// Stores a new or changed entry under its journal's next `seq`.
    pub(super) fn append_entry(&mut self, mut entry: Entry) {
        entry.content.seq = self.workflows.update(entry.owner, |workflow| {
            workflow.seq += 1;
            workflow.seq
        });
        self.store_entry(Arc::new(entry));
    }

    pub(super) fn store_entry(&mut self, entry: Arc<Entry>) {
        self.remove_entry(entry.owner, &entry.content.name);
        entry.content.value.iter().for_each(|value| self.indexes.add_ref(value));
        self.workflows.insert_entry(entry);
    }

    pub(super) fn remove_entry(&mut self, task: TaskId, name: &str) {
        if let Some(entry) = self.workflows.remove_entry(task, name) {
            entry.content.value.iter().for_each(|value| self.indexes.drop_ref(value));
        }
    }

    pub(crate) fn restore_workflow_record(&mut self, record: Record) {
        match record {
            Record::Workflow(mut workflow) => {
                let ended = self.task(workflow.task).filter(|_task| workflow.finished.is_some());
                Arc::make_mut(&mut workflow).namespace =
                    ended.map(|task| task.spec.namespace.as_str().into());
                self.workflows.insert_workflow(workflow);
            }
            Record::Entry(entry) => self.store_entry(entry),
            Record::Wait(wait) => self.workflows.insert_wait(wait),
        }
    }

    /// Stores an entry that has got its outcome, and counts it towards its task's wait.
    pub(super) fn settle(&mut self, at: ApplyAt, mut entry: Entry, events: &mut Events) {
        let (owner, name) = (entry.owner, &entry.content.name);
        let is_awaited = self.workflows.wait(owner).is_some_and(|wait| wait.on.contains(name));
        let is_dependency = entry.content.kind == EntryKind::Dependency;
        let failure = entry.content.error.as_ref().filter(|_error| is_dependency);
        let failure = failure.map(|error| clip(format!("its dependency `{name}` failed: {error}")));
        let is_lost = entry.content.kind == EntryKind::Child && self.faults.injected().wake_lost;
        entry.content.settled = Some(at.now);
        self.append_entry(entry);
        if let Some(reason) = failure {
            self.end_if_open(at, owner, Phase::DeadLetter { at: at.now }, &reason, events);
        } else if is_awaited && !is_lost {
            let missing = self.workflows.update(owner, |workflow| {
                workflow.missing = workflow.missing.saturating_sub(1);
                workflow.missing
            });
            if missing == 0 {
                self.wake(at, owner, "its wait is over", events);
            }
        }
    }

    /// Settles the entries that refer to a finished task. They get a copy of its result, because its
    /// record may be purged before theirs.
    pub(super) fn settle_watchers(&mut self, at: ApplyAt, task: &Task, events: &mut Events) {
        while let Some(mut entry) = self.workflows.first_watcher(task.id).cloned() {
            entry.content.value = task.result().cloned();
            entry.content.error = match task.state() {
                TaskState::Cancelled => Some("it was cancelled".to_owned()),
                TaskState::DeadLetter => Some(task.progress().error.clone().unwrap_or_default()),
                TaskState::Completed
                | TaskState::Queued
                | TaskState::Leased
                | TaskState::Retrying => None,
            };
            self.settle(at, entry, events);
        }
    }

    /// Settles one due sleep or timeout, or ends one grace period. Returns whether there was any.
    pub(in crate::shard) fn fire_timer(&mut self, at: ApplyAt, events: &mut Events) -> bool {
        let is_early = self.faults.injected().timer_early;
        let now = if is_early { at.now + std::time::Duration::from_secs(1) } else { at.now };
        if let Some(mut entry) = self.workflows.due_timer(now).cloned() {
            entry.content.timed_out = entry.content.kind == EntryKind::Signal;
            self.settle(at, entry, events);
        } else if let Some(id) = self.workflows.ended_grace(at.now) {
            let reason = "cancelled at the end of its grace period";
            self.end_if_open(at, id, Phase::Cancelled { at: at.now }, reason, events);
            self.on_finished(at, id, events);
        } else {
            return false;
        }
        true
    }

    /// Records the wait of a task that is suspended, or is about to be.
    pub(super) fn start_wait(&mut self, task: TaskId, on: BTreeSet<String>, missing: u32) {
        self.workflows.update(task, |workflow| workflow.missing = missing);
        self.workflows.insert_wait(Arc::new(Wait { task, on }));
    }

    /// Queues a task if it is suspended.
    pub(super) fn wake(&mut self, at: ApplyAt, id: TaskId, reason: &str, events: &mut Events) {
        let Some(task) = self.task(id).filter(|task| task.is_suspended()) else { return };
        let mut task = Task::clone(task);
        self.workflows.remove_wait(id);
        self.workflows.update(id, |workflow| workflow.missing = 0);
        if let Some(input) = self.piped_input(&task) {
            let spec = TaskSpec { input, ..task.spec.expand() };
            task.body = body_digest(&spec);
            task.spec = self.specs.compact(spec, task.spec.nonce());
        }
        task.progress_mut().stage = Phase::Queued;
        task.recovery_mut().retried = Some(at.now);
        events.push(task.event(None, Some(reason.to_owned())));
        self.replace(task);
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
        let entries = self.workflows.entries(task, 0).map(|entry| &entry.content);
        entries.filter(|entry| entry.kind == EntryKind::Dependency)
    }

    pub(super) fn end_if_open(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        stage: Phase,
        reason: &str,
        events: &mut Events,
    ) {
        if let Some(task) = self.task(id).filter(|task| task.finished().is_none()).cloned() {
            self.end(at, &task, stage, reason, events);
        }
    }
}
