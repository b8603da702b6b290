//! The bodies with which external workers reply to calls, and exchange results for more work.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ResultEffects, WriteJournal, one, yes};
use crate::attestation::{AttemptFailure, AttemptResult};
use crate::id::{Incarnation, TaskId, Token};
use crate::limits::DEADLINE_MS_MAX;
use crate::problem::Problem;
use crate::task::Payload;
use crate::view::{LeaseGrant, LeaseView};
use crate::worker::{EXCHANGE_ITEMS_MAX, WorkerCall, WorkerCallId};

/// A reply to a call: `POST /v1/calls/{id}/reply`. It has either a result or an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallAnswer {
    /// The reply, inline and at most `CALL_BYTES_MAX`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Payload>,
    /// The cause of the failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether another attempt may succeed after the error. `false` blames the input.
    #[serde(default = "yes")]
    pub retry: bool,
}

impl From<AttemptResult> for CallAnswer {
    fn from(result: AttemptResult) -> Self {
        match result {
            Ok(result) => Self { result: Some(result), error: None, retry: true },
            Err(AttemptFailure { error, retry }) => {
                Self { result: None, error: Some(error), retry }
            }
        }
    }
}

/// A reply to a call within an [`Exchange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallReport {
    /// The call.
    pub id: WorkerCallId,
    /// The reply, inline and at most `CALL_BYTES_MAX`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Payload>,
    /// The cause of the failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether another attempt may succeed after the error.
    #[serde(default = "yes")]
    pub retry: bool,
}

impl CallReport {
    /// Reports the outcome of a call.
    pub fn new(id: WorkerCallId, outcome: AttemptResult) -> Self {
        let CallAnswer { result, error, retry } = outcome.into();
        Self { id, result, error, retry }
    }
}

/// A task's result or failure within an [`Exchange`]. With neither, the result is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TaskReport {
    /// The task.
    pub task: TaskId,
    /// The lease's token.
    pub token: Token,
    /// The task's result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Payload>,
    /// The cause of the failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether another attempt may succeed after the error.
    #[serde(default = "yes")]
    pub retry: bool,
}

impl TaskReport {
    /// Reports the outcome of a lease.
    pub fn new(lease: &LeaseView, outcome: AttemptResult) -> Self {
        let CallAnswer { result, error, retry } = outcome.into();
        Self { task: lease.task, token: lease.token, result, error, retry }
    }
}

/// A worker's reports and its next poll: `POST /v1/agents/{id}/exchange`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Exchange {
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The outcomes of tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = EXCHANGE_ITEMS_MAX))]
    pub results: Vec<TaskReport>,
    /// The state and events that commit with some of those results.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = EXCHANGE_ITEMS_MAX))]
    pub effects: Vec<ResultEffects>,
    /// The outcomes of calls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = EXCHANGE_ITEMS_MAX))]
    pub replies: Vec<CallReport>,
    /// Writes to journals, each with its `task`. They need HTTP, and a `max` of 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<WriteJournal>", length(max = EXCHANGE_ITEMS_MAX))]
    pub writes: Vec<serde_json::Value>,
    /// Leases or calls wanted. With 0, the request takes no work and does not wait.
    #[serde(default = "one")]
    pub max: u32,
    /// Time to wait for work, milliseconds, at most `DEADLINE_MS_MAX`.
    #[serde(default)]
    #[schemars(range(max = DEADLINE_MS_MAX))]
    pub wait_ms: u64,
    /// Tokens of the leases that the worker goes on holding. The node renews the worker's leases if
    /// the list has any, and resends a lease that it lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holding: Option<Vec<Token>>,
    /// The calls that the worker is running. The wait ends if one of them is cancelled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = EXCHANGE_ITEMS_MAX))]
    pub running: Vec<WorkerCallId>,
    /// A lower limit than `max` for leases, such as when cancelled handlers still use slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_leases: Option<u32>,
    /// A lower limit than `max` for calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_calls: Option<u32>,
}

impl Exchange {
    /// A poll that reports nothing, of a worker that holds no lease.
    pub fn new(incarnation: Incarnation, max: u32, wait_ms: u64) -> Self {
        Self {
            incarnation,
            results: Vec::new(),
            effects: Vec::new(),
            replies: Vec::new(),
            writes: Vec::new(),
            max,
            wait_ms,
            holding: Some(Vec::new()),
            running: Vec::new(),
            max_leases: None,
            max_calls: None,
        }
    }
}

/// The answer to one result or reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Receipt {
    /// Whether the result is committed, or the reply is on its way to the caller.
    pub accepted: bool,
    /// The reason why it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Box<Problem>>,
}

impl From<Result<(), Problem>> for Receipt {
    fn from(result: Result<(), Problem>) -> Self {
        Self { accepted: result.is_ok(), problem: result.err().map(Box::new) }
    }
}

/// The response to [`Exchange`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Exchanged {
    /// One receipt per result, in request order.
    pub results: Vec<Receipt>,
    /// One receipt per reply, in request order.
    pub replies: Vec<Receipt>,
    /// The leased tasks.
    pub leases: Vec<LeaseGrant>,
    /// The calls.
    pub calls: Vec<WorkerCall>,
    /// The running calls whose callers no longer wait.
    pub cancelled: Vec<WorkerCallId>,
}
