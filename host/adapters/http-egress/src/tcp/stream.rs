//! An agent's open connection, before and after a TLS handshake.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_types::address::Address;
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::{TcpError, TcpErrorKind as Kind, TcpPeer, TcpStream, TlsOptions};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{TIMEOUT, failure};
use crate::tls;

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub(super) struct Connection {
    io: Box<dyn Io>,
    /// The host as the agent has named it, for messages.
    target: Address,
    peer: TcpPeer,
    descriptor: OwnedSemaphorePermit,
}

impl Connection {
    pub(super) fn new(
        socket: tokio::net::TcpStream,
        target: Address,
        descriptor: OwnedSemaphorePermit,
    ) -> io::Result<Self> {
        let peer = TcpPeer { remote: socket.peer_addr()?, local: socket.local_addr()?, tls: None };
        Ok(Self { io: Box::new(socket), target, peer, descriptor })
    }

    fn broken(&self, error: &io::Error) -> TcpError {
        failure(&format!("the connection to {} has failed", self.target), error)
    }

    async fn shake_hands(self, options: TlsOptions) -> Result<Box<dyn TcpStream>, TcpError> {
        let Self { io, target, mut peer, descriptor } = self;
        if peer.tls.is_some() {
            return Err(Kind::Invalid.because("the connection already uses TLS"));
        }

        let name = tls::server_name(&options, peer.remote.ip())?;
        let connector = TlsConnector::from(tls::client_config(options)?);

        let context = format!("the TLS handshake with {target} has failed");
        let stream = match timeout(TIMEOUT, connector.connect(name, io)).await {
            Ok(result) => result.map_err(|error| failure(&context, &error))?,
            Err(_elapsed) => return Err(failure(&context, &io::ErrorKind::TimedOut.into())),
        };

        peer.tls = Some(tls::session(stream.get_ref().1));
        Ok(Box::new(Self { io: Box::new(stream), target, peer, descriptor }))
    }
}

impl TcpStream for Connection {
    fn peer(&self) -> TcpPeer {
        self.peer.clone()
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<Result<usize, TcpError>> {
        let mut buffer = ReadBuf::new(buffer);
        Poll::Ready(match ready!(Pin::new(&mut self.io).poll_read(cx, &mut buffer)) {
            Ok(()) => Ok(buffer.filled().len()),
            // Many servers close without TLS's close_notify. CPython and Node report a plain end.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            Err(error) => Err(self.broken(&error)),
        })
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize, TcpError>> {
        Pin::new(&mut self.io).poll_write(cx, data).map_err(|error| self.broken(&error))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
        Pin::new(&mut self.io).poll_flush(cx).map_err(|error| self.broken(&error))
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
        Pin::new(&mut self.io).poll_shutdown(cx).map_err(|error| self.broken(&error))
    }

    fn start_tls(
        self: Box<Self>,
        options: TlsOptions,
    ) -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>> {
        Box::pin(self.shake_hands(options))
    }
}
