//! The logic that all of Quorate's workers share, as a state machine without I/O, threads or clock.
//!
//! A [`Worker`] owns registration, credits, leases, batching, failover and draining. For each task it
//! owns a [`Run`]: the journal and its order of delivery, divergence, retries, cancels, events and
//! session state. A language layer owns the sockets, the handlers and their typed values.
//!
//! The layer gives the worker the time, the bytes that it has read, and its handlers' requests. After
//! each input, it does three things:
//!
//! 1. It executes every [`Event`] of [`Worker::poll_event`].
//! 2. It sends every [`Transmit`] of [`Worker::poll_transmit`].
//! 3. It sets a timer for [`Worker::poll_timeout`], which calls [`Worker::on_timeout`].
//!
//! The time is in microseconds since the Unix epoch, and must never go back. So a layer reads the
//! wall clock once, and adds a monotonic clock to that.

#![forbid(unsafe_code)]

mod agent;
mod blobs;
mod cancel_watch;
mod code;
mod context;
mod drain;
mod event;
mod failure;
mod failure_log;
mod functions;
mod job;
mod jobs;
mod net;
mod pacing;
mod run;
#[cfg(test)]
mod tests;
mod worker;

use std::time::Duration;

pub use self::agent::Service;
pub use self::code::{Code, CodeError, Json, ToolCall, Verdict};
pub use self::event::{Event, JobId, Level, Log, Mismatch, Source, Start, StopCause};
pub use self::failure::{Failure, WorkflowFailure};
pub use self::functions::{Function, Functions, Mode, OnFailure};
pub use self::job::{Feed, Response, StoredEvents};
pub use self::net::{ChannelId, Fault, Ticket, Transmit};
pub use self::run::{
    Ask, Delivered, Delivery, Inspection, Need, OperationId, Order, RESULTS_KEPT_BYTES_MAX, Run,
    StatePart, StepOptions, StepResult, TryId, Turn, TurnState, WaitId, step_key,
};
pub use self::worker::{Config, Worker};

/// Rounds up, so that nothing happens early.
fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}
