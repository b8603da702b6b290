//! The bodies of a shard's commands: assignments, lost attempts and adoptions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::attestation::{AttemptResult, Attester};
use quorate_types::recovery::{Loss, RecoveryPlan};
use quorate_types::worker::AttemptEnd;
use quorate_types::{
    AgentId, Digest, Incarnation, LoadSample, PolicyEpoch, TaskId, TaskState, Token,
};

use super::{OnFull, ShardOperation};
use crate::limits::clip;

/// An attempt that ended without a report from its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LostAttempt {
    /// The task.
    pub task: TaskId,
    /// The lease's fencing token.
    pub token: Token,
    /// The cause.
    pub loss: Loss,
    /// The reason to record.
    pub reason: String,
    /// Whether the agent also holds leases in other shards.
    pub shared: bool,
    /// Whether a task that shared its worker survives even if it was already suspected. Needs
    /// feature level 17.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spares_suspect: bool,
    /// The failure policy's plan, if the policy was asked.
    pub plan: Option<RecoveryPlan>,
}

/// The end of a lease without a report. `Lose`, `Expire` and adoptions are all applied as these.
#[derive(Debug)]
pub(crate) struct Revocation {
    pub(crate) task: TaskId,
    pub(crate) token: Token,
    /// Unknown for `Expire`, and for adoptions below feature level 11.
    pub(crate) cause: Option<Loss>,
    /// The reason, as it is recorded.
    pub(crate) reason: String,
    // The remaining fields are those of `LostAttempt`.
    pub(crate) shared: bool,
    pub(crate) spares_suspect: bool,
    pub(crate) plan: Option<RecoveryPlan>,
}

impl Revocation {
    pub(crate) const fn without_cause(task: TaskId, token: Token, reason: String) -> Self {
        Self { task, token, cause: None, reason, shared: false, spares_suspect: false, plan: None }
    }

    pub(super) fn of_expired(leases: Vec<(TaskId, Token)>, reason: String) -> Vec<Self> {
        let reason = clip(reason);
        let revoke = |(task, token)| Self::without_cause(task, token, reason.clone());
        leases.into_iter().map(revoke).collect()
    }

    pub(super) fn of_lost(attempts: Vec<LostAttempt>) -> Vec<Self> {
        let revoke = |attempt| {
            let LostAttempt { task, token, loss, reason, shared, spares_suspect, plan } = attempt;
            Self {
                task,
                token,
                cause: Some(loss),
                reason: clip(reason),
                shared,
                spares_suspect,
                plan,
            }
        };
        attempts.into_iter().map(revoke).collect()
    }
}

/// The reports on a single attempt.
impl ShardOperation {
    pub(super) const fn unsigned(
        task: TaskId,
        token: Token,
        result: AttemptResult,
        plan: Option<RecoveryPlan>,
    ) -> Self {
        Self::FinishOne(AttemptEnd::new(task, token, result), plan, OnFull::Fail)
    }

    pub(super) const fn signed(
        task: TaskId,
        token: Token,
        result: AttemptResult,
        signature: [Digest; 2],
    ) -> Self {
        let end = AttemptEnd { task, token, result, signature: Some(signature), effects: None };
        Self::FinishOne(end, None, OnFull::Fail)
    }
}

/// A routing decision made by the leader. Applying it checks the epochs but never runs a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Assignment {
    /// The task.
    pub task: TaskId,
    /// The chosen agent.
    pub agent: AgentId,
    /// The agent's incarnation, which must match the one that the shard has adopted.
    pub incarnation: Incarnation,
    /// The balancer's epoch, which must match the one that the shard has adopted.
    pub policy_epoch: PolicyEpoch,
    /// The policy's name.
    pub policy: String,
    /// Whether the native fallback made the decision.
    pub fallback: bool,
    /// The number of eligible agents.
    pub candidates: u32,
    /// The chosen agent's load, as the policy saw it.
    #[serde(rename = "reading")]
    pub load: LoadSample,
    /// The lease's term, in milliseconds.
    pub term_ms: u64,
    /// The node that must sign the result, if results are compared. Requires feature level 9.
    #[serde(rename = "witness", default, skip_serializing_if = "Option::is_none")]
    pub attester: Option<Attester>,
    /// The agent's version. Requires feature level 27.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Whether the agent's handler for the task pauses on failure. Requires feature level 27.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pauses: bool,
    /// Whether the task pauses on failure if it is a turn, or once it has begun a step, a child or a
    /// wait. Requires feature level 28.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pauses_once_begun: bool,
    /// Whether the agent checks its replays for divergence. Requires feature level 28.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_replay: bool,
}

/// The decision to try a paused run again, because a worker of another version is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resumption {
    /// The task.
    pub task: TaskId,
    /// The task's attempts so far, so that a late decision cannot end a later pause.
    pub attempts: u32,
    /// The worker's version.
    pub version: Option<String>,
}

/// Records that the leader has read from packs, so that a retry finds them in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unarchived {
    /// The records, in the format of a pack.
    pub(crate) content: Bytes,
    /// Each task with the pack that it was read from. A task that has left that pack is skipped.
    pub(crate) sources: Vec<(TaskId, Digest)>,
}

/// The retry of tasks that may be archived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Retry {
    /// One task, like `RetryTasks`.
    Task(TaskId),
    /// One task from an entry of its journal, like `RetryFrom`.
    From(TaskId, String),
    /// One page of a filter that the leader has evaluated.
    Listed {
        /// The tasks that matched, ascending.
        tasks: Vec<TaskId>,
        /// The state that they must still have.
        state: TaskState,
        /// The start of the next page.
        next: Option<TaskId>,
    },
    /// Like `From` for a step, which gets this result instead of running again.
    WithResult(TaskId, String, Bytes),
}

/// The status that a shard records for an agent's incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptedStatus {
    /// The incarnation may hold leases.
    Live,
    /// The incarnation has ended and has no successor.
    Retired,
    /// The system state machine has evicted the agent, so the shard drops it too.
    #[serde(rename = "Forgotten")]
    Evicted,
    /// The incarnation may hold leases only after a promotion. Requires feature level 11.
    Standby,
}

/// An agent incarnation for a shard to adopt. Leases of all other incarnations are requeued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentAdoption {
    /// The agent.
    pub agent: AgentId,
    /// The incarnation. The shard ignores it if it has adopted a newer one.
    pub incarnation: Incarnation,
    /// The incarnation's status.
    #[serde(rename = "standing")]
    pub status: AdoptedStatus,
    /// The reason recorded on requeued leases.
    pub reason: String,
    /// The cause that those leases are lost with. Requires feature level 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
}

impl AgentAdoption {
    /// The loss of a lease that this adoption fences, if the adoption states a cause.
    pub(crate) fn lost_attempt(&self, task: TaskId, token: Token) -> Option<LostAttempt> {
        Some(LostAttempt {
            task,
            token,
            loss: self.loss?,
            reason: self.reason.clone(),
            shared: false,
            spares_suspect: false,
            plan: None,
        })
    }

    /// The revocation of a lease that this adoption fences.
    pub(crate) fn revocation(&self, task: TaskId, token: Token) -> Revocation {
        let reason = clip(self.reason.clone());
        Revocation { cause: self.loss, ..Revocation::without_cause(task, token, reason) }
    }
}

/// A slot's policy for a shard to adopt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyAdoption {
    /// The slot.
    pub slot: String,
    /// The policy's epoch. The shard ignores it if it has adopted a newer one.
    pub epoch: PolicyEpoch,
    /// The policy's name.
    pub name: String,
}

/// A change to a shard's records of attachments. Repeating one has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttachmentChange {
    /// Values mention these digests, and the leader has their blobs.
    Record(Vec<Digest>),
    /// No value mentions these digests any more.
    Forget(Vec<Digest>),
}
