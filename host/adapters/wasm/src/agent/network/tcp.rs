//! An instance's access to the hosts of `--tcp`, which `quorate:worker/tcp` and `wasi:sockets` share.
//!
//! The node's [`TcpEgress`] has the rules. This module counts the instance's connections, remembers
//! the addresses that it has looked up, and writes refusals to its log.

mod connection;
mod stream;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_types::tcp_egress::{TcpEgress, TcpError, TcpErrorKind as Kind};

#[expect(unreachable_pub, reason = "the generated bindings re-export it")]
pub use self::connection::Connection;
pub(in crate::agent) use self::connection::Direction;
use crate::agent::node::env::AgentEnv;
use crate::agent::telemetry::console::SharedConsole;
use crate::memory::buffer::{Buffer, Buffers};

/// The connections of an instance that runs one attempt. Drivers' pools hold 10 by default.
const CONNECTIONS_MAX: usize = 32;
/// The further connections for each attempt that shares the instance.
const CONNECTIONS_PER_ATTEMPT: usize = 8;

/// The memory that is reserved for a connection: a chunk in each direction, and as much for TLS.
const CONNECTION_BYTES: usize = 4 * stream::CHUNK_BYTES;

/// The results of lookups that an instance may connect to. The oldest needs a new lookup.
const RESOLVED_MAX: usize = 1_024;

/// The longest name in DNS, with its final dot.
const HOST_BYTES_MAX: usize = 254;

const NO_NETWORK: &str = "there is no network while a component is checked; connect during its \
                          work, and deploy it with `--tcp HOST:PORT`";

pub(in crate::agent) struct Network {
    env: Arc<dyn AgentEnv>,
    console: SharedConsole,
    buffers: Buffers,
    open: AtomicUsize,
    open_max: AtomicUsize,
    resolved: Mutex<VecDeque<SocketAddr>>,
}

/// Counts a connection and its memory against its instance, until it is dropped.
struct Permit {
    network: Arc<Network>,
    memory: Buffer,
}

/// Counts a socket of `wasi:sockets` against its instance and its node, until it is dropped.
pub(in crate::agent) struct SocketPermit {
    _instance: Permit,
    _node: Box<dyn Send + Sync>,
}

impl Network {
    pub(in crate::agent) fn new(
        env: &Arc<dyn AgentEnv>,
        console: &SharedConsole,
        buffers: &Buffers,
    ) -> Self {
        Self {
            env: Arc::clone(env),
            console: Arc::clone(console),
            buffers: buffers.clone(),
            open: AtomicUsize::new(0),
            open_max: AtomicUsize::new(CONNECTIONS_MAX),
            resolved: Mutex::default(),
        }
    }

    /// Admits the connections of this many attempts. The limit never falls, because a pool keeps the
    /// connections that a burst of attempts has made it open.
    pub(in crate::agent) fn scale_to(&self, attempts: usize) {
        let open_max = CONNECTIONS_MAX + CONNECTIONS_PER_ATTEMPT * (attempts - 1);
        self.open_max.fetch_max(open_max, Ordering::Relaxed);
    }

    /// Whether too few connections are left for another attempt. If so, tells the log.
    pub(in crate::agent) fn is_leaking(&self) -> bool {
        let open = self.open.load(Ordering::Relaxed);
        let open_max = self.open_max.load(Ordering::Relaxed);

        let is_leaking = open + CONNECTIONS_PER_ATTEMPT > open_max;
        if is_leaking {
            self.report(&format!(
                "the instance keeps {open} of its {open_max} connections open, so it is replaced; \
                 close each connection, or use a pool of at most {}",
                CONNECTIONS_MAX - CONNECTIONS_PER_ATTEMPT
            ));
        }
        is_leaking
    }

    /// Writes a refusal to the agent's log.
    pub(in crate::agent) fn report(&self, reason: &str) {
        self.console.lock().report(reason);
    }

    /// Starts to connect for a guest. A refusal is the outcome of the connection.
    pub(in crate::agent) fn connect(self: &Arc<Self>, host: String, port: u16) -> Connection {
        let admitted = check_host(&host).and_then(|()| Ok((self.egress()?, self.permit()?)));
        let (egress, permit) = match admitted {
            Ok(admitted) => admitted,
            Err(error) => return Connection::failed(self.reported(error)),
        };

        let network = Arc::clone(self);
        Connection::opening(permit, async move {
            egress.connect(host, port).await.map_err(|error| network.reported(error))
        })
    }

    /// Lets a guest create a socket of its own.
    pub(in crate::agent) fn permit_socket(self: &Arc<Self>) -> Result<SocketPermit, TcpError> {
        let permit = || {
            let egress = self.egress()?;
            Ok(SocketPermit { _instance: self.permit()?, _node: egress.reserve_socket()? })
        };
        permit().map_err(|error| self.reported(error))
    }

    /// Looks up an allowed name, and admits its addresses from then on.
    pub(in crate::agent) async fn resolve(
        self: Arc<Self>,
        name: String,
    ) -> Result<Vec<IpAddr>, TcpError> {
        // The C library looks up addresses too. Connecting to one is checked.
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }

        let lookup = async {
            check_host(&name)?;
            self.egress()?.resolve(name).await
        };
        let found = lookup.await.map_err(|error| self.reported(error))?;
        self.remember(&found);

        // The resolver has ordered them by preference.
        let mut addresses = Vec::new();
        for address in found.iter().map(SocketAddr::ip) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        Ok(addresses)
    }

    /// Whether a guest may connect its own socket to this address.
    pub(in crate::agent) fn admits(&self, address: SocketAddr) -> bool {
        if self.resolved.lock().contains(&address) {
            return true;
        }

        let checked = self.egress().and_then(|egress| egress.check_address(address));
        checked.map_err(|error| self.reported(error)).is_ok()
    }

    fn remember(&self, found: &[SocketAddr]) {
        let mut resolved = self.resolved.lock();
        resolved.retain(|known| !found.contains(known));
        resolved.extend(found);

        let excess = resolved.len().saturating_sub(RESOLVED_MAX);
        resolved.drain(..excess);
    }

    fn egress(&self) -> Result<Arc<dyn TcpEgress>, TcpError> {
        self.env.tcp().ok_or_else(|| Kind::Denied.because(NO_NETWORK))
    }

    fn permit(self: &Arc<Self>) -> Result<Permit, TcpError> {
        // Only the guest adds to the count, and it makes one call at a time.
        let open_max = self.open_max.load(Ordering::Relaxed);
        if self.open.load(Ordering::Relaxed) >= open_max {
            return Err(Kind::TooMany.because(format!(
                "the instance has reached its limit of {open_max} connections; close each \
                 connection, or share a pool"
            )));
        }

        self.open.fetch_add(1, Ordering::Relaxed);
        let mut permit = Permit { network: Arc::clone(self), memory: self.buffers.create(0) };
        permit.reserve(CONNECTION_BYTES)?;
        Ok(permit)
    }

    /// Logs an error if a rule or a limit has caused it. A driver often hides the message.
    fn reported(&self, error: TcpError) -> TcpError {
        if matches!(error.kind, Kind::Denied | Kind::TooMany) {
            self.report(&error.reason);
        }
        error
    }
}

impl Permit {
    fn reserve(&mut self, bytes: usize) -> Result<(), TcpError> {
        let full = |error| Kind::TooMany.because(format!("no memory for a connection: {error}"));
        self.memory.reserve(bytes).map_err(full)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.network.open.fetch_sub(1, Ordering::Relaxed);
    }
}

fn check_host(host: &str) -> Result<(), TcpError> {
    if host.is_empty() || host.len() > HOST_BYTES_MAX {
        let reason = format!("the name of a host must have 1 to {HOST_BYTES_MAX} bytes");
        return Err(Kind::Invalid.because(reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::node::env::NoEnv;
    use crate::agent::telemetry::console::{Console, LogLimit};
    use crate::agent::telemetry::redact::Redactor;
    use crate::limits::AgentLimits;
    use crate::memory::budget::MemoryBudget;

    fn network(bytes_max: usize) -> Arc<Network> {
        let env: Arc<dyn AgentEnv> = Arc::new(NoEnv);
        let redactor = Arc::new(Redactor::new(&[]));
        let limits = AgentLimits::hot();
        let console = Console::new(Arc::clone(&env), &limits, LogLimit::default(), true, redactor);
        let buffers = Buffers::new(u64::MAX, &MemoryBudget::new(bytes_max));
        Arc::new(Network::new(&env, &console, &buffers))
    }

    fn all_permits(network: &Arc<Network>) -> Vec<Permit> {
        std::iter::from_fn(|| network.permit().ok()).collect()
    }

    #[test]
    fn limit_grows_with_the_attempts_and_stays_for_their_pool() {
        let network = network(usize::MAX);
        assert_eq!(all_permits(&network).len(), 32);

        network.scale_to(20);
        network.scale_to(1);
        let mut permits = all_permits(&network);
        assert_eq!(permits.len(), 184);

        permits.truncate(177);
        assert!(network.is_leaking());
        permits.truncate(176);
        assert!(!network.is_leaking());
    }

    #[test]
    fn connections_count_against_the_memory_of_the_node() {
        let network = network(3 * CONNECTION_BYTES);

        for _round in 0..2 {
            assert_eq!(all_permits(&network).len(), 3);
            assert_eq!(network.open.load(Ordering::Relaxed), 0);
        }
    }

    #[test]
    fn oldest_address_needs_a_new_lookup() {
        let network = network(usize::MAX);
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));

        network.remember(&(1..=1_024).map(address).collect::<Vec<_>>());
        network.remember(&[address(1), address(2_000)]);

        let admitted = [1, 2, 3, 2_000].map(|port| network.admits(address(port)));
        assert_eq!(admitted, [true, false, true, true]);
    }
}
