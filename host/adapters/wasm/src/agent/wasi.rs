//! WASI for agents, as a second spelling of their grants.
//!
//! Toolchains import most of WASI whether or not a program uses it, so every interface links, and a
//! grant decides what a call does. The file system and the sockets hold nothing.

mod outgoing;
pub(super) mod stdio;

use std::sync::Arc;
use std::time::Duration;

use wasmtime::component::{Linker, Resource};
use wasmtime::{Caller, bail};
use wasmtime_wasi::clocks::WasiClocksView as _;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::p2::DynPollable;
use wasmtime_wasi::p2::bindings::clocks::monotonic_clock::Host as _;
use wasmtime_wasi::p2::bindings::random::random::Host as _;
use wasmtime_wasi::random::WasiRandomView as _;
use wasmtime_wasi::{HostMonotonicClock, HostWallClock, WasiCtxBuilder, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

use super::console::Stream;
use super::env::AgentEnv;
use super::grants::{Grant, Grants};
use super::host::AgentState;
use crate::contract::PREVIEW_1;
use crate::limits::{RANDOM_BYTES_MAX, STOPPED_CLOCK_NS, WASI_HANDLES_MAX};
use outgoing::Outgoing;
use stdio::Sink;

/// The version under which `wasmtime-wasi` defines the interfaces whose functions are replaced here.
const VERSION: &str = "0.2.12";

/// Size of one set of HTTP headers. Common servers accept no more.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Without `clock`, a sleep up to this long returns at once. Go sleeps 1 ms before it prints a panic.
const SKIPPED_SLEEP_NS_MAX: u64 = 1_000_000;

const ERRNO_NOT_CAPABLE: i32 = 76;
const NO_CLOCK: &str = "sleeping and timers need the grant `clock`";
const NO_RANDOM: &str = "random numbers need the grant `random`";

/// The WASI state of an instance, which is created at its first WASI call.
pub(super) struct Wasi {
    /// Serves both preview 1 and WASI 0.2.
    context: WasiP1Ctx,
    http: WasiHttpCtx,
    outgoing: Outgoing,
}

impl Grant {
    /// Returns the grants that a WASI import can use. The import links without them.
    pub fn of_wasi_import(import: &str) -> &'static [Self] {
        match import.split('@').next().unwrap_or_default() {
            PREVIEW_1 => &[Self::Log, Self::Clock, Self::Random],
            "wasi:cli/stdout" | "wasi:cli/stderr" => &[Self::Log],
            "wasi:http/outgoing-handler" => &[Self::Http],
            name if name.starts_with("wasi:clocks/") => &[Self::Clock],
            name if name.starts_with("wasi:random/") => &[Self::Random],
            _ => &[],
        }
    }
}

impl AgentState {
    /// Returns what every guest gets: its variables, the console, and what its grants allow.
    pub(super) fn wasi_builder(&self) -> WasiCtxBuilder {
        let mut builder = WasiCtxBuilder::new();
        builder
            .envs(&self.env.variables())
            .stdout(Sink::Console(Arc::clone(&self.console), Stream::Stdout))
            .stderr(Sink::Console(Arc::clone(&self.console), Stream::Stderr))
            .max_random_size(RANDOM_BYTES_MAX)
            .allow_tcp(false)
            .allow_udp(false)
            .allow_ip_name_lookup(false);
        if self.grants.has(Grant::Clock) {
            builder.wall_clock(NodeClock(Arc::clone(&self.env)));
        } else {
            builder.wall_clock(StoppedClock).monotonic_clock(StoppedClock);
        }
        if !self.grants.has(Grant::Random) {
            let fixed = || <rand::rngs::SmallRng as rand::SeedableRng>::seed_from_u64(0);
            builder.secure_random(fixed()).insecure_random(fixed()).insecure_random_seed(0);
        }
        builder
    }

    fn wasi(&mut self) -> &mut Wasi {
        let wasi = self.wasi.take().unwrap_or_else(|| {
            let mut context = self.wasi_builder().build_p1();
            context.ctx().table.set_max_capacity(WASI_HANDLES_MAX);
            let mut http = WasiHttpCtx::new();
            http.set_field_size_limit(HEADER_BYTES_MAX);
            Box::new(Wasi { context, http, outgoing: Outgoing::new(self) })
        });
        self.wasi.insert(wasi)
    }

    /// Whether an idle instance holds so many WASI resources that its next work might run out.
    /// Garbage-collected languages release an unread response late or never.
    pub(super) fn is_leaking(&mut self) -> bool {
        self.wasi.as_mut().is_some_and(|wasi| {
            wasi.context.ctx().table.iter_mut().count() > WASI_HANDLES_MAX / 4
                || !self.buffers.is_half_free()
        })
    }

    /// Without the grant, a language runtime may still seed itself while it starts. Work gets no
    /// predictable bytes, because it might make a key or an ID of them.
    fn check_ungranted_random(&self) -> wasmtime::Result<()> {
        if self.has_worked {
            bail!(NO_RANDOM);
        }
        Ok(())
    }
}

impl WasiView for AgentState {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        self.wasi().context.ctx()
    }
}

impl WasiHttpView for AgentState {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        let Wasi { context, http, outgoing } = self.wasi();
        WasiHttpCtxView { hooks: outgoing, table: context.ctx().table, ctx: http }
    }
}

/// Defines WASI 0.2. Its timers and random numbers cannot return errors, so ungranted ones trap.
pub(super) fn link(linker: &mut Linker<AgentState>, grants: Grants) -> wasmtime::Result<()> {
    wasmtime_wasi::p2::add_to_linker_async(linker)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    linker.allow_shadowing(true);
    outgoing::bound_setters(&mut linker.instance(&format!("wasi:http/types@{VERSION}"))?)?;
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

/// Defines WASI preview 1.
pub(super) fn link_preview_1(
    linker: &mut wasmtime::Linker<AgentState>,
    grants: Grants,
) -> wasmtime::Result<()> {
    wasmtime_wasi::p1::add_to_linker_async(linker, |state| &mut state.wasi().context)?;
    linker.allow_shadowing(true);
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

struct NodeClock(Arc<dyn AgentEnv>);

impl HostWallClock for NodeClock {
    fn resolution(&self) -> Duration {
        Duration::from_millis(1)
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.0.now_ms())
    }
}

/// Language runtimes read the clocks unasked, so an ungranted clock stands still and does not trap.
struct StoppedClock;

impl HostWallClock for StoppedClock {
    fn resolution(&self) -> Duration {
        Duration::from_nanos(1)
    }

    fn now(&self) -> Duration {
        Duration::ZERO
    }
}

impl HostMonotonicClock for StoppedClock {
    fn resolution(&self) -> u64 {
        1
    }

    fn now(&self) -> u64 {
        STOPPED_CLOCK_NS
    }
}
