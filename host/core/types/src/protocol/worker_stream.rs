//! The frames of a worker on the native stream, which it opens at [`PATH`] with `?worker=true`.
//!
//! The framing is that of [`stream_protocol`](crate::stream_protocol). The worker numbers its
//! requests, and each gets one [`NodeFrame::Answer`], in any order. Every request is safe to repeat.
//! The node's first frame is its [`NodeStatus`].
//!
//! Behind a proxy that drops the upgrade, the body of a POST holds any number of requests. Its
//! response has the node's status and their answers, and then ends.
//!
//! [`PATH`]: crate::stream_protocol::PATH

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::http::{
    CallReport, DeferCall, DeferTask, EventInput, PauseTask, PublishEvents, Registered,
    Registration, ReportProgress, ResultEffects, TaskReport,
};
use crate::passthrough::ResponseHead;
use crate::problem::Problem;
use crate::routing::{AgentProfile, Metrics};
use crate::session::{SessionId, StateAppends, StateChanges, StatePage};
use crate::task_event::EventsPublished;
use crate::worker::{OutputPart, Work, WorkerCallId};
use crate::workflow::{JournalPage, JournalWritten, SaveExtension, Wait};
use crate::{Payload, TaskId, Token, TraceId};

/// The query parameter that selects these frames.
pub const PARAMETER: &str = "worker";
/// The longest wait of [`Credits`], milliseconds. A worker that hangs looks alive for this long.
pub const CREDITS_WAIT_MS_MAX: u64 = 5_000;
/// The time that a [`RunnerCall`] may take, milliseconds. Most of it is for the wait for a slot.
pub const RUNNER_DEADLINE_MS: u64 = 120_000;
/// The largest [`NodeFrame`] that arrives in parts: a session's whole state, or the inputs of
/// 1,024 leases, with space for their encoding.
pub const JOINED_BYTES_MAX: usize = 160 << 20;

/// A frame from worker to node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerFrame {
    /// The number that the answer repeats.
    #[serde(rename = "i")]
    pub id: u64,
    /// The time that the node may take, milliseconds. It does not count the wait of credits, or
    /// that for a runner.
    #[serde(rename = "t")]
    pub timeout_ms: u64,
    /// The request.
    #[serde(rename = "r")]
    pub request: WorkRequest,
}

/// A worker's request. Each means the same as the HTTP route of its name, and is answered by
/// [`WorkAnswer::Done`] unless it says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkRequest {
    /// Answered by [`WorkAnswer::Registered`].
    Register {
        /// The idempotency key, so that a repeat starts no further incarnation.
        key: String,
        /// The worker.
        registration: Box<Registration>,
        /// Its labels, weight and version.
        profile: Box<AgentProfile>,
    },
    /// Ends a registration, and requeues its tasks.
    Deregister(Registered),
    /// Asks whether a later registration has taken this one's name. Answered by
    /// [`WorkAnswer::Found`].
    FindReplacement(Registered, String),
    /// Asks whether another agent could take a task now. Answered by [`WorkAnswer::Found`].
    FindSuccessor(Box<SuccessorQuery>),
    /// Replaces the worker's metrics.
    Metrics(Registered, Metrics),
    /// Lets the node send [`NodeFrame::Work`]. Answered when the credits end.
    Credits(Box<Credits>),

    /// Renews a lease.
    Renew(TaskId, Token),
    /// Writes to a journal. Answered by [`WorkAnswer::Written`].
    Write(Box<Write>),
    /// Reads the entries that have changed. Answered by [`WorkAnswer::Journal`].
    ReadJournal {
        /// The task.
        task: TaskId,
        /// The highest `seq` that the reader has.
        after: u64,
        /// The lease, which must still hold after a read that finds entries.
        token: Option<Token>,
    },
    /// Reads a session's state. Answered by [`WorkAnswer::State`].
    ReadState(Box<StateSource>, StateRead),
    /// Asks which of these tasks are being cancelled. Answered by [`WorkAnswer::Cancelling`].
    Cancelling(Vec<TaskId>),
    /// Publishes events that are not stored yet. Answered by [`WorkAnswer::Published`].
    Publish(TaskId, PublishEvents),
    /// Adds to a task's output.
    Output(TaskId, Token, OutputPart),
    /// Reports a task's progress.
    Progress(TaskId, ReportProgress),
    /// Ends an attempt with a result or a failure.
    Finish(Box<Finish>),
    /// Ends an attempt, and has its task tried again later.
    Defer(TaskId, DeferTask),
    /// Ends an attempt, and pauses its run.
    Pause(TaskId, PauseTask),
    /// Calls the runner of a language, for `run_code`. Answered by [`WorkAnswer::RunnerReply`].
    RunCode(Box<RunnerCall>),

    /// Answers a call as a whole, or fails it.
    Reply(Box<CallReport>),
    /// Sends a part of a call's reply.
    ReplyPart {
        /// The call.
        call: WorkerCallId,
        /// The part.
        part: OutputPart,
        /// Whether the part ends the reply.
        is_last: bool,
    },
    /// Sends a part of the response to an HTTP request. Answered once the next part may follow.
    Respond {
        /// The call.
        call: WorkerCallId,
        /// The head, which the first part must have.
        head: Option<Box<ResponseHead>>,
        /// The part of the body.
        part: OutputPart,
        /// Whether the part ends the response.
        is_last: bool,
    },
    /// Hands a call back.
    DeferCall(WorkerCallId, DeferCall),
}

/// The work that a node may send. Later credits on the same stream replace these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credits {
    /// The worker.
    pub agent: Registered,
    /// The most leases, and the most calls, in one delivery.
    pub max: u32,
    /// A lower limit than `max` for leases.
    pub max_leases: Option<u32>,
    /// A lower limit than `max` for calls.
    pub max_calls: Option<u32>,
    /// Whether a slot may be filled again once its job has ended. Otherwise, and in a POST, the
    /// credits end with their first delivery.
    pub is_standing: bool,
    /// The time after which the credits end, milliseconds.
    pub wait_ms: u64,
    /// The tokens of the worker's leases. The node delivers any other again.
    pub holding: Vec<Token>,
    /// The calls whose cancellation the worker wants to learn of.
    pub running: Vec<WorkerCallId>,
}

/// The task for which a draining worker looks for another agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessorQuery {
    /// The draining worker.
    pub agent: Registered,
    /// The task's namespace.
    pub namespace: String,
    /// The task's capabilities.
    pub capabilities: Vec<String>,
    /// The task's queue.
    pub queue: String,
}

/// The language of the code that a workflow runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Language {
    /// Python.
    Python,
    /// JavaScript.
    JavaScript,
}

impl Language {
    /// The name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Python => "python",
            Self::JavaScript => "javascript",
        }
    }

    /// The capability of the language's runner.
    pub fn runner_capability(self) -> String {
        format!("run-code-{}", self.name())
    }
}

/// A call that can reach only a runner, so a hosted worker needs no grant to call other agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunnerCall {
    /// The task that runs the code.
    pub task: TaskId,
    /// The attempt's lease, under whose span the call is recorded.
    pub token: Option<Token>,
    /// The task's namespace.
    pub namespace: String,
    /// The task's trace.
    pub trace: TraceId,
    /// The language of the code.
    pub language: Language,
    /// The runner's input, which is JSON.
    pub request: Bytes,
}

/// The end of an attempt. Those that a node reads together share a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finish {
    /// The worker.
    pub agent: Registered,
    /// The result or the failure.
    pub report: TaskReport,
    /// The state and events that commit with a result.
    pub effects: Option<ResultEffects>,
    /// Whether the same commit may lease the next task to the freed slot.
    pub refills: bool,
}

/// A write to a journal. Its fields are those of [`WriteJournal`](crate::http::WriteJournal).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The task.
    pub task: TaskId,
    /// The lease's token.
    pub token: Token,
    /// The highest `seq` that the writer has read.
    pub after: u64,
    /// The entries to add.
    pub entries: Vec<Entry>,
    /// Failed children that the handler has dealt with.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub handled: Vec<String>,
    /// The wait that ends the lease, unless it is already met.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspend: Option<Wait>,
    /// The events to store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<EventInput>,
}

/// A new entry of a journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The name, which is unique in the journal.
    pub name: String,
    /// For a step that ran beside others, the highest `seq` that the writer had read at its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_after: Option<u64>,
    /// The content.
    pub body: EntryBody,
}

/// The content of a new entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryBody {
    /// The result of a step, or a note.
    Value {
        /// The result.
        value: Payload,
        /// The types that the result's encoding has lost.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        types: Option<String>,
        /// The time that the step took, milliseconds.
        took_ms: u64,
    },
    /// The error of a step, which the handler has caught.
    Error {
        /// The message.
        error: String,
        /// The facts that a replay needs, as JSON.
        cause: String,
        /// The time that the step took, milliseconds.
        took_ms: u64,
    },
    /// A task to spawn.
    Child {
        /// The task.
        task: NewTask,
        /// Whether the child outlives its parent.
        detached: bool,
    },
    /// A turn to send to the session that it names.
    Send(NewTask),
    /// A wait for a signal, with its timeout in milliseconds.
    Signal(Option<u64>),
    /// A sleep of this many milliseconds.
    Sleep(u64),
    /// Changes to a session's state.
    Save {
        /// The new values. `None` deletes its key.
        state: StateChanges,
        /// A JSON array of the new items of each list.
        append: StateAppends,
        /// The lists of which `append` has only the items since the previous save.
        extends: Option<Box<SaveExtension>>,
    },
}

/// A child or a turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTask {
    /// The body of `POST /v1/tasks` without its input, as JSON. So a worker passes on the options
    /// of any language, and the node checks them.
    pub options: String,
    /// The input.
    pub input: Payload,
}

/// The state that a worker reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateSource {
    /// That of a leased turn.
    Lease(TaskId, Token),
    /// That of a session, for a replay that is only checked.
    Session(SessionId),
}

/// The part of a state that a worker reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateRead {
    /// One value, or only this many items from the end of a list.
    Key(String, Option<u64>),
    /// The page of values after a cursor, which is empty at first.
    Page(String),
}

/// A frame from node to worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeFrame {
    /// The first frame, which is repeated when it changes.
    Status(NodeStatus),
    /// The answer to the request with this number.
    #[serde(rename = "a")]
    Answer(u64, Result<WorkAnswer, Box<Problem>>),
    /// New jobs, and the calls that have been cancelled.
    Work(Work),
    /// A part of the encoding of a frame that would exceed the limit.
    Part {
        /// The part, which follows those before it.
        bytes: Bytes,
        /// Whether the part ends the frame.
        is_last: bool,
    },
    /// The reason why the node closes the stream.
    Closed(Box<Problem>),
}

/// The facts by which a worker chooses its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Whether the node is drained or stopping.
    pub is_draining: bool,
    /// Whether the node knows a leader, and has caught up.
    pub is_ready: bool,
    /// The API URL of the leader, if the cluster has one shard and another node leads it.
    pub leader: Option<String>,
}

/// The answer to a [`WorkRequest`] that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkAnswer {
    /// The request has taken effect.
    Done,
    /// To `Register`.
    Registered(Registered),
    /// To `FindReplacement` and `FindSuccessor`.
    Found(bool),
    /// To `Write`.
    Written(JournalWritten),
    /// To `ReadJournal`.
    Journal(JournalPage),
    /// To `ReadState`.
    State(Box<StatePage>),
    /// To `Cancelling`.
    Cancelling(Vec<TaskId>),
    /// To `Publish`.
    Published(EventsPublished),
    /// To `RunCode`. A failure here is that of the call, and says nothing about the node.
    RunnerReply(Result<Bytes, Box<Problem>>),
}
