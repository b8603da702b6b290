//! A work item, which is one task attempt or one call, and the ways in which it can fail.

use std::collections::BTreeMap;

use quorate_types::passthrough::RequestHead;
use quorate_types::session::Effects;
use quorate_types::{Payload, TaskId, Token, TraceId};

/// The kind of a work item, which determines its result size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkKind {
    /// A durable task.
    Task,
    /// A routed call.
    Call,
}

/// One task attempt or call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// Task or call.
    pub kind: WorkKind,
    /// Work ID, unchanged when the same attempt is redelivered.
    pub id: String,
    /// Attempt number, starting at 1.
    pub attempt: u32,
    /// The lease under which a task runs on a cluster.
    pub lease: Option<(TaskId, Token)>,
    /// The requested capability.
    pub capability: String,
    /// Media type of the input.
    pub content_type: String,
    /// The input.
    pub input: Payload,
    /// Trace ID.
    pub trace: TraceId,
    /// Timeout in milliseconds, or `u64::MAX` for none.
    pub deadline_ms: u64,
    /// The head of the request, if the work is an HTTP request that is passed through. The head of
    /// the response then goes to the listener, and the result is its body.
    pub http: Option<Box<RequestHead>>,
}

impl Work {
    /// Describes the work to a program, in environment variables and request headers.
    pub(in crate::agent) fn fields(&self) -> [(&'static str, String); 6] {
        let kind = match self.kind {
            WorkKind::Task => "task",
            WorkKind::Call => "call",
        };

        [
            ("kind", kind.to_owned()),
            ("work-id", self.id.clone()),
            ("attempt", self.attempt.to_string()),
            ("capability", self.capability.clone()),
            ("content-type", self.content_type.clone()),
            ("trace", self.trace.to_string()),
        ]
    }
}

/// The session of a task that is a turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The session's name.
    pub session: String,
    /// The whole state. Without it, values are read from the cluster.
    pub state: Option<BTreeMap<String, Payload>>,
}

/// The success of a work item.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Completion {
    /// The result or the reply.
    pub result: Payload,
    /// The state and events that must commit with a task's result.
    pub effects: Option<Box<Effects>>,
}

/// The failure of a work item.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgentFault {
    /// The agent rejected the input. Not retried.
    #[error("{}{}", quorate_types::problem::INPUT_REFUSED, .0)]
    Invalid(String),
    /// The agent is temporarily unavailable. Holds the retry delay in milliseconds.
    #[error("the agent is unavailable; try again in {0} ms")]
    Unavailable(u64),
    /// The agent reported an error.
    #[error("the agent failed: {0}")]
    Failed(String),
    /// The instance was lost to work that may not have been this task's. No attempt is charged.
    #[error("the attempt was interrupted: {0}")]
    Interrupted(String),
    /// The agent trapped, and its instance was dropped.
    #[error("the agent trapped and was stopped: {0}")]
    Trapped(String),
    /// The deadline passed, and the instance was dropped.
    #[error("the agent timed out after {0} ms and was stopped")]
    Deadline(u64),
    /// The result is malformed or too large.
    #[error("the agent returned an invalid result: {0}")]
    BadAnswer(String),
    /// Instantiation failed.
    #[error("the agent could not be started: {0}")]
    Start(String),
    /// The instance pool or the memory budget is exhausted. The work did not start.
    #[error("this node has no capacity for another agent instance; try again in a moment")]
    Full,
    /// The node lacks the disk space or the descriptors for the mounts. The work did not start.
    #[error("this node cannot give another instance its mounts: {0}")]
    NoSpace(String),
    /// The shared memory budget ran out during the work, and the instance was dropped.
    #[error(
        "out of memory: the node's agents have used up their shared budget; try again, or raise \
         `memory_mib` under [plugins] in the config file"
    )]
    OutOfMemory,
}

impl AgentFault {
    /// Whether another attempt may succeed.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Invalid(_) => false,
            Self::Unavailable(_)
            | Self::Failed(_)
            | Self::Interrupted(_)
            | Self::Trapped(_)
            | Self::Deadline(_)
            | Self::BadAnswer(_)
            | Self::Start(_)
            | Self::Full
            | Self::NoSpace(_)
            | Self::OutOfMemory => true,
        }
    }

    /// Whether the agent crashed, as opposed to failing this one work item.
    pub const fn is_crash(&self) -> bool {
        matches!(self, Self::Trapped(_) | Self::Start(_))
    }
}
