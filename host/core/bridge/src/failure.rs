//! An exception of a handler or a step, as its layer describes it.

use std::time::Duration;

use quorate_worker::{Failure, OperationId};
use serde::Deserialize;
use serde_json::{Map, Value};

/// An exception. The core shortens its texts to their limits.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Raised {
    /// Its effect on the job.
    pub kind: RaisedKind,
    /// The error on one line, which a caller and a step's record get.
    pub summary: String,
    /// The text that a task records. The default is the summary.
    pub message: Option<String>,
    /// The lines that follow the message. The last ones survive a cut.
    #[serde(default)]
    pub trace: Vec<String>,
    /// The text for the worker's log, if that is to say more than the message and the trace.
    pub details: Option<String>,
    /// The facts from which a replay can rebuild the error of a step's function.
    pub cause: Option<Map<String, Value>>,
}

/// The effect of an exception.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RaisedKind {
    /// Another try or attempt may succeed.
    Retryable,
    /// The application's own verdict, which ends the run.
    Permanent,
    /// The library has found a fault that the same code would repeat. A run that can pause does.
    NeedsRepair,
    /// An effect has happened that the journal does not show, so only an operator resumes the run.
    /// In a step, this ends the attempt.
    AfterEffect,
    /// The input does not decode. That ends the run, unless earlier code has accepted the input.
    BadInput,
    /// The job goes back, to run again after this many milliseconds. In a step, this ends the attempt.
    RetryLater(u64),
    /// The runtime is in trouble, as after an uncaught error. In a step, this ends the attempt.
    Crashed,
    /// The handler passes on the error of an `interrupted`.
    Cancelled,
    /// The handler passes on the failure of this operation, whose fate the core knows.
    Operation(OperationId),
}

impl Raised {
    pub(crate) fn new(kind: RaisedKind, summary: String) -> Box<Self> {
        Box::new(Self {
            kind,
            summary,
            message: None,
            trace: Vec::new(),
            details: None,
            cause: None,
        })
    }

    /// `failure_of` looks up the failure of an operation.
    pub(crate) fn into_failure(
        self,
        failure_of: impl FnOnce(OperationId) -> Option<Failure>,
    ) -> Failure {
        let Self { kind, summary, message, trace, details, cause } = self;
        let failure = match kind {
            RaisedKind::Retryable => Failure::retryable(""),
            RaisedKind::Permanent => Failure::permanent(""),
            RaisedKind::NeedsRepair => Failure::needs_repair(""),
            RaisedKind::AfterEffect => Failure::needs_repair("").after_effect(),
            RaisedKind::BadInput => Failure::bad_input(""),
            RaisedKind::RetryLater(ms) => Failure::retry_later(Duration::from_millis(ms)),
            RaisedKind::Crashed => Failure::crashed("", &[]),
            RaisedKind::Cancelled => Failure::passed_on_cancel(),
            RaisedKind::Operation(id) => failure_of(id).unwrap_or_else(|| Failure::retryable("")),
        };

        let mut failure =
            failure.reworded(&summary, message.as_deref().unwrap_or(&summary), &trace);
        if let Some(details) = details {
            failure = failure.with_details(details);
        }
        if let Some(cause) = cause {
            failure = failure.with_cause(Value::Object(cause).to_string().into());
        }
        failure
    }
}
