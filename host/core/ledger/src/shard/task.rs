//! A task's record: specification, phase and attempt history. All index keys derive from it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::attestation::{Attestation, Attester};
use quorate_types::view::{Decision, LeaseView, TaskView};
use quorate_types::{
    AgentId, Digest, EventKind, Incarnation, NodeId, Payload, PolicyEpoch, Requirements, TaskId,
    TaskSpec, TaskState, Time, Token,
};

use super::recovery::RecoveryState;
use crate::limits::DECISIONS_MAX;
use crate::set_hash::{Canonical, HashWriter, RecordHash, canonical};

/// A task's lifecycle state, with the data specific to that state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Queued,
    /// Waiting for the backoff to end at ledger time `at`, and then for an agent.
    Retrying {
        at: Time,
    },
    Leased(TaskLease),
    Completed {
        at: Time,
        token: Token,
        result: Payload,
    },
    DeadLetter {
        at: Time,
    },
    Cancelled {
        at: Time,
    },
}

/// An agent's exclusive right to run a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TaskLease {
    pub(crate) agent: AgentId,
    pub(crate) incarnation: Incarnation,
    pub(crate) token: Token,
    pub(crate) policy_epoch: PolicyEpoch,
    pub(crate) term_ms: u64,
    /// The node that must sign the result, if results are compared.
    #[serde(rename = "witness", default, skip_serializing_if = "Option::is_none")]
    pub(crate) attester: Option<Attester>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Task {
    pub(crate) id: TaskId,
    pub(crate) spec: Arc<TaskSpec>,
    /// The digest of `spec`, computed once and compared when the idempotency key is reused.
    #[serde(skip)]
    pub(crate) body: Digest,
    /// The requirements on the next agent, shared with the task's queue.
    #[serde(skip)]
    pub(crate) wanted: Arc<Requirements>,
    /// The submitting node's nonce, if there is no idempotency key.
    pub(crate) nonce: Option<SubmitNonce>,
    pub(crate) created: Time,
    pub(crate) stage: Phase,
    /// Leases granted so far.
    pub(crate) attempts: u32,
    /// Failures reported by agents.
    pub(crate) failures: u32,
    /// Attempts lost because the agent or its lease was lost.
    pub(crate) lost: u32,
    /// The token of the last reported failure, used to detect a duplicate report.
    pub(crate) failed: Option<Token>,
    pub(crate) error: Option<String>,
    /// The latest routing decisions, oldest first.
    pub(crate) decisions: Vec<Decision>,
    /// The signed results so far, if results are compared.
    #[serde(rename = "found", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) attestations: Vec<Attestation>,
    /// Attested blobs that may become the result, retained until the task finishes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) blobs: Vec<Digest>,
    /// Failed or lost attempts per node, if results are compared.
    #[serde(rename = "setbacks", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) node_failures: Vec<NodeFailures>,
    /// Absent below feature level 11, and for most tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<Box<RecoveryState>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeFailures {
    pub(crate) node: NodeId,
    /// The number of attempts. A non-retryable failure counts as the node's whole allowance.
    pub(crate) times: u32,
}

canonical!(NodeFailures { node, times });

/// The (node, incarnation, sequence number) of a submission.
pub(crate) type SubmitNonce = (u64, u64, u64);

impl Canonical for TaskLease {
    fn write(&self, out: &mut HashWriter) {
        let Self { agent, incarnation, token, policy_epoch, term_ms, attester } = self;
        (*agent, *incarnation, *token).write(out);
        (*policy_epoch, *term_ms).write(out);
        // An absent attester adds nothing, so the digest matches that of older feature levels.
        if let Some(attester) = attester {
            attester.write(out);
        }
    }
}

impl Canonical for Phase {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Queued => 0_u8.write(out),
            Self::Retrying { at } => (1_u8, *at).write(out),
            Self::Leased(lease) => {
                2_u8.write(out);
                lease.write(out);
            }
            Self::Completed { at, token, result } => {
                (3_u8, *at, *token).write(out);
                result.write(out);
            }
            Self::DeadLetter { at } => (4_u8, *at).write(out),
            Self::Cancelled { at } => (5_u8, *at).write(out),
        }
    }
}

impl Canonical for Task {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            id,
            spec: _,   // `body` stands for it,
            wanted: _, // and this follows from it.
            body,
            nonce,
            created,
            stage,
            attempts,
            failures,
            lost,
            failed,
            error,
            decisions,
            attestations,
            blobs,
            node_failures,
            recovery,
        } = self;
        (*id, *body, *nonce).write(out);
        created.write(out);
        stage.write(out);
        (*attempts, *failures, *lost).write(out);
        failed.write(out);
        error.write(out);
        decisions.write(out);
        // Empty lists add nothing, so the digest matches that of older feature levels.
        if !(attestations.is_empty() && blobs.is_empty() && node_failures.is_empty()) {
            attestations.write(out);
            blobs.write(out);
            node_failures.write(out);
        }
        if let Some(recovery) = recovery {
            recovery.write(out);
        }
    }
}

impl Task {
    pub(crate) fn hash(&self) -> RecordHash {
        RecordHash::of("task", self)
    }

    /// Computes the requirements on the next agent, excluding nodes that may not run it again.
    pub(crate) fn requirements(&self) -> Requirements {
        let attested = self.attestations.iter().map(|signed| signed.witness.node);
        let mut excluded_nodes: Vec<NodeId> = attested.chain(self.exhausted_nodes()).collect();
        excluded_nodes.sort_unstable();
        excluded_nodes.dedup();
        Requirements { excluded_nodes, ..self.spec.requirements() }
    }

    pub(crate) const fn state(&self) -> TaskState {
        match self.stage {
            Phase::Queued => TaskState::Queued,
            Phase::Retrying { .. } => TaskState::Retrying,
            Phase::Leased(_) => TaskState::Leased,
            Phase::Completed { .. } => TaskState::Completed,
            Phase::DeadLetter { .. } => TaskState::DeadLetter,
            Phase::Cancelled { .. } => TaskState::Cancelled,
        }
    }

    pub(crate) const fn lease(&self) -> Option<&TaskLease> {
        if let Phase::Leased(lease) = &self.stage { Some(lease) } else { None }
    }

    pub(crate) const fn finished(&self) -> Option<Time> {
        match self.stage {
            Phase::Completed { at, .. } | Phase::DeadLetter { at } | Phase::Cancelled { at } => {
                Some(at)
            }
            Phase::Queued | Phase::Retrying { .. } | Phase::Leased(_) => None,
        }
    }

    /// The earliest time at which the task may be leased, if it is waiting.
    pub(crate) fn ready_from(&self) -> Option<Time> {
        match self.stage {
            Phase::Queued => Some(self.spec.not_before.unwrap_or(Time::ZERO)),
            Phase::Retrying { at } => Some(at),
            Phase::Leased(_)
            | Phase::Completed { .. }
            | Phase::DeadLetter { .. }
            | Phase::Cancelled { .. } => None,
        }
    }

    /// The time at which the task times out: its deadline, or its queue timeout if that is earlier
    /// and the task was never leased.
    pub(crate) fn due(&self) -> Option<Time> {
        if self.finished().is_some() {
            return None;
        }
        let queue = self.spec.timeouts.queue_ms.filter(|_ms| self.attempts == 0);
        let queued = self.recovery().retried.unwrap_or(self.created);
        let queue = queue.map(|ms| queued + std::time::Duration::from_millis(ms));
        [self.spec.deadline, queue].into_iter().flatten().min()
    }

    /// The end of a finished task's retention.
    pub(crate) fn expires(&self) -> Option<Time> {
        let retention = std::time::Duration::from_millis(self.spec.retention_ms);
        self.finished().map(|at| at + retention)
    }

    pub(crate) const fn result(&self) -> Option<&Payload> {
        if let Phase::Completed { result, .. } = &self.stage { Some(result) } else { None }
    }

    pub(crate) fn inline_bytes(&self) -> u64 {
        let inline = |payload: &Payload| match payload {
            Payload::Inline(bytes) => bytes.len(),
            Payload::Blob { .. } => 0,
        };
        let bytes = inline(&self.spec.input) + self.result().map_or(0, inline);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// Appends a routing decision, evicting the oldest at the limit.
    pub(crate) fn decided(&mut self, decision: Decision) {
        if self.decisions.len() == DECISIONS_MAX {
            self.decisions.remove(0);
        }
        self.decisions.push(decision);
    }

    pub(crate) fn attempt_ended(&mut self, token: Token, how: String) {
        if let Some(last) = self.decisions.last_mut().filter(|last| last.token == token) {
            last.ended = Some(how);
        }
    }

    pub(crate) fn view(&self) -> TaskView {
        TaskView {
            id: self.id,
            spec: self.spec.as_ref().clone(),
            state: self.state(),
            attempts: self.attempts,
            failures: self.failures,
            lease: self.lease_view(),
            result: self.result().cloned(),
            error: self.error.clone(),
            created: self.created,
            finished: self.finished(),
            found: self.attestations.clone(),
        }
    }

    pub(crate) fn lease_view(&self) -> Option<LeaseView> {
        self.lease().map(|lease| LeaseView {
            task: self.id,
            agent: lease.agent,
            incarnation: lease.incarnation,
            token: lease.token,
            policy_epoch: lease.policy_epoch,
            term_ms: lease.term_ms,
            attempt: self.attempts,
        })
    }

    /// The event for the task's current state. `lease` is the one that just started or ended.
    pub(crate) fn event(&self, lease: Option<&TaskLease>, reason: Option<String>) -> EventKind {
        EventKind::Task {
            task: self.id,
            namespace: self.spec.namespace.clone(),
            state: self.state(),
            agent: lease.map(|lease| lease.agent),
            token: lease.map(|lease| lease.token),
            attempt: self.attempts,
            policy_epoch: lease.map(|lease| lease.policy_epoch),
            reason,
            result: self.result().cloned(),
            labels: self.spec.labels.clone(),
        }
    }
}
