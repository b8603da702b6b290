//! Checks and converts the arguments of a guest's calls, and turns errors into its faults.

use std::fmt::Display;
use std::str::FromStr;

use quorate_types::http::check_task_addressable;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::{ErrorCode, Payload, RequestError, Submission, TaskSpec, TraceId};

use super::bindings::quorate::actions::tasks;
use super::bindings::quorate::common::types::Fault;

pub(in crate::agent) fn fault(error: RequestError) -> Fault {
    let is_in_doubt = error.is_in_doubt();
    match error {
        // An agent that passes `unavailable` on runs again, and would repeat the effect.
        RequestError::Unavailable(reason) if is_in_doubt => {
            Fault::Internal(ErrorCode::unmark(reason))
        }
        RequestError::Busy { retry_after_ms, .. } => Fault::Unavailable(retry_after_ms),
        RequestError::Unavailable(_) => Fault::Unavailable(50),
        RequestError::Invalid(_)
        | RequestError::NotFound(_)
        | RequestError::TooLarge { .. }
        | RequestError::Across(_)
        | RequestError::Denied(_) => Fault::Invalid(ErrorCode::unmark(error.to_string())),
        RequestError::Agent(reason) => {
            Fault::Internal(format!("the called agent failed: {}", ErrorCode::unmark(reason)))
        }
        RequestError::Conflict(_)
        | RequestError::Full { .. }
        | RequestError::Timeout(_)
        | RequestError::Compacted(_) => Fault::Internal(ErrorCode::unmark(error.to_string())),
    }
}

pub(in crate::agent) fn check_size(what: &str, got: usize, limit: usize) -> Result<(), Fault> {
    if got <= limit {
        return Ok(());
    }
    Err(Fault::Invalid(format!("{what} has {got} bytes and the limit is {limit}")))
}

pub(in crate::agent) fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, Fault> {
    text.parse().map_err(|error: T::Err| Fault::Invalid(error.to_string()))
}

pub(in crate::agent) fn submission(
    given: tasks::Spec,
    trace: TraceId,
) -> Result<Submission, Fault> {
    let input = match given.input {
        tasks::Content::Inline(bytes) => {
            quorate_types::error::check_size("the input", bytes.len(), INLINE_BYTES_MAX)
                .map_err(fault)?;
            Payload::Inline(bytes.into())
        }
        tasks::Content::Blob((digest, size)) => Payload::Blob { digest: parse(&digest)?, size },
    };
    let default = TaskSpec::default();
    let mut spec = TaskSpec {
        queue: given.queue.unwrap_or(default.queue),
        capabilities: given.capabilities,
        content_type: given.content_type.unwrap_or(default.content_type),
        input,
        priority: given.priority.unwrap_or(default.priority),
        idempotency_key: given.idempotency_key,
        trace,
        ..default
    }
    .with_all_labels(given.labels.into_iter().collect());
    spec.timeouts.run_ms = given.run_timeout_ms;
    spec.timeouts.heartbeat_ms = given.heartbeat_timeout_ms;
    spec.retry.attempts_max = given.attempts_max.unwrap_or(spec.retry.attempts_max);
    check_task_addressable(&spec).map_err(fault)?;

    let counts_lost = given.attempts_max.is_some();
    let delay_ms = given.delay_ms.unwrap_or(0);
    Ok(Submission { spec, nonce: Default::default(), counts_lost, delay_ms })
}
