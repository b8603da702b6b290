//! A policy's answer for one attempt.

use super::Endpoint;

/// The decision for one attempt. An `Option<&Endpoint>` converts to the first two.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Decision<'a> {
    /// Send the work to this endpoint. If that is skipped, the work waits.
    Endpoint(&'a Endpoint),
    /// Send it nowhere yet. The policy is asked again.
    Wait,
    /// End a call with an error. A task has been accepted already, so it waits.
    Reject(Rejection),
}

/// An error for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rejection {
    /// From 400 to 599.
    pub status: u16,
    /// Plain text, of which the caller gets 512 bytes.
    pub message: String,
    /// The delay to suggest in `Retry-After`.
    pub retry_after_ms: Option<u32>,
}

impl Decision<'_> {
    /// Rejects the work with a status from 400 to 599.
    pub fn reject(status: u16, message: impl Into<String>) -> Self {
        Self::Reject(Rejection { status, message: message.into(), retry_after_ms: None })
    }

    /// Adds `Retry-After` to a rejection.
    pub fn retry_after_ms(mut self, ms: u32) -> Self {
        if let Self::Reject(rejection) = &mut self {
            rejection.retry_after_ms = Some(ms);
        }
        self
    }
}

impl<'a> From<Option<&'a Endpoint>> for Decision<'a> {
    fn from(endpoint: Option<&'a Endpoint>) -> Self {
        endpoint.map_or(Self::Wait, Self::Endpoint)
    }
}
