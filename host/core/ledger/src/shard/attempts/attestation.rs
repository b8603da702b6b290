//! Result comparison: a task that tolerates N Byzantine nodes needs N+1 matching results.
//!
//! Nodes run the task one after another, and each contributes at most one result. Execution stops
//! as soon as enough results match. The leader, which is trusted, names the node that must sign
//! each attempt, so no node can attest for another. A node with a different result is Byzantine,
//! unless the task is not deterministic as declared.
//!
//! A node that fails or goes silent gets only a few attempts, so a Byzantine node cannot use up the
//! attempts of the others. The task is dead-lettered once more than N nodes have failed it.

use quorate_signing::attestation::is_signed;
use quorate_types::attestation::{AttemptResult, Attestation};
use quorate_types::{Digest, Payload, RequestError, TaskId, Token};

use super::release::{End, completed, failed, give_up};
use crate::limits::check_payload;
use crate::shard::context::Ctx;
use crate::shard::journals::Journals;
use crate::shard::task::{Phase, Task, TaskLease};

/// Records a node's signed result or failure.
pub(super) fn attest(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    id: TaskId,
    token: Token,
    found: AttemptResult,
    signature: [Digest; 2],
) -> Result<(), RequestError> {
    let task = cx.find(id)?;
    let is_duplicate =
        task.progress().attestations.iter().any(|attestation| attestation.token == token);
    if is_duplicate || task.progress().failed == Some(token) {
        return Ok(());
    }

    if let Ok(result) = &found {
        check_payload("the result", result)?;
    }
    let lease = cx.check_token(&task, token)?;
    let Some(attestation) = task.attestation(lease, &found) else {
        return Err(RequestError::Conflict(format!("the results of task {id} are not compared")));
    };
    let attestation = Attestation { signature, ..attestation };
    if !is_signed(id, &attestation, found.is_err()) {
        let node = attestation.witness.node;
        return Err(RequestError::Conflict(format!(
            "task {id} compares results, so this report must be signed by {node}, the agent's \
                 node; send it to that node"
        )));
    }

    let task = Task::clone(&task);
    match found {
        Ok(result) => record_result(cx, journals, task, lease, attestation, result),
        Err(failure) => failed(cx, journals, task, lease, token, failure, None),
    }
    Ok(())
}

fn record_result(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    mut task: Task,
    lease: &TaskLease,
    attestation: Attestation,
    result: Payload,
) {
    cx.note_output(&result);

    task.progress_mut().attestations.push(attestation);
    let matching = task
        .progress()
        .attestations
        .iter()
        .filter(|other| other.result == attestation.result)
        .count();
    let wanted = usize::from(task.spec.liars_max) + 1;
    if matching >= wanted {
        let others = task.dissent(attestation.result);
        return completed(cx, task, lease, lease.token, result, others);
    }

    // A later matching result may refer to a blob that only this node has stored.
    if let Payload::Blob { digest, .. } = result {
        task.progress_mut().blobs.push(digest);
    }
    let short = attestation.result.short();
    let reason = format!("{matching} of {wanted} nodes that must agree have found {short}");
    task.attempt_ended(lease.token, reason.clone());
    if task.progress().attestations.len() < 2 * wanted - 1 {
        return cx.release(task, lease, Phase::Queued, reason);
    }

    let found = task.dissent(Digest::default()).unwrap_or_default();
    let reason = format!("no {wanted} nodes have found the same: {found}");
    task.progress_mut().error = Some(reason.clone());
    give_up(cx, journals, task, lease, reason, End::Exhausted);
}
