//! Links WASI for agents, as a second spelling of their grants.
//!
//! Toolchains import most of WASI whether or not a program uses it, so every interface links, and a
//! grant decides what a call does.

mod name_lookup;
mod sockets;
mod unread_network;
mod waits;

use wasmtime::component::{Lift, Linker, LinkerInstance, Resource, ResourceType};
use wasmtime::{Caller, StoreContextMut, bail};
use wasmtime_wasi::clocks::WasiClocksView as _;
use wasmtime_wasi::p2::bindings::clocks::monotonic_clock::Host as _;
use wasmtime_wasi::p2::bindings::random::random::Host as _;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, DynPollable, Pollable};
use wasmtime_wasi::random::WasiRandomView as _;
use wasmtime_wasi_http::p2::bindings::http::types::{
    FutureIncomingResponse, HostOutgoingRequest as _, Method, OutgoingRequest, Scheme,
};
use wasmtime_wasi_http::{WasiHttpCtxView, WasiHttpView as _};

use super::file_calls;
use crate::agent::node::grants::{Grant, Grants};
use crate::agent::store::state::AgentState;
use crate::contract::PREVIEW_1;

/// The version under which `wasmtime-wasi` defines the interfaces whose functions are replaced here.
const VERSION: &str = "0.2.12";

/// Without `clock`, a sleep up to this long returns at once. Go sleeps 1 ms before it prints a panic.
const SKIPPED_SLEEP_NS_MAX: u64 = 1_000_000;

const ERRNO_NOT_CAPABLE: i32 = 76;
const NO_CLOCK: &str = "sleeping and timers need the grant `clock`";
const NO_RANDOM: &str = "random numbers need the grant `random`";

/// Length of a request's method, scheme, authority or path. Servers commonly accept half as much.
const TARGET_BYTES_MAX: usize = 16 << 10;

impl AgentState {
    /// Without the grant, a language runtime may still seed itself while it starts. Work gets no
    /// predictable bytes, because it might make a key or an ID of them.
    fn check_ungranted_random(&self) -> wasmtime::Result<()> {
        if self.has_worked {
            bail!(NO_RANDOM);
        }
        Ok(())
    }
}

/// Defines WASI 0.2. Its timers and random numbers cannot return errors, so ungranted ones trap.
pub(in crate::agent) fn link(
    linker: &mut Linker<AgentState>,
    grants: Grants,
) -> wasmtime::Result<()> {
    wasmtime_wasi::p2::add_to_linker_async(linker)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    linker.allow_shadowing(true);
    file_calls::link(&mut linker.instance(&format!("wasi:filesystem/types@{VERSION}"))?)?;
    name_lookup::link(&mut linker.instance(&format!("wasi:sockets/ip-name-lookup@{VERSION}"))?)?;
    sockets::link(linker)?;
    share_subscriptions(linker)?;
    waits::link(linker)?;
    bound_setters(&mut linker.instance(&format!("wasi:http/types@{VERSION}"))?)?;
    if !grants.has(Grant::Clock) {
        let mut clock = linker.instance(&format!("wasi:clocks/monotonic-clock@{VERSION}"))?;
        clock.func_wrap::<_, (u64,), (Resource<DynPollable>,)>("subscribe-instant", |_, _| {
            bail!(NO_CLOCK)
        })?;
        clock.func_wrap("subscribe-duration", |mut store, (duration,): (u64,)| {
            if duration > SKIPPED_SLEEP_NS_MAX {
                bail!(NO_CLOCK);
            }
            Ok((store.data_mut().clocks().subscribe_duration(0)?,))
        })?;
    }
    if !grants.has(Grant::Random) {
        let mut random = linker.instance(&format!("wasi:random/random@{VERSION}"))?;
        random.func_wrap("get-random-bytes", |mut store, (length,): (u64,)| {
            store.data().check_ungranted_random()?;
            Ok((store.data_mut().random().get_random_bytes(length)?,))
        })?;
        random.func_wrap("get-random-u64", |mut store, ()| {
            store.data().check_ungranted_random()?;
            Ok((store.data_mut().random().get_random_u64()?,))
        })?;
    }
    Ok(())
}

fn share_subscriptions(linker: &mut Linker<AgentState>) -> wasmtime::Result<()> {
    fn subscribe<T: Pollable>(
        mut store: StoreContextMut<'_, AgentState>,
        (stream,): (Resource<T>,),
    ) -> wasmtime::Result<(Resource<DynPollable>,)> {
        let (subscriptions, table) = store.data_mut().wasi().subscriptions();
        Ok((subscriptions.subscribe(table, stream)?,))
    }

    let mut streams = linker.instance(&format!("wasi:io/streams@{VERSION}"))?;
    streams.func_wrap("[method]input-stream.subscribe", subscribe::<DynInputStream>)?;
    streams.func_wrap("[method]output-stream.subscribe", subscribe::<DynOutputStream>)?;

    let mut http = linker.instance(&format!("wasi:http/types@{VERSION}"))?;
    http.func_wrap(
        "[method]future-incoming-response.subscribe",
        subscribe::<FutureIncomingResponse>,
    )?;

    let mut poll = linker.instance(&format!("wasi:io/poll@{VERSION}"))?;
    poll.resource("pollable", ResourceType::host::<DynPollable>(), |mut store, pollable| {
        let (subscriptions, table) = store.data_mut().wasi().subscriptions();
        subscriptions.release(table, pollable)
    })
}

/// Defines WASI preview 1.
pub(in crate::agent) fn link_preview_1(
    linker: &mut wasmtime::Linker<AgentState>,
    grants: Grants,
) -> wasmtime::Result<()> {
    wasmtime_wasi::p1::add_to_linker_async(linker, |state| state.wasi().preview_1())?;
    linker.allow_shadowing(true);
    file_calls::link_preview_1(linker)?;
    // The library hides statuses above 125, although `exit(-1)` is common.
    linker.func_wrap(PREVIEW_1, "proc_exit", |status: i32| -> wasmtime::Result<()> {
        Err(wasmtime_wasi::I32Exit(status).into())
    })?;
    let refuse = |caller: Caller<'_, AgentState>, reason| {
        caller.data().console.lock().remember(reason);
        ERRNO_NOT_CAPABLE
    };
    if !grants.has(Grant::Clock) {
        let poll =
            move |mut caller: Caller<'_, _>, input: u32, output: u32, count: u32, written: u32| {
                let memory = caller.get_export("memory").and_then(wasmtime::Extern::into_memory);
                let skipped = memory.filter(|_| count == 1).and_then(|memory| {
                    skip_sleep(memory.data_mut(&mut caller), input, output, written)
                });
                skipped.map_or_else(|| refuse(caller, NO_CLOCK), |()| 0)
            };
        linker.func_wrap(PREVIEW_1, "poll_oneoff", poll)?;
    }
    if !grants.has(Grant::Random) {
        let random = move |caller: Caller<'_, _>, _: i32, _: i32| refuse(caller, NO_RANDOM);
        linker.func_wrap(PREVIEW_1, "random_get", random)?;
    }
    Ok(())
}

/// Answers a `poll_oneoff` whose only subscription is a sleep that may be skipped.
fn skip_sleep(memory: &mut [u8], input: u32, output: u32, written: u32) -> Option<()> {
    // A subscription has its user data at 0, its kind (0 for a clock) at 8, and its timeout at 24.
    let subscription: [u8; 32] = *memory.get(input as usize..)?.first_chunk()?;
    if subscription[8] != 0
        || u64::from_le_bytes(*subscription.last_chunk()?) > SKIPPED_SLEEP_NS_MAX
    {
        return None;
    }
    let event: &mut [u8; 32] = memory.get_mut(output as usize..)?.first_chunk_mut()?;
    event.fill(0);
    event[..8].copy_from_slice(&subscription[..8]);
    *memory.get_mut(written as usize..)?.first_chunk_mut()? = 1_u32.to_le_bytes();
    Some(())
}

/// Replaces the setters of a request. The library stores text of any length, outside every budget.
fn bound_setters(types: &mut LinkerInstance<'_, AgentState>) -> wasmtime::Result<()> {
    let method = |it: &Method| if let Method::Other(text) = it { text.len() } else { 0 };
    let scheme =
        |it: &Option<Scheme>| if let Some(Scheme::Other(text)) = it { text.len() } else { 0 };
    let text = |it: &Option<String>| it.as_ref().map_or(0, String::len);
    bound(types, "method", method, |http, request, it| http.set_method(request, it))?;
    bound(types, "scheme", scheme, |http, request, it| http.set_scheme(request, it))?;
    bound(types, "authority", text, |http, request, it| http.set_authority(request, it))?;
    bound(types, "path-with-query", text, |http, request, it| http.set_path_with_query(request, it))
}

type Setter<T> =
    fn(&mut WasiHttpCtxView<'_>, Resource<OutgoingRequest>, T) -> wasmtime::Result<Result<(), ()>>;

fn bound<T: Lift + 'static>(
    types: &mut LinkerInstance<'_, AgentState>,
    field: &str,
    length: fn(&T) -> usize,
    set: Setter<T>,
) -> wasmtime::Result<()> {
    let name = format!("[method]outgoing-request.set-{field}");
    types.func_wrap(&name, move |mut store, (request, value): (Resource<OutgoingRequest>, T)| {
        if length(&value) > TARGET_BYTES_MAX {
            return Ok((Err(()),));
        }
        Ok((set(&mut store.data_mut().http(), request, value)?,))
    })
}
