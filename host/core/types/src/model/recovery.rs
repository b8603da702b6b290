//! Recovery of tasks: lost attempts, the failure policy's plans, and the operator's retry and
//! removal of finished tasks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::id::{AgentId, GroupId, PolicyEpoch, TaskId, Token};
use crate::queue::LabelFilter;
use crate::sharding::ShardLayout;
use crate::task::TaskState;
use crate::view::RoutingHistory;

/// The cause of an attempt that ended without a report from its agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Loss {
    /// The worker crashed or went silent. The task backs off, and is then retried alone.
    Worker,
    /// The attempt exceeded its start or run timeout. The task backs off.
    Timeout,
    /// The agent gave the task back, left, or was demoted. The task is requeued at once.
    Released,
    /// The agent's node failed. The task is requeued at once, and the attempt never counts.
    Node,
}

/// The next attempt that a failure policy asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NextAttempt {
    /// Retry after this many milliseconds.
    After(u64),
    /// Retry after the task's own backoff.
    Default,
    /// Dead-letter the task.
    GiveUp,
}

/// A failure policy's decision about one attempt, as the leader proposes it. The task's own attempt
/// limit, backoff and deadline take precedence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct RecoveryPlan {
    /// The policy's name.
    pub policy: String,
    /// The policy's epoch.
    pub epoch: PolicyEpoch,
    /// Whether the native fallback answered because the component could not.
    pub fallback: bool,
    /// The policy's actions, for display.
    pub actions: Vec<String>,
    /// The next attempt.
    pub next: NextAttempt,
    /// Whether the next attempt should go to another agent.
    pub avoid: bool,
}

tolerant_in_responses!(RecoveryPlan);

/// A failure policy's decision about one attempt, as the ledger applied it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The token of the attempt's lease.
    pub token: Token,
    /// The policy's name.
    pub policy: String,
    /// The policy's epoch.
    pub epoch: PolicyEpoch,
    /// Whether the native fallback answered because the component could not.
    pub fallback: bool,
    /// The policy's actions.
    pub actions: Vec<String>,
    /// The delay before the next attempt, milliseconds. Absent if the task was dead-lettered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// The agent that the next attempt avoids if another one can take the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub avoid: Option<AgentId>,
}

/// A task's routing history together with the decisions of the failure policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskExplanation {
    /// The routing history.
    #[serde(flatten)]
    pub history: RoutingHistory,
    /// The decisions about the last 16 attempts that did not succeed, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<Recovery>,
    /// Whether the task is suspected of crashing its worker, and therefore runs alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspected: bool,
}

/// The CBOR form of an explanation. A flattened field cannot decode the compact form of an id.
pub(crate) mod unflattened {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::TaskExplanation;

    pub(crate) fn serialize<S: Serializer>(of: &TaskExplanation, to: S) -> Result<S::Ok, S::Error> {
        (&of.history, &of.recoveries, of.suspected).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Box<TaskExplanation>, D::Error> {
        let (history, recoveries, suspected) = Deserialize::deserialize(from)?;
        Ok(Box::new(TaskExplanation { history, recoveries, suspected }))
    }
}

/// The tasks to retry or remove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TaskSelector {
    /// One task.
    Id(TaskId),
    /// One page of the tasks that match a filter. A page stays within one shard.
    Matching {
        /// In this namespace.
        namespace: String,
        /// In this state. The default is dead letters for a retry, and all finished tasks for a
        /// removal.
        state: Option<TaskState>,
        /// In this queue.
        queue: Option<String>,
        /// The previous page's [`TasksChanged::next`].
        from: Option<TaskId>,
        /// With all these labels.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        labels: Vec<LabelFilter>,
        /// Requiring all these capabilities.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        capabilities: Vec<String>,
    },
}

impl TaskSelector {
    /// The group that executes the request, or `None` if an id names no shard of this cluster.
    pub fn group(&self, layout: ShardLayout) -> Option<GroupId> {
        match self {
            Self::Id(task) | Self::Matching { from: Some(task), .. } => layout.group_of_task(*task),
            Self::Matching { from: None, .. } => layout.shards().next(),
        }
    }
}

/// The result of retrying or removing tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TasksChanged {
    /// The tasks that were retried or removed, at most 1,000.
    pub tasks: Vec<TaskId>,
    /// The number of matching tasks that were not retried, as after their deadline, or of those
    /// that a removal could not examine because their pack is lost.
    pub skipped: u64,
    /// The start of the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<TaskId>,
}
