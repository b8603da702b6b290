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
use quorate_types::attestation::{AttemptFailure, AttemptResult, Attestation};
use quorate_types::{Digest, NodeId, Payload, RequestError, TaskId, Token};

use super::Shard;
use super::task::{NodeFailures, Phase, Task, TaskLease};
use crate::clock::ApplyAt;
use crate::limits::check_payload;
use crate::outcome::{Events, Outcome, StepResult};

/// Failed or lost attempts allowed per node.
const NODE_TRIES_MAX: u32 = 3;

impl Task {
    /// The unsigned attestation for an attempt's result. `None` if results are not compared.
    pub(crate) fn attestation(
        &self,
        lease: &TaskLease,
        found: &AttemptResult,
    ) -> Option<Attestation> {
        Some(Attestation {
            witness: *lease.attester.as_deref()?,
            agent: lease.agent,
            token: lease.token,
            spec: self.body,
            result: match found {
                Ok(result) => result.digest(),
                Err(AttemptFailure { error, retry }) => {
                    Digest::of(&[&[u8::from(*retry)], error.as_bytes()].concat())
                }
            },
            signature: [Digest::default(); 2],
        })
    }

    pub(crate) fn exhausted_nodes(&self) -> impl Iterator<Item = NodeId> {
        let exhausted =
            self.progress().node_failures.iter().filter(|entry| entry.times >= NODE_TRIES_MAX);
        exhausted.map(|entry| entry.node)
    }

    /// Counts a failed or lost attempt. Returns whether the task may run again on some node.
    pub(super) fn count_failure(&mut self, lease: &TaskLease, fatal: bool) -> bool {
        let Some(attester) = &lease.attester else { return true };
        let times = if fatal { NODE_TRIES_MAX } else { 1 };
        let failures = &mut self.progress_mut().node_failures;
        match failures.iter_mut().find(|entry| entry.node == attester.node) {
            Some(entry) => entry.times = entry.times.saturating_add(times),
            None => failures.push(NodeFailures { node: attester.node, times }),
        }
        self.exhausted_nodes().count() <= usize::from(self.spec.liars_max)
    }

    /// Describes the results that differ from `expected`. The text is stored in the task's error.
    fn dissent(&self, expected: Digest) -> Option<String> {
        let others = self
            .progress()
            .attestations
            .iter()
            .filter(|attestation| attestation.result != expected);
        let describe = |attestation: &Attestation| {
            format!("{} found {}", attestation.witness.node, attestation.result.short())
        };
        let parts: Vec<String> = others.map(describe).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

impl Shard {
    /// Records a node's signed result or failure.
    pub(super) fn attest(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        token: Token,
        (found, signature): (AttemptResult, [Digest; 2]),
        events: &mut Events,
    ) -> StepResult {
        let task = self.find(id)?;
        let is_duplicate =
            task.progress().attestations.iter().any(|attestation| attestation.token == token);
        if is_duplicate || task.progress().failed == Some(token) {
            return Ok(Outcome::Done);
        }
        if let Ok(result) = &found {
            check_payload("the result", result)?;
        }
        let lease = self.check_token(&task, token)?.clone();
        let Some(attestation) = task.attestation(&lease, &found) else {
            return Err(RequestError::Conflict(format!(
                "the results of task {id} are not compared"
            )));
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
            Ok(result) => self.record_result(at, task, &lease, (attestation, result), events),
            Err(failure) => self.failed(at, task, &lease, (token, failure), None, events),
        }
        Ok(Outcome::Done)
    }

    fn record_result(
        &mut self,
        at: ApplyAt,
        mut task: Task,
        lease: &TaskLease,
        (attestation, result): (Attestation, Payload),
        events: &mut Events,
    ) {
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
            return self.completed(at, task, lease, (lease.token, result, others), events);
        }
        // A later matching result may refer to a blob that only this node has stored.
        if let Payload::Blob { digest, .. } = result {
            task.progress_mut().blobs.push(digest);
        }
        let short = attestation.result.short();
        let reason = format!("{matching} of {wanted} nodes that must agree have found {short}");
        task.attempt_ended(lease.token, reason.clone());
        if task.progress().attestations.len() < 2 * wanted - 1 {
            return self.release(task, lease, (Phase::Queued, reason), events);
        }
        let found = task.dissent(Digest::default()).unwrap_or_default();
        let reason = format!("no {wanted} nodes have found the same: {found}");
        task.progress_mut().error = Some(reason.clone());
        self.release(task, lease, (Phase::DeadLetter { at: at.now }, reason), events);
    }
}
