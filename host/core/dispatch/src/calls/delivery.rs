//! The answers of an agent's node to an attempt.

use bytes::Bytes;
use quorate_types::passthrough::ResponseHead;

/// The hosting node's response to an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The head of an HTTP response.
    Head(Box<ResponseHead>),
    /// A part of the reply.
    Chunk(Bytes),
    /// A part of an HTTP response, with its offset. An empty one asks how much has been read.
    Part(u64, Bytes),
    /// The end of the reply, with its total length in bytes.
    Done(u64),
    /// The agent has no capacity. The work did not start.
    Busy,
    /// The agent would not finish before the deadline. The work did not start.
    TooLate,
    /// The work has started after more than a negligible wait. The reply is still to come.
    Delayed,
    /// The node does not host this agent or incarnation. The work did not start.
    Unknown,
    /// The agent rejected the input, so another attempt would fail too.
    Failed(String),
    /// The agent failed, and another attempt may succeed.
    Faulted {
        /// The agent's error.
        message: String,
        /// Whether the agent crashed.
        crashed: bool,
    },
}
