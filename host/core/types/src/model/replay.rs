//! Recorded routing decisions: the endpoints that a policy saw, its choice, and the outcome.
//! Operators inspect them or replay them against another policy. The failure policy's decisions are
//! recorded too, for inspection only.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::LoadSample;
use crate::id::{AgentId, PolicyEpoch};
use crate::member::Labels;
use crate::routing::{EndpointDetails, WorkInputs};

/// A recorded routing decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedDecision {
    /// The decision's age, milliseconds.
    pub ago_ms: u64,
    /// The kind of work that was routed.
    #[serde(default)]
    pub work: WorkKind,
    /// The work's requirements. Decisions with equal `work` and `pool` share one policy instance.
    pub pool: String,
    /// The version that decided.
    pub epoch: PolicyEpoch,
    /// The chosen agent.
    pub chosen: AgentId,
    /// The candidates, ordered by id.
    pub endpoints: Vec<EndpointSnapshot>,
    /// The outcome; `None` while the attempt is in flight.
    pub ended: Option<FinishedAttempt>,
}

/// A routing decision with all that a replay needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DetailedDecision {
    /// The choice, the load of the candidates, and the outcome.
    #[serde(flatten)]
    pub decision: RecordedDecision,
    /// The work, with the headers and prefix hashes that a running policy asked for.
    #[serde(default)]
    pub inputs: WorkInputs,
    /// The other inputs of the candidates, in the order of `endpoints`. Old recordings have none.
    #[serde(default)]
    pub details: Vec<RecordedEndpoint>,
    /// The labels of the node that received the call.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub entry_labels: Labels,
    /// The attributes that a running policy asked for. Values from the body are included only if
    /// the policy allows it.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub attributes: Labels,
    /// The status of the agent's HTTP response, once the attempt has ended. A policy observes any 4xx
    /// status as the outcome `refused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
}

impl From<RecordedDecision> for DetailedDecision {
    fn from(decision: RecordedDecision) -> Self {
        let inputs = WorkInputs::default();
        Self {
            decision,
            inputs,
            details: Vec::new(),
            entry_labels: Labels::new(),
            attributes: Labels::new(),
            status: None,
        }
    }
}

/// The inputs of a candidate besides its load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedEndpoint {
    /// The name, the labels and the metrics.
    #[serde(flatten)]
    pub details: EndpointDetails,
    /// The configured weight.
    pub weight: u32,
    /// Whether the agent is on the node that received the call.
    pub local: bool,
}

/// The kind of work that a policy routes.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum WorkKind {
    /// A call that this node received.
    #[default]
    Call,
    /// A task of a shard that the node leads.
    Task,
}

impl std::fmt::Display for WorkKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Call => "call",
            Self::Task => "task",
        })
    }
}

/// An endpoint as the policy saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointSnapshot {
    /// The agent.
    pub agent: AgentId,
    /// The agent's maximum concurrency.
    pub capacity: u32,
    /// The agent's work in flight, as known to the deciding node.
    pub in_flight: i64,
    /// The latest load sample from gossip. For a call, its `in_flight` includes the deciding node's
    /// picks since that sample, and leaves out those that have ended.
    pub reading: LoadSample,
}

/// The duration and outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishedAttempt {
    /// The duration, microseconds; 0 if the attempt never started.
    pub took_us: u64,
    /// The outcome.
    pub how: AttemptOutcome,
}

/// The outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AttemptOutcome {
    /// The agent replied.
    Ok,
    /// The agent failed.
    Error,
    /// The attempt timed out.
    Timeout,
    /// The agent had no free capacity.
    Refused,
    /// The attempt was no longer needed.
    Unused,
}

/// A recorded decision of the failure policy on a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailureDecision {
    /// The decision's age, milliseconds.
    pub ago_ms: u64,
    /// The kind of work that failed.
    pub work: WorkKind,
    /// The id of the call or task.
    pub id: String,
    /// The agent that was tried.
    pub agent: AgentId,
    /// The cause: `error`, `timeout`, `refused`, `crashed` or `lost`.
    pub cause: String,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The version that decided, and the actions that took effect.
    #[serde(flatten)]
    pub decided: FailureAnswer,
    /// The guard rail that changed the policy's plan, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overruled: Option<String>,
    /// During a rollout, the other version's answer, which had no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shadow: Option<FailureAnswer>,
}

/// The answer of one version of the failure policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailureAnswer {
    /// The version's name.
    pub policy: String,
    /// The version's epoch.
    pub epoch: PolicyEpoch,
    /// Whether the native fallback answered in place of the component.
    pub fallback: bool,
    /// The actions, in words.
    pub actions: String,
}
