//! Cancels without a time limit.
//!
//! A step is recorded when it ends, so a running task with an empty journal may be a plain task, or
//! a workflow that is paying in its first step. Its cancel is *tentative* for a few seconds, in
//! which a worker reports any running step.
//!
//! A failing compensation is retried and pauses, like any run. A handler that has swallowed its
//! cancel looks like one that compensates, so it becomes *overdue* a minute after its interruption,
//! and its worker pauses it before any further work.

use std::time::Duration;

use quorate_types::run::{OVERDUE_AFTER_MS, TENTATIVE_CANCEL_MS};
use quorate_types::workflow::{ENTRY_CANCEL, note};
use quorate_types::{TaskId, Time};

use super::table::Journals;
use crate::shard::context::Ctx;
use crate::shard::task::{Phase, Task, TaskLease, Unlimited};

const OVERDUE_AFTER: Duration = Duration::from_millis(OVERDUE_AFTER_MS);
const WENT_ON: &str = "its handler was still beginning new work a minute after its cancel";

impl Journals {
    /// Whether the task can pause. A grace period limits the retries of a run instead.
    pub(in crate::shard) fn may_pause(&self, task: &Task) -> bool {
        !self.is_cancelling(task.id) || task.unlimited_cancel().is_some()
    }

    pub(super) fn begin_unlimited_cancel(&mut self, cx: &mut Ctx<'_>, id: TaskId, has_run: bool) {
        let stage = if has_run { Unlimited::Pending } else { Unlimited::Tentative };
        cx.amend(id, |task| task.set_unlimited_cancel(Some(stage)));

        if !has_run {
            let end = cx.at.now + Duration::from_millis(TENTATIVE_CANCEL_MS);
            self.update(id, |workflow| workflow.cancel_by = Some(end));
        }
    }

    /// Gives a grace period to a cancel that had no time limit.
    pub(super) fn limit_cancel(&mut self, cx: &mut Ctx<'_>, id: TaskId, end: Time) {
        cx.amend(id, |task| task.set_unlimited_cancel(None));
        self.update(id, |workflow| workflow.cancel_by = Some(end));
        self.drop_entry(id, note::OVERDUE, &mut cx.store.journal_blobs());
    }

    /// Lifts the time limit of a tentative cancel, because the handler has begun a step.
    pub(super) fn confirm_cancel(&mut self, task: &mut Task) {
        if task.is_cancel_tentative() {
            let end = self.entry(task.id, ENTRY_CANCEL).and_then(|entry| entry.content.due);
            assert!(end.is_some(), "{} is being cancelled without `$cancel`", task.id);

            task.set_unlimited_cancel(Some(Unlimited::Pending));
            self.update(task.id, |workflow| workflow.cancel_by = end);
        }
    }

    /// Gives a compensation its minute again, unless the attempt only continues after a wait.
    pub(in crate::shard) fn on_attempt_started(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &mut Task,
        resumes: bool,
    ) {
        if !resumes {
            self.reset_overdue(cx, task);
        }
        self.track_overdue(cx, task);
    }

    /// Stops the clock of a compensation that is not making progress.
    pub(super) fn reset_overdue(&mut self, cx: &mut Ctx<'_>, task: &mut Task) {
        if let Some(Unlimited::OverdueAt(_)) = task.unlimited_cancel() {
            task.set_unlimited_cancel(Some(Unlimited::Pending));
            self.drop_entry(task.id, note::OVERDUE, &mut cx.store.journal_blobs());
        }
    }

    /// Starts the clock of a handler that has got its cancel, and notes when its minute is over.
    pub(super) fn track_overdue(&mut self, cx: &mut Ctx<'_>, task: &mut Task) {
        let now = cx.at.now;
        let run = task.run();
        // A worker that is not one of our libraries may never look for a cancel.
        let has_got_cancel = !run.checks_replay || run.cancel.is_some_and(|it| it.has_interrupted);

        match task.unlimited_cancel() {
            Some(Unlimited::Pending) if has_got_cancel => {
                task.set_unlimited_cancel(Some(Unlimited::OverdueAt(now + OVERDUE_AFTER)));
            }
            Some(Unlimited::OverdueAt(at))
                if at <= now && self.entry(task.id, note::OVERDUE).is_none() =>
            {
                self.add_note(cx, task.id, note::OVERDUE, "true");
            }
            Some(Unlimited::Tentative | Unlimited::Pending | Unlimited::OverdueAt(_)) | None => {}
        }
    }

    /// Whether a writer that has read the journal up to `after` has seen `$overdue`, and is not one
    /// that pauses by itself. Its library is not one of ours, or is part of a stored deployment.
    pub(super) fn ignores_overdue(&self, task: &Task, after: u64) -> bool {
        task.unlimited_cancel().is_some()
            && !task.run().checks_replay
            && self.entry(task.id, note::OVERDUE).is_some_and(|note| note.content.seq <= after)
    }
}

/// Ends the lease of a handler that goes on although it is overdue.
pub(super) fn pause_overdue(cx: &mut Ctx<'_>, mut task: Task, lease: &TaskLease) {
    let at = cx.at.now;
    task.attempt_ended(lease.token, format!("ended: {WENT_ON}"));
    task.progress_mut().error = Some(WENT_ON.to_owned());
    task.update_run(|run| run.until_retry = true);
    task.note_pause(at);

    cx.release(task, lease, Phase::Paused { at }, WENT_ON.to_owned());
}
