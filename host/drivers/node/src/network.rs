//! Connects the runtime to the libp2p transport.

mod bootstrap;
mod certificate_names;
mod check_in;
mod join;
mod removal;
mod retirement_query;
mod secret_query;
mod sponsor;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_bft_runtime::{CouncilInbox, CouncilQueue};
use quorate_runtime::boot::{Connector, OnFormerMembers};
use quorate_runtime::discovery::{KnownServers, ServerSource};
use quorate_runtime::{Contact, Dial};
pub use quorate_transport::resolve;
use quorate_transport::{
    JoinConnection, PeerAddress, Peers, StartError, Transport, TransportOptions, peer_id_of,
};
use quorate_types::address::Address;
use quorate_types::member::NodeRole;
use quorate_types::{Inbox, NodeId};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::config::NodeConfig;
pub use bootstrap::WaitingNode;
pub use check_in::{CheckInError, check_in, check_in_by_token, until_removed, watch_membership};
pub(crate) use check_in::{Servers, ask_all as renew_credentials, known_servers};
pub use join::{JoinCredential, JoinError, Welcome, WelcomeMember, join};
pub(crate) use retirement_query::ask_retired;
pub(crate) use secret_query::fetch_secrets;
pub(crate) use sponsor::{JoinOffer, serve_joins};

/// A worker is connected to up to 255 others, so it pings rarely. Servers still ping it every second.
const WORKER_PING_INTERVAL: Duration = Duration::from_secs(30);
/// A starting worker waits this long for a host at its own address, which may be out of date.
const OWN_ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of a starting node, for health probes. Clones share state.
#[derive(Clone, Default)]
pub struct StartupState(Arc<Mutex<Progress>>);

impl std::fmt::Debug for StartupState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StartupState").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Progress {
    step: Option<String>,
    peers: Option<watch::Receiver<Peers>>,
    servers: Option<ServerSource>,
}

impl StartupState {
    /// Records the step that the node has reached. Anybody who reaches the API can read it.
    pub fn set(&self, step: impl Into<String>) {
        self.0.lock().step = Some(step.into());
    }

    /// The condition that the node waits for, and why each missing peer cannot be reached.
    pub fn reason(&self) -> String {
        let progress = self.0.lock();
        let mut reason = progress.step.as_deref().unwrap_or("reading the configuration").to_owned();
        let peers = progress.peers.as_ref().map(|peers| peers.borrow().clone()).unwrap_or_default();
        for (node, status) in peers {
            if let Some(problem) = status.problem {
                reason += &format!("; {node}: {problem}");
            }
        }
        reason
    }

    /// The servers in the node's member list, from the time that it has read that list.
    fn known_servers(&self) -> Option<KnownServers> {
        self.0.lock().servers.as_ref().and_then(|source| source())
    }
}

/// Opens transports to the configured members, using the node's key.
pub(crate) struct TransportConnector<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) key: &'a [u8; 32],
    pub(crate) startup: &'a StartupState,
    pub(crate) council: Option<CouncilQueue>,
}

impl TransportConnector<'_> {
    fn addresses(&self) -> impl Iterator<Item = (NodeId, PeerAddress)> {
        self.config.members.iter().map(|member| {
            let (peer_id, address) = (member.peer.clone(), member.address.clone());
            (NodeId(member.id), PeerAddress { peer_id, address })
        })
    }
}

impl Connector for TransportConnector<'_> {
    type Network = Transport;
    type Error = StartError;

    fn role(&self) -> NodeRole {
        self.config.node.role
    }

    fn configured_members(&self) -> BTreeMap<NodeId, Contact> {
        let contact =
            |peer: PeerAddress| Contact { peer: peer.peer_id, address: peer.address.to_string() };
        self.addresses().map(|(node, peer)| (node, contact(peer))).collect()
    }

    async fn connect(
        &self,
        inbox: impl Inbox,
        on_former_members: OnFormerMembers,
    ) -> Result<(Transport, Dial), StartError> {
        let (own, peers) = (&self.config.node, self.addresses().collect());
        let mut options = TransportOptions::new(*self.key, self.config.id(), own.listen, peers);
        options.seeds = self.config.discovery.seeds.clone();
        options.mdns = self.config.discovery.mdns;
        if self.config.is_worker() {
            options.ping.interval = WORKER_PING_INTERVAL;
        }
        // The council bypasses relays, because a Byzantine server could claim a path and cut it.
        let inbox = CouncilInbox { queue: self.council.clone(), inner: inbox };
        let transport = Transport::start_on_current_runtime(options, inbox).await?;
        self.startup.0.lock().peers = Some(transport.watch_peers());
        let former_members = crate::disaster_recovery::former_members(&own.data_dir);
        Ok((transport.clone(), dial(transport, former_members, on_former_members)))
    }

    fn report_wait(&self, reason: String) {
        self.startup.set(reason);
    }

    fn report_servers(&self, servers: ServerSource) {
        self.startup.0.lock().servers = Some(servers);
    }

    async fn finds_own_key(&self, address: &str) -> bool {
        let listening = async {
            let records = resolve(&address.parse::<Address>().ok()?).await.ok()?;
            TcpStream::connect(&records[..]).await.ok()?.peer_addr().ok()
        };
        let Ok(Some(record)) = timeout(OWN_ADDRESS_TIMEOUT, listening).await else { return false };
        let answer = JoinConnection::open(self.key, record).await;
        answer.is_ok_and(|answer| answer.peer_id() == peer_id_of(self.key))
    }

    async fn disconnect(&self, transport: Transport) {
        transport.shutdown().await;
    }
}

/// Returns the callback that passes member lists to the transport. Former members may connect too,
/// but only to be rejected by admission, which learns of them through `on_former_members`.
fn dial(
    transport: Transport,
    former_members: BTreeMap<NodeId, PeerAddress>,
    on_former_members: OnFormerMembers,
) -> Dial {
    Box::new(move |list| {
        let mut peers = BTreeMap::new();
        for (node, Contact { peer: peer_id, address }) in list {
            match address.parse() {
                Ok(address) => {
                    peers.insert(node, PeerAddress { peer_id, address });
                }
                Err(error) => {
                    tracing::warn!(%node, %error, "cannot dial a member: invalid address")
                }
            }
        }
        let is_new = |(node, former): &(&NodeId, &PeerAddress)| {
            let is_back = peers.values().any(|peer| peer.peer_id == former.peer_id);
            !is_back && !peers.contains_key(node)
        };
        let away = former_members.iter().filter(is_new);
        let away: BTreeMap<_, _> = away.map(|(node, former)| (*node, former.clone())).collect();
        on_former_members(away.keys().copied().collect());
        peers.extend(away);
        transport.set_peers(peers);
    })
}
