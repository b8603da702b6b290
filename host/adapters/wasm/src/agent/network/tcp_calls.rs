//! The host interface `quorate:worker/tcp`, which gives the interpreters connections with TLS.

use quorate_types::tcp_egress::{self, TcpError, TcpErrorKind, TcpPeer};
use wasmtime::component::{HasSelf, Linker, Resource};
use wasmtime_wasi::p2::{DynPollable, subscribe};

use self::bindings::quorate::worker::tcp::{
    self, Failure, FailureKind, Peer, TlsOptions, TlsSession,
};
use super::tcp::{Connection, Direction};
use crate::agent::store::state::AgentState;

mod bindings {
    wasmtime::component::bindgen!({
        inline: "package quorate:node; world network { import quorate:worker/tcp@0.1.0; }",
        world: "quorate:node/network",
        path: ["../../../plugins/runtime/http.wit", "../../../wit/worker"],
        imports: { default: trappable },
        require_store_data_send: true,
        with: {
            "wasi:io/poll": wasmtime_wasi::p2::bindings::io::poll,
            "quorate:worker/tcp.connection": crate::agent::network::tcp::Connection,
        },
    });
}

type Handle = Resource<Connection>;
type Outcome<T> = wasmtime::Result<Result<T, Failure>>;

pub(in crate::agent) fn link(linker: &mut Linker<AgentState>) -> wasmtime::Result<()> {
    tcp::add_to_linker::<_, HasSelf<AgentState>>(linker, |state| state)
}

impl AgentState {
    fn connection(&mut self, handle: &Handle) -> wasmtime::Result<&Connection> {
        Ok(self.wasi().view().table.get(handle)?)
    }

    fn subscribe_to_connection(
        &mut self,
        handle: &Handle,
        direction: Direction,
    ) -> wasmtime::Result<Resource<DynPollable>> {
        let readiness = self.connection(handle)?.readiness(direction);
        let table = self.wasi().view().table;

        // The pollable owns the readiness, so it may outlive the connection.
        let readiness = table.push(readiness)?;
        subscribe(table, readiness)
    }
}

impl tcp::Host for AgentState {}

impl tcp::HostConnection for AgentState {
    fn new(&mut self, host: String, port: u16) -> wasmtime::Result<Handle> {
        let connection = self.network.connect(host, port);
        Ok(self.wasi().view().table.push(connection)?)
    }

    fn start_tls(&mut self, handle: Handle, options: TlsOptions) -> Outcome<()> {
        Ok(self.connection(&handle)?.start_tls(tls_options(options)).map_err(failure))
    }

    fn established(&mut self, handle: Handle) -> Outcome<Option<Peer>> {
        let established = self.connection(&handle)?.established();
        Ok(established.map(|ends| ends.map(peer)).map_err(failure))
    }

    fn read(&mut self, handle: Handle, length_max: u32) -> Outcome<Option<Vec<u8>>> {
        Ok(self.connection(&handle)?.read(length_max as usize).map_err(failure))
    }

    fn write(&mut self, handle: Handle, data: Vec<u8>) -> Outcome<u32> {
        match self.connection(&handle)?.write(&data) {
            Ok(length) => Ok(Ok(u32::try_from(length)?)),
            Err(error) => Ok(Err(failure(error))),
        }
    }

    fn shutdown(&mut self, handle: Handle) -> wasmtime::Result<()> {
        self.connection(&handle)?.shutdown();
        Ok(())
    }

    fn subscribe_read(&mut self, handle: Handle) -> wasmtime::Result<Resource<DynPollable>> {
        self.subscribe_to_connection(&handle, Direction::Read)
    }

    fn subscribe_write(&mut self, handle: Handle) -> wasmtime::Result<Resource<DynPollable>> {
        self.subscribe_to_connection(&handle, Direction::Write)
    }

    fn drop(&mut self, handle: Handle) -> wasmtime::Result<()> {
        self.wasi().view().table.delete(handle)?;
        Ok(())
    }
}

fn tls_options(options: TlsOptions) -> tcp_egress::TlsOptions {
    tcp_egress::TlsOptions {
        server_name: options.server_name,
        verifies_chain: options.verifies_chain,
        verifies_name: options.verifies_name,
        trusts_node_roots: options.trusts_node_roots,
        roots: options.roots,
        identity: options.identity,
        alpn: options.alpn,
    }
}

fn peer(TcpPeer { remote, local, tls }: TcpPeer) -> Peer {
    Peer {
        address: remote.ip().to_string(),
        port: remote.port(),
        local_address: local.ip().to_string(),
        local_port: local.port(),
        tls: tls.map(|session| TlsSession {
            version: session.version,
            cipher: session.cipher,
            alpn: session.alpn,
            certificates: session.certificates,
        }),
    }
}

fn failure(error: TcpError) -> Failure {
    let kind = match error.kind {
        TcpErrorKind::Denied => FailureKind::Denied,
        TcpErrorKind::TooMany => FailureKind::TooMany,
        TcpErrorKind::Invalid => FailureKind::Invalid,
        TcpErrorKind::UnknownHost => FailureKind::UnknownHost,
        TcpErrorKind::Unreachable => FailureKind::Unreachable,
        TcpErrorKind::Refused => FailureKind::Refused,
        TcpErrorKind::TimedOut => FailureKind::TimedOut,
        TcpErrorKind::Reset => FailureKind::Reset,
        TcpErrorKind::Certificate => FailureKind::Certificate,
        TcpErrorKind::Tls => FailureKind::Tls,
    };
    Failure { kind, message: error.reason }
}
