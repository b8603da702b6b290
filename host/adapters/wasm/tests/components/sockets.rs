//! Agents that connect to the hosts of `--tcp`, on a node whose only name is `db.test`.

mod standard;
mod worker_tcp;

use std::future::{pending, ready};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use quorate_types::Payload;
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::{
    TcpEgress, TcpError, TcpErrorKind as Kind, TcpPeer, TcpStream, TlsOptions, TlsSession,
};
use quorate_wasm::{AgentComponent, AgentEnv, AgentInstance, Grants, Level};
use tokio::io::{AsyncRead as _, AsyncWrite as _, DuplexStream, ReadBuf, duplex};
use tokio::sync::watch;

use crate::agents::work;
use crate::guests::wasi::Probe;
use crate::wasi::HOST;

const NAME: &str = "db.test";
/// Connecting to this name never ends.
const SILENT_NAME: &str = "silent.test";
/// The bytes that a connection in memory holds in each direction.
const WINDOW_BYTES: usize = 1_000;

static COMPONENT: LazyLock<Arc<AgentComponent>> =
    LazyLock::new(|| HOST.admit(&Probe::Sockets.bytes(), Grants::NONE).unwrap());

#[derive(Default)]
struct Egress {
    /// The port that the rules allow for [`NAME`].
    port: u16,
    /// The address that a rule names.
    address: Option<SocketAddr>,
    /// The server's end of each connection in memory.
    accepted: Mutex<Vec<DuplexStream>>,
    /// Has a receiver for each connection and socket.
    open: watch::Sender<()>,
}

fn denied(target: impl std::fmt::Display) -> TcpError {
    Kind::Denied.because(format!("needs `--tcp {target}`"))
}

impl TcpEgress for Egress {
    fn connect(
        &self,
        host: String,
        port: u16,
    ) -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>> {
        let open = self.open.subscribe();
        if host == SILENT_NAME {
            return Box::pin(async move {
                let _open = open;
                pending().await
            });
        }
        if host != NAME || port != self.port {
            return Box::pin(ready(Err(denied(format!("{host}:{port}")))));
        }

        let (client, server) = duplex(WINDOW_BYTES);
        self.accepted.lock().push(server);

        let remote = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let peer = TcpPeer { remote, local: remote, tls: None };
        Box::pin(ready(Ok(Box::new(InMemory { client, peer, _open: open }) as _)))
    }

    fn resolve(&self, name: String) -> ReplyFuture<Result<Vec<SocketAddr>, TcpError>> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        Box::pin(async move {
            tokio::task::yield_now().await;
            if name == NAME { Ok(vec![address]) } else { Err(denied(name)) }
        })
    }

    fn check_address(&self, address: SocketAddr) -> Result<(), TcpError> {
        if self.address == Some(address) { Ok(()) } else { Err(denied(address)) }
    }

    fn reserve_socket(&self) -> Result<Box<dyn Send + Sync>, TcpError> {
        Ok(Box::new(self.open.subscribe()))
    }
}

/// Its handshake only checks the name.
struct InMemory {
    client: DuplexStream,
    peer: TcpPeer,
    _open: watch::Receiver<()>,
}

fn reset(error: std::io::Error) -> TcpError {
    Kind::Reset.because(error.to_string())
}

impl TcpStream for InMemory {
    fn peer(&self) -> TcpPeer {
        self.peer.clone()
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<Result<usize, TcpError>> {
        let mut buffer = ReadBuf::new(buffer);
        let read = Pin::new(&mut self.client).poll_read(cx, &mut buffer);
        read.map_ok(|()| buffer.filled().len()).map_err(reset)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize, TcpError>> {
        Pin::new(&mut self.client).poll_write(cx, data).map_err(reset)
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
        Pin::new(&mut self.client).poll_flush(cx).map_err(reset)
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
        Pin::new(&mut self.client).poll_shutdown(cx).map_err(reset)
    }

    fn start_tls(
        mut self: Box<Self>,
        options: TlsOptions,
    ) -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>> {
        if options.server_name != NAME {
            return Box::pin(ready(Err(Kind::Certificate.because("wrong name"))));
        }

        self.peer.tls = Some(TlsSession {
            version: "TLSv1.3".to_owned(),
            cipher: String::new(),
            alpn: None,
            certificates: Vec::new(),
        });
        Box::pin(ready(Ok(self as _)))
    }
}

struct Node {
    egress: Option<Arc<Egress>>,
    lines: Mutex<Vec<String>>,
}

impl AgentEnv for Node {
    fn now_ms(&self) -> u64 {
        1_000
    }

    fn log(&self, _level: Level, text: &str) {
        self.lines.lock().push(text.to_owned());
    }

    fn tcp(&self) -> Option<Arc<dyn TcpEgress>> {
        Some(self.egress.clone()?)
    }
}

struct Guest {
    instance: AgentInstance,
    node: Arc<Node>,
}

impl Guest {
    fn start(egress: Option<Egress>) -> Self {
        let node = Arc::new(Node { egress: egress.map(Arc::new), lines: Mutex::default() });
        Self { instance: COMPONENT.start(Arc::clone(&node) as _, 7), node }
    }

    fn egress(&self) -> Arc<Egress> {
        self.node.egress.clone().unwrap()
    }

    async fn answer(&mut self, commands: &str) -> String {
        match self.instance.handle(work(commands.to_owned())).await {
            Ok(Payload::Inline(bytes)) => String::from_utf8(bytes.into()).unwrap(),
            other => panic!("{commands}: {other:?}"),
        }
    }

    /// Expects this text in the answer to the last command.
    async fn ends_with(&mut self, commands: &str, fragment: &str) {
        let answers = self.answer(commands).await;
        let before = commands.matches(';').count();

        let last = answers.splitn(before + 1, ';').last().unwrap();
        assert!(last.contains(fragment), "{commands}: {answers}");
    }

    /// Takes the lines of the log.
    fn log(&self) -> String {
        std::mem::take(&mut *self.node.lines.lock()).join("\n")
    }
}
