//! The messages from the core to a layer. A flag that is false and an absent option are left out.

use std::collections::BTreeMap;
use std::ops::Not;

use quorate_types::problem::Problem;
use quorate_types::session::SessionId;
use quorate_types::workflow::EntryKind;
use quorate_types::{AgentId, TaskId, Token, TraceId};
use quorate_worker::{OperationId, Source, TryId, step_key};
use serde::Serialize;

use crate::batch::Span;
use crate::command::RequestId;

/// An instruction or an answer.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum News {
    /// Run a handler.
    Start(Box<Start>),
    /// The job has ended for the cluster. Cancel or freeze its handler and its tries, and send `end`.
    /// No request of the job gets an answer any more.
    Stop {
        /// The job.
        job: u64,
        /// Whether the cause is outside the attempt: a cancel, a timeout, a lost lease or the end of
        /// a drain. Otherwise the task has suspended, or the core has failed the attempt.
        #[serde(skip_serializing_if = "Not::not")]
        is_cancelled: bool,
        /// Whether that cause is the deadline of a call.
        #[serde(skip_serializing_if = "Not::not")]
        is_timeout: bool,
        /// The error with which the attempt has ended, if it has.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },

    /// Call a step's function, and send `end_try`. This leaves the handler quiet.
    Try {
        /// The job.
        job: u64,
        /// The step.
        step: OperationId,
        /// The number for the try's events.
        #[serde(rename = "try")]
        id: TryId,
    },
    /// A graceful cancel has ended an interruptible step. Stop its function, and ignore its outcome.
    AbortTry {
        /// The job.
        job: u64,
        /// The step.
        step: OperationId,
    },
    /// No branch waits for a running step any more. Cancel its function if that is possible.
    /// Otherwise its outcome is still recorded while the attempt lasts.
    CancelTry {
        /// The job.
        job: u64,
        /// The step.
        step: OperationId,
    },
    /// A wait has ended.
    Outcomes {
        /// The job.
        job: u64,
        /// The wait.
        request: RequestId,
        /// The outcomes of its operations in order, or that of the winner of a race.
        outcomes: Vec<Delivery>,
    },
    /// A graceful cancel has ended a wait. All waiting branches get this in one batch.
    Interrupted {
        /// The job.
        job: u64,
        /// The wait.
        request: RequestId,
        /// The error's text.
        message: String,
        /// The events of the wait's aborted steps, as a JSON array.
        #[serde(skip_serializing_if = "Option::is_none")]
        events: Option<Span>,
        /// The steps and children that may have had an effect, but have no result.
        in_doubt: Vec<String>,
        /// Whether the cancel is a session's Stop.
        #[serde(skip_serializing_if = "Not::not")]
        is_stop: bool,
        /// Whether a worker of release 0.1.0 has recorded the interruption.
        #[serde(skip_serializing_if = "Not::not")]
        is_old: bool,
    },
    /// The answer to a `read`.
    Value {
        /// The job.
        job: u64,
        /// The request.
        request: RequestId,
        /// JSON, unless the key has no value.
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<Span>,
        /// The reason why the value cannot be read as asked, which needs a repair.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    /// The answer to a `save` or an `await_space`.
    Done {
        /// The job.
        job: u64,
        /// The request.
        request: RequestId,
    },
    /// The answer to an `inspect`.
    Journal {
        /// The job.
        job: u64,
        /// The request.
        request: RequestId,
        /// The entries that the handler has created in any attempt, each with its kind and its `seq`.
        entries: BTreeMap<String, (EntryKind, u64)>,
        /// Whether the task is being cancelled gracefully.
        #[serde(skip_serializing_if = "Not::not")]
        is_cancel_requested: bool,
        /// Whether that cancel is a session's Stop.
        #[serde(skip_serializing_if = "Not::not")]
        is_stop: bool,
    },

    /// Send the `seen` of this batch at once. A worker whose layer does not takes no further work.
    Ping,
    /// A line for the log.
    Log {
        /// `debug`, `info`, `warning`, or `report` for one that shows without any setup of logging.
        level: &'static str,
        /// The task, the call or the worker.
        subject: String,
        /// The event, in a few words.
        message: String,
        /// The cause or the details, which may have several lines.
        reason: String,
    },
    /// The worker has registered, for the first time or again.
    Registered {
        /// Its id.
        agent: AgentId,
    },
    /// The answer to a `check`.
    Checked {
        /// The request.
        request: RequestId,
        /// The way in which the replay differs from its run, if it does.
        #[serde(skip_serializing_if = "Option::is_none")]
        mismatch: Option<String>,
        /// Whether only the events differ. That is no fault if the run has woken up meanwhile.
        #[serde(skip_serializing_if = "Not::not")]
        is_about_events: bool,
    },
    /// The worker has stopped. This is the last news.
    Exited {
        /// The reason, unless a drain has ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
        /// A node's refusal, if that is the reason.
        #[serde(skip_serializing_if = "Option::is_none")]
        problem: Option<Box<Problem>>,
    },
}

/// A job whose handler is to run.
#[derive(Debug, Default, Serialize)]
pub struct Start {
    /// The number for its commands.
    pub job: u64,
    /// The id of the task or the call.
    pub id: String,
    /// The capability whose handler runs.
    pub capability: String,
    /// The input.
    pub input: Span,
    /// The input's media type.
    pub content_type: String,
    /// The attempt's number, from 1.
    pub attempt: u32,
    /// The W3C trace context.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// For a broadcast, its swarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swarm: Option<String>,
    /// For a task, its lease's fencing token. That of a checked replay is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Token>,
    /// For a task, the start of its steps' idempotency keys, which a step's name completes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_prefix: Option<String>,
    /// For a task, its namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// A task's labels, as the API shows them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// A task's fairness key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fairness_key: Option<String>,
    /// For a turn, the name of its session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

impl Start {
    pub(crate) fn of(start: quorate_worker::Start, input: Span) -> Self {
        let common =
            Self { job: start.job.0, capability: start.capability, input, ..Self::default() };

        match start.source {
            Source::Task(grant) => Self {
                id: grant.lease.task.to_string(),
                content_type: grant.spec.content_type.clone(),
                attempt: grant.lease.attempt,
                traceparent: grant.traceparent(),
                token: Some(grant.lease.token),
                key_prefix: Some(step_key(grant.spec.trace, grant.lease.task, "")),
                namespace: Some(grant.spec.namespace.clone()),
                labels: grant.spec.visible_labels(),
                fairness_key: grant.spec.fairness_key.clone(),
                session: SessionId::of(&grant.spec).map(|session| session.name().to_owned()),
                ..common
            },
            Source::Call(call, _head) => Self {
                id: call.id.to_string(),
                content_type: call.content_type.clone(),
                attempt: call.attempt,
                traceparent: call.traceparent.clone().or_else(|| unrecorded(call.trace)),
                swarm: call.swarm.clone(),
                ..common
            },
        }
    }
}

/// The context of a call whose spans no node records. A parent that repeats the start of the trace id
/// stands for none.
fn unrecorded(trace: TraceId) -> Option<String> {
    (trace != TraceId::default()).then(|| format!("00-{trace}-{:016x}-00", trace.0 >> 64))
}

/// The outcome of one operation.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Delivery {
    /// The operation.
    pub operation: OperationId,
    /// The value. A signal that has timed out has none, and neither has a `patch` whose answer is
    /// false, or a step that has run in this attempt: the layer keeps the result of its `end_try`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Span>,
    /// The types that were recorded with a step's result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub types: Option<String>,
    /// The child or the dependency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// Set if the operation has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailureKind>,
    /// The error of the step's function or of the child, or the reason of a refusal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the application has declared the failure permanent.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_permanent: bool,
    /// Whether a step's failure is from the journal. Otherwise it is that of the step's last try.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_recorded: bool,
    /// The `cause` of a recorded failure. A worker that uses HTTP may have recorded any bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Span>,
}

/// The thing that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The step's function.
    Step,
    /// The child.
    Child,
    /// The request, as for a name that the journal has with another kind. It needs a repair.
    Refusal,
}
