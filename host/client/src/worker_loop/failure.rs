//! The error of a worker's function, and the failure reason that is made of it.

use std::error::Error;
use std::fmt;
use std::panic::Location;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::limits::{DEFER_MS_MAX, REASON_BYTES_MAX};
use quorate_types::text::{clipped, error_chain};
use quorate_types::{RequestError, TaskId};
use serde::de::DeserializeOwned;

const DELAY_MAX: Duration = Duration::from_millis(DEFER_MS_MAX);
/// The longest line of a trace, bytes, so that one long cause does not displace the others.
const TRACE_LINE_BYTES_MAX: usize = 1024;
/// The part of a reason that a long trace leaves to the message, bytes.
const MESSAGE_BYTES_MIN: usize = 1024;
const OMITTED: &str = "\n  ...";

/// The reason why an attempt failed. `?` turns any error into a retryable one, which records the
/// error's type, its causes and the location of the `?`.
#[derive(Clone, Debug)]
pub struct JobError {
    /// The reason that a task records: a message, and then any trace.
    pub(super) reason: String,
    /// The error that a caller gets, on one line.
    pub(super) summary: String,
    pub(super) retry: bool,
    /// The delay of [`Self::retry_later`].
    pub(super) delay: Option<Duration>,
    /// Whether the cluster has no space for a write. The worker chooses the delay.
    pub(super) needs_space: bool,
    pub(super) permanence: Permanence,
    workflow: Option<Box<WorkflowFailure>>,
    interruption: Option<Box<Interruption>>,
}

/// Decides whether a failure that is not retried ends its run, or pauses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permanence {
    /// The application's own verdict, or a cancel. It always ends the run.
    Final,
    /// The input does not decode. That is final, unless earlier code has accepted the input.
    BadInput,
    /// Other code, or an operator, may get past the failure. It pauses a run that has that option.
    Repairable,
    /// A replay has skipped a signal. That pauses any run, because a dead letter would be sent again.
    SkippedSignal,
}

/// The facts that a branch gets with a graceful cancel.
#[derive(Clone, Debug, Default)]
pub(super) struct Interruption {
    /// The events of the branch's aborted step, as a JSON array.
    pub(super) events: Option<Bytes>,
    pub(super) in_doubt: Vec<String>,
}

/// A failure of a workflow method that a function can deal with, before it goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkflowFailure {
    /// A step's function failed. The error is as retryable as the function's own, until the failure
    /// has been recorded. Then it is permanent.
    Step {
        /// The step.
        name: String,
        /// The function's error, on one line.
        message: String,
    },
    /// A child became a dead letter, or was cancelled. The error is permanent.
    Child {
        /// The name under which the child was spawned.
        name: String,
        /// The child.
        id: TaskId,
        /// The reason why the child ended.
        error: String,
    },
    /// The task was cancelled with a grace period. Every waiting branch gets this once, at the same
    /// place in every attempt. Returning the error ends the task as cancelled.
    Cancelled,
}

impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)
    }
}

impl JobError {
    /// A failure after which another attempt may succeed.
    pub fn retryable(reason: impl Into<String>) -> Self {
        let reason = clipped(reason.into(), REASON_BYTES_MAX);
        Self {
            summary: one_line(&reason),
            reason,
            retry: true,
            delay: None,
            needs_space: false,
            permanence: Permanence::Repairable,
            workflow: None,
            interruption: None,
        }
    }

    /// A failure that ends the task or call without another attempt, even with
    /// [`OnFailure::Pause`](crate::OnFailure::Pause).
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self::needs_repair(reason).with_permanence(Permanence::Final)
    }

    /// A failure that the library has found, and that another attempt of the same code would repeat.
    pub(super) fn needs_repair(reason: impl Into<String>) -> Self {
        Self { retry: false, ..Self::retryable(reason) }
    }

    pub(super) fn with_permanence(self, permanence: Permanence) -> Self {
        Self { permanence, ..self }
    }

    /// Whether the failure pauses its run at once.
    pub(super) const fn pauses(&self, has_option: bool) -> bool {
        match self.permanence {
            Permanence::Final | Permanence::BadInput => false,
            Permanence::Repairable => has_option && !self.retry,
            Permanence::SkippedSignal => true,
        }
    }

    /// Hands the job back, to run again after `delay`, which is capped at 30 days. This uses none of
    /// a task's attempts and does not count against the worker, but the job's deadline still binds.
    /// Below feature level 18, it is an ordinary retryable failure.
    pub fn retry_later(delay: Duration) -> Self {
        // To a node, a delay of zero means that the worker has no free slot.
        let delay = delay.clamp(Duration::from_millis(1), DELAY_MAX);
        Self::deferred(format!("RetryLater: retry in {delay:?}"), delay)
    }

    pub(super) fn no_space(reason: String) -> Self {
        Self { needs_space: true, ..Self::retryable(reason) }
    }

    pub(super) fn deferred(reason: impl Into<String>, delay: Duration) -> Self {
        Self { delay: Some(delay), ..Self::retryable(reason) }
    }

    /// The failed step or child, or the graceful cancel, that this error reports.
    pub fn workflow_failure(&self) -> Option<&WorkflowFailure> {
        self.workflow.as_deref()
    }

    /// Whether this error reports a graceful cancel.
    pub fn is_cancelled(&self) -> bool {
        self.workflow_failure() == Some(&WorkflowFailure::Cancelled)
    }

    /// After a graceful cancel, the events that the [interruptible](crate::StepOptions::interruptible)
    /// step of this branch had emitted when it was aborted. Every replay gets the same ones. The list
    /// is empty for any other error.
    pub fn events<T: DeserializeOwned>(&self) -> Result<Vec<T>, serde_json::Error> {
        match self.interruption.as_ref().and_then(|facts| facts.events.as_ref()) {
            Some(array) => serde_json::from_slice(array),
            None => Ok(Vec::new()),
        }
    }

    /// After a graceful cancel, the steps that have no result but may have had their effect, sorted
    /// by name. The list is empty for any other error, and below feature level 27.
    pub fn in_doubt(&self) -> &[String] {
        self.interruption.as_ref().map_or(&[], |facts| &facts.in_doubt)
    }

    /// Turns the error of a step's function into that of the step.
    pub(super) fn of_step(self, name: String) -> Self {
        let named = |text| clipped(format!("the step `{name}` failed: {text}"), REASON_BYTES_MAX);
        let (reason, summary) = (named(&self.reason), named(&self.summary));
        let workflow = Some(Box::new(WorkflowFailure::Step { name, message: self.summary }));
        Self { reason, summary, workflow, ..self }
    }

    /// Makes the error permanent, and adds advice to its first line.
    pub(super) fn with_advice(self, advice: &str) -> Self {
        let (message, trace) = self.reason.split_once('\n').unwrap_or((&self.reason, ""));
        let message = clipped(message.to_owned(), MESSAGE_BYTES_MIN);
        let reason = format!("{message} ({advice})\n{trace}").trim_end().to_owned();
        Self { reason: clipped(reason, REASON_BYTES_MAX), retry: false, ..self }
    }

    pub(super) fn child_failed(name: String, id: TaskId, error: String) -> Self {
        let failed = Self::needs_repair(format!("the child `{name}` ({id}) failed: {error}"));
        Self { workflow: Some(Box::new(WorkflowFailure::Child { name, id, error })), ..failed }
    }

    /// An argument that every attempt would refuse.
    pub(super) fn invalid(error: RequestError) -> Self {
        Self::needs_repair(error.to_string())
    }

    pub(super) fn attempt_ended() -> Self {
        Self::retryable("the attempt has ended, or its task has suspended")
    }

    pub(super) fn cancelled(place: &str, interruption: Interruption) -> Self {
        let cancelled = Self::permanent(format!("the task was cancelled at `{place}`"));
        let workflow = Some(Box::new(WorkflowFailure::Cancelled));
        Self { workflow, interruption: Some(Box::new(interruption)), ..cancelled }
    }

    pub(super) fn panicked(message: &str, location: Option<String>) -> Self {
        let message = format!("panic: {message}");
        let trace: Vec<_> = location.iter().map(|location| format!("at {location}")).collect();
        Self { reason: with_trace(&message, &trace), ..Self::retryable(message) }
    }
}

impl<E: Error> From<E> for JobError {
    #[track_caller]
    fn from(error: E) -> Self {
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        let mut trace = vec![format!("at {}", Location::caller())];
        trace.extend(causes.map(|cause| format!("caused by: {cause}")));
        let message = format!("{}: {error}", short_name(std::any::type_name::<E>()));
        Self { reason: with_trace(&message, &trace), ..Self::retryable(error_chain(&error)) }
    }
}

/// A type's name without its path. A type that is only called `Error` keeps its module.
fn short_name(full: &str) -> String {
    let path = full.split('<').next().unwrap_or(full);
    let mut segments = path.rsplit("::").filter(|segment| *segment != "error");
    match (segments.next(), segments.next()) {
        (Some("Error"), Some(module)) => format!("{module}::Error"),
        (name, _) => name.unwrap_or(path).to_owned(),
    }
}

fn one_line(text: &str) -> String {
    text.split(['\r', '\n']).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Joins a message and a trace within `REASON_BYTES_MAX`. The trace's last lines are the innermost,
/// so they are the ones that survive.
fn with_trace(message: &str, trace: &[String]) -> String {
    let tail_max = REASON_BYTES_MAX - message.len().min(MESSAGE_BYTES_MIN) - OMITTED.len();
    let mut tail = String::new();
    for line in trace.iter().rev() {
        let line = format!("\n  {}", clipped(one_line(line), TRACE_LINE_BYTES_MAX));
        if tail.len() + line.len() > tail_max {
            tail.insert_str(0, OMITTED);
            break;
        }
        tail.insert_str(0, &line);
    }
    clipped(message.to_owned(), REASON_BYTES_MAX - tail.len()) + &tail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("no port")]
    struct NoPort(#[source] std::num::ParseIntError);

    #[test]
    fn question_mark_records_type_location_and_causes() {
        let parse = || -> Result<u16, JobError> { Ok("x".parse::<u16>().map_err(NoPort)?) };
        let at = format!("  at {}:{}:", file!(), line!() - 1);
        let error = parse().expect_err("not a number");
        let lines: Vec<_> = error.reason.lines().collect();
        assert_eq!(lines[0], "NoPort: no port");
        assert!(lines[1].starts_with(&at), "{lines:?}");
        assert_eq!(lines[2..], ["  caused by: invalid digit found in string"]);
        assert_eq!(error.summary, "no port: invalid digit found in string");

        let error = JobError::from(std::io::Error::other("two\r\nlines"));
        assert!(error.reason.starts_with("io::Error: two"), "{}", error.reason);
        assert_eq!(error.summary, "two lines");
    }

    #[test]
    fn long_reason_keeps_its_start_and_the_innermost_lines() {
        let trace: Vec<_> = (0..1000).map(|depth| format!("caused by: é{depth}")).collect();
        for message in ["short".to_owned(), "é".repeat(10_000)] {
            let reason = with_trace(&message, &trace);
            assert!((REASON_BYTES_MAX - 32..=REASON_BYTES_MAX).contains(&reason.len()));
            assert!(reason.starts_with(&clipped(message, MESSAGE_BYTES_MIN)));
            assert!(reason.contains(OMITTED) && reason.ends_with("\n  caused by: é999"));
        }
    }

    #[test]
    fn delay_is_capped() {
        assert_eq!(JobError::retry_later(Duration::MAX).delay, Some(DELAY_MAX));
    }
}
