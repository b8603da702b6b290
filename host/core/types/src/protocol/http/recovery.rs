//! The bodies of the routes for agent liveness, standbys and dead letters.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Register;
use crate::agent::AgentDetail;
use crate::limits::{CAPABILITIES_MAX, SLOTS_PER_AGENT_MAX};
use crate::recovery::TaskExplanation;

/// The body of `POST /v1/agents` with all its fields. [`Register`] has the usual ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Registration {
    /// The worker's namespace, unless the query names it or it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub namespace: Option<String>,
    /// A name unique in the namespace. Reusing a name fences the previous incarnation.
    #[schemars(length(min = 1))]
    pub name: String,
    /// The worker's capabilities.
    #[schemars(length(min = 1, max = CAPABILITIES_MAX), inner(length(min = 1)))]
    pub capabilities: Vec<String>,
    /// Maximum concurrent leases.
    #[schemars(range(min = 1, max = SLOTS_PER_AGENT_MAX))]
    pub slots: u32,
    /// The name of the agent that this one replaces on promotion. Until then it gets no work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub standby_for: Option<String>,
    /// Whether the worker also takes calls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub calls: bool,
    /// The queues that the worker takes tasks from. With none, it serves every queue.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(inner(length(min = 1)))]
    pub queues: BTreeSet<String>,
    /// The swarms that the worker joins.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(inner(length(min = 1)))]
    pub swarms: BTreeSet<String>,
}

impl Registration {
    /// A worker in the default namespace that takes the tasks of every queue, and no calls.
    pub fn new(
        name: impl Into<String>,
        capabilities: impl IntoIterator<Item = impl Into<String>>,
        slots: u32,
    ) -> Self {
        Self {
            namespace: None,
            name: name.into(),
            capabilities: capabilities.into_iter().map(Into::into).collect(),
            slots,
            standby_for: None,
            calls: false,
            queues: BTreeSet::new(),
            swarms: BTreeSet::new(),
        }
    }
}

impl From<Register> for Registration {
    fn from(Register { namespace, name, capabilities, slots }: Register) -> Self {
        Self { namespace: Some(namespace), ..Self::new(name, capabilities, slots) }
    }
}

/// The response to `GET /v1/agents` with all its fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentDetails {
    /// The agents.
    pub agents: Vec<AgentDetail>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// The response to `GET /v1/agents/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentResponse {
    /// The agent.
    #[serde(flatten)]
    pub agent: AgentDetail,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// The response to `GET /v1/tasks/{id}/why` with all its fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExplanationResponse {
    /// The decisions of the balancer and the failure policy.
    #[serde(flatten)]
    pub why: TaskExplanation,
    /// Whether the read skipped the leader and may be stale.
    #[serde(default)]
    pub stale: bool,
}

/// Tasks that a removal has left in place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TasksLeft {
    /// Their number.
    pub count: u64,
    /// The first 100 of them.
    pub ids: Vec<crate::TaskId>,
}

impl TasksLeft {
    const IDS_MAX: usize = 100;

    /// Whether no task was left.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl FromIterator<crate::TaskId> for TasksLeft {
    fn from_iter<I: IntoIterator<Item = crate::TaskId>>(tasks: I) -> Self {
        let mut tasks = tasks.into_iter().fuse();
        let ids: Vec<_> = tasks.by_ref().take(Self::IDS_MAX).collect();
        Self { count: (ids.len() + tasks.count()) as u64, ids }
    }
}

/// The response to `POST /v1/tasks:remove` and `DELETE /v1/tasks/{id}/tree`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TasksRemoved {
    /// Tasks that were removed, including descendants.
    pub count: u64,
    /// Tasks that could not be examined, because their pack is lost. Their trees stay.
    pub skipped: u64,
    /// The unfinished tasks, whose trees stay.
    #[serde(default, skip_serializing_if = "TasksLeft::is_empty")]
    pub unfinished: TasksLeft,
}

/// The response to `POST /v1/tasks:retry` and `POST /v1/tasks:cancel`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskCounts {
    /// Tasks that were retried or cancelled.
    pub count: u64,
    /// Matching tasks that could not be retried, because their deadline has passed.
    pub skipped: u64,
}
