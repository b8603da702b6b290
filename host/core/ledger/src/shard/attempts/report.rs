//! The reports of agents: a result, a failure or a deferral.
//!
//! A worker defers an attempt when, say, a service that it needs is rate-limited. A deferral is
//! neither a failure nor a loss, so only the task's deadline limits how often it happens. The record
//! keeps it as the outcome of the attempt's routing decision.

use std::time::Duration;

use quorate_types::attestation::AttemptFailure;
use quorate_types::error::stored::DEFERRED;
use quorate_types::limits::DEFER_MS_MAX;
use quorate_types::recovery::RecoveryPlan;
use quorate_types::session::Effects;
use quorate_types::worker::{AttemptEnd, Deferral};
use quorate_types::{Payload, RequestError, TaskId, Token};

use super::attestation::attest;
use super::release::{End, completed, failed, give_up, record_failure};
use crate::command::OnFull;
use crate::limits::{check_payload, clip};
use crate::outcome::{Outcome, StepResult};
use crate::shard::context::Ctx;
use crate::shard::journals::Journals;
use crate::shard::sessions::Replaced;
use crate::shard::task::{Phase, Task, TaskLease};

/// A workflow whose result or state has no space waits this long for each attempt in its record, which
/// holds 16. The delay is part of the replicated state.
const NO_SPACE_DELAY_MS: u64 = 2_000;
const NO_COMPENSATION: &str = "ended: it did not compensate, so its cancel moves to its last wait";

pub(in crate::shard) fn finish_all(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    namespace: Option<&str>,
    attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
    on_full: OnFull,
) -> Outcome {
    let each =
        attempts.into_iter().map(|(end, plan)| finish(cx, journals, namespace, end, plan, on_full));
    Outcome::Finished(each.collect())
}

/// Ends an attempt with its result or failure. The task must be in `namespace`, if one is given.
pub(in crate::shard) fn finish(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    namespace: Option<&str>,
    end: AttemptEnd,
    plan: Option<RecoveryPlan>,
    on_full: OnFull,
) -> Result<(), RequestError> {
    let AttemptEnd { task, token, result, signature, effects } = end;
    if namespace.is_some_and(|own| cx.listing().namespace_of(task) != Some(own)) {
        return Err(RequestError::NotFound(format!("task {task}")));
    }

    match (result, signature) {
        (_, Some(_signature)) if effects.is_some() => Err(RequestError::Invalid(format!(
            "task {task} compares results, so it cannot have events"
        ))),
        (found, Some(signature)) => attest(cx, journals, task, token, found, signature),
        (Ok(result), None) => complete(cx, journals, task, token, result, effects, on_full),
        (Err(failure), None) => fail(cx, journals, task, token, failure, plan),
    }
}

fn complete(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    id: TaskId,
    token: Token,
    result: Payload,
    effects: Option<Box<Effects>>,
    on_full: OnFull,
) -> Result<(), RequestError> {
    let task = cx.find(id)?;
    if matches!(task.progress().stage, Phase::Completed { token: ended, .. } if ended == token) {
        return Ok(());
    }
    check_payload("the result", &result)?;
    if cx.faults.injected().state_unfenced
        && let Some(effects) = &effects
    {
        let state = effects.state.clone();
        commit_effects(cx, journals, &task, Effects { state, ..Effects::default() })?;
    }
    let lease = cx.check_token(&task, token)?;
    reject_unsigned(lease, id)?;
    if task.is_cancel_tentative() {
        cx.end(&task, Phase::Cancelled { at: cx.at.now }, "cancelled before its result arrived");
        return Err(RequestError::Conflict(format!("task {id} is cancelled")));
    }

    let has_saves = journals.saves(id).next().is_some();
    let effects = effects.or_else(|| has_saves.then(Box::default));
    let committed = check_blobs(cx, &task, &result, effects.as_deref()).and_then(|()| {
        effects.map_or(Ok(()), |effects| commit_effects(cx, journals, &task, *effects))
    });
    if let Err(error) = committed {
        // Without a recorded step, every further attempt would repeat all of the task's effects.
        if matches!(error, RequestError::Full { .. })
            && on_full == OnFull::Defer
            && journals.has_work(id)
            && !cx.faults.injected().capped_workflow_failed
        {
            let reason = error.to_string();
            let delay_ms = NO_SPACE_DELAY_MS * task.progress().decisions.len() as u64;
            defer(cx, Deferral { task: id, token, delay_ms, reason })?;
            return Err(RequestError::Conflict(format!("task {id} is deferred, because {error}")));
        }

        // Another attempt would replay to the same changes, and hold up the line meanwhile.
        let error = format!("its changes were refused: {error}");
        let refusal = RequestError::Conflict(format!("task {id} has failed, because {error}"));
        let mut task = Task::clone(&task);
        if task.run().pauses {
            let error = clip(error);
            record_failure(&mut task, token, &error);
            give_up(cx, journals, task, lease, error, End::Paused);
        } else {
            failed(cx, journals, task, lease, token, AttemptFailure { error, retry: false }, None);
        }
        return Err(refusal);
    }
    cx.note_output(&result);
    completed(cx, Task::clone(&task), lease, token, result, None);
    Ok(())
}

/// Checks the blobs of a completion's result and state against the namespace's cap.
fn check_blobs(
    cx: &Ctx<'_>,
    task: &Task,
    result: &Payload,
    effects: Option<&Effects>,
) -> Result<(), RequestError> {
    let sessions = cx.store.sessions();
    let stored = task.spec.session().zip(effects).map(|(session, effects)| {
        sessions.stored_changes(session, &effects.state, &effects.append).values
    });

    let changes = || stored.iter().flatten();
    let added = changes().filter_map(|(_key, value)| value.as_ref()).chain([result]);
    let removed = changes().filter_map(|(key, _value)| sessions.value(task.spec.session()?, key));
    cx.check_blob_cap(&task.spec.namespace, added, removed)
}

/// Stores the state and events of a completion, or nothing. Its state goes over the saves.
fn commit_effects(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    task: &Task,
    effects: Effects,
) -> Result<(), RequestError> {
    effects.check()?;
    let Effects { state: changes, append, events } = effects;
    let mut state = journals.saved_changes(task.id);

    if !(state.is_empty() && changes.is_empty() && append.is_empty()) {
        let stateless = || RequestError::Invalid("only a turn of a session has state".to_owned());
        let session = task.spec.session().ok_or_else(stateless)?;
        cx.store.sessions().stored_changes(session, &changes, &append).replace_in(&mut state);
        cx.store.sessions().check_changes(session, &state, cx.kv)?;

        changes.values().flatten().chain(append.values()).for_each(|value| cx.note_state(value));
        cx.store.change_state(session, state, Replaced::Dropped, cx.kv);
    }
    cx.store_events(task, &events, journals.seq(task.id));
    Ok(())
}

fn fail(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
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

    let mut task = Task::clone(&task);
    if !failure.retry && journals.return_to_last_wait(cx, &mut task) {
        // A repeated report is recognized by this token.
        task.progress_mut().failed = Some(token);
        task.attempt_ended(token, NO_COMPENSATION.to_owned());
        cx.release(task, lease, Phase::Retrying { at: cx.at.now }, NO_COMPENSATION.to_owned());
    } else {
        failed(cx, journals, task, lease, token, failure, plan);
    }
    Ok(())
}

/// Rejects an unsigned completion or failure of a task whose results are compared.
pub(super) fn reject_unsigned(lease: &TaskLease, id: TaskId) -> Result<(), RequestError> {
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
