//! Result comparison: a task that tolerates N Byzantine nodes needs N+1 matching results.
//!
//! Nodes run the task one after another, and each contributes at most one result. Execution stops
//! as soon as enough results match. The leader, which is trusted, names the node that must sign
//! each attempt, so no node can attest for another. A node with a different result is Byzantine,
//! unless the task is not deterministic as declared.
//!
//! A node that fails or goes silent gets only a few attempts, so a Byzantine node cannot use up the
//! attempts of the others. The task is dead-lettered once more than N nodes have failed it.

use quorate_proof::finding::is_signed;
use quorate_types::finding::{Failure, Finding, Found};
use quorate_types::{Digest, EventKind, NodeId, Payload, Refusal, TaskId, Token};

use super::Shard;
use super::task::{Lease, Setback, Stage, Task};
use crate::entry::Moment;
use crate::limits::check_payload;
use crate::outcome::{CommandResult, Outcome};

/// Failed or lost attempts allowed per node.
const TRIES: u32 = 3;

impl Task {
    /// The unsigned attestation for an attempt's result. `None` if results are not compared.
    pub(crate) fn finding(&self, lease: &Lease, found: &Found) -> Option<Finding> {
        Some(Finding {
            witness: lease.witness?,
            agent: lease.agent,
            token: lease.token,
            spec: self.body,
            result: match found {
                Ok(result) => result.digest(),
                Err(Failure { error, retry }) => {
                    Digest::of(&[&[u8::from(*retry)], error.as_bytes()].concat())
                }
            },
            signature: [Digest::default(); 2],
        })
    }

    /// The nodes that have used up their attempts.
    pub(crate) fn failed_at(&self) -> impl Iterator<Item = NodeId> {
        self.setbacks.iter().filter(|setback| setback.times >= TRIES).map(|setback| setback.node)
    }

    /// Counts a failed or lost attempt. Returns whether the task may run again on some node.
    pub(super) fn set_back(&mut self, lease: &Lease, for_good: bool) -> bool {
        let Some(witness) = lease.witness else { return true };
        let times = if for_good { TRIES } else { 1 };
        match self.setbacks.iter_mut().find(|setback| setback.node == witness.node) {
            Some(setback) => setback.times = setback.times.saturating_add(times),
            None => self.setbacks.push(Setback { node: witness.node, times }),
        }
        self.failed_at().count() <= usize::from(self.spec.liars_max)
    }

    /// Describes the results that differ from `expected`. The text is stored in the task's error.
    fn others(&self, than: Digest) -> Option<String> {
        let others = self.found.iter().filter(|finding| finding.result != than);
        let told = |finding: &Finding| {
            format!("{} found {}", finding.witness.node, finding.result.short())
        };
        let told: Vec<String> = others.map(told).collect();
        (!told.is_empty()).then(|| told.join(", "))
    }
}

impl Shard {
    /// Records a node's signed result or failure.
    pub(super) fn vouch(
        &mut self,
        at: Moment,
        id: TaskId,
        token: Token,
        (found, signature): (Found, [Digest; 2]),
        events: &mut Vec<EventKind>,
    ) -> CommandResult {
        let task = self.find(id)?;
        let is_said = task.found.iter().any(|finding| finding.token == token);
        if is_said || task.failed == Some(token) {
            return Ok(Outcome::Done);
        }
        if let Ok(result) = &found {
            check_payload("the result", result)?;
        }
        let lease = self.held(&task, token)?.clone();
        let Some(finding) = task.finding(&lease, &found) else {
            return Err(Refusal::Conflict(format!("the results of task {id} are not compared")));
        };
        let finding = Finding { signature, ..finding };
        if !is_signed(id, &finding, found.is_err()) {
            let node = finding.witness.node;
            return Err(Refusal::Conflict(format!(
                "task {id} compares results, so this report must be signed by {node}, the agent's \
                 node; send it to that node"
            )));
        }
        let task = Task::clone(&task);
        match found {
            Ok(result) => self.found(at, task, &lease, (finding, result), events),
            Err(failure) => self.failed(at, task, &lease, (token, failure), events),
        }
        Ok(Outcome::Done)
    }

    fn found(
        &mut self,
        at: Moment,
        mut task: Task,
        lease: &Lease,
        (finding, result): (Finding, Payload),
        events: &mut Vec<EventKind>,
    ) {
        task.found.push(finding);
        let alike = task.found.iter().filter(|other| other.result == finding.result).count();
        let wanted = usize::from(task.spec.liars_max) + 1;
        if alike >= wanted {
            let others = task.others(finding.result);
            return self.completed(at, task, lease, (lease.token, result, others), events);
        }
        // A later matching result may refer to a blob that only this node has stored.
        if let Payload::Blob { digest, .. } = result {
            task.blobs.push(digest);
        }
        let short = finding.result.short();
        let reason = format!("{alike} of {wanted} nodes that must agree have found {short}");
        task.attempt_ended(lease.token, reason.clone());
        if task.found.len() < 2 * wanted - 1 {
            return self.left(task, lease, (Stage::Queued, reason), events);
        }
        let found = task.others(Digest::default()).unwrap_or_default();
        let reason = format!("no {wanted} nodes have found the same: {found}");
        task.error = Some(reason.clone());
        self.left(task, lease, (Stage::DeadLetter { at: at.now }, reason), events);
    }
}
