//! The signed results and the failures of each node, for a task whose results are compared.

use quorate_types::attestation::{AttemptFailure, AttemptResult, Attestation};
use quorate_types::{Digest, NodeId};

use super::{NodeFailures, Task, TaskLease};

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
    pub(crate) fn count_failure(&mut self, lease: &TaskLease, fatal: bool) -> bool {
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
    pub(crate) fn dissent(&self, expected: Digest) -> Option<String> {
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
