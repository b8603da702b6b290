//! Runs a program that has no Quorate bindings: a WASI command or a `wasi:http` handler.
//!
//! A program gets a new instance for each work item. So a trap loses no state, and counts as a
//! failure of that work item and not as a crash of the agent.

mod proxy;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Payload, RequestError};
use wasmtime::{Store, TypedFunc};
use wasmtime_wasi::p2::bindings::Command;
use wasmtime_wasi::p2::pipe::MemoryInputPipe;
use wasmtime_wasi::{I32Exit, WasiView as _};
use wasmtime_wasi_http::p2::bindings::Proxy;

use super::blobs::{OnOutage, is_outage};
use super::host::AgentState;
use super::instance::{AgentFault, Work, WorkKind};
use super::wasi::stdio::Sink;
use crate::memory::buffer::{Buffer, BufferError};

/// `EX_DATAERR` and `EX_TEMPFAIL` of sysexits.h.
const EXIT_INVALID: i32 = 65;
const EXIT_LATER: i32 = 75;

/// The delay when a program asks for a later attempt and does not say when.
const RETRY_MS: u64 = 1_000;

pub(super) enum Program {
    Handler(Proxy),
    Command(Command),
    Module(TypedFunc<(), ()>),
}

impl Program {
    /// Runs one work item. The program sees only bytes: a blob is read for it, and the node
    /// stores a large result as one.
    pub(super) async fn run(
        self,
        mut store: Store<AgentState>,
        name: &str,
        work: Work,
    ) -> Result<Payload, AgentFault> {
        let state = store.data_mut();
        let mut output =
            state.buffers.create(usize::try_from(BLOB_BYTES_MAX).unwrap_or(usize::MAX));
        let input = read_input(state, &work.input, &mut output).await?;
        let output = Arc::new(Mutex::new(output));
        let mut wasi = state.wasi_builder();
        wasi.arg(name);
        for (field, value) in fields(&work) {
            wasi.env(format!("QUORATE_{}", field.to_ascii_uppercase().replace('-', "_")), value);
        }
        if !matches!(self, Self::Handler(_)) {
            wasi.stdin(MemoryInputPipe::new(input.clone()))
                .stdout(Sink::Result(Arc::clone(&output)));
        }
        *state.ctx().ctx = wasi.build();
        let ended = match self {
            Self::Handler(proxy) => proxy::serve(&proxy, store, &work, input, &output).await,
            Self::Command(command) => {
                let ended = command.wasi_cli_run().call_run(&mut store).await;
                exited(store, ended.and_then(|status| status.map_err(|()| I32Exit(1).into())))
            }
            Self::Module(start) => {
                let ended = start.call_async(&mut store, ()).await;
                exited(store, ended)
            }
        };
        ended.map(|()| Payload::Inline(output.lock().take()))
    }
}

/// Describes the work, for environment variables and request headers.
fn fields(work: &Work) -> [(&'static str, String); 6] {
    [
        ("kind", if work.kind == WorkKind::Task { "task" } else { "call" }.to_owned()),
        ("work-id", work.id.clone()),
        ("attempt", work.attempt.to_string()),
        ("capability", work.capability.clone()),
        ("content-type", work.content_type.clone()),
        ("trace", work.trace.to_string()),
    ]
}

/// Returns the input's bytes. A blob's memory is reserved in `buffer` before it is fetched.
async fn read_input(
    state: &mut AgentState,
    input: &Payload,
    buffer: &mut Buffer,
) -> Result<Bytes, AgentFault> {
    let digest = match input {
        Payload::Inline(bytes) => return Ok(bytes.clone()),
        Payload::Blob { digest, .. } => *digest,
    };
    let failed = |error: RequestError| {
        if is_outage(&error) {
            return AgentFault::Unavailable(RETRY_MS);
        }
        AgentFault::Failed(format!("cannot read the input: {error}"))
    };

    let size =
        state.read_or_defer(state.env.blob_bytes(digest), OnOutage::Defer).await.map_err(failed)?;
    let reserved = buffer.reserve(usize::try_from(size).unwrap_or(usize::MAX));
    reserved.map_err(|_full| AgentFault::OutOfMemory)?;
    state.read_or_defer(state.env.read_blob(digest), OnOutage::Defer).await.map_err(failed)
}

/// Interprets the way in which a program ended, and frees its instance.
fn exited(store: Store<AgentState>, ended: wasmtime::Result<()>) -> Result<(), AgentFault> {
    let Err(error) = ended else { return Ok(()) };
    if let Some(error) = error.downcast_ref::<BufferError>() {
        return Err(overflow(*error));
    }
    let state = store.data();
    Err(match error.downcast_ref::<I32Exit>() {
        Some(I32Exit(0)) => return Ok(()),
        Some(I32Exit(EXIT_INVALID)) => AgentFault::Invalid(state.explain(&error)),
        Some(I32Exit(EXIT_LATER)) => AgentFault::Unavailable(RETRY_MS),
        _ if state.limiter.was_denied() => AgentFault::OutOfMemory,
        _ => AgentFault::Failed(state.explain(&error)),
    })
}

fn overflow(error: BufferError) -> AgentFault {
    if error == BufferError::NodeFull {
        return AgentFault::OutOfMemory;
    }
    AgentFault::BadAnswer(format!("cannot keep the program's output: {error}"))
}
