//! The ends of a lease that reports, signed results and losses share.

use quorate_types::attestation::AttemptFailure;
use quorate_types::recovery::RecoveryPlan;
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

/// Records a failed attempt, then schedules a retry or dead-letters the task.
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
    task.progress_mut().failures = task.progress().failures.saturating_add(1);
    task.progress_mut().failed = Some(token);
    task.attempt_ended(token, format!("failed: {error}"));
    task.progress_mut().error = Some(error.clone());

    let again = if lease.attester.is_some() {
        task.count_failure(lease, !retry)
    } else {
        retry && task.spent() < task.spec.retry.attempts_max
    };
    if let Some(recovery) = &mut task.recovery {
        // The worker survived the task.
        recovery.suspected = false;
    }
    let delay = task.planned_delay(plan.as_ref()).filter(|_delay| again);
    task.record_plan(lease, plan, delay);

    match delay {
        Some(delay) => cx.release(task, lease, Phase::Retrying { at: cx.at.now + delay }, error),
        None => give_up(cx, journals, task, lease, error),
    }
}

/// Ends a task's last attempt. The task becomes a dead letter, unless it is being cancelled.
pub(super) fn give_up(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    task: Task,
    lease: &TaskLease,
    reason: String,
) {
    let at = cx.at.now;
    let stage = if journals.is_cancelling(task.id) {
        Phase::Cancelled { at }
    } else {
        Phase::DeadLetter { at }
    };
    cx.release(task, lease, stage, reason);
}
