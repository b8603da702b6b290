//! The recent log lines of hosted agents, which each node keeps in memory.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, TaskId};
use crate::time::Time;

/// The most lines that a node keeps for one agent or deployment, and that one read returns.
pub const LOG_LINES_MAX: u32 = 1000;

/// A selection of log lines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogQuery {
    /// The namespace.
    pub namespace: String,
    /// The name of an agent, or of a deployment for the lines of all its replicas.
    pub name: String,
    /// Only lines that were written after this time.
    pub after: Time,
    /// Only this many of the latest lines.
    pub limit: u32,
    /// Selects the lines of this task, from all agents of the namespace. `name` is then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
}

/// A line that an agent wrote, or that its node wrote about its crash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogLine {
    /// The time on the node's clock. No two lines of one node have the same time.
    pub at: Time,
    /// The node.
    pub node: NodeId,
    /// The agent's name.
    pub agent: String,
    /// The task whose handler wrote the line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// `debug`, `info`, `warn` or `error`.
    pub level: String,
    /// The text.
    pub text: String,
}

/// The lines that the nodes hold for an agent, a deployment or a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentLogs {
    /// The lines, oldest first.
    pub lines: Vec<LogLine>,
    /// The nodes that did not answer, and whose lines are therefore absent.
    pub missing: Vec<NodeId>,
}

/// The namespace in a [`LogQuery`] for the failures of a policy slot. No real namespace is empty.
pub const POLICY_LOG_NAMESPACE: &str = "";
