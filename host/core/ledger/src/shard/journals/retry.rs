//! An operator's retry of a task, which continues with its failed children and dependencies.

use std::collections::BTreeSet;

use quorate_types::workflow::{ENTRY_CANCEL, ENTRY_INTERRUPTED, EntryKind, note};
use quorate_types::{RequestError, TaskId, TaskState};

use super::records::{Cascade, Entry};
use super::table::Journals;
use crate::shard::blobs::JournalBlobs;
use crate::shard::context::Ctx;
use crate::shard::task::{Phase, Task};

impl Journals {
    pub(in crate::shard) fn check_retry(
        &self,
        cx: &Ctx<'_>,
        task: &Task,
    ) -> Result<(), RequestError> {
        let id = task.id;
        // A child's compensation goes on after its parent has ended.
        let is_compensating = task.finished().is_none() && task.unlimited_cancel().is_some();
        let parent = self.parent(id).filter(|parent| !parent.detached && !is_compensating);
        let is_completed = |id: &TaskId| cx.listing().state_of(*id) == Ok(TaskState::Completed);

        let reason = if task.spec.deadline().is_some_and(|deadline| deadline <= cx.at.civil) {
            format!("the deadline of task {id} has passed; submit it again with a later one")
        } else if task.finished().is_some() && task.is_stopped() && task.spec.session().is_some() {
            format!("task {id} is a turn that was stopped; send a new message")
        } else if task.finished().is_some() && self.has_compensated(id) {
            // Its handler would trust the recorded steps, although they have been undone.
            format!("task {id} has compensated for its steps after a cancel; submit it again")
        } else if let Some(parent) = parent.map(|parent| parent.task).filter(is_completed) {
            format!("task {id} belongs to task {parent}, which has completed without it")
        } else {
            return Ok(());
        };
        Err(RequestError::Conflict(reason))
    }

    /// Whether the handler did further work after a graceful cancel had interrupted it.
    fn has_compensated(&self, id: TaskId) -> bool {
        self.entry(id, ENTRY_INTERRUPTED).is_some_and(|Entry { content: mark, .. }| {
            self.entries(id, mark.seq).any(|Entry { content, .. }| {
                content.kind == EntryKind::Step && !note::is_note(&content.name)
                    || content.kind == EntryKind::Child && Some(content.created) >= mark.settled
            })
        })
    }

    /// Queues a task at its owner's request, and retries its failed children and dependencies.
    pub(in crate::shard) fn requeue(&mut self, cx: &mut Ctx<'_>, mut task: Task) {
        let has_ended = task.finished().is_some();
        if has_ended && task.run().cancel.is_some() {
            self.forget_interruption(cx, task.id);
        }
        let must_wait = self.start_retry(&task, &mut cx.store.journal_blobs());

        task.update_run(|run| {
            // The code that the run has failed on is what the retry should get away from.
            run.tie = None;
            if has_ended {
                run.cancel = None;
            }
        });

        let stage = if must_wait { Phase::Suspended } else { Phase::Queued };
        cx.start_over(task, stage, "retried by its owner");
    }

    /// Prepares an operator's retry. Returns whether the task must stay suspended until its failed
    /// children and dependencies have been retried.
    fn start_retry(&mut self, task: &Task, blobs: &mut JournalBlobs<'_>) -> bool {
        let id = task.id;
        let Some(workflow) = self.get(id) else { return false };
        if workflow.finished.is_some() {
            self.update(id, |workflow| {
                workflow.finished = None;
                workflow.namespace = None;
                workflow.is_kept = false;
                workflow.cancel_by = None;
            });
            self.drop_entry(id, ENTRY_CANCEL, blobs);
            self.drop_entry(id, ENTRY_INTERRUPTED, blobs);
        } else if workflow.cancel_by.is_some() {
            // A pending cascade has yet to pass the cancel on to the children.
            if task.unlimited_cancel().is_none() || workflow.cascade.is_some() {
                return false;
            }
        }

        self.update(id, |workflow| workflow.cascade = Some(Cascade::Retry));
        true
    }

    pub(super) fn retry_failed_entries(&mut self, cx: &mut Ctx<'_>, id: TaskId) {
        // A retry does not undo a cancel that lasts, so it keeps to the compensation's children.
        let is_compensating = cx.task(id).is_some_and(|task| task.unlimited_cancel().is_some());
        let interrupted = self.entry(id, ENTRY_INTERRUPTED).map(|mark| mark.content.seq);
        let is_included = |entry: &&Entry| {
            !is_compensating || interrupted.is_some() && entry.began_after >= interrupted
        };

        let entries = self.entries(id, 0).filter(is_included);
        let failed = entries.filter(|entry| entry.content.error.is_some() && !entry.handled);
        let failed: Vec<_> =
            failed.filter_map(|entry| Some((entry.content.task?, entry.clone()))).collect();

        for (linked, mut entry) in failed {
            assert!(
                cx.archive.state_of(linked).is_none_or(|state| state == TaskState::Completed),
                "task {id} is in memory, but its failed task {linked} is archived"
            );
            self.stop_keeping(cx, linked);

            let task = cx.task(linked).cloned();
            let is_over = |task: &Task| task.finished().is_some() && task.result().is_none();
            let Some(task) = task.filter(|it| !is_over(it) || self.check_retry(cx, it).is_ok())
            else {
                let name = entry.content.name;
                if entry.content.kind == EntryKind::Child {
                    // The handler spawns it again, unless that could repeat a step that runs once.
                    if cx.task(id).is_none_or(|parent| !parent.run().has_once_below) {
                        self.drop_entry(id, &name, &mut cx.store.journal_blobs());
                    }
                    continue;
                }
                let reason = format!("its dependency `{name}` failed, and cannot be retried");
                return cx.end_if_open(id, Phase::DeadLetter { at: cx.at.now }, &reason);
            };

            entry.content.settled = None;
            entry.content.error = None;
            entry.content.value = None;
            self.append_entry(entry, &mut cx.store.journal_blobs());
            if task.result().is_some() {
                self.settle_watchers(cx, &task);
            } else if task.finished().is_some() {
                self.requeue(cx, Task::clone(&task));
            }
        }

        let pending = self.dependencies(id).filter(|entry| entry.settled.is_none());
        let pending: BTreeSet<_> = pending.map(|entry| entry.name.clone()).collect();
        match u32::try_from(pending.len()).unwrap_or(u32::MAX) {
            0 => self.wake(cx, id, "retried by its owner"),
            missing => self.start_wait(id, pending, missing, None),
        }
    }
}
