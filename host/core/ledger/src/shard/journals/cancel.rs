//! Cancels. A graceful one is a phase: it wakes the task, and ends with its handler or with its
//! grace period.
//!
//! A *stop* is a graceful cancel whose grace period counts from the end of the running steps, so
//! that it never cuts a payment short. A cancel without a grace period has no time limit; see
//! [`compensation`](super::compensation).

use std::time::Duration;

use quorate_types::run::{CANCEL_STOP, CancelOutcome, STOP_GRACE_MS};
use quorate_types::workflow::{ENTRY_CANCEL, EntryKind, TIMER_MS_MAX};
use quorate_types::{Payload, TaskId, TaskState, Time};

use super::records::{Cascade, Entry};
use super::table::Journals;
use crate::command::CancelKind;
use crate::shard::context::Ctx;
use crate::shard::task::{Phase, Task};

const STOP_GRACE: Duration = Duration::from_millis(STOP_GRACE_MS);
/// How long a turn that was stopped before its start waits for a worker.
const START_WAIT_MAX: Duration = Duration::from_secs(600);
const OUT_OF_TIME: &str = "cancelled at the end of its grace period";

/// The kind of cancel that the children of a task inherit.
pub(super) fn inherited_kind(task: &Task) -> CancelKind {
    match task.run().cancel {
        None => CancelKind::Plain,
        Some(cancel) if cancel.is_stop => CancelKind::Stop,
        Some(_) if task.unlimited_cancel().is_some() => CancelKind::Unlimited,
        Some(_) => CancelKind::Graceful,
    }
}

impl Journals {
    /// Cancels an unfinished task, whose handler gets `grace_ms` to compensate.
    pub(in crate::shard) fn cancel_within(
        &mut self,
        cx: &mut Ctx<'_>,
        id: TaskId,
        grace_ms: u64,
        kind: CancelKind,
    ) {
        let end = cx.at.now + Duration::from_millis(grace_ms);
        self.cancel_as(cx, id, end, kind, "cancelled by its owner");
    }

    /// Cancels a task, which gets as long as it needs if it `compensates`, and otherwise no time.
    pub(in crate::shard) fn cancel(
        &mut self,
        cx: &mut Ctx<'_>,
        id: TaskId,
        compensates: bool,
        reason: &str,
    ) {
        if compensates {
            let end = cx.at.now + Duration::from_millis(TIMER_MS_MAX);
            self.cancel_as(cx, id, end, CancelKind::Unlimited, reason);
        } else {
            self.cancel_by(cx, id, cx.at.now, reason);
        }
    }

    /// Cancels a task at once, or shortens its grace period.
    pub(in crate::shard) fn cancel_by(
        &mut self,
        cx: &mut Ctx<'_>,
        id: TaskId,
        end: Time,
        reason: &str,
    ) {
        self.cancel_as(cx, id, end, CancelKind::Plain, reason);
    }

    pub(in crate::shard) fn stop(&mut self, cx: &mut Ctx<'_>, id: TaskId, kind: CancelKind) {
        let unlimited = cx.task(id).filter(|task| task.unlimited_cancel().is_some());
        // A compensation keeps its time, unless it is failing and so blocks its session.
        if unlimited.is_some_and(|task| task.run().outage.is_none() && !task.is_cancel_tentative())
        {
            return;
        }

        // A second stop must not shorten the time that the first one has granted.
        let granted = self.get(id).and_then(|it| it.cancel_by).filter(|_end| unlimited.is_none());
        let end = granted.unwrap_or(Time::ZERO).max(cx.at.now + STOP_GRACE);
        self.cancel_as(cx, id, end, kind, "stopped");
    }

    pub(super) fn cancel_as(
        &mut self,
        cx: &mut Ctx<'_>,
        id: TaskId,
        end: Time,
        kind: CancelKind,
        reason: &str,
    ) {
        let now = cx.at.now;
        let Some(task) = cx.tasks().unfinished(id) else { return };
        let is_unlimited = kind == CancelKind::Unlimited;
        if is_unlimited && self.is_cancelling(id) {
            return;
        }

        let has_journal =
            if is_unlimited { self.has_begun(task) } else { self.size(id).entries > 0 };
        let has_run = task.progress().attempts > 0 && has_journal;
        let has_handler = has_run || task.lease().is_some() || kind == CancelKind::StopAndRun;
        let was_unlimited = task.unlimited_cancel().is_some();
        // Waking such a compensation would repeat the step that it has paused after.
        let must_not_run = was_unlimited
            && task.run().until_retry
            && task.run().cancel.is_some_and(|cancel| cancel.has_interrupted);
        let is_graceful = end > now && has_handler && task.spec.liars_max == 0 && !must_not_run;

        // A stopped turn cannot be retried, however it ends.
        if kind.is_stop() || is_graceful && kind != CancelKind::Plain {
            cx.amend(id, |task| task.begin_cancel(kind.is_stop()));
        }
        if !is_graceful {
            if self.is_cancelling(id) {
                self.update(id, |workflow| workflow.cancel_by = None);
            }
            return cx.end_if_open(id, Phase::Cancelled { at: now }, reason);
        }
        if was_unlimited {
            self.limit_cancel(cx, id, end);
            return end_delay(cx, id);
        }

        let next_id = cx.tasks().next_id();
        let was_cancelling = self.update(id, |workflow| {
            let earlier = workflow.cancel_by;
            workflow.cancel_by = Some(earlier.map_or(end, |earlier| earlier.min(end)));
            if earlier.is_none() {
                workflow.cascade = Some(Cascade::Grace(next_id));
            }
            earlier.is_some()
        });
        if was_cancelling {
            return;
        }
        if is_unlimited {
            self.begin_unlimited_cancel(cx, id, has_run);
        }

        let mut entry = Entry::new(id, ENTRY_CANCEL.to_owned(), EntryKind::Cancel, now);
        entry.content.due = Some(end);
        entry.content.value = kind.is_stop().then(|| Payload::Inline(CANCEL_STOP.into()));
        self.settle(cx, entry);

        self.wake(cx, id, "it is being cancelled");
        if kind != CancelKind::Plain {
            end_delay(cx, id);
        }
    }

    /// Gives a stopped task its whole grace period from now.
    pub(super) fn restart_grace(&mut self, now: Time, id: TaskId) {
        self.update(id, |workflow| {
            workflow.cancel_by = workflow.cancel_by.map(|end| end.max(now + STOP_GRACE));
        });
    }

    /// Ends a task whose grace period is over, unless it is stopped and still needs time.
    pub(super) fn end_grace(&mut self, cx: &mut Ctx<'_>, id: TaskId) {
        let now = cx.at.now;
        let task = cx.tasks().unfinished(id).cloned();
        if task
            .as_ref()
            .is_some_and(|task| self.is_finishing_steps(task) || self.awaits_start(task, now))
        {
            return self.restart_grace(now, id);
        }

        if task.as_ref().is_some_and(|task| task.is_cancel_tentative()) {
            cx.end_if_open(id, Phase::Cancelled { at: now }, "cancelled, with no step to undo");
            return self.on_finished(cx, id);
        }

        if task.is_some_and(|task| task.run().cancel.is_some()) {
            cx.amend(id, |task| {
                task.end_cancel(CancelOutcome::OutOfTime);
                task.progress_mut().error = Some(OUT_OF_TIME.to_owned());
            });
        }
        cx.end_if_open(id, Phase::Cancelled { at: now }, OUT_OF_TIME);
        self.on_finished(cx, id);
    }

    /// Whether a stopped turn has yet to get its chance to keep its message.
    fn awaits_start(&self, task: &Task, now: Time) -> bool {
        let stopped = self.entry(task.id, ENTRY_CANCEL).map(|entry| entry.content.created);
        stopped.is_some_and(|at| now < at + START_WAIT_MAX)
            && task.is_stopped_unstarted(now, STOP_GRACE)
    }

    fn is_finishing_steps(&self, task: &Task) -> bool {
        let is_stopping = task.run().cancel.is_some_and(|it| it.is_stop && !it.has_interrupted);
        is_stopping && self.running_steps(task).next().is_some()
    }
}

/// Queues a task that is paused, or waits for its next attempt.
fn end_delay(cx: &mut Ctx<'_>, id: TaskId) {
    let Some(task) = cx.task(id).filter(|task| task.state() == TaskState::Retrying) else { return };

    let mut task = Task::clone(task);
    task.progress_mut().stage = Phase::Queued;
    task.recovery_mut().retried = Some(cx.at.now);

    cx.events.push(task.event(None, Some("it is being cancelled".to_owned())));
    cx.store.replace(task);
}
