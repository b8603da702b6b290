//! The course of a run beyond its attempts: its version, its pause, and the outcome of its cancel.

use std::fmt;
use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::{RequestError, check_size};
use crate::id::{TaskId, Token};
use crate::time::Time;

/// The time for which a run that pauses on failure is retried first, milliseconds.
pub const PAUSE_AFTER_MS: u64 = 10 * 60 * 1000;
/// The time that a stopped turn gets once its running steps have finished, milliseconds.
pub const STOP_GRACE_MS: u64 = 30_000;
/// The time in which a running task without a journal must show that it has begun a step, or be
/// cancelled without a compensation, milliseconds. Workers report a step after about a second.
pub const TENTATIVE_CANCEL_MS: u64 = 3_000;
/// The time after its interruption from which a handler may begin no more work, milliseconds.
pub const OVERDUE_AFTER_MS: u64 = 60_000;
/// Maximum version of a worker, bytes.
pub const VERSION_BYTES_MAX: usize = 128;

/// The value of the entry `$cancel` if the cancel is a stop.
pub const CANCEL_STOP: &str = "stop";
/// The value of a failed child's entry if the child failed permanently and its parent can pause.
pub const CHILD_PERMANENT: &str = "permanent";

/// Validates a worker's version.
pub fn check_version(version: &str) -> Result<(), RequestError> {
    check_size("the version", version.len(), VERSION_BYTES_MAX)?;
    if version.is_empty() || version.contains(char::is_control) {
        let reason = "a version must not be empty or contain control characters";
        return Err(RequestError::Invalid(reason.to_owned()));
    }
    Ok(())
}

/// The command that forgets an entry of a run, and whatever began after it.
pub fn retry_from_command(task: TaskId, entry: &str) -> String {
    let is_plain = entry.chars().all(|it| it.is_ascii_alphanumeric() || "_-./:".contains(it));
    let entry =
        if is_plain { entry.to_owned() } else { format!("'{}'", entry.replace('\'', r"'\''")) };
    format!("quorate task retry {task} --from {entry}")
}

/// Tells an operator how to decide a step that is in doubt.
pub fn doubt_advice(task: TaskId, step: &str) -> String {
    let command = retry_from_command(task, step);
    format!(
        "check whether it has had its effect; if so, use `{command} --result JSON`, and if not, \
         `{command}`"
    )
}

/// The rules that an agent has registered for its handler of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunRules<'a> {
    /// The version of its code.
    pub version: Option<&'a str>,
    /// Whether even a task that has begun no step pauses on failure.
    pub always_pauses: bool,
    /// Whether a run becomes a dead letter after its attempts, like a plain task.
    pub never_pauses: bool,
    /// Whether a replay stops at a divergence, unless the handler has opted out.
    pub checks_replay: bool,
}

impl RunRules<'_> {
    /// Whether the handler itself pauses a run that it cannot continue. Any other could go on past
    /// a divergence, or make the run a dead letter.
    pub const fn pauses_runs(&self) -> bool {
        self.always_pauses || self.checks_replay && !self.never_pauses
    }
}

/// A worker's request to pause a run that it cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pause {
    /// The task.
    pub task: TaskId,
    /// The lease's fencing token.
    pub token: Token,
    /// The cause.
    pub reason: String,
    /// Whether only an operator's retry resumes the run, because another attempt could repeat an
    /// effect. Requires feature level 28.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub until_retry: bool,
}

/// A step that has failed and has no result yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FailingStep {
    /// The step's name.
    pub step: String,
    /// The failed tries of all attempts.
    pub tries: u32,
    /// The error of the latest try.
    pub error: String,
}

impl FailingStep {
    /// Describes a step.
    pub const fn new(step: String, tries: u32, error: String) -> Self {
        Self { step, tries, error }
    }
}

/// The way in which a graceful cancel has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum CancelOutcome {
    /// The handler was interrupted, and ran to its end.
    Compensated,
    /// The handler returned a result.
    Completed,
    /// The handler could not be replayed, or its compensation failed.
    Failed,
    /// The grace period ended first.
    OutOfTime,
    /// The task was ended without its handler.
    Aborted,
    /// An outcome of a later release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl CancelOutcome {
    /// The name in JSON. State digests cover it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Compensated => "compensated",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::OutOfTime => "out-of-time",
            Self::Aborted => "aborted",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for CancelOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A graceful cancel or a stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct CancelView {
    /// Whether it is a stop.
    #[serde(skip_serializing_if = "Not::not")]
    pub stop: bool,
    /// Whether the running handler has yet to show a step. Without one, the task ends within seconds.
    #[serde(skip_serializing_if = "Not::not")]
    pub tentative: bool,
    /// The outcome; absent until the task has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<CancelOutcome>,
}

/// A task's version, pause and cancel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct RunView {
    /// The version of the worker that had the latest attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Whether the run pauses on failure.
    #[serde(skip_serializing_if = "Not::not")]
    pub pauses: bool,
    /// The time since which the run is paused. Its state is then `retrying`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<Time>,
    /// Whether only a retry resumes the paused run, and no new version or message does.
    #[serde(skip_serializing_if = "Not::not")]
    pub until_retry: bool,
    /// The steps that may run only once, and that have started but have no result. Present while
    /// the run is paused, and after its end.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub in_doubt: Vec<String>,
    /// The time at which the handler suspended the run, while the run waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspended: Option<Time>,
    /// The step that failed last, unless it has a result since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing: Option<FailingStep>,
    /// The graceful cancel or the stop, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cancel: Option<CancelView>,
    /// The events that an unfinished workflow has stored from outside its steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored_outside_steps: Option<u64>,
}
