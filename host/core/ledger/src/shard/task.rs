//! A task's record: specification, phase and attempt history. All index keys derive from it.

mod attempt;
mod attestation;
mod cancel;
mod delay;
mod recovery;
mod run;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::attestation::{Attestation, Attester};
use quorate_types::task::RETENTION_MS_DEFAULT;
use quorate_types::view::{Decision, LeaseView, TaskView};
use quorate_types::{
    AgentId, Digest, EventKind, Incarnation, NodeId, Payload, PolicyEpoch, Requirements, TaskId,
    TaskSpec, TaskState, Time, Token,
};

pub(crate) use self::attempt::SUSPENDED;
pub(crate) use self::recovery::RecoveryState;
pub(crate) use self::run::RunState;
use super::spec::{Spec, SpecCache, body_digest};
use crate::clock::{CivilClock, ClockOffset};
use crate::limits::DECISIONS_MAX;
use crate::set_hash::{Canonical, HashWriter, RecordHash, canonical};
pub(crate) use cancel::Unlimited;

/// The memory of a finished record and its index keys, apart from its inline content.
pub(super) const RECORD_BYTES: u64 = 800;
/// A task with a shorter retention would expire soon after it was archived.
const RETENTION_MS_MIN: u64 = 60_000;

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
    /// Waiting for entries of its journal, or in its session's line. Released clients know no such
    /// state, so it shows as queued.
    Suspended,
    /// Waiting since ledger time `at` for a retry, another version or a message. Released clients
    /// know no such state, so it shows as retrying.
    Paused {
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
    pub(crate) attester: Option<Box<Attester>>,
}

/// A shard may hold millions of these, so a task that has only waited allocates nothing but the
/// record and its input. [`super::stored`] has the encoding.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) id: TaskId,
    pub(crate) spec: Spec,
    /// The digest of `spec`, computed once and compared when the idempotency key is reused.
    pub(crate) body: Digest,
    pub(crate) created: Time,
    progress: Option<Box<Progress>>,
    /// Absent below feature level 11, and for most tasks.
    pub(crate) recovery: Option<Box<RecoveryState>>,
}

/// The part of a task's record that changes after its submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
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
    pub(crate) attestations: Vec<Attestation>,
    /// Attested blobs that may become the result, retained until the task finishes.
    pub(crate) blobs: Vec<Digest>,
    /// Failed or lost attempts per node, if results are compared.
    pub(crate) node_failures: Vec<NodeFailures>,
    /// The requirements on the next agent if they exclude nodes or name a version. Derived.
    pub(super) wanted: Option<Arc<Requirements>>,
    /// The hash of the whole record at the time that it was stored. Derived.
    pub(super) hash: RecordHash,
}

static NO_PROGRESS: Progress = Progress {
    stage: Phase::Queued,
    attempts: 0,
    failures: 0,
    lost: 0,
    failed: None,
    error: None,
    decisions: Vec::new(),
    attestations: Vec::new(),
    blobs: Vec::new(),
    node_failures: Vec::new(),
    wanted: None,
    hash: RecordHash::ZERO,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeFailures {
    pub(crate) node: NodeId,
    /// The number of attempts. A non-retryable failure counts as the node's whole allowance.
    pub(crate) times: u32,
}

canonical!(NodeFailures { node, times });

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
            Self::Suspended => 6_u8.write(out),
            Self::Paused { at } => (7_u8, *at).write(out),
        }
    }
}

impl Canonical for Task {
    fn write(&self, out: &mut HashWriter) {
        // `body` stands for the specification.
        let Self { id, spec, body, created, progress: _, recovery } = self;
        let Progress {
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
            wanted: _,
            hash: _,
        } = self.progress();
        (*id, *body, spec.nonce()).write(out);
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
    /// Creates a queued task.
    pub(crate) const fn new(id: TaskId, created: Time, spec: Spec, body: Digest) -> Self {
        Self { id, spec, body, created, progress: None, recovery: None }
    }

    pub(crate) fn progress(&self) -> &Progress {
        self.progress.as_deref().unwrap_or(&NO_PROGRESS)
    }

    pub(crate) fn progress_mut(&mut self) -> &mut Progress {
        self.progress.get_or_insert_with(|| Box::new(NO_PROGRESS.clone()))
    }

    pub(crate) fn hash(&self) -> RecordHash {
        RecordHash::of("task", self)
    }

    /// Computes the hash of a record that is about to be stored, and keeps it for its removal.
    pub(super) fn seal(&mut self) -> RecordHash {
        let hash = self.hash();
        if let Some(progress) = &mut self.progress {
            progress.hash = hash;
        }
        hash
    }

    /// The hash of a stored record. It is cached in `progress`, and recomputed if that is absent.
    pub(super) fn stored_hash(&self) -> RecordHash {
        self.progress.as_ref().map_or_else(|| self.hash(), |progress| progress.hash)
    }

    /// The requirements on the next agent.
    pub(crate) fn wanted(&self) -> &Arc<Requirements> {
        self.progress().wanted.as_ref().unwrap_or_else(|| self.spec.requirements())
    }

    /// Recomputes the nodes that may not run the task again, and the version that should.
    pub(super) fn derive_wanted(&mut self) {
        let attested = self.progress().attestations.iter().map(|signed| signed.witness.node);
        let mut excluded_nodes: Vec<NodeId> = attested.chain(self.exhausted_nodes()).collect();
        excluded_nodes.sort_unstable();
        excluded_nodes.dedup();

        let tie = self.run().version_tie(&self.spec.queue).map(Box::new);
        let checks_replay = self.run().has_once;

        let wanted = (!excluded_nodes.is_empty() || tie.is_some() || checks_replay).then(|| {
            Arc::new(Requirements {
                excluded_nodes,
                tie,
                checks_replay,
                ..Requirements::clone(self.spec.requirements())
            })
        });
        self.progress_mut().wanted = wanted;
    }

    pub(crate) fn state(&self) -> TaskState {
        match self.progress().stage {
            Phase::Queued | Phase::Suspended => TaskState::Queued,
            Phase::Retrying { .. } | Phase::Paused { .. } => TaskState::Retrying,
            Phase::Leased(_) => TaskState::Leased,
            Phase::Completed { .. } => TaskState::Completed,
            Phase::DeadLetter { .. } => TaskState::DeadLetter,
            Phase::Cancelled { .. } => TaskState::Cancelled,
        }
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.progress().stage == Phase::Suspended
    }

    pub(crate) fn lease(&self) -> Option<&TaskLease> {
        if let Phase::Leased(lease) = &self.progress().stage { Some(lease) } else { None }
    }

    pub(crate) fn finished(&self) -> Option<Time> {
        match self.progress().stage {
            Phase::Completed { at, .. } | Phase::DeadLetter { at } | Phase::Cancelled { at } => {
                Some(at)
            }
            Phase::Queued
            | Phase::Retrying { .. }
            | Phase::Leased(_)
            | Phase::Suspended
            | Phase::Paused { .. } => None,
        }
    }

    /// The earliest ledger time at which the task may be leased, if it is waiting.
    pub(crate) fn ready_from(&self, offset: ClockOffset) -> Option<Time> {
        match self.progress().stage {
            Phase::Queued => Some(self.start_time(offset)),
            Phase::Retrying { at } => Some(at),
            Phase::Leased(_)
            | Phase::Suspended
            | Phase::Paused { .. }
            | Phase::Completed { .. }
            | Phase::DeadLetter { .. }
            | Phase::Cancelled { .. } => None,
        }
    }

    /// The ledger time at which the task times out: its deadline, or its queue timeout if that is
    /// earlier and the task was never leased.
    pub(crate) fn due(&self, offset: ClockOffset) -> Option<Time> {
        if self.finished().is_some() {
            return None;
        }
        let is_queued = self.progress().attempts == 0 && !self.is_suspended();
        let queue = self.spec.timeouts.queue_ms.filter(|_ms| is_queued);
        let queued = self.recovery().retried.unwrap_or(self.created);
        let queue = queue.map(|ms| queued + std::time::Duration::from_millis(ms));
        [self.spec.deadline().map(|at| offset.undo(at)), queue].into_iter().flatten().min()
    }

    /// Whether the task's owner has set a retention.
    pub(crate) fn has_retention(&self) -> bool {
        self.spec.retention_ms != RETENTION_MS_DEFAULT
    }

    /// Whether the task has finished, and stays until it is retried or removed.
    pub(crate) fn is_kept(&self) -> bool {
        self.recovery().is_kept
    }

    /// Whether the task is a dead letter that is kept, or about to be.
    pub(crate) fn is_lasting_dead_letter(&self) -> bool {
        self.state() == TaskState::DeadLetter && !self.has_retention()
    }

    /// The end of a finished task's retention, unless the task is kept.
    pub(crate) fn expires(&self) -> Option<Time> {
        let retention = std::time::Duration::from_millis(self.spec.retention_ms);
        self.finished().filter(|_at| !self.is_kept()).map(|at| at + retention)
    }

    pub(crate) fn result(&self) -> Option<&Payload> {
        if let Phase::Completed { result, .. } = &self.progress().stage {
            Some(result)
        } else {
            None
        }
    }

    pub(crate) fn inline_bytes(&self) -> u64 {
        let inline = |payload: &Payload| match payload {
            Payload::Inline(bytes) => bytes.len(),
            Payload::Blob { .. } => 0,
        };
        let bytes = inline(&self.spec.input) + self.result().map_or(0, inline);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// The memory that archiving a completed task would free, apart from its journal.
    pub(super) fn archivable_bytes(&self) -> Option<u64> {
        let lasts = self.spec.retention_ms >= RETENTION_MS_MIN && !self.is_kept();
        (self.result().is_some() && lasts).then(|| self.memory())
    }

    /// An estimate of a finished task's memory, apart from its journal.
    pub(super) fn memory(&self) -> u64 {
        RECORD_BYTES + self.inline_bytes()
    }

    /// Replaces the specification. The task keeps its nonce.
    pub(super) fn respecify(&mut self, spec: TaskSpec, specs: &mut SpecCache) {
        self.body = body_digest(&spec);
        self.spec = specs.compact(spec, self.spec.nonce());
    }

    /// Appends a routing decision, evicting the oldest at the limit.
    fn decided(&mut self, decision: Decision) {
        let decisions = &mut self.progress_mut().decisions;
        if decisions.len() == DECISIONS_MAX {
            decisions.remove(0);
        }
        decisions.reserve_exact(1);
        decisions.push(decision);
    }

    pub(crate) fn attempt_ended(&mut self, token: Token, how: String) {
        if let Some(last) =
            self.progress_mut().decisions.last_mut().filter(|last| last.token == token)
        {
            last.ended = Some(how);
        }
    }

    pub(crate) fn view(&self, clock: &CivilClock) -> TaskView {
        TaskView {
            id: self.id,
            spec: self.spec.expand(),
            state: self.state(),
            attempts: self.progress().attempts,
            failures: self.progress().failures,
            lease: self.lease_view(),
            result: self.result().cloned(),
            error: self.progress().error.clone(),
            created: clock.display(self.created),
            finished: self.finished().map(|at| clock.display(at)),
            found: self.progress().attestations.clone(),
            workflow: None,
            run: None,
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
            attempt: self.progress().attempts,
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
            attempt: self.progress().attempts,
            policy_epoch: lease.map(|lease| lease.policy_epoch),
            reason,
            result: self.result().cloned(),
            labels: self.spec.shown_labels(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With its reference counts, a record fills one 192-byte block of the allocator.
    #[test]
    fn record_of_a_queued_task_is_small() {
        assert!(size_of::<Task>() <= 176, "{} bytes", size_of::<Task>());
        assert!(size_of::<Progress>() <= 256, "{} bytes", size_of::<Progress>());
    }
}
