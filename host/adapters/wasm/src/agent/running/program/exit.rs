//! Turns the end of a program into the outcome of its work item.

use std::collections::BTreeSet;

use wasmtime_wasi::I32Exit;

use crate::agent::node::work::AgentFault;
use crate::agent::store::state::AgentState;
use crate::memory::buffer::BufferError;

/// `EX_DATAERR` and `EX_TEMPFAIL` of sysexits.h.
const EXIT_INVALID: i32 = 65;
const EXIT_LATER: i32 = 75;

/// The delay when a program asks for a later attempt and does not say when.
pub(super) const RETRY_MS: u64 = 1_000;

/// Turns an exit with one of `statuses` into a success. As in a shell, `exit(-1)` has the status 255.
pub(super) fn accept(ended: wasmtime::Result<()>, statuses: &BTreeSet<u8>) -> wasmtime::Result<()> {
    ended.or_else(|error| {
        let status = error.downcast_ref().map(|I32Exit(status)| status.to_le_bytes()[0]);
        if status.is_some_and(|status| statuses.contains(&status)) { Ok(()) } else { Err(error) }
    })
}

/// Interprets the way in which a program ended.
pub(super) fn exited(
    state: &mut AgentState,
    ended: wasmtime::Result<()>,
) -> Result<(), AgentFault> {
    state.flush_metrics();

    let Err(error) = ended else { return Ok(()) };
    if let Some(error) = error.downcast_ref::<BufferError>() {
        return Err(overflow(*error));
    }
    Err(match error.downcast_ref::<I32Exit>() {
        Some(I32Exit(0)) => return Ok(()),
        Some(I32Exit(EXIT_INVALID)) => AgentFault::Invalid(state.explain(&error)),
        Some(I32Exit(EXIT_LATER)) => AgentFault::Unavailable(RETRY_MS),
        _ if state.limiter.was_denied() => AgentFault::OutOfMemory,
        _ => AgentFault::Failed(state.explain(&error)),
    })
}

pub(super) fn overflow(error: BufferError) -> AgentFault {
    if error == BufferError::NodeFull {
        return AgentFault::OutOfMemory;
    }
    AgentFault::BadAnswer(format!("cannot keep the program's output: {error}"))
}
