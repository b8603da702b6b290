//! The reports of agents: a result, a failure or a deferral.
//!
//! A worker defers an attempt when, say, a service that it needs is rate-limited. A deferral is
//! neither a failure nor a loss, so only the task's deadline limits how often it happens. The record
//! keeps it as the outcome of the attempt's routing decision.

use std::time::Duration;

use quorate_types::attestation::AttemptFailure;
use quorate_types::error::legacy::DEFERRED;
use quorate_types::limits::DEFER_MS_MAX;
use quorate_types::recovery::RecoveryPlan;
use quorate_types::worker::{AttemptEnd, Deferral};
use quorate_types::{Payload, RequestError, TaskId, Token};

use super::attestation::attest;
use super::release::{completed, failed};
use crate::limits::{check_payload, clip};
use crate::outcome::{Outcome, StepResult};
use crate::shard::context::Ctx;
use crate::shard::journals::Journals;
use crate::shard::task::{Phase, Task, TaskLease};

/// Ends an attempt with its result or failure. The task must be in `namespace`, if one is given.
pub(in crate::shard) fn finish(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    namespace: Option<&str>,
    end: AttemptEnd,
    plan: Option<RecoveryPlan>,
) -> Result<(), RequestError> {
    let AttemptEnd { task, token, result, signature } = end;
    if namespace.is_some_and(|own| cx.listing().namespace_of(task) != Some(own)) {
        return Err(RequestError::NotFound(format!("task {task}")));
    }

    match (result, signature) {
        (found, Some(signature)) => attest(cx, journals, task, token, found, signature),
        (Ok(result), None) => complete(cx, task, token, result),
        (Err(failure), None) => fail(cx, journals, task, token, failure, plan),
    }
}

fn complete(
    cx: &mut Ctx<'_>,
    id: TaskId,
    token: Token,
    result: Payload,
) -> Result<(), RequestError> {
    let task = cx.find(id)?;
    if matches!(task.progress().stage, Phase::Completed { token: ended, .. } if ended == token) {
        return Ok(());
    }
    check_payload("the result", &result)?;
    let lease = cx.check_token(&task, token)?;
    reject_unsigned(lease, id)?;

    completed(cx, Task::clone(&task), lease, token, result, None);
    Ok(())
}

fn fail(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    id: TaskId,
    token: Token,
    failure: AttemptFailure,
    plan: Option<RecoveryPlan>,
) -> Result<(), RequestError> {
    let task = cx.find(id)?;
    if task.progress().failed == Some(token) {
        return Ok(());
    }
    let lease = cx.check_token(&task, token)?;
    reject_unsigned(lease, id)?;

    failed(cx, journals, Task::clone(&task), lease, token, failure, plan);
    Ok(())
}

/// Rejects an unsigned completion or failure of a task whose results are compared.
fn reject_unsigned(lease: &TaskLease, id: TaskId) -> Result<(), RequestError> {
    let Some(attester) = &lease.attester else { return Ok(()) };
    Err(RequestError::Conflict(format!(
        "task {id} compares results, so this report must be signed by {}, the agent's node",
        attester.node
    )))
}

pub(in crate::shard) fn defer(cx: &mut Ctx<'_>, deferral: Deferral) -> StepResult {
    let Deferral { task: id, token, delay_ms, reason } = deferral;
    let task = cx.find(id)?;
    if task.was_deferred(token) {
        return Ok(Outcome::Done);
    }
    let lease = cx.check_token(&task, token)?;
    if lease.attester.is_some() {
        // A Byzantine node could otherwise hold the task back for ever.
        return Err(RequestError::Invalid(format!(
            "task {id} compares results, so it cannot be deferred; report a failure instead"
        )));
    }

    let mut task = Task::clone(&task);
    let delay_ms = delay_ms.min(DEFER_MS_MAX);
    let separator = if reason.is_empty() { "" } else { ": " };
    let how = clip(format!("{DEFERRED} for {delay_ms} ms{separator}{reason}"));
    task.attempt_ended(token, how.clone());
    if cx.faults.injected().deferral_counted {
        task.progress_mut().failures += 1;
    }
    // The worker survived the task, unless it only handed back a task that it never started.
    if let Some(recovery) = task.recovery.as_mut().filter(|_recovery| delay_ms > 0) {
        recovery.suspected = false;
    }

    let stage = Phase::Retrying { at: cx.at.now + Duration::from_millis(delay_ms) };
    cx.release(task, lease, stage, how);
    Ok(Outcome::Done)
}
