//! The argument and the error of a worker's function.

use std::collections::BTreeMap;
use std::error::Error;
use std::str::Utf8Error;

use bytes::Bytes;
use quorate_types::Token;
use quorate_types::attestation::AttemptFailure;
use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::text::{clipped, error_chain};
use serde::de::DeserializeOwned;

/// The input of a task, call or broadcast, and facts about the attempt.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Job {
    /// The input. A blob is already fetched.
    pub data: Bytes,
    /// The id of the task or call.
    pub id: String,
    /// The capability whose function runs.
    pub capability: String,
    /// The media type of the input.
    pub content_type: String,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// A task's fencing token. A call has none.
    pub token: Option<Token>,
    /// A task's labels.
    pub labels: BTreeMap<String, String>,
    /// The swarm, if the job is a broadcast.
    pub swarm: Option<String>,
    /// The attempt's W3C trace context, which the function's own requests continue.
    pub traceparent: Option<String>,
}

impl Job {
    /// The input, decoded as UTF-8.
    pub fn text(&self) -> Result<&str, Utf8Error> {
        std::str::from_utf8(&self.data)
    }

    /// The input, parsed as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(&self.data)
    }
}

/// The reason why an attempt failed. `?` turns any error into a retryable one.
#[derive(Clone, Debug)]
pub struct JobError(pub(super) AttemptFailure);

impl JobError {
    /// A failure after which another attempt may succeed.
    pub fn retryable(reason: impl Into<String>) -> Self {
        Self(AttemptFailure { error: clipped(reason.into(), REASON_BYTES_MAX), retry: true })
    }

    /// A failure that ends the task or call without another attempt.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self(AttemptFailure { error: clipped(reason.into(), REASON_BYTES_MAX), retry: false })
    }
}

impl<E: Error> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::retryable(error_chain(&error))
    }
}
