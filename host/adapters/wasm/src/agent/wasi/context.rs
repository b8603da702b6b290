//! The WASI state of an instance: its variables, streams, clocks, random numbers, HTTP client and
//! sockets. An instance has only the directories of `crate::files`.

mod deadlock;
mod outgoing;
pub(in crate::agent) mod stdio;
mod subscriptions;

use std::collections::BTreeMap;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use wasmtime::component::ResourceTable;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::sockets::SocketAddrUse;
use wasmtime_wasi::{
    HostMonotonicClock, HostWallClock, WasiCtxBuilder, WasiCtxView, WasiView as _,
};
use wasmtime_wasi_http::p2::types::HostFutureIncomingResponse;
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView};

use crate::agent::network::tcp::{Network, SocketPermit};
use crate::agent::node::env::AgentEnv;
use crate::agent::node::grants::{Grant, Grants};
use crate::agent::telemetry::console::{SharedConsole, Stream};
use crate::limits::{RANDOM_BYTES_MAX, STOPPED_CLOCK_NS, SUBSCRIPTIONS_MAX};
use deadlock::DeadlockDetector;
pub(in crate::agent) use outgoing::Outgoing;
use stdio::Sink;
use subscriptions::Subscriptions;

/// Size of one set of HTTP headers. Common servers accept no more.
const HEADER_BYTES_MAX: usize = 64 << 10;

const NO_LISTENING: &str = "agents cannot listen or choose a local address; they can only connect";

/// The WASI state of an instance, which is created at its first WASI call.
pub(in crate::agent) struct Wasi {
    /// Dropped before the resources, so that an unfinished request sees why its body has ended.
    outgoing: Outgoing,
    /// Serves both preview 1 and WASI 0.2.
    context: WasiP1Ctx,
    http: WasiHttpCtx,
    subscriptions: Subscriptions,
    /// The permit of each TCP socket, by its index in the table.
    pub(in crate::agent) sockets: BTreeMap<u32, SocketPermit>,
}

impl Wasi {
    pub(in crate::agent) fn new(
        mut context: WasiCtxBuilder,
        outgoing: Outgoing,
        handles_max: usize,
    ) -> Self {
        let mut context = context.build_p1();
        context.ctx().table.set_max_capacity(handles_max);

        let mut http = WasiHttpCtx::new();
        http.set_field_size_limit(HEADER_BYTES_MAX);

        let subscriptions = Subscriptions::default();
        Self { context, http, subscriptions, outgoing, sockets: BTreeMap::new() }
    }

    pub(in crate::agent) fn preview_1(&mut self) -> &mut WasiP1Ctx {
        &mut self.context
    }

    pub(in crate::agent) fn view(&mut self) -> WasiCtxView<'_> {
        self.context.ctx()
    }

    pub(in crate::agent) fn http_view(&mut self) -> WasiHttpCtxView<'_> {
        let Self { context, http, outgoing, .. } = self;
        WasiHttpCtxView { hooks: outgoing, table: context.ctx().table, ctx: http }
    }

    /// Sets the limits of an instance that runs this many attempts.
    pub(in crate::agent) fn scale_to(&mut self, attempts: usize, handles_max: usize) {
        self.context.ctx().table.set_max_capacity(handles_max);
        self.outgoing.scale_to(attempts);
    }

    pub(in crate::agent) fn end_work(&self) {
        self.outgoing.end_work();
    }

    pub(in crate::agent) fn deadlocks(&mut self) -> &mut DeadlockDetector {
        &mut self.outgoing.deadlocks
    }

    /// Tells outgoing requests if the guest is about to wait for nothing but their responses.
    pub(in crate::agent) fn announce_wait(&mut self, pollables: impl IntoIterator<Item = u32>) {
        let (subscriptions, table) = self.subscriptions();
        let response_of = |pollable| {
            let source = subscriptions.source(pollable)?;
            table.get_any_mut(source).ok()?.is::<HostFutureIncomingResponse>().then_some(source)
        };

        if let Some(responses) = pollables.into_iter().map(response_of).collect() {
            self.outgoing.deadlocks.block_on(&responses);
        }
    }

    pub(in crate::agent) fn subscriptions(&mut self) -> (&mut Subscriptions, &mut ResourceTable) {
        (&mut self.subscriptions, self.context.ctx().table)
    }

    /// Whether the guest holds more than a quarter of the resources or subscriptions that it may.
    pub(in crate::agent) fn holds_many_handles(&mut self) -> bool {
        let table = self.context.ctx().table;
        table.iter_mut().count() > table.max_capacity() / 4
            || self.subscriptions.handle_count() > SUBSCRIPTIONS_MAX / 4
    }
}

/// Returns what every guest gets: its variables, the console, and what its grants and rules allow.
pub(in crate::agent) fn context_builder(
    env: &Arc<dyn AgentEnv>,
    grants: Grants,
    console: &SharedConsole,
    network: &Arc<Network>,
) -> WasiCtxBuilder {
    let network = Arc::clone(network);

    let mut builder = WasiCtxBuilder::new();
    builder
        .envs(&env.variables())
        .stdout(Sink::Console(Arc::clone(console), Stream::Stdout))
        .stderr(Sink::Console(Arc::clone(console), Stream::Stderr))
        .max_random_size(RANDOM_BYTES_MAX)
        .allow_tcp(true)
        .socket_addr_check(move |address, usage| Box::pin(ready(admits(&network, address, usage))))
        .allow_udp(false)
        .allow_ip_name_lookup(false);

    if grants.has(Grant::Clock) {
        builder.wall_clock(NodeClock(Arc::clone(env)));
    } else {
        builder.wall_clock(StoppedClock).monotonic_clock(StoppedClock);
    }

    if !grants.has(Grant::Random) {
        let fixed = || <rand::rngs::SmallRng as rand::SeedableRng>::seed_from_u64(0);
        builder.secure_random(fixed()).insecure_random(fixed()).insecure_random_seed(0);
    }

    builder
}

fn admits(network: &Network, address: SocketAddr, usage: SocketAddrUse) -> bool {
    match usage {
        SocketAddrUse::TcpConnect => network.admits(address),
        // Connecting binds a socket in this way.
        SocketAddrUse::TcpBind if address.ip().is_unspecified() && address.port() == 0 => true,
        SocketAddrUse::TcpBind | SocketAddrUse::TcpListen | SocketAddrUse::TcpAccept => {
            network.report(NO_LISTENING);
            false
        }
        SocketAddrUse::UdpBind | SocketAddrUse::UdpSend | SocketAddrUse::UdpReceive => false,
    }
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
