//! The error of a worker's function.

use std::error::Error;
use std::fmt;
use std::panic::Location;
use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::text::error_chain;
use quorate_worker::{Failure, WorkflowFailure};
use serde::de::DeserializeOwned;

/// The reason why an attempt failed. `?` turns any error into a retryable one, which records the
/// error's type, its causes and the location of the `?`.
#[derive(Clone, Debug)]
pub struct JobError(pub(super) Failure);

impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl JobError {
    /// A failure after which another attempt may succeed.
    pub fn retryable(reason: impl Into<String>) -> Self {
        Self(Failure::retryable(reason))
    }

    /// A failure that ends the task or call without another attempt, and without a pause.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self(Failure::permanent(reason))
    }

    /// Hands the job back, to run again after `delay`, which is capped at 30 days. This uses none of
    /// a task's attempts and does not count against the worker, but the job's deadline still binds.
    pub fn retry_later(delay: Duration) -> Self {
        Self(Failure::retry_later(delay))
    }

    /// The failed step or child, or the graceful cancel, that this error reports.
    pub fn workflow_failure(&self) -> Option<&WorkflowFailure> {
        self.0.workflow_failure()
    }

    /// Whether this error reports a graceful cancel.
    pub fn is_cancelled(&self) -> bool {
        self.0.is_cancelled()
    }

    /// After a graceful cancel, the events that the [interruptible](crate::StepOptions::interruptible)
    /// step of this branch had emitted when it was aborted. Every replay gets the same ones. The list
    /// is empty for any other error.
    pub fn events<T: DeserializeOwned>(&self) -> Result<Vec<T>, serde_json::Error> {
        self.0.events().map_or(Ok(Vec::new()), |array| serde_json::from_slice(array))
    }

    /// After a graceful cancel, the steps that have no result but may have had their effect, sorted
    /// by name. The list is empty for any other error.
    pub fn in_doubt(&self) -> &[String] {
        self.0.in_doubt()
    }

    pub(super) fn needs_repair(reason: impl Into<String>) -> Self {
        Self(Failure::needs_repair(reason))
    }

    pub(super) fn invalid(error: RequestError) -> Self {
        Self(Failure::invalid(error))
    }

    pub(super) fn attempt_ended() -> Self {
        Self(Failure::attempt_ended())
    }

    pub(super) fn panicked(message: &str, location: Option<String>) -> Self {
        let trace: Vec<_> = location.iter().map(|location| format!("at {location}")).collect();
        Self(Failure::crashed(&format!("panic: {message}"), &trace))
    }
}

impl<E: Error> From<E> for JobError {
    #[track_caller]
    fn from(error: E) -> Self {
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        let mut trace = vec![format!("at {}", Location::caller())];
        trace.extend(causes.map(|cause| format!("caused by: {cause}")));

        let message = format!("{}: {error}", short_name(std::any::type_name::<E>()));
        Self(Failure::traced(&error_chain(&error), &message, &trace))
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
        let lines: Vec<_> = error.0.reason().lines().collect();
        assert_eq!(lines[0], "NoPort: no port");
        assert!(lines[1].starts_with(&at), "{lines:?}");
        assert_eq!(lines[2..], ["  caused by: invalid digit found in string"]);
        assert_eq!(error.to_string(), "no port: invalid digit found in string");

        let error = JobError::from(std::io::Error::other("two\r\nlines"));
        assert!(error.0.reason().starts_with("io::Error: two"), "{}", error.0.reason());
        assert_eq!(error.to_string(), "two lines");
    }
}
