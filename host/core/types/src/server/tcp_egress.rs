//! TCP connections that agents open to hosts outside the cluster.

use std::net::SocketAddr;
use std::task::{Context, Poll};

use crate::service::ReplyFuture;

/// The hosts and ports that one agent may connect to.
pub trait TcpEgress: Send + Sync + 'static {
    /// Connects to `host`, which is a name or an address, if a rule allows it with this port.
    fn connect(&self, host: String, port: u16)
    -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>>;

    /// Resolves a name for a guest that connects by itself, if a rule has that name. Returns each
    /// address with each port that the rules allow for the name.
    fn resolve(&self, name: String) -> ReplyFuture<Result<Vec<SocketAddr>, TcpError>>;

    /// Checks that a rule names this very address.
    fn check_address(&self, address: SocketAddr) -> Result<(), TcpError>;

    /// Counts a socket that a guest opens by itself among the node's, until the result is dropped.
    fn reserve_socket(&self) -> Result<Box<dyn Send + Sync>, TcpError>;
}

/// An open connection, with or without TLS. Dropping it closes it.
pub trait TcpStream: Send + 'static {
    /// Describes the two ends.
    fn peer(&self) -> TcpPeer;

    /// Returns the number of bytes read, which is 0 at the end of the stream.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<Result<usize, TcpError>>;

    /// Returns the number of bytes taken. TLS may hold some back until [`Self::poll_flush`].
    fn poll_write(&mut self, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize, TcpError>>;

    /// Hands all bytes that were taken to the operating system.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>>;

    /// Flushes, and ends the outgoing stream.
    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>>;

    /// Runs a TLS handshake as the client.
    fn start_tls(
        self: Box<Self>,
        options: TlsOptions,
    ) -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>>;
}

/// The two ends of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpPeer {
    /// The server's address.
    pub remote: SocketAddr,
    /// The node's address.
    pub local: SocketAddr,
    /// The outcome of the TLS handshake, if there was one.
    pub tls: Option<TlsSession>,
}

/// The settings of a TLS handshake, as the program has chosen them.
#[derive(Clone)]
pub struct TlsOptions {
    /// The name to send and to verify. It may be an IP address.
    pub server_name: String,
    /// Whether the server's certificate must lead to a trusted root.
    pub verifies_chain: bool,
    /// Whether it must also be for `server_name`.
    pub verifies_name: bool,
    /// Whether the roots that the node trusts for HTTPS are trusted.
    pub trusts_node_roots: bool,
    /// Further roots, in PEM. May be empty.
    pub roots: String,
    /// The client's certificate chain and its private key, in PEM.
    pub identity: Option<String>,
    /// The application protocols to offer.
    pub alpn: Vec<String>,
}

/// The outcome of a TLS handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSession {
    /// `TLSv1.2` or `TLSv1.3`.
    pub version: String,
    /// The IANA name of the cipher suite.
    pub cipher: String,
    /// The application protocol that the server has chosen.
    pub alpn: Option<String>,
    /// The server's chain in DER, its own certificate first.
    pub certificates: Vec<Vec<u8>>,
}

/// The failure of a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct TcpError {
    /// The class of the failure.
    pub kind: TcpErrorKind,
    /// The cause, for people.
    pub reason: String,
}

/// The ways in which a connection fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcpErrorKind {
    /// The deployment or the node does not allow this host and port.
    Denied,
    /// The instance or the node has too many connections open.
    TooMany,
    /// An argument is malformed, or the connection is in the wrong state.
    Invalid,
    /// The name does not resolve.
    UnknownHost,
    /// No route leads to the host.
    Unreachable,
    /// The host has refused the connection.
    Refused,
    /// The host has not answered in time.
    TimedOut,
    /// The connection has broken off.
    Reset,
    /// The server's certificate is not trusted, or is for another name.
    Certificate,
    /// TLS has failed for another reason.
    Tls,
}

impl TcpErrorKind {
    /// Creates an error of this kind.
    pub fn because(self, reason: impl Into<String>) -> TcpError {
        TcpError { kind: self, reason: reason.into() }
    }
}
