//! The work that external workers take, and their reports on it.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::attestation::AttemptResult;
use crate::base::schema::text_schema;
use crate::broadcast::BroadcastDelivery;
use crate::id::{
    AgentId, Digest, Incarnation, NodeId, ParseIdError, TaskId, Token, TraceId,
    text_or_compact_serde,
};
use crate::passthrough::{RequestHead, ResponseHead};
use crate::progress::Progress;
use crate::routing::Metrics;
use crate::run::Pause;
use crate::session::Effects;
use crate::task::Payload;
use crate::view::LeaseGrant;

/// Maximum items in each list of one exchange: results, replies, running calls and new calls.
pub const EXCHANGE_ITEMS_MAX: usize = 1024;

/// One attempt of a call at an external worker. The text form is opaque to workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerCallId {
    /// The node that accepted the worker's registration, and holds its calls.
    pub node: NodeId,
    /// The worker.
    pub agent: AgentId,
    /// A random number, so that an id matches no other attempt, even after a restart.
    pub nonce: u64,
}

impl fmt::Display for WorkerCallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}-{}-{:016x}", self.node.0, self.agent.0, self.nonce)
    }
}

impl FromStr for WorkerCallId {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let parse = || {
            let (node, rest) = text.strip_prefix('c')?.split_once('-')?;
            let (agent, nonce) = rest.split_once('-')?;
            let (node, agent) = (NodeId(node.parse().ok()?), AgentId(agent.parse().ok()?));
            Some(Self { node, agent, nonce: u64::from_str_radix(nonce, 16).ok()? })
        };
        let kind = "call id from a poll's `calls`";
        parse().ok_or_else(|| ParseIdError { kind, text: text.to_owned() })
    }
}

text_schema!(WorkerCallId, "^c[0-9]+-[0-9]+-[0-9a-f]+$", "The id of a call from a poll.");
text_or_compact_serde!(
    WorkerCallId,
    (NodeId, AgentId, u64),
    |id| (id.node, id.agent, id.nonce),
    |(node, agent, nonce)| WorkerCallId { node, agent, nonce }
);

/// A call, as handed to an external worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerCall {
    /// The id to reply to.
    pub id: WorkerCallId,
    /// The caller's body. It is inline, except that of an HTTP request of more than 1 MiB.
    pub input: Payload,
    /// Media type of the input.
    pub content_type: String,
    /// The capabilities that the caller asked for.
    pub capabilities: Vec<String>,
    /// The time left for the reply, milliseconds.
    pub deadline_ms: u64,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The call's trace id.
    pub trace: TraceId,
    /// The W3C trace context for the worker's span, if the call is being recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// Whether the caller waits for a reply. Only a broadcast may need none.
    pub reply: bool,
    /// The swarm, if the call is a broadcast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swarm: Option<String>,
}

/// The answer to a poll.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    /// The leased tasks.
    pub leases: Vec<LeaseGrant>,
    /// The calls.
    pub calls: Vec<WorkerCall>,
    /// The calls that the poll listed as running, and whose callers no longer wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancelled: Vec<WorkerCallId>,
    /// The heads of those calls that are HTTP requests, in the order of `calls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub heads: Vec<(WorkerCallId, RequestHead)>,
    /// Broadcasts that want no reply. Only a standing poll gets any here, and others in `calls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub broadcasts: Vec<BroadcastDelivery>,
}

/// A long poll for leases and calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkPoll {
    /// The worker.
    pub agent: AgentId,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// Leases or calls wanted, at least 1.
    pub max: u32,
    /// Time to wait for the first of them, milliseconds.
    pub wait_ms: u64,
    /// Tokens of the leases that the worker knows about. If set, its other leases are resent.
    pub holding: Option<Vec<Token>>,
    /// The calls whose cancellation ends the poll.
    pub running: Vec<WorkerCallId>,
    /// Leases whose results are on their way to the log. Their slots count as free.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reported: Vec<(TaskId, Token)>,
    /// A lower limit than `max` for leases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_leases: Option<u32>,
    /// A lower limit than `max` for calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_calls: Option<u32>,
    /// Whether the poll feeds a worker's stream, so that another poll follows its work at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_standing: bool,
}

impl WorkPoll {
    /// A poll that lists no leases and no calls.
    pub const fn new(agent: AgentId, incarnation: Incarnation, max: u32, wait_ms: u64) -> Self {
        Self {
            agent,
            incarnation,
            max,
            wait_ms,
            holding: None,
            running: Vec::new(),
            reported: Vec::new(),
            max_leases: None,
            max_calls: None,
            is_standing: false,
        }
    }
}

/// A part of an attempt's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPart {
    /// The number of bytes before this part.
    pub offset: u64,
    /// The content.
    pub bytes: Bytes,
}

impl OutputPart {
    /// The offset of the next part.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(u64::try_from(self.bytes.len()).unwrap_or(u64::MAX))
    }

    /// The content from `offset` on, or `None` if the part starts later than that.
    pub fn since(&self, offset: u64) -> Option<Bytes> {
        let skipped = usize::try_from(offset.checked_sub(self.offset)?).unwrap_or(usize::MAX);
        Some(self.bytes.slice(skipped.min(self.bytes.len())..))
    }
}

/// A place in a task's output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPosition {
    /// The attempt, from 1.
    pub attempt: u32,
    /// The number of bytes of that attempt before this place.
    pub offset: u64,
}

impl OutputPosition {
    /// The offset at which a reader continues in `attempt`. Another attempt starts over.
    pub const fn offset_in(self, attempt: u32) -> u64 {
        if self.attempt == attempt { self.offset } else { 0 }
    }
}

/// A worker's request to try a task again later, which is not a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deferral {
    /// The task.
    pub task: TaskId,
    /// The lease's fencing token.
    pub token: Token,
    /// The time until the next attempt, milliseconds.
    pub delay_ms: u64,
    /// The cause, which may be empty.
    pub reason: String,
}

/// The end of a task's attempt, as its worker reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttemptEnd {
    /// The task.
    pub task: TaskId,
    /// The lease's fencing token.
    pub token: Token,
    /// The result or the failure.
    pub result: AttemptResult,
    /// The signature of the worker's node, if the task's results are compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<[Digest; 2]>,
    /// The state and events that commit with a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effects: Option<Box<Effects>>,
}

impl AttemptEnd {
    /// Whether the attempt appends to a list of its session's state.
    pub fn appends(&self) -> bool {
        self.effects.as_ref().is_some_and(|effects| !effects.append.is_empty())
    }

    /// Creates an end without a signature or effects.
    pub const fn new(task: TaskId, token: Token, result: AttemptResult) -> Self {
        Self { task, token, result, signature: None, effects: None }
    }
}

/// A request of an external worker, or about its work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerRequest {
    /// Answered like `Request::Take`.
    Poll(WorkPoll),
    /// Ends attempts of tasks of one shard with one log entry. Answered by `Reply::Reported`.
    Finish {
        /// The namespace that the tasks must be in, if the sender is limited to one.
        namespace: Option<String>,
        /// The attempts, which are independent of each other.
        attempts: Vec<AttemptEnd>,
    },
    /// Replies to calls that one node holds. Answered by `Reply::Reported`.
    Reply(Vec<(WorkerCallId, AttemptResult)>),
    /// Ends the wait of a worker's polls with `reported` leases, because a result was refused.
    /// Like a poll, it never leaves its node. Answered by `Reply::Done`.
    EndWait(AgentId),
    /// Reports a leased task's progress to the shard's leader. Answered by `Reply::Done`.
    Progress(TaskId, Token, Progress),
    /// Adds to a leased task's output at the shard's leader. Answered by `Reply::Done`.
    TaskOutput(TaskId, Token, OutputPart),
    /// Ends an attempt without a result or a failure. Answered by `Reply::Done`.
    DeferTask(Deferral),
    /// Ends an attempt, and pauses its run. Answered by `Reply::Done`.
    PauseTask(Pause),
    /// Sends a part of a call's reply to its caller. Answered by `Reply::Done`.
    CallOutput {
        /// The call.
        call: WorkerCallId,
        /// The part.
        part: OutputPart,
        /// Whether the part ends the reply.
        is_last: bool,
    },
    /// Takes a call back, to hand it out again later. Answered by `Reply::Done`.
    DeferCall {
        /// The call.
        call: WorkerCallId,
        /// The time until it is handed out again, milliseconds.
        delay_ms: u64,
        /// The cause, which the caller sees if the call cannot be repeated.
        reason: String,
    },
    /// Sends a part of the response to an HTTP request. Answered by `Reply::Done` once the caller
    /// has read enough for the next part.
    CallResponse {
        /// The call.
        call: WorkerCallId,
        /// The head, which the first part must have.
        head: Option<ResponseHead>,
        /// The part of the body.
        part: OutputPart,
        /// Whether the part ends the response.
        is_last: bool,
    },
    /// Replaces an agent's metrics. It never leaves its node. Answered by `Reply::Done`.
    Metrics(AgentId, Incarnation, Metrics),
    /// Reads a part of the streamed body of an HTTP request. Answered by `Reply::Body`, which is
    /// empty at the end.
    ReadBody {
        /// The call.
        call: WorkerCallId,
        /// The number of bytes before the part.
        offset: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_id_round_trips_and_rejects_other_text() {
        let id = WorkerCallId { node: NodeId(3), agent: AgentId(17), nonce: 0xbeef };
        assert_eq!(id.to_string(), "c3-17-000000000000beef");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(crate::cbor::decode(&crate::cbor::encode(&id), 64).ok(), Some(id));
        for text in ["", "c3", "c3-17", "3-17-0", "c3-17-x", "c3-17-0-0"] {
            assert!(text.parse::<WorkerCallId>().is_err(), "{text}");
        }
    }
}
