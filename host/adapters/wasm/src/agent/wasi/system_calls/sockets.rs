//! Wraps the calls of `wasi:sockets` that create a socket or name the network. The library connects,
//! after the address check in `crate::agent::wasi::context`.

use quorate_types::tcp_egress::{TcpError, TcpErrorKind as Kind};
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource, ResourceType};
use wasmtime_wasi::p2::bindings::sockets::instance_network::Host as _;
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress};
use wasmtime_wasi::p2::bindings::sockets::tcp::HostTcpSocket;
use wasmtime_wasi::p2::bindings::sockets::tcp_create_socket::Host as _;
use wasmtime_wasi::p2::{SocketResult, TcpSocket, UdpSocket};
use wasmtime_wasi::sockets::WasiSocketsView as _;

use super::VERSION;
use super::unread_network::UnreadNetwork;
use crate::agent::store::state::AgentState;

const NO_UDP: &str = "agents have no UDP; they can connect over TCP to the hosts of `--tcp`";

type Store<'a> = StoreContextMut<'a, AgentState>;
type Outcome<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;
type Addressed = (Resource<TcpSocket>, UnreadNetwork, IpSocketAddress);

pub(super) fn link(linker: &mut Linker<AgentState>) -> wasmtime::Result<()> {
    let mut create = linker.instance(&format!("wasi:sockets/tcp-create-socket@{VERSION}"))?;
    create.func_wrap("create-tcp-socket", create_tcp_socket)?;

    let mut create = linker.instance(&format!("wasi:sockets/udp-create-socket@{VERSION}"))?;
    create.func_wrap("create-udp-socket", |store: Store<'_>, (_family,): (IpAddressFamily,)| {
        store.data().network.report(NO_UDP);
        Ok((Err::<Resource<UdpSocket>, _>(ErrorCode::AccessDenied),))
    })?;

    let mut tcp = linker.instance(&format!("wasi:sockets/tcp@{VERSION}"))?;
    tcp.func_wrap("[method]tcp-socket.start-connect", start_connect)?;
    tcp.func_wrap_async("[method]tcp-socket.start-bind", |store, arguments: Addressed| {
        Box::new(start_bind(store, arguments))
    })?;
    tcp.resource("tcp-socket", ResourceType::host::<TcpSocket>(), |mut store, index| {
        let state = store.data_mut();
        HostTcpSocket::drop(&mut state.sockets(), Resource::new_own(index))?;
        state.wasi().sockets.remove(&index);
        Ok(())
    })
}

fn create_tcp_socket(
    mut store: Store<'_>,
    (family,): (IpAddressFamily,),
) -> Outcome<Resource<TcpSocket>> {
    let state = store.data_mut();
    let permit = match state.network.permit_socket() {
        Ok(permit) => permit,
        Err(error) => return Ok((Err(error_code(&error)),)),
    };

    let created = state.sockets().create_tcp_socket(family);
    if let Ok(socket) = &created {
        state.wasi().sockets.insert(socket.rep(), permit);
    }
    outcome(created)
}

fn start_connect(mut store: Store<'_>, (socket, _network, address): Addressed) -> Outcome<()> {
    let mut sockets = store.data_mut().sockets();
    let network = sockets.instance_network()?;

    let started = sockets.start_connect(socket, Resource::new_borrow(network.rep()), address);
    sockets.table.delete(network)?;
    outcome(started)
}

async fn start_bind(mut store: Store<'_>, (socket, _network, address): Addressed) -> Outcome<()> {
    let mut sockets = store.data_mut().sockets();
    let network = sockets.instance_network()?;

    let started = sockets.start_bind(socket, Resource::new_borrow(network.rep()), address).await;
    sockets.table.delete(network)?;
    outcome(started)
}

/// Separates an error that the guest gets from a trap.
fn outcome<T>(result: SocketResult<T>) -> Outcome<T> {
    match result {
        Ok(value) => Ok((Ok(value),)),
        Err(error) => Ok((Err(error.downcast()?),)),
    }
}

pub(super) const fn error_code(error: &TcpError) -> ErrorCode {
    match error.kind {
        Kind::Denied => ErrorCode::AccessDenied,
        Kind::TooMany => ErrorCode::NewSocketLimit,
        Kind::Invalid => ErrorCode::InvalidArgument,
        Kind::UnknownHost => ErrorCode::NameUnresolvable,
        Kind::Unreachable | Kind::TimedOut => ErrorCode::TemporaryResolverFailure,
        Kind::Refused | Kind::Reset | Kind::Certificate | Kind::Tls => ErrorCode::Unknown,
    }
}
