//! The messages from a layer to the core.
//!
//! In JSON, a command is its name, such as `"quiet"`, or an object with that one key, such as
//! `{"wait": {"request": 1, "operations": [0]}}`. Flags and options may be left out.

use quorate_types::routing::Metrics;
use quorate_worker::{OperationId, TryId};
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::Value;

use crate::batch::Span;
use crate::failure::{Raised, RaisedKind};

/// A number that the layer chooses, and that the answer repeats. It is unique within its job.
pub(crate) type RequestId = u64;

/// A request or a report of the layer.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    // The commands for the worker as a whole have the job 0.
    /// The layer begins to handle the next batch of news. It sends this once for each batch, so the
    /// core can tell which news any later command follows. Unless the batch has a `ping`, this may
    /// wait for the next command.
    Seen,
    /// The first begins the drain, and the second ends it.
    Drain,
    /// Begins the drain, because newer code has taken the worker's place. It counts as no `drain`.
    GiveWay,
    /// Replaces the metrics that balancing policies see.
    Metrics(Metrics),
    /// Replays a waiting run without any step or write. The answer is `checked`.
    Check {
        /// Unique among the worker's checks.
        request: RequestId,
        /// The task, as `GET /v1/tasks` lists it.
        task: Box<Value>,
        /// The time that the replay may take.
        timeout_ms: u64,
    },

    /// Asks for an entry. A job's operations have the numbers 0, 1, 2 and so on, in this order.
    Ask {
        /// The entry's name.
        name: String,
        /// The entry's content.
        entry: Entry,
        /// Whether the entry begins even if no branch waits for it, until it has lost a race.
        /// A child always does, also at the `return`, and so does an eager send.
        #[serde(default)]
        is_eager: bool,
        /// A lock that the branch holds outside its steps.
        lock: Option<String>,
    },
    /// Makes a branch wait for operations. The answer is `outcomes` or `interrupted`. An operation
    /// may be in any number of waits. A wait for none is never interrupted.
    Wait {
        /// The wait.
        request: RequestId,
        /// The operations.
        operations: Vec<OperationId>,
        /// Whether the first outcome ends the wait, instead of the last.
        #[serde(default)]
        is_race: bool,
        /// Whether a step's failure is recorded if the task suspends for the other operations.
        /// Otherwise the next attempt repeats the step.
        #[serde(default)]
        keeps_failures: bool,
        /// A lock that the branch holds outside its steps.
        lock: Option<String>,
    },
    /// The branch of a wait was cancelled. Its running steps get a `cancel_try`, unless another
    /// branch waits for them or a failure has caused this. An answer that is on its way is void.
    Abandon(RequestId),
    /// Takes a wait back, and lets its running steps go on. An answer that is on its way is void.
    Withdraw(RequestId),
    /// The failure of this operation has been delivered, but none of the handler's code has seen it.
    /// So it is not recorded when the handler goes on, unless it is permanent.
    SetAside(OperationId),
    /// The handler has seen a failure that was set aside. So does another delivery of it.
    Observe(OperationId),
    /// Every branch waits. Only then does the handler get its next outcome, and do new entries begin.
    /// Send it again after each answer to a wait or an ordered read, and after each further request.
    /// The core ignores it if the layer has not `seen` the latest answer.
    Quiet,
    /// The handler uses threads of which the layer cannot tell when they are quiet. From here on, the
    /// core delivers outcomes as they come, and `quiet` only lets the task suspend.
    Threads,
    /// A try has ended. Each `try` gets one of these, unless it got an `abort_try`.
    EndTry {
        /// The step.
        step: OperationId,
        /// The way in which it has ended.
        outcome: TryOutcome,
    },
    /// Ends the attempt with this failure once its running steps are recorded, whatever the handler
    /// does. The handler gets no further outcome.
    Fail(Box<Raised>),
    /// Asks what the journal has so far. That counts as asking for no entry. The answer is `journal`.
    Inspect {
        /// The request.
        request: RequestId,
        /// Whether to ask the cluster for changes first.
        #[serde(default)]
        is_fresh: bool,
    },

    /// Adds JSON to the task's events.
    Emit {
        /// The try that emits, if any. The events of a try that has ended are ignored.
        #[serde(rename = "try")]
        origin: Option<TryId>,
        /// The event.
        data: Span,
    },
    /// Reads a part of the session's state as it was before the turn. The answer is `value`.
    /// The layer keeps the turn's typed changes, and sends them before a `save` or the `return`.
    Read {
        /// The request.
        request: RequestId,
        /// The part.
        part: Read,
        /// Whether the answer is delivered like an outcome, after a `quiet`. Then the order of
        /// branches does not depend on what this attempt happens to have fetched.
        #[serde(default)]
        is_ordered: bool,
    },
    /// Sets a value of the state, or without `data` deletes its key.
    Set {
        /// The key.
        key: String,
        /// JSON.
        data: Option<Span>,
    },
    /// Replaces the items that the turn has appended to a stored list.
    SetAppended {
        /// The key.
        key: String,
        /// A JSON array.
        data: Span,
    },
    /// Commits the changes to the state. The answer is `done`, and is delivered like an outcome.
    Save(RequestId),

    /// Adds to the job's output, which precedes the data of its `return`.
    Output(Span),
    /// Asks for a `done` once the job may write more. A call goes no faster than its reader.
    AwaitSpace(RequestId),
    /// Replaces a task's progress.
    Progress {
        /// Parts per million.
        done_ppm: u32,
        /// A short text.
        note: String,
    },

    /// The handler has returned or raised, which ends its waits. The core still records the tries
    /// that are running: after a failure all of them, and after a result those that were awaited.
    /// It also waits for the children that no branch has awaited.
    Return(Outcome),
    /// Nothing of the job runs any more, so its slot is free. Each `start` gets one of these, also
    /// after a `stop`. It may follow `return` at once, unless a try is running.
    End,
}

impl Command {
    pub(crate) fn parse(text: &str, bytes_max: usize) -> serde_json::Result<Self> {
        if text.len() > bytes_max {
            let defect = format!("it has {} bytes; the limit is {bytes_max}", text.len());
            return Err(serde_json::Error::custom(defect));
        }
        serde_json::from_str(text)
    }

    /// The command that stands for one of a job which cannot be read.
    pub(crate) fn refusal(text: &str, error: &serde_json::Error) -> Self {
        #[derive(Deserialize)]
        struct Ending {
            end_try: Step,
        }
        #[derive(Deserialize)]
        struct Step {
            step: OperationId,
        }

        let summary = format!("the worker core cannot read a request: {error}");
        // The attempt would otherwise wait for a try that has ended, perhaps after its effect.
        match serde_json::from_str(text) {
            Ok(Ending { end_try: Step { step } }) => {
                let raised = Raised::new(RaisedKind::AfterEffect, summary);
                Self::EndTry { step, outcome: TryOutcome::Failure(raised) }
            }
            Err(_is_other) => Self::Fail(Raised::new(RaisedKind::NeedsRepair, summary)),
        }
    }
}

/// The content of an entry.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Entry {
    /// The recorded result of a function. Its timeout is the layer's business.
    Step {
        /// The retryable failures after which another try follows.
        #[serde(default)]
        retries: u32,
        /// The first pause, which is one second by default.
        backoff_ms: Option<u64>,
        /// Whether a graceful cancel aborts the try.
        #[serde(default)]
        is_interruptible: bool,
        /// Whether the function may run only once.
        #[serde(default)]
        is_once: bool,
    },
    /// A task.
    Child {
        /// The body of `POST /v1/tasks`, without its input.
        task: Value,
        /// The input.
        input: Span,
        /// Whether the child outlives its parent.
        #[serde(default)]
        is_detached: bool,
    },
    /// A message to the session that `task` names.
    Send {
        /// The body of `POST /v1/tasks`, without its input.
        task: Value,
        /// The message.
        input: Span,
    },
    /// A signal.
    Signal {
        /// Its timeout.
        timeout_ms: Option<u64>,
    },
    /// A sleep of this many milliseconds.
    Sleep(u64),
    /// The result of a task that this one runs after.
    Dependency,
    /// Whether the replay has passed the part of its journal that lacks a change.
    Patch,
    /// The first verdict of a `run_code`. The core runs this step itself, so no `try` follows.
    Code {
        /// A `quorate_worker::Code` as JSON.
        input: Span,
    },
    /// The verdict that the previous one names as its `next`, once all calls have their outcomes.
    NextRound,
}

/// The end of a try.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum TryOutcome {
    /// The function has returned.
    Result {
        /// The encoded value.
        data: Span,
        /// The types that the encoding has lost.
        types: Option<String>,
    },
    /// The function has raised.
    Failure(Box<Raised>),
    /// The function was cancelled, as at a `cancel_try`. The step runs again if a branch waits for it again.
    Cancelled,
}

/// The end of a handler.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The result or the reply.
    Result(Span),
    /// The handler has raised.
    Failure(Box<Raised>),
}

/// A part of a session's state.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Read {
    /// The value of a key.
    Value(String),
    /// At most this many items from the end of a list, as a JSON array.
    Last(String, usize),
    /// The keys in order, as a JSON array.
    Keys,
}
