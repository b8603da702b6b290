//! Outbound TCP for agents, restricted to their rules. Connections never use the HTTP proxy.

mod rule;
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_types::address::Address;
use quorate_types::service::ReplyFuture;
use quorate_types::tcp_egress::{TcpEgress, TcpError, TcpErrorKind as Kind, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::dial;
pub use rule::{InvalidTcpRule, TcpRule};
use stream::Connection;

/// The time for each of a lookup, a connection and a TLS handshake. A program may give up sooner.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The TCP connections of all agents of a node. Clones share one bound on their number.
#[derive(Clone, Debug, Default)]
pub struct TcpConnections {
    /// One permit per connection. Created at first use, by when the node has raised its limit.
    descriptors: Arc<OnceLock<Arc<Semaphore>>>,
}

impl TcpConnections {
    /// Returns the network of an agent that has these rules. An invalid rule allows nothing.
    pub fn restricted_to(&self, rules: &[String]) -> Arc<dyn TcpEgress> {
        let rules = rules.iter().filter_map(|rule| rule.parse().ok()).collect();
        Arc::new(AgentTcp { connections: self.clone(), rules })
    }

    /// Fails instead of waiting, because a pool keeps its connections for hours.
    fn descriptor(&self) -> Result<OwnedSemaphorePermit, TcpError> {
        let descriptors = self.descriptors.get_or_init(|| Arc::new(dial::descriptor_share()));
        Arc::clone(descriptors).try_acquire_owned().map_err(|_none_left| {
            Kind::TooMany.because(
                "the node's agents have too many TCP connections, a quarter of its limit on open \
                 files; raise `ulimit -n`",
            )
        })
    }
}

#[derive(Clone)]
struct AgentTcp {
    connections: TcpConnections,
    rules: Arc<[TcpRule]>,
}

impl AgentTcp {
    fn check(&self, target: &Address) -> Result<(), TcpError> {
        if self.rules.iter().any(|rule| rule.allows(target)) {
            return Ok(());
        }
        Err(self.denied(&target.to_string()))
    }

    fn denied(&self, target: &str) -> TcpError {
        let rules: Vec<String> = self.rules.iter().map(TcpRule::to_string).collect();
        let allowed = if rules.is_empty() { "no host".to_owned() } else { rules.join(", ") };

        Kind::Denied.because(format!(
            "a connection to {target} is not allowed (this agent may reach {allowed}); deploy the \
             agent with `--tcp {target}`, or add that to `tcp` under [[agent]] in the config file"
        ))
    }

    async fn open(self, host: String, port: u16) -> Result<Box<dyn TcpStream>, TcpError> {
        let target = parse_host(&host)?.with_port(port);
        self.check(&target)?;
        let descriptor = self.connections.descriptor()?;

        let failed = |error| failure(&format!("cannot connect to {target}"), &error);
        let addresses = look_up(&target).await?;
        let socket = dial::connect(addresses, TIMEOUT).await.map_err(failed)?;
        Ok(Box::new(Connection::new(socket, target.clone(), descriptor).map_err(failed)?))
    }

    async fn allowed_addresses(self, name: String) -> Result<Vec<SocketAddr>, TcpError> {
        let host = parse_host(&name)?;
        let rules = self.rules.iter().filter(|rule| rule.allows(&host.with_port(rule.port())));
        let ports: Vec<u16> = rules.map(TcpRule::port).collect();

        // A lookup of any name would let the agent send data to that name's DNS server.
        if ports.is_empty() {
            return Err(self.denied(&format!("{}:PORT", host.host())));
        }

        let mut allowed = Vec::new();
        for address in look_up(&host).await? {
            allowed.extend(ports.iter().map(|port| SocketAddr::new(address.ip(), *port)));
        }
        Ok(allowed)
    }
}

impl TcpEgress for AgentTcp {
    fn connect(
        &self,
        host: String,
        port: u16,
    ) -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>> {
        Box::pin(self.clone().open(host, port))
    }

    fn resolve(&self, name: String) -> ReplyFuture<Result<Vec<SocketAddr>, TcpError>> {
        Box::pin(self.clone().allowed_addresses(name))
    }

    fn check_address(&self, address: SocketAddr) -> Result<(), TcpError> {
        self.check(&address.into())
    }

    fn reserve_socket(&self) -> Result<Box<dyn Send + Sync>, TcpError> {
        Ok(Box::new(self.connections.descriptor()?))
    }
}

/// Parses a name or an IP address, and gives it the port 0.
fn parse_host(host: &str) -> Result<Address, TcpError> {
    let address = Address::parse_or_port(host, 0).ok().filter(|address| address.port() == 0);

    // The text is left out, because a program may have passed a URL with its password.
    address.ok_or_else(|| Kind::UnknownHost.because("the host is neither a name nor an IP address"))
}

async fn look_up(target: &Address) -> Result<Vec<SocketAddr>, TcpError> {
    if let Some(address) = target.socket_addr() {
        return Ok(vec![address]);
    }

    let host = target.host();
    match timeout(TIMEOUT, dial::resolve(&dial::TCP_LOOKUPS, &host, target.port())).await {
        Ok(Ok(addresses)) => Ok(addresses),
        Ok(Err(error)) => Err(Kind::UnknownHost.because(format!("cannot resolve {host}: {error}"))),
        Err(_elapsed) => Err(Kind::TimedOut.because(format!("cannot resolve {host} in time"))),
    }
}

/// Classifies an error of a socket, or of TLS on it.
#[expect(clippy::wildcard_enum_match_arm, reason = "the kinds of I/O errors are open-ended")]
fn failure(context: &str, error: &io::Error) -> TcpError {
    use io::ErrorKind as Io;

    if let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
        return crate::tls::failure(context, tls);
    }

    let kind = match error.kind() {
        Io::ConnectionRefused => Kind::Refused,
        Io::TimedOut => Kind::TimedOut,
        Io::ConnectionReset
        | Io::ConnectionAborted
        | Io::BrokenPipe
        | Io::NotConnected
        | Io::UnexpectedEof
        | Io::WriteZero => Kind::Reset,
        _ => Kind::Unreachable,
    };
    kind.because(format!("{context}: {error}"))
}
