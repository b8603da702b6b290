//! Frames on the `Control` and `Call` lanes, encoded as the CBOR pair `(version, body)`.

mod compact;
pub(crate) mod stream;
pub(crate) mod swarm;

use bytes::Bytes;
use quorate_dispatch::Delivery;
use quorate_ledger::TaskBatch;
use quorate_signing::revocation::SignedRevocation;
use quorate_types::broadcast::BroadcastDelivery;
use quorate_types::doctor::DiskSpace;
use quorate_types::kv::LeaseId;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::member::MemberRequest;
use quorate_types::passthrough::{RequestHead, ResponseHead};
use quorate_types::queue::ScopedName;
use quorate_types::view::CallSpec;
use quorate_types::worker::{WorkerCall, WorkerCallId};
use quorate_types::{
    AgentId, CallId, Digest, GroupId, Incarnation, Index, NodeId, Reply, Request, RequestError,
    TaskId, Term, Time, Token, cbor,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::stream::StreamFrame;
use self::swarm::SwarmFrame;
use crate::io::DiskHealth;

/// The protocol version at the start of every kernel frame.
pub const FRAME_VERSION: u16 = 1;
/// The largest request or response, which leaves a margin to the largest frame.
pub(crate) const FORWARDED_BYTES_MAX: usize = FRAME_BYTES_MAX - (1 << 10);

/// The key of a request in this node's table of pending requests.
pub(crate) type PendingId = u64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    #[serde(rename = "Door")]
    Api(Box<Request>),
    /// Register the sender, and assign it an incarnation.
    NodeUp { api: Option<String>, shards: u16, boot: u64 },
    /// Drain the sender until this incarnation ends.
    Stopping(Incarnation),
    /// Return the read index: the index that covers every acknowledged write.
    Barrier,
    /// Return those of these blobs that no record refers to. A node sends this only to itself.
    Unused(Vec<Digest>),
    /// Fail a hosted agent's attempt, and tell the failure policy why.
    Abort { task: TaskId, token: Token, reason: String, cause: Abort },
    /// A `Request::Submit` that fits a frame only with shared templates.
    SubmitBatches(Vec<TaskBatch>),
    /// Reserve idempotency keys for the sender's request, which submits tasks to `shard`. Each key
    /// comes with its task's position in the request.
    ReserveKeys { request: u64, shard: GroupId, keys: Vec<(usize, ScopedName)> },
    /// End that reservation once the shard is applied up to `index`.
    ReleaseKeys { request: u64, index: Index },
    /// Answer once no submission can commit any more under an earlier reservation of its keys.
    FlushSubmissions,
    /// Return a part of the streamed body of a call, whose current attempt the sender has.
    CallBody { call: CallId, attempt: u32, offset: u64 },
}

/// The reason why a hosted agent's attempt ended without an answer from the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Abort {
    Crash,
    Timeout,
}

impl Operation {
    pub(crate) fn as_request(&self) -> Option<&Request> {
        if let Self::Api(request) = self { Some(request) } else { None }
    }

    pub(crate) fn as_member_request(&self) -> Option<&MemberRequest> {
        if let Request::Membership(request) = self.as_request()? { Some(request) } else { None }
    }
}

impl From<Request> for Operation {
    fn from(request: Request) -> Self {
        Self::Api(Box::new(request))
    }
}

/// The successful result of the [`Operation`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    #[serde(rename = "Door")]
    Api(Box<Reply>),
    NodeUp(Incarnation),
    Barrier(Index),
    Unused(Vec<Digest>),
    /// The positions whose keys were refused.
    ReserveKeys(Vec<(usize, RequestError)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OperationError {
    Refused(RequestError),
    /// The recipient does not lead the group. Carries the leader that it knows of.
    NotLeader(Option<NodeId>),
}

pub(crate) type OpResult = Result<Response, OperationError>;

pub(crate) fn reply(reply: Reply) -> OpResult {
    Ok(Response::Api(Box::new(reply)))
}

pub(crate) fn reject(error: RequestError) -> OpResult {
    Err(OperationError::Refused(error))
}

/// Logs a response of the wrong kind, and returns a retryable error in its place.
pub(crate) fn unexpected(response: &impl std::fmt::Debug) -> RequestError {
    tracing::warn!(?response, "unexpected response type from a peer");
    RequestError::Unavailable("a peer sent an unexpected response".to_owned())
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ControlFrame {
    /// Execute an operation: as the leader of `group` if one is given, and otherwise locally.
    #[serde(rename = "Ask")]
    Request {
        id: u64,
        group: Option<GroupId>,
        #[serde(rename = "errand")]
        operation: Operation,
        #[serde(rename = "within_ms")]
        timeout_ms: u64,
    },
    #[serde(rename = "Answer")]
    Response { id: u64, result: OpResult },
    /// To shard leaders: a heartbeat that renews the leases of these agents.
    Alive(Vec<(AgentId, Incarnation)>),
    /// To shard leaders: these tasks, which have a start timeout, have started. Repeated with every
    /// heartbeat, because the frame may be lost and the leader may change.
    Started(Vec<(TaskId, Token)>),
    /// To shard leaders: an external worker accepts `open` leases beyond those committed up to the
    /// indexes `as_of`. Replaces the worker's previous offer.
    Offer { agent: AgentId, incarnation: Incarnation, open: u32, as_of: Vec<(GroupId, Index)> },
    /// To a group's new leader: an operator requested the transfer, so do not rebalance the group.
    #[serde(rename = "Put")]
    Pin(GroupId),
    /// From a leader that hands a group over: the time left on its leases.
    LeaseTimes(LeaseTimes),
    /// To all nodes: the external workers that recently contacted the sender.
    Seen(Vec<Sighting>),
    /// Between a worker node and a server.
    Mirror(MirrorFrame),
    /// Between a member and a voter.
    Vitals(VitalsFrame),
    /// Between any two members, once a token has been revoked.
    Revocation(RevocationFrame),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RevocationFrame {
    /// The sender holds the list of the revocation at this index.
    Have(Index),
    List(Box<SignedRevocation>),
}

/// One of a leader's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Timer {
    Lease(TaskId, Token),
    Start(TaskId, Token),
    Run(TaskId, Token),
    Key(LeaseId),
}

/// The timers of a group's leader when it stopped leading, in milliseconds left.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseTimes {
    pub(crate) group: GroupId,
    pub(crate) term: Term,
    pub(crate) left_ms: Vec<(Timer, u64)>,
}

/// An external worker's latest contact with the reporting node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Sighting {
    pub(crate) agent: AgentId,
    pub(crate) incarnation: Incarnation,
    /// The time since the contact, which unlike `at` does not depend on synchronized clocks.
    pub(crate) ago_ms: u64,
    /// The reporting node's wall clock at the contact.
    pub(crate) at: Time,
    /// Whether the worker's poll there asks for no work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_paused: bool,
}

/// A frame between a worker node and a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MirrorFrame {
    /// To the followed server.
    Fetch(Fetch),
    /// To a worker: a part of an encoded update.
    Part { session: u64, sequence: u64, bytes: Bytes, is_last: bool },
    /// To shard leaders, from a worker that holds leases: its monotonic time.
    Ping(Time),
    /// The answer to a ping, with the groups that the sender leads.
    Pong(Time, Vec<GroupId>),
}

/// A request for the next part. A worker repeats it when it has more to ask.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fetch {
    pub(crate) session: u64,
    pub(crate) sequence: u64,
    /// The index of the worker's copy of each group. A server that is behind it sends nothing.
    pub(crate) indexes: Vec<Index>,
    /// Whether the worker has a copy of the system state at all.
    pub(crate) has_system: bool,
    /// The number of the latest read barrier that the worker waits for, or 0.
    pub(crate) barrier: u64,
    /// Agents that have begun a poll, which must see whether a task is ready for them.
    pub(crate) polling: Vec<AgentId>,
    /// Agents that poll at the worker, although they registered at another node.
    pub(crate) guests: Vec<AgentId>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum VitalsFrame {
    /// Carries the sender's monotonic time, which the answer repeats.
    Probe { sent: Time, disk: DiskHealth },
    Answer {
        sent: Time,
        wall: Time,
        disk: DiskHealth,
        /// Absent until the sender has sampled its disk.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        space: Option<DiskSpace>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CallFrame {
    #[serde(rename = "Begin")]
    Start {
        call: CallId,
        attempt: u32,
        agent: AgentId,
        incarnation: Incarnation,
        #[serde(rename = "within_ms")]
        timeout_ms: u64,
        spec: Box<CallSpec>,
    },
    /// Moves an external worker's calls to the node that it polls.
    Relay(RelayFrame),
    /// The caller no longer waits for this attempt.
    Abandon { call: CallId, attempt: u32 },
    #[serde(rename = "Said")]
    Update {
        call: CallId,
        attempt: u32,
        #[serde(rename = "said")]
        update: CallUpdate,
    },
    /// A broadcast or a direct call.
    Swarm(SwarmFrame),
    /// The fields of `Start`, in their order and without their names.
    #[serde(rename = "s")]
    CompactStart(CallId, u32, AgentId, Incarnation, u64, #[serde(with = "compact")] Box<CallSpec>),
    /// An attempt's last `Chunk`, with the length that `Done` would carry.
    #[serde(rename = "l")]
    LastChunk(CallId, u32, u64, Bytes),
    /// The caller has read this many bytes of an HTTP response's body.
    Read { call: CallId, attempt: u32, bytes: u64 },
    /// The pages of subscriptions, and their readers' reports.
    #[serde(rename = "t")]
    Streams(StreamFrame),
}

/// A frame between the node that an external worker polls and its home.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RelayFrame {
    Pull(Pull),
    /// The poll has closed.
    Withdraw(PendingId, (AgentId, Incarnation)),
    /// From the home. Ends the pull, unless all lists are empty.
    Hand {
        poll: PendingId,
        calls: Vec<WorkerCall>,
        cancelled: Vec<WorkerCallId>,
        /// The heads of the HTTP requests among the calls.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        heads: Vec<(WorkerCallId, RequestHead)>,
        /// Only for a pull that feeds a stream, which never comes from another node.
        #[serde(skip)]
        broadcasts: Vec<BroadcastDelivery>,
    },
    /// These calls, which need no reply, have reached the worker.
    Taken(Vec<WorkerCallId>),
    /// These calls have not reached the worker.
    Return(Vec<WorkerCallId>),
}

/// A poll's request for calls. It replaces an earlier one of the same poll.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pull {
    pub(crate) poll: PendingId,
    pub(crate) worker: (AgentId, Incarnation),
    pub(crate) max: u32,
    pub(crate) running: Vec<WorkerCallId>,
    /// Whether the poll is too short to wait, and needs an answer even if no call is queued.
    pub(crate) confirm: bool,
    /// Whether the poll feeds a stream at this node, and so shares the encoding of broadcasts.
    #[serde(skip)]
    pub(crate) feeds_stream: bool,
}

/// The serialized form of [`Delivery`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CallUpdate {
    Chunk(Bytes),
    /// Carries the length of the whole reply, so that the caller can detect a lost chunk.
    Done(u64),
    Busy,
    Unknown,
    Failed(String),
    /// A failure that another attempt may not repeat.
    Faulted {
        message: String,
        crashed: bool,
    },
    TooLate,
    Delayed,
    /// The head of an HTTP response.
    Head(Box<ResponseHead>),
    /// A chunk of a paced reply, with its offset. An empty one asks for another
    /// `CallFrame::Read`.
    Part(u64, Bytes),
}

impl From<CallUpdate> for Delivery {
    fn from(update: CallUpdate) -> Self {
        match update {
            CallUpdate::Head(head) => Self::Head(head),
            CallUpdate::Chunk(bytes) => Self::Chunk(bytes),
            CallUpdate::Part(offset, bytes) => Self::Part(offset, bytes),
            CallUpdate::Done(bytes) => Self::Done(bytes),
            CallUpdate::Busy => Self::Busy,
            CallUpdate::TooLate => Self::TooLate,
            CallUpdate::Delayed => Self::Delayed,
            CallUpdate::Unknown => Self::Unknown,
            CallUpdate::Failed(reason) => Self::Failed(reason),
            CallUpdate::Faulted { message, crashed } => Self::Faulted { message, crashed },
        }
    }
}

pub(crate) fn encode<T: Serialize>(body: &T) -> Bytes {
    cbor::encode(&(FRAME_VERSION, body)).into()
}

/// Encodes a response, or an error if the response exceeds a frame: the transport would drop it and
/// leave the requester waiting. KV writes never hit this limit, which would report a committed
/// write as invalid, because their leader omits values first.
pub(crate) fn encode_response(id: u64, result: OpResult) -> Bytes {
    let frame = encode(&ControlFrame::Response { id, result });
    let (size, limit) = (frame.len(), FORWARDED_BYTES_MAX);
    if size <= limit {
        return frame;
    }
    let reason = format!(
        "response too large to forward: {size} bytes, limit {limit}; narrow the request with a \
         limit, a namespace or capabilities, or send it to the leader"
    );
    encode(&ControlFrame::Response { id, result: reject(RequestError::Invalid(reason)) })
}

pub(crate) fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, String> {
    match cbor::decode::<(u16, T)>(frame, FRAME_BYTES_MAX) {
        Ok((FRAME_VERSION, body)) => Ok(body),
        Ok((other, _body)) => Err(format!("unsupported frame version {other}")),
        Err(error) => Err(error.to_string()),
    }
}
