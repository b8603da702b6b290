//! The consistency and the filters of reads.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::task::TaskState;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// Sees every write acknowledged before the read began (ReadIndex, Raft thesis 6.4).
    #[default]
    Linearizable,
    /// Reads this node's applied state, which may lag. The reply is marked stale.
    Stale,
}

/// A filter for listing tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFilter {
    /// In this namespace.
    pub namespace: String,
    /// In this state.
    pub state: Option<TaskState>,
    /// In this queue.
    pub queue: Option<String>,
    /// After this cursor.
    pub cursor: Option<String>,
    /// Maximum tasks to return, 1–1,000.
    pub limit: u32,
}

/// A filter for listing agents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentFilter {
    /// In this namespace. `None` matches every namespace.
    pub namespace: Option<String>,
    /// With all of these capabilities.
    pub capabilities: Vec<String>,
}
