//! The instructions that the core gives its language layer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::Digest;
use quorate_types::http::Registered;
use quorate_types::passthrough::RequestHead;
use quorate_types::view::LeaseGrant;
use quorate_types::worker::WorkerCall;

use crate::net::{Fault, Ticket};
use crate::run::WaitId;

/// The number of a task's attempt, a call, a broadcast or a checked replay. None is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(pub u64);

impl JobId {
    /// The owner of the requests that concern the worker as a whole.
    pub(crate) const NONE: Self = Self(0);
}

/// Something that the layer has to do.
#[derive(Debug)]
pub enum Event {
    /// Run a handler. Report its end to `Worker::on_returned`, or else to `Worker::on_stopped`.
    Start(Start),
    /// Cancel a handler, whose job has ended. It keeps its slot until the layer reports its end.
    Stop(JobId),
    /// Let a branch poll its wait. Report to `Run::on_quiet` afterwards, even if no branch does.
    Wake(JobId, WaitId),
    /// A handler with waits has been busy for a while. It may be blocking its thread on one of them,
    /// which the layer then reports to `Run::on_thread`.
    Probe(JobId),
    /// Let a handler poll its state, its output or its response again, and take its run's orders.
    Changed(JobId),

    /// Download a blob, and pass it to `Worker::on_fetched`.
    Fetch(Ticket, Digest),
    /// Upload a blob, and report to `Worker::on_stored`. Give up once the cluster has been busy for
    /// this long.
    Store(Ticket, Bytes, Duration),
    /// Abandon a download or an upload.
    CancelTransfer(Ticket),

    /// Tell the developer or the operator.
    Log(Log),
    /// The worker has registered, for the first time or again.
    Registered(Registered),
    /// A checked replay has passed, or has found this problem.
    Checked(JobId, Result<(), Mismatch>),
    /// The worker has stopped, and needs no further input.
    Exited(Result<(), Fault>),
}

/// The reason of an [`Event::Stop`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StopCause {
    /// The task has suspended, or the job needs nothing more of its handler.
    #[default]
    Ended,
    /// The attempt has ended with this error.
    Failed(String),
    /// The deadline of the call has passed.
    TimedOut,
    /// The lease or the call has ended, or the worker is stopping.
    Cancelled,
}

/// The way in which a checked replay differs from its run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The replay leaves the journal's path, or cannot reach its end.
    Path(String),
    /// The replay emits other events. That is no fault if the run has woken up meanwhile.
    Events(String),
}

/// A job whose handler is to run.
#[derive(Debug)]
pub struct Start {
    /// The job.
    pub job: JobId,
    /// The capability whose handler runs.
    pub capability: String,
    /// The input. A blob is already fetched.
    pub input: Bytes,
    /// The task or the call.
    pub source: Source,
}

/// The origin of a job.
#[derive(Clone, Debug)]
pub enum Source {
    /// An attempt at a task. The lease of a checked replay has the token 0.
    Task(Arc<LeaseGrant>),
    /// A call or a broadcast, with its head if it is an HTTP request.
    Call(Arc<WorkerCall>, Option<Box<RequestHead>>),
}

/// A line for the log.
#[derive(Debug)]
pub struct Log {
    /// The importance.
    pub level: Level,
    /// The task, the call or the worker.
    pub subject: String,
    /// The event, in a few words.
    pub message: String,
    /// The cause or the details, which may have several lines.
    pub reason: String,
}

/// The importance of a [`Log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// A detail of normal operation.
    Debug,
    /// A job has ended without its outcome, which is normal after a cancel.
    Info,
    /// A fault that the worker outlasts.
    Warning,
    /// A warning that the developer must see, even if the program has set up no logging.
    Report,
}
