//! Runs a program that has no Quorate bindings: a WASI command or a `wasi:http` handler.
//!
//! A program gets a new instance for each work item. So a trap loses no state, and counts as a
//! failure of that work item and not as a crash of the agent.

mod exit;
mod passthrough;
mod post;
mod proxy;

use std::sync::Arc;

use bytes::Bytes;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::progress::ReadPosition;
use quorate_types::{Payload, RequestError};
use wasmtime::{Store, TypedFunc};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p2::bindings::Command;
use wasmtime_wasi::p2::pipe::MemoryInputPipe;
use wasmtime_wasi_http::p2::bindings::Proxy;

use super::output::{Output, Relay};
use crate::agent::node::env::is_outage;
use crate::agent::node::settings::AgentSettings;
use crate::agent::node::work::{AgentFault, Work};
use crate::agent::services::blob_calls::OnOutage;
use crate::agent::store::state::AgentState;
use crate::agent::wasi::context::stdio::Sink;
use crate::memory::buffer::Buffer;
use crate::ticker::TickGuard;
use exit::{RETRY_MS, accept, exited};

pub(in crate::agent) enum Program {
    Handler(Proxy),
    Command(Command),
    Module(TypedFunc<(), ()>),
}

/// The circumstances of one run.
pub(in crate::agent) struct Launch<'a> {
    pub(in crate::agent) name: &'a str,
    pub(in crate::agent) settings: &'a AgentSettings,
    pub(in crate::agent) position: Option<ReadPosition>,
    /// Keeps the time slices running, also for a handler that outlives its work.
    pub(in crate::agent) ticks: Option<TickGuard>,
}

impl Program {
    /// Runs one work item. The program sees only bytes: a blob is read for it, and the node
    /// stores a large result as one.
    pub(in crate::agent) async fn run(
        self,
        mut store: Store<AgentState>,
        launch: Launch<'_>,
        work: Work,
    ) -> Result<Payload, AgentFault> {
        let Launch { name, settings, position, ticks } = launch;
        let state = store.data_mut();
        let mut buffer =
            state.buffers.create(usize::try_from(BLOB_BYTES_MAX).unwrap_or(usize::MAX));
        let input = read_input(state, &work.input, &mut buffer).await?;
        let output = Arc::new(Output::new(buffer));

        // Early output forfeits a retry, so it is opt-in. A task has only its result.
        let wants_stream = state.is_http || (state.is_call && settings.streams_output);
        let listener = state.listener.clone().filter(|_listener| wants_stream);
        let streams = listener.is_some();

        let mut wasi = state.wasi_builder(name, &settings.args)?;
        for (field, value) in work.fields() {
            wasi.env(format!("QUORATE_{}", field.to_ascii_uppercase().replace('-', "_")), value);
        }
        if !matches!(self, Self::Handler(_)) {
            wasi.stdin(MemoryInputPipe::new(input.clone()))
                .stdout(Sink::Result(Arc::clone(&output)));
            if streams {
                output.start_stream(None);
            }
        }
        state.set_wasi(wasi);

        let running = async {
            let ended = match self {
                Self::Handler(proxy) => {
                    let exchange = proxy::Exchange { work: &work, output: &output, streams };
                    return exchange.serve(proxy, store, input, settings, ticks).await;
                }
                Self::Command(command) => {
                    let ended = command.wasi_cli_run().call_run(&mut store).await;
                    ended.and_then(|status| status.map_err(|()| I32Exit(1).into()))
                }
                Self::Module(start) => start.call_async(&mut store, ()).await,
            };

            exited(&mut store.into_data(), accept(ended, &settings.success_statuses))
        };
        match listener {
            Some(listener) => relayed(running, Relay::new(&output, listener, position)).await?,
            None => running.await?,
        }
        Ok(Payload::Inline(output.take()))
    }
}

pub(in crate::agent) async fn relayed(
    running: impl Future<Output = Result<(), AgentFault>>,
    mut relay: Relay<'_>,
) -> Result<(), AgentFault> {
    let ended = tokio::select! {
        biased;
        ended = running => ended,
        Err(fault) = relay.run() => return Err(fault),
    };
    let finished = relay.finish(ended.is_ok());
    ended.and(finished)
}

/// Returns the input's bytes. A blob's memory is reserved in `buffer` before it is fetched.
async fn read_input(
    state: &mut AgentState,
    input: &Payload,
    buffer: &mut Buffer,
) -> Result<Bytes, AgentFault> {
    let digest = match input {
        Payload::Inline(bytes) if bytes.len() <= CALL_BYTES_MAX => return Ok(bytes.clone()),
        // A streamed body counts like the blob that it replaces.
        Payload::Inline(bytes) => {
            buffer.reserve(bytes.len()).map_err(|_full| AgentFault::OutOfMemory)?;
            return Ok(bytes.clone());
        }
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
