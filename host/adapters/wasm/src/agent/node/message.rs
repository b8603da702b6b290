//! The calls and messages that an agent sends to other agents.

use bytes::Bytes;
use quorate_types::TraceId;
use quorate_types::swarm::Recipients;

/// A call from one agent to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentCall {
    /// The capability that the callee must have.
    pub capability: String,
    /// Media type of the body.
    pub content_type: String,
    /// Request body.
    pub body: Bytes,
    /// Timeout in milliseconds.
    pub deadline_ms: u64,
    /// Whether the call may safely run twice.
    pub idempotent: bool,
    /// Trace ID of the calling work item.
    pub trace: TraceId,
}

/// A message from an agent to recipients that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentMessage {
    /// The recipients, in the sender's namespace.
    pub to: Recipients,
    /// The capability to invoke, or `None` for each recipient's first.
    pub capability: Option<String>,
    /// Media type of the body.
    pub content_type: String,
    /// Message body.
    pub body: Bytes,
    /// Timeout in milliseconds.
    pub timeout_ms: u64,
    /// Trace ID of the sending work item.
    pub trace: TraceId,
}
