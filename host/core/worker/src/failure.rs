//! The failure of a job or a step, and the reason that a task records for it.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::limits::{DEFER_MS_MAX, REASON_BYTES_MAX};
use quorate_types::run::retry_from_command;
use quorate_types::text::clipped;
use quorate_types::{RequestError, TaskId};

const DELAY_MAX: Duration = Duration::from_millis(DEFER_MS_MAX);
/// The longest line of a trace, bytes, so that one long cause does not displace the others.
const TRACE_LINE_BYTES_MAX: usize = 1024;
/// The part of a reason that a long trace leaves to the message, bytes.
const MESSAGE_BYTES_MIN: usize = 1024;
const OMITTED: &str = "\n  ...";

/// The reason why a job, a step or a wait has failed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The reason that a task records: a message, and then any trace.
    pub(crate) reason: String,
    /// The error that a caller gets, on one line.
    pub(crate) summary: String,
    pub(crate) retry: bool,
    /// The delay of [`Self::retry_later`].
    pub(crate) delay: Option<Duration>,
    /// Whether the cluster has no space for a write. The worker chooses the delay.
    pub(crate) needs_space: bool,
    /// Whether a node has refused a request because its lease has ended.
    pub(crate) has_lost_lease: bool,
    pub(crate) permanence: Permanence,
    is_crash: bool,
    workflow: Option<Box<WorkflowFailure>>,
    interruption: Option<Box<Interruption>>,
    /// The language's description of a step's error, as a JSON object.
    cause: Option<Box<Bytes>>,
    /// The text for the worker's log, if that says more than the reason.
    details: Option<Box<Details>>,
}

#[derive(Clone, Debug)]
struct Details(String);

/// Decides whether a failure that is not retried ends its run, or pauses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permanence {
    /// The application's own verdict, or a cancel. It always ends the run.
    Final,
    /// The input does not decode. That is final, unless earlier code has accepted the input.
    BadInput,
    /// Other code, or an operator, may get past the failure. It pauses a run that can pause.
    Repairable,
    /// Like `Repairable`, but another attempt could repeat an effect, so only an operator may start it.
    AfterEffect,
}

/// The facts that a branch gets with a graceful cancel.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interruption {
    /// The events of the branch's aborted step, as a JSON array.
    pub(crate) events: Option<Bytes>,
    pub(crate) in_doubt: Vec<String>,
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
    /// The task was cancelled, and may compensate. Every waiting branch gets this once, at the same
    /// place in every attempt. Returning the error ends the task as cancelled.
    Cancelled,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)
    }
}

impl Failure {
    /// A failure after which another attempt may succeed.
    pub fn retryable(reason: impl Into<String>) -> Self {
        let reason = clipped(reason.into(), REASON_BYTES_MAX);
        Self {
            summary: one_line(&reason),
            reason,
            retry: true,
            delay: None,
            needs_space: false,
            has_lost_lease: false,
            permanence: Permanence::Repairable,
            is_crash: false,
            workflow: None,
            interruption: None,
            cause: None,
            details: None,
        }
    }

    /// A failure that ends the task or call without another attempt, and without a pause.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self::needs_repair(reason).with_permanence(Permanence::Final)
    }

    /// A failure that the library has found, and that another attempt of the same code would repeat.
    pub fn needs_repair(reason: impl Into<String>) -> Self {
        Self { retry: false, ..Self::retryable(reason) }
    }

    pub(crate) fn with_permanence(self, permanence: Permanence) -> Self {
        Self { permanence, ..self }
    }

    /// Makes this the failure of a run that has had an effect which its journal does not show.
    pub fn after_effect(self) -> Self {
        Self { retry: false, permanence: Permanence::AfterEffect, ..self }
    }

    /// Whether the failure pauses its run at once, if the run can pause.
    pub(crate) const fn pauses(&self) -> bool {
        match self.permanence {
            Permanence::Final | Permanence::BadInput => false,
            Permanence::Repairable | Permanence::AfterEffect => !self.retry,
        }
    }

    /// Whether this end of a step's function ends the attempt, instead of failing only the step.
    pub(crate) fn ends_attempt(&self) -> bool {
        self.delay.is_some() || self.is_crash || self.permanence == Permanence::AfterEffect
    }

    /// Hands the job back, to run again after `delay`, which is capped at 30 days. This uses none of
    /// a task's attempts and does not count against the worker, but the job's deadline still binds.
    pub fn retry_later(delay: Duration) -> Self {
        // To a node, a delay of zero means that the worker has no free slot.
        let delay = delay.clamp(Duration::from_millis(1), DELAY_MAX);
        Self::deferred(format!("RetryLater: retry in {delay:?}"), delay)
    }

    pub(crate) fn no_space(reason: String) -> Self {
        Self { needs_space: true, ..Self::retryable(reason) }
    }

    /// Hands the job back at no cost. Without a delay, it may go to any agent at once.
    pub fn deferred(reason: impl Into<String>, delay: Duration) -> Self {
        Self { delay: Some(delay), ..Self::retryable(reason) }
    }

    /// The failed step or child, or the graceful cancel, that this error reports.
    pub fn workflow_failure(&self) -> Option<&WorkflowFailure> {
        self.workflow.as_deref()
    }

    /// Adds a JSON object from which a replay can rebuild the error of a step's function.
    pub fn with_cause(self, cause: Bytes) -> Self {
        Self { cause: Some(Box::new(cause)), ..self }
    }

    /// The cause of a step's failure. A worker that uses HTTP may have recorded any bytes.
    pub fn cause(&self) -> Option<&Bytes> {
        self.cause.as_deref()
    }

    /// Whether this error reports a graceful cancel.
    pub fn is_cancelled(&self) -> bool {
        self.workflow_failure() == Some(&WorkflowFailure::Cancelled)
    }

    /// After a graceful cancel, the events that this branch's step had emitted when it was aborted, as
    /// a JSON array. Every replay gets the same ones.
    pub fn events(&self) -> Option<&Bytes> {
        self.interruption.as_ref()?.events.as_ref()
    }

    /// After a graceful cancel, the steps that have no result but may have had their effect, sorted
    /// by name. The list is empty for any other error.
    pub fn in_doubt(&self) -> &[String] {
        self.interruption.as_ref().map_or(&[], |facts| &facts.in_doubt)
    }

    /// Turns the error of a step's function into that of the step.
    pub(crate) fn of_step(self, name: String) -> Self {
        let message = self.summary.clone();
        let named = self.in_context(&format!("the step `{name}` failed"));
        Self { workflow: Some(Box::new(WorkflowFailure::Step { name, message })), ..named }
    }

    /// Makes the error permanent, and adds advice to its first line.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        let (message, trace) = self.reason.split_once('\n').unwrap_or((&self.reason, ""));
        let message = clipped(message.to_owned(), MESSAGE_BYTES_MIN);
        let reason = format!("{message} ({advice})\n{trace}").trim_end().to_owned();
        Self { reason: clipped(reason, REASON_BYTES_MAX), retry: false, ..self }
    }

    /// Makes this the cause of a pause that only an operator's answer ends. Its trace stays.
    pub(crate) fn into_doubt(self, doubt: &str, advice: &str) -> Self {
        let Self { reason, summary, .. } = self.in_context(doubt).with_advice(advice);
        Self { reason, summary, ..Self::needs_repair("") }.after_effect()
    }

    pub(crate) fn child_failed(name: String, id: TaskId, error: String) -> Self {
        let failed = Self::needs_repair(format!("the child `{name}` ({id}) failed: {error}"));
        Self { workflow: Some(Box::new(WorkflowFailure::Child { name, id, error })), ..failed }
    }

    /// An argument that every attempt would refuse.
    pub fn invalid(error: RequestError) -> Self {
        Self::needs_repair(error.to_string())
    }

    /// The error of any request that a function makes after the end of its attempt.
    pub fn attempt_ended() -> Self {
        Self::retryable("the attempt has ended, or its task has suspended")
    }

    pub(crate) fn cancelled(place: &str, interruption: Interruption) -> Self {
        let cancelled = Self::permanent(format!("the task was cancelled at `{place}`"));
        let workflow = Some(Box::new(WorkflowFailure::Cancelled));
        Self { workflow, interruption: Some(Box::new(interruption)), ..cancelled }
    }

    /// The error of an interruption, which a handler in another language has let out.
    pub fn passed_on_cancel() -> Self {
        Self::cancelled("", Interruption::default())
    }

    /// Replaces the texts with those of [`Self::traced`].
    pub fn reworded(self, summary: &str, message: &str, trace: &[String]) -> Self {
        // A caller may parse the message of a permanent error, so its lines stay.
        let summary = clipped(summary.to_owned(), REASON_BYTES_MAX);
        Self { reason: with_trace(message, trace), summary, details: None, ..self }
    }

    /// Sets a text that the worker logs in place of the reason.
    pub fn with_details(self, details: String) -> Self {
        Self { details: Some(Box::new(Details(clipped(details, REASON_BYTES_MAX)))), ..self }
    }

    pub(crate) fn log_text(&self) -> &str {
        self.details.as_ref().map_or(&self.reason, |details| &details.0)
    }

    /// The log's text for the end of an attempt. That of a step's failure has had its trace already.
    pub(crate) fn ending_text(&self) -> &str {
        if matches!(self.workflow_failure(), Some(WorkflowFailure::Step { .. })) {
            return self.reason.lines().next().unwrap_or_default();
        }
        self.log_text()
    }

    /// Puts the action that has failed before the texts.
    pub(crate) fn in_context(self, action: &str) -> Self {
        let named = |text| clipped(format!("{action}: {text}"), REASON_BYTES_MAX);
        Self { reason: named(&self.reason), summary: named(&self.summary), ..self }
    }

    /// Whether another attempt may succeed.
    pub const fn is_retryable(&self) -> bool {
        self.retry
    }

    /// Whether the application has declared the failure permanent.
    pub fn is_permanent(&self) -> bool {
        self.permanence == Permanence::Final
    }

    pub(crate) fn held_bytes(&self) -> usize {
        // The record of a step's failure has copies.
        2 * (self.reason.len() + self.summary.len() + self.cause().map_or(0, Bytes::len))
    }

    /// A crash of the language's runtime, such as a panic. In a step, it fails the whole attempt.
    pub fn crashed(message: &str, trace: &[String]) -> Self {
        Self { is_crash: true, ..Self::traced(message, message, trace) }
    }

    /// A retryable failure. A task records `message` and `trace`, and a caller gets `summary`.
    pub fn traced(summary: &str, message: &str, trace: &[String]) -> Self {
        Self { reason: with_trace(message, trace), ..Self::retryable(summary) }
    }

    /// An input that does not decode. That ends the run, unless earlier code has accepted the input.
    pub fn bad_input(reason: impl Into<String>) -> Self {
        Self::needs_repair(reason).with_permanence(Permanence::BadInput)
    }

    /// The text that a task records: a message, and then any trace.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

/// The command that forgets an entry of a run, and whatever began after it.
pub(crate) fn retry_command(task: TaskId, entry: &str) -> String {
    format!("`{}`", retry_from_command(task, entry))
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
        assert_eq!(Failure::retry_later(Duration::MAX).delay, Some(DELAY_MAX));
    }
}
