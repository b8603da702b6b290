//! A task's record: its specification, current stage and attempt history. Every index key is
//! computed from this record.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::finding::{Finding, Witness};
use quorate_types::view::{Decision, LeaseView, TaskView};
use quorate_types::{
    AgentId, Digest, EventKind, Incarnation, NodeId, Payload, PolicyEpoch, TaskId, TaskSpec,
    TaskState, Time, Token, Wanted,
};

use crate::limits::DECISIONS_MAX;
use crate::set_hash::{Canon, Canonical, Mark, canonical};

/// A task's state, with the data specific to that state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    Queued,
    /// Waiting for the backoff to end at ledger time `at`, and then for an agent.
    Retrying {
        at: Time,
    },
    Leased(Lease),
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
pub(crate) struct Lease {
    pub(crate) agent: AgentId,
    pub(crate) incarnation: Incarnation,
    pub(crate) token: Token,
    /// The epoch of the policy that chose the agent.
    pub(crate) policy_epoch: PolicyEpoch,
    pub(crate) term_ms: u64,
    /// The node that must sign the result, if results are compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) witness: Option<Witness>,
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
    pub(crate) wanted: Arc<Wanted>,
    /// The submitting node's nonce, if there is no idempotency key.
    pub(crate) nonce: Option<Nonce>,
    pub(crate) created: Time,
    pub(crate) stage: Stage,
    /// Leases granted so far.
    pub(crate) attempts: u32,
    /// Failures reported by agents.
    pub(crate) failures: u32,
    /// Attempts lost because the agent or its lease was lost.
    pub(crate) lost: u32,
    /// The token of the last reported failure, used to detect a duplicate report.
    pub(crate) failed: Option<Token>,
    /// The last error.
    pub(crate) error: Option<String>,
    /// The latest routing decisions, oldest first.
    pub(crate) decisions: Vec<Decision>,
    /// The signed results so far, if results are compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) found: Vec<Finding>,
    /// Attested blobs that may become the result, retained until the task finishes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) blobs: Vec<Digest>,
    /// Failed or lost attempts per node, if results are compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) setbacks: Vec<Setback>,
}

/// The failed or lost attempts of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Setback {
    pub(crate) node: NodeId,
    /// The number of attempts. A non-retryable failure counts as the node's whole allowance.
    pub(crate) times: u32,
}

canonical!(Setback { node, times });

/// The (node, incarnation, sequence number) of a submission.
pub(crate) type Nonce = (u64, u64, u64);

impl Canonical for Lease {
    fn write(&self, canon: &mut Canon) {
        let Self { agent, incarnation, token, policy_epoch, term_ms, witness } = self;
        (*agent, *incarnation, *token).write(canon);
        (*policy_epoch, *term_ms).write(canon);
        // An absent attester adds nothing, so the digest matches that of older feature levels.
        if let Some(witness) = witness {
            witness.write(canon);
        }
    }
}

impl Canonical for Stage {
    fn write(&self, canon: &mut Canon) {
        match self {
            Self::Queued => 0_u8.write(canon),
            Self::Retrying { at } => (1_u8, *at).write(canon),
            Self::Leased(lease) => {
                2_u8.write(canon);
                lease.write(canon);
            }
            Self::Completed { at, token, result } => {
                (3_u8, *at, *token).write(canon);
                result.write(canon);
            }
            Self::DeadLetter { at } => (4_u8, *at).write(canon),
            Self::Cancelled { at } => (5_u8, *at).write(canon),
        }
    }
}

impl Canonical for Task {
    fn write(&self, canon: &mut Canon) {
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
            found,
            blobs,
            setbacks,
        } = self;
        (*id, *body, *nonce).write(canon);
        created.write(canon);
        stage.write(canon);
        (*attempts, *failures, *lost).write(canon);
        failed.write(canon);
        error.write(canon);
        decisions.write(canon);
        // Empty lists add nothing, so the digest matches that of older feature levels.
        if !(found.is_empty() && blobs.is_empty() && setbacks.is_empty()) {
            found.write(canon);
            blobs.write(canon);
            setbacks.write(canon);
        }
    }
}

impl Task {
    pub(crate) fn mark(&self) -> Mark {
        Mark::of("task", self)
    }

    /// Computes the requirements on the next agent, excluding nodes that may not run it again.
    pub(crate) fn wants(&self) -> Wanted {
        let mut elsewhere: Vec<NodeId> =
            self.found.iter().map(|finding| finding.witness.node).chain(self.failed_at()).collect();
        elsewhere.sort_unstable();
        elsewhere.dedup();
        Wanted { elsewhere, ..self.spec.wanted() }
    }

    pub(crate) const fn state(&self) -> TaskState {
        match self.stage {
            Stage::Queued => TaskState::Queued,
            Stage::Retrying { .. } => TaskState::Retrying,
            Stage::Leased(_) => TaskState::Leased,
            Stage::Completed { .. } => TaskState::Completed,
            Stage::DeadLetter { .. } => TaskState::DeadLetter,
            Stage::Cancelled { .. } => TaskState::Cancelled,
        }
    }

    pub(crate) const fn lease(&self) -> Option<&Lease> {
        match &self.stage {
            Stage::Leased(lease) => Some(lease),
            Stage::Queued
            | Stage::Retrying { .. }
            | Stage::Completed { .. }
            | Stage::DeadLetter { .. }
            | Stage::Cancelled { .. } => None,
        }
    }

    pub(crate) const fn finished(&self) -> Option<Time> {
        match self.stage {
            Stage::Completed { at, .. } | Stage::DeadLetter { at } | Stage::Cancelled { at } => {
                Some(at)
            }
            Stage::Queued | Stage::Retrying { .. } | Stage::Leased(_) => None,
        }
    }

    /// The earliest time at which the task may be leased, if it is waiting.
    pub(crate) fn ready_from(&self) -> Option<Time> {
        match self.stage {
            Stage::Queued => Some(self.spec.not_before.unwrap_or(Time::ZERO)),
            Stage::Retrying { at } => Some(at),
            Stage::Leased(_)
            | Stage::Completed { .. }
            | Stage::DeadLetter { .. }
            | Stage::Cancelled { .. } => None,
        }
    }

    /// The time at which the task times out: its deadline, or its queue timeout if that is earlier
    /// and the task was never leased.
    pub(crate) fn due(&self) -> Option<Time> {
        if self.finished().is_some() {
            return None;
        }
        let queue = self.spec.timeouts.queue_ms.filter(|_ms| self.attempts == 0);
        let queue = queue.map(|ms| self.created + std::time::Duration::from_millis(ms));
        [self.spec.deadline, queue].into_iter().flatten().min()
    }

    /// The end of a finished task's retention.
    pub(crate) fn expires(&self) -> Option<Time> {
        let retention = std::time::Duration::from_millis(self.spec.retention_ms);
        self.finished().map(|at| at + retention)
    }

    pub(crate) const fn result(&self) -> Option<&Payload> {
        match &self.stage {
            Stage::Completed { result, .. } => Some(result),
            Stage::Queued
            | Stage::Retrying { .. }
            | Stage::Leased(_)
            | Stage::DeadLetter { .. }
            | Stage::Cancelled { .. } => None,
        }
    }

    /// The size of the inline input and result.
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

    /// Records how the attempt under `token` ended.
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
            found: self.found.clone(),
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
    pub(crate) fn event(&self, lease: Option<&Lease>, reason: Option<String>) -> EventKind {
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
