//! The bodies about a running attempt: its progress, its streamed output, its deferral, its pause
//! and its cancel.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{AgentId, PolicyEpoch, TaskId, Token};
use crate::limits::{DEFER_MS_MAX, OUTPUT_BYTES_MAX};
use crate::task::Payload;
use crate::worker::EXCHANGE_ITEMS_MAX;

/// The request header that chooses the form of a call's reply.
pub const HEADER_REPLY: &str = "quorate-reply";
/// The value of [`HEADER_REPLY`] that asks for server-sent events.
pub const REPLY_EVENTS: &str = "events";

/// A task's progress: `POST /v1/tasks/{id}/progress`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportProgress {
    /// The lease's token.
    pub token: Token,
    /// The completed share, parts per million.
    #[schemars(range(max = 1_000_000))]
    pub done_ppm: u32,
    /// A status message. Only its first 256 bytes are kept.
    #[serde(default)]
    pub note: String,
}

/// A chunk of a task's output: `POST /v1/tasks/{id}/output`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TaskOutput {
    /// The lease's token.
    pub token: Token,
    /// The number of bytes that this attempt produced before the chunk.
    #[schemars(range(max = OUTPUT_BYTES_MAX))]
    pub offset: u64,
    /// The content, inline and at most 1 MiB.
    pub chunk: Payload,
}

/// A chunk of a call's reply: `POST /v1/calls/{id}/output`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallOutput {
    /// The number of bytes of the reply before the chunk.
    #[schemars(range(max = OUTPUT_BYTES_MAX))]
    pub offset: u64,
    /// The content, inline and at most 1 MiB.
    pub chunk: Payload,
}

/// A request to try a task again later: `POST /v1/tasks/{id}/defer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeferTask {
    /// The lease's token.
    pub token: Token,
    /// The time until the next attempt, milliseconds.
    #[schemars(range(max = DEFER_MS_MAX))]
    pub delay_ms: u64,
    /// The cause.
    #[serde(default)]
    pub reason: String,
}

/// A request to pause a run: `POST /v1/tasks/{id}/pause`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PauseTask {
    /// The lease's token.
    pub token: Token,
    /// The cause.
    pub reason: String,
    /// Whether only a retry resumes the run, because another attempt could repeat an effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_retry: bool,
}

impl PauseTask {
    /// Creates a request.
    pub const fn new(token: Token, reason: String) -> Self {
        Self { token, reason, until_retry: false }
    }
}

/// The request of `POST /v1/tasks:cancelling`, and its response with the tasks that are being
/// cancelled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TaskIds {
    /// The tasks.
    #[schemars(length(max = EXCHANGE_ITEMS_MAX))]
    pub ids: Vec<TaskId>,
}

impl TaskIds {
    /// Creates a list.
    pub const fn new(ids: Vec<TaskId>) -> Self {
        Self { ids }
    }
}

/// A request to try a call again later: `POST /v1/calls/{id}/defer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeferCall {
    /// The time until the call is handed out again, milliseconds.
    #[schemars(range(max = DEFER_MS_MAX))]
    pub delay_ms: u64,
    /// The cause.
    #[serde(default)]
    pub reason: String,
}

/// The event `output` of `GET /v1/tasks/{id}/output`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OutputChunk {
    /// The attempt that produced the chunk, from 1.
    pub attempt: u32,
    /// The number of bytes before the chunk. After other output, 0 means that the task started over.
    pub offset: u64,
    /// The content, which is always inline.
    pub chunk: Payload,
}

/// The event `chunk` of a call's reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplyChunk {
    /// The content, which is always inline.
    pub chunk: Payload,
}

/// The event `done`, which ends a call's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplyEnd {
    /// The agent that replied.
    pub agent: AgentId,
    /// The policy epoch that chose the agent.
    pub policy_epoch: PolicyEpoch,
    /// The attempts that the call took, from 1.
    pub attempts: u32,
}
