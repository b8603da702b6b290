//! The ends of a lease that reports, signed results and losses share.

use quorate_types::attestation::AttemptFailure;
use quorate_types::recovery::RecoveryPlan;
use quorate_types::run::CancelOutcome;
use quorate_types::{Payload, Token};

use crate::limits::clip;
use crate::shard::context::Ctx;
use crate::shard::journals::Journals;
use crate::shard::task::{Phase, Task, TaskLease};

pub(super) fn completed(
    cx: &mut Ctx<'_>,
    mut task: Task,
    lease: &TaskLease,
    token: Token,
    result: Payload,
    reason: Option<String>,
) {
    let nth = Some(cx.store.count_completion());
    let forgotten = nth == cx.faults.injected().completion_dropped;
    let result = if forgotten { Payload::default() } else { result };
    task.progress_mut().stage = Phase::Completed { at: cx.at.now, token, result };
    task.attempt_ended(token, "completed".to_owned());

    let event = task.event(Some(lease), reason);
    cx.store.put(task);
    if nth == cx.faults.injected().completion_doubled {
        cx.events.push(event.clone());
    }
    cx.events.push(event);
}

pub(super) fn record_failure(task: &mut Task, token: Token, error: &str) {
    task.progress_mut().failures = task.progress().failures.saturating_add(1);
    task.progress_mut().failed = Some(token);
    task.attempt_ended(token, format!("failed: {error}"));
    task.progress_mut().error = Some(error.to_owned());

    if let Some(recovery) = &mut task.recovery {
        // The worker survived the task.
        recovery.suspected = false;
    }
}

/// Records a failed attempt, then schedules a retry, pauses the task or dead-letters it.
pub(super) fn failed(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    mut task: Task,
    lease: &TaskLease,
    token: Token,
    failure: AttemptFailure,
    plan: Option<RecoveryPlan>,
) {
    let AttemptFailure { error, retry } = failure;
    let error = clip(error);
    record_failure(&mut task, token, &error);

    let is_abandoned =
        cx.faults.injected().pausing_run_abandoned && task.spent() >= task.spec.retry.attempts_max;
    let again = if lease.attester.is_some() {
        task.count_failure(lease, !retry)
    } else {
        retry && task.has_attempts_left() && !task.has_failed_to_stop() && !is_abandoned
    };
    let may_pause = again && task.outlasts_failures() && journals.may_pause(&task);
    let is_time_up = may_pause && task.note_outage(cx.at.now);

    let delay = task.planned_delay(plan.as_ref()).filter(|_delay| again && !is_time_up);
    task.record_plan(lease, plan, delay);
    if let Some(delay) = delay {
        return cx.release(task, lease, Phase::Retrying { at: cx.at.now + delay }, error);
    }

    let end = if retry && !is_abandoned { End::of_exhausted(&task) } else { End::Permanent };
    give_up(cx, journals, task, lease, error, end);
}

/// The reason why a task gets no further attempt by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// Its handler has said that none can succeed.
    Permanent,
    /// Its limits or its failure policy allow none.
    Exhausted,
    Paused,
}

impl End {
    /// A run that pauses on failure is ended only by a number of attempts that its submitter chose.
    pub(super) fn of_exhausted(task: &Task) -> Self {
        if task.run().pauses && task.has_attempts_left() { Self::Paused } else { Self::Exhausted }
    }
}

/// Ends a task's last attempt. The task is paused, ends its cancel, or becomes a dead letter.
pub(super) fn give_up(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    mut task: Task,
    lease: &TaskLease,
    reason: String,
    end: End,
) {
    let at = cx.at.now;
    // A step in doubt needs an operator, whatever the run's limits and its handler's options say.
    let has_doubt = task.run().has_once
        && !journals.is_cancelling(task.id)
        && journals.steps_in_doubt(task.id).next().is_some();
    if has_doubt {
        task.update_run(|run| run.until_retry = true);
    }

    let stage = if (end == End::Paused || has_doubt) && journals.may_pause(&task) {
        task.note_pause(at);
        Phase::Paused { at }
    } else if journals.is_cancelling(task.id) {
        let run = task.run();
        let has_interrupted = run.cancel.is_some_and(|cancel| cancel.has_interrupted);
        let is_clean = end == End::Permanent && has_interrupted && run.failing.is_none();
        task.end_cancel(if is_clean { CancelOutcome::Compensated } else { CancelOutcome::Failed });
        Phase::Cancelled { at }
    } else {
        let parent = journals.parent(task.id).and_then(|parent| cx.task(parent.task));
        if end == End::Permanent && parent.is_some_and(|parent| parent.run().pauses) {
            task.update_run(|run| run.is_permanent = true);
        }
        Phase::DeadLetter { at }
    };
    cx.release(task, lease, stage, reason);
}
