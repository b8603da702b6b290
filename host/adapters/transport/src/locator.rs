//! Finds the socket addresses at which a member may listen.
//!
//! A member's identity is its key, so trying a wrong address is safe: the dial ends after the key
//! exchange, before the other node takes it for a connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{Shared, join_all};
use libp2p::core::ConnectedPoint;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use parking_lot::Mutex;
use quorate_types::address::Address;

use crate::members::Member;
use crate::options::TransportOptions;

/// A dial waits this long for a lookup, and then uses the name's previous answer.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);
/// The records used of one name: one for each member of the largest cluster.
const RECORDS_MAX: usize = 64;
/// A seed's address is not tried for other members for this long after one has answered there.
const OWNER_LIFETIME: Duration = Duration::from_secs(10);
/// The entries of each table: four for every member. A full table is emptied.
const ENTRIES_MAX: usize = 256;

type Answer = Result<Vec<SocketAddr>, String>;

/// Resolves an address with the system's resolver. The error names the host.
pub async fn resolve(address: &Address) -> Result<Vec<SocketAddr>, String> {
    match address.socket_addr() {
        Some(literal) => Ok(vec![literal]),
        None => look_up(address.clone()).await.unwrap_or_else(|_| Err(no_resolver(address))),
    }
}

/// A lookup cannot be cancelled. On the runtime's blocking pool it would delay the node's shutdown.
fn look_up(address: Address) -> oneshot::Receiver<Answer> {
    let (sender, answer) = oneshot::channel();
    let spawned =
        std::thread::Builder::new().name("quorate-resolver".to_owned()).spawn(move || {
            let host = address.host();
            let answer = match (host.as_str(), address.port()).to_socket_addrs() {
                Ok(records) => Ok(records.take(RECORDS_MAX).collect()),
                Err(error) => Err(format!("cannot resolve {host}: {error}")),
            };
            sender.send(answer).ok();
        });
    // If the thread did not start, the dropped sender reports it.
    drop(spawned);
    answer
}

fn no_resolver(address: &Address) -> String {
    format!("cannot resolve {}: no answer from the resolver", address.host())
}

struct Lookup {
    last: Answer,
    /// At most one lookup of a name runs, however slow the resolver is.
    pending: Option<Shared<oneshot::Receiver<Answer>>>,
}

/// The addresses to try for one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Candidates {
    /// From the member list and from the config file.
    pub(crate) named: Vec<SocketAddr>,
    /// From the seeds, which may belong to any member.
    pub(crate) guessed: Vec<SocketAddr>,
    /// The first name of the member that did not resolve.
    pub(crate) problem: Option<String>,
}

pub(crate) struct Locator {
    /// The initial addresses by peer id, which stay candidates when the member list has others.
    configured: BTreeMap<String, Address>,
    seeds: Vec<Address>,
    lookups: Mutex<BTreeMap<Address, Lookup>>,
    /// The key that last answered at an address, and when.
    owners: Mutex<BTreeMap<SocketAddr, (PeerId, Instant)>>,
}

impl Locator {
    pub(crate) fn new(options: &TransportOptions) -> Self {
        let configured = options.peers.values();
        Self {
            configured: configured
                .map(|peer| (peer.peer_id.clone(), peer.address.clone()))
                .collect(),
            seeds: options.seeds.clone(),
            lookups: Mutex::default(),
            owners: Mutex::default(),
        }
    }

    /// Resolves every name under which a member may be found.
    pub(crate) async fn candidates(&self, member: &Member) -> Candidates {
        let (mut candidates, seeds) = tokio::join!(
            self.named(member),
            join_all(self.seeds.iter().map(|seed| self.resolve(seed)))
        );
        for address in seeds.into_iter().flatten().flatten() {
            let owner = self.owner(address, OWNER_LIFETIME);
            if owner.is_none_or(|owner| owner == member.peer)
                && !candidates.named.contains(&address)
                && !candidates.guessed.contains(&address)
            {
                candidates.guessed.push(address);
            }
        }
        candidates
    }

    async fn named(&self, member: &Member) -> Candidates {
        let configured = self.configured.get(&member.peer.to_string());
        let names =
            [&member.address].into_iter().chain(configured.filter(|it| **it != member.address));
        let mut candidates = Candidates::default();
        for answer in join_all(names.map(|name| self.resolve(name))).await {
            match answer {
                Ok(records) => {
                    for record in records {
                        if !candidates.named.contains(&record) {
                            candidates.named.push(record);
                        }
                    }
                }
                Err(problem) => candidates.problem = candidates.problem.or(Some(problem)),
            }
        }
        candidates
    }

    /// The most likely listen address of a member that has dialled this node from `remote`.
    pub(crate) async fn listener(&self, member: &Member, remote: IpAddr) -> SocketAddr {
        let named = self.named(member).await.named;
        let is_confirmed = |at: &&SocketAddr| self.owner(**at, Duration::MAX) == Some(member.peer);
        let there = || named.iter().filter(|at| at.ip() == remote);
        // Behind a NAT or on a host with several addresses, no candidate is at `remote`.
        let best = there().find(is_confirmed).or_else(|| there().next()).or(named.first());
        best.copied().unwrap_or_else(|| SocketAddr::new(remote, member.address.port()))
    }

    async fn resolve(&self, address: &Address) -> Answer {
        if let Some(literal) = address.socket_addr() {
            return Ok(vec![literal]);
        }
        let pending = {
            let mut lookups = self.lookups.lock();
            if lookups.len() >= ENTRIES_MAX {
                lookups.clear();
            }
            let first = || Lookup { last: Err(no_resolver(address)), pending: None };
            let lookup = lookups.entry(address.clone()).or_insert_with(first);
            lookup.pending.get_or_insert_with(|| look_up(address.clone()).shared()).clone()
        };
        let answer = tokio::time::timeout(LOOKUP_WAIT, pending).await;
        let mut lookups = self.lookups.lock();
        let Some(lookup) = lookups.get_mut(address) else { return Err(no_resolver(address)) };
        if let Ok(answer) = answer {
            let answer = answer.unwrap_or_else(|_| Err(no_resolver(address)));
            if let Err(problem) = &answer
                && answer != lookup.last
            {
                tracing::warn!(%problem, "a peer's name does not resolve; retrying at each dial");
            }
            *lookup = Lookup { last: answer, pending: None };
        }
        lookup.last.clone()
    }

    /// The key that answered at an address no longer than `age` ago.
    pub(crate) fn owner(&self, address: SocketAddr, age: Duration) -> Option<PeerId> {
        let (owner, at) = self.owners.lock().get(&address).copied()?;
        (at.elapsed() <= age).then_some(owner)
    }

    /// Fails an outbound handshake that another key answered. libp2p checks this only after it has
    /// given up the other addresses, and after the wrong node has replaced its good connection.
    pub(crate) fn check(&self, obtained: PeerId, endpoint: &ConnectedPoint) -> io::Result<()> {
        let ConnectedPoint::Dialer { address, .. } = endpoint else { return Ok(()) };
        if let Some(address) = socket_addr(address) {
            let mut owners = self.owners.lock();
            if owners.len() >= ENTRIES_MAX {
                owners.clear();
            }
            owners.insert(address, (obtained, Instant::now()));
        }
        if address.iter().any(|part| matches!(part, Protocol::P2p(wanted) if wanted != obtained)) {
            return Err(io::Error::other("another node answers there"));
        }
        Ok(())
    }
}

pub(crate) fn multiaddr(address: SocketAddr) -> Multiaddr {
    Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port()))
}

pub(crate) fn socket_addr(address: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = address.iter();
    match (parts.next()?, parts.next()?) {
        (Protocol::Ip4(ip), Protocol::Tcp(port)) => Some((ip, port).into()),
        (Protocol::Ip6(ip), Protocol::Tcp(port)) => Some((ip, port).into()),
        _ => None,
    }
}
