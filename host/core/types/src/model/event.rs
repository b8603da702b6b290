//! The events that applying the log produces: changes to tasks, agents and policies.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{AgentId, GroupId, Incarnation, NodeId, PolicyEpoch, TaskId, Token};
use crate::revision::EventRevision;
use crate::task::{Payload, TaskState};

/// A cluster event, delivered in log order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The position of this event and all earlier ones. A watch resumes from here.
    pub revision: EventRevision,
    /// The event's content.
    pub kind: EventKind,
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", tag = "event")]
pub enum EventKind {
    /// A task entered a state.
    Task {
        /// The task.
        task: TaskId,
        /// The task's namespace.
        namespace: String,
        /// The state.
        state: TaskState,
        /// The lease holder, if the task is leased.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        agent: Option<AgentId>,
        /// The token of the lease that caused the change.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        token: Option<Token>,
        /// The attempt number, from 1; 0 before the first attempt.
        attempt: u32,
        /// Policy epoch of the assignment, when leased.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        policy_epoch: Option<PolicyEpoch>,
        /// The reason for the change, if any.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        reason: Option<String>,
        /// The result, on completion.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        result: Option<Payload>,
        /// The task's labels.
        #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
        labels: BTreeMap<String, String>,
    },
    /// An agent registered, started a new incarnation, or changed its capabilities.
    AgentUp {
        /// The agent.
        agent: AgentId,
        /// The agent's incarnation.
        incarnation: Incarnation,
        /// The agent's node.
        node: NodeId,
        /// The agent's name.
        name: String,
    },
    /// An agent retired.
    AgentDown {
        /// The agent.
        agent: AgentId,
        /// The incarnation that ended.
        incarnation: Incarnation,
        /// The cause.
        reason: String,
    },
    /// A slot was given a policy.
    Policy {
        /// The slot.
        slot: String,
        /// The policy.
        name: String,
        /// The policy's epoch.
        epoch: PolicyEpoch,
        /// `activated` by the system state machine, or `adopted` by a shard.
        step: String,
        /// The group that adopted.
        group: GroupId,
    },
}
