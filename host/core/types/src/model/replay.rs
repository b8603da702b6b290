//! Decisions of a policy as they were taken: what the policy could know of each endpoint,
//! whom it chose, and how that went. People read them, and another policy can be tried on them.

use serde::{Deserialize, Serialize};

use crate::agent::LoadReading;
use crate::id::{AgentId, PolicyEpoch};

/// A decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// How long ago, milliseconds.
    pub ago_ms: u64,
    /// What it was for.
    #[serde(default)]
    pub work: Work,
    /// What was wanted; decisions for the same work and the same of this are of one instance of the policy.
    pub pool: String,
    /// The version that decided.
    pub epoch: PolicyEpoch,
    /// Who was chosen.
    pub chosen: AgentId,
    /// Who could be, in order of their ids.
    pub endpoints: Vec<Seen>,
    /// How it ended; none while it is under way.
    pub ended: Option<Ended>,
}

/// What an agent is chosen for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Work {
    /// A call that the node was asked for.
    #[default]
    Call,
    /// A task of a shard that the node leads.
    Task,
}

impl std::fmt::Display for Work {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Call => "call",
            Self::Task => "task",
        })
    }
}

/// An endpoint as the policy was shown it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// Who.
    pub agent: AgentId,
    /// How many at once it takes.
    pub capacity: u32,
    /// What it had in hand, as far as the node that decided knew.
    pub in_flight: i64,
    /// What gossip said of it.
    pub reading: LoadReading,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// How long it took, microseconds; 0 where nothing was begun.
    pub took_us: u64,
    /// In what.
    pub how: How,
}

/// In what an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum How {
    /// An answer.
    Ok,
    /// An error.
    Error,
    /// No answer in time.
    Timeout,
    /// There was no room.
    Refused,
    /// Nobody wanted it any more.
    Unused,
}
