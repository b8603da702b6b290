//! Wraps the calls that start a request and that block, so that a request which is held back learns
//! when its guest waits for the response.

use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::p2::DynPollable;
use wasmtime_wasi::p2::bindings::io::poll::{Host as _, HostPollable as _};
use wasmtime_wasi_http::WasiHttpView as _;
use wasmtime_wasi_http::p2::bindings::http::outgoing_handler::Host as _;
use wasmtime_wasi_http::p2::bindings::http::types::{
    ErrorCode, FutureIncomingResponse, Host as _, OutgoingRequest, RequestOptions,
};

use super::VERSION;
use crate::agent::store::state::AgentState;

type Pollable = Resource<DynPollable>;
type Started = Result<Resource<FutureIncomingResponse>, ErrorCode>;

pub(super) fn link(linker: &mut Linker<AgentState>) -> wasmtime::Result<()> {
    let mut handler = linker.instance(&format!("wasi:http/outgoing-handler@{VERSION}"))?;
    handler.func_wrap("handle", handle)?;

    let mut poll = linker.instance(&format!("wasi:io/poll@{VERSION}"))?;
    poll.func_wrap_async("[method]pollable.block", |mut store, (pollable,): (Pollable,)| {
        Box::new(async move {
            store.data_mut().busy_slices = 0;
            store.data_mut().wasi().announce_wait([pollable.rep()]);
            let table = store.data_mut().http().table;
            table.block(pollable).await
        })
    })?;
    poll.func_wrap_async("poll", |mut store, (pollables,): (Vec<Pollable>,)| {
        Box::new(async move {
            store.data_mut().busy_slices = 0;
            store.data_mut().wasi().announce_wait(pollables.iter().map(Resource::rep));
            let table = store.data_mut().http().table;
            Ok((table.poll(pollables).await?,))
        })
    })
}

fn handle(
    mut store: StoreContextMut<'_, AgentState>,
    (request, options): (Resource<OutgoingRequest>, Option<Resource<RequestOptions>>),
) -> wasmtime::Result<(Started,)> {
    let state = store.data_mut();
    match state.http().handle(request, options) {
        Ok(response) => {
            state.wasi().deadlocks().set_response(response.rep());
            Ok((Ok(response),))
        }
        Err(error) => Ok((Err(state.http().convert_error_code(error)?),)),
    }
}
