//! Runs a program that has no Quorate bindings: a WASI command or a `wasi:http` handler.
//!
//! A program gets a new instance for each work item. So a trap loses no state, and counts as a
//! failure of that work item and not as a crash of the agent.

mod exit;
mod passthrough;
mod proxy;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Payload, RequestError};
use wasmtime::{Store, TypedFunc};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p2::bindings::Command;
use wasmtime_wasi::p2::pipe::MemoryInputPipe;
use wasmtime_wasi_http::p2::bindings::Proxy;

use super::blobs::{OnOutage, is_outage};
use super::settings::AgentSettings;
use super::state::AgentState;
use super::wasi::stdio::Sink;
use super::work::{AgentFault, Work};
use crate::memory::buffer::Buffer;
use exit::{RETRY_MS, accept, exited};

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
        settings: &AgentSettings,
        work: Work,
    ) -> Result<Payload, AgentFault> {
        let state = store.data_mut();
        let mut output =
            state.buffers.create(usize::try_from(BLOB_BYTES_MAX).unwrap_or(usize::MAX));
        let input = read_input(state, &work.input, &mut output).await?;
        let output = Arc::new(Mutex::new(output));
        let mut wasi = state.wasi_builder(name, &settings.args);
        for (field, value) in work.fields() {
            wasi.env(format!("QUORATE_{}", field.to_ascii_uppercase().replace('-', "_")), value);
        }
        if !matches!(self, Self::Handler(_)) {
            wasi.stdin(MemoryInputPipe::new(input.clone()))
                .stdout(Sink::Result(Arc::clone(&output)));
        }
        state.set_wasi(wasi);

        let ended = match self {
            Self::Handler(proxy) => match &work.http {
                Some(head) => passthrough::serve(&proxy, store, &work, head, input, &output).await,
                None => proxy::serve(&proxy, store, &work, input, &output).await,
            },
            Self::Command(command) => {
                let ended = command.wasi_cli_run().call_run(&mut store).await;
                let ended = ended.and_then(|status| status.map_err(|()| I32Exit(1).into()));
                exited(store, accept(ended, &settings.success_statuses))
            }
            Self::Module(start) => {
                let ended = start.call_async(&mut store, ()).await;
                exited(store, accept(ended, &settings.success_statuses))
            }
        };
        ended.map(|()| Payload::Inline(output.lock().take()))
    }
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
