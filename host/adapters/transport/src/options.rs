//! The transport's configuration and startup errors.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_types::NodeId;
use quorate_types::address::Address;
use quorate_types::limits::LANE_BYTES_MAX;

/// An entry of the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer id of its node key, as [`peer_id_of`](crate::peer_id_of) prints it.
    pub peer_id: String,
    /// The peer's address, which every member must be able to reach.
    pub address: Address,
}

/// Limits of one lane's queue to one peer. A frame that does not fit is dropped with
/// `SendError::Full`, and the sender's deadline handles the loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueBound {
    /// Maximum queued frames.
    pub frames_max: usize,
    /// Maximum queued bytes. An empty queue accepts any frame of legal size.
    pub bytes_max: usize,
}

impl Default for QueueBound {
    /// 16,384 frames are 47 ms at the 345,000 frames/s that one connection carries with 64 in
    /// flight; beyond that, senders should learn that the peer is slow. 8 MiB hold two maximum-size
    /// frames, one being written and the next. Seven full lanes to a stalled peer hold 56 MiB.
    fn default() -> Self {
        Self { frames_max: 16_384, bytes_max: LANE_BYTES_MAX }
    }
}

/// Ping settings for detecting an unresponsive connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PingLimits {
    /// Delay between a reply and the next ping.
    pub interval: Duration,
    /// Timeout for a reply. Longer than `interval`, because a ping queues behind bulk traffic and a
    /// busy peer's scheduler.
    pub timeout: Duration,
    /// Consecutive failures, with no frame received between them, that close the connection. libp2p
    /// never reports the first failure, so the effective minimum is 2.
    pub failures_max: u32,
}

impl Default for PingLimits {
    fn default() -> Self {
        Self { interval: Duration::from_secs(1), timeout: Duration::from_secs(2), failures_max: 2 }
    }
}

/// Configuration of a [`Transport`](crate::Transport). `new` sets default limits.
#[derive(Clone)]
pub struct TransportOptions {
    /// The ed25519 seed of this node's key, which determines its peer id.
    pub key: [u8; 32],
    /// This node's id.
    pub node: NodeId,
    /// The listen address. Port 0 selects a free port, and `[::]` includes IPv4.
    pub listen: SocketAddr,
    /// The initial members: all are dialled, and no other peer may connect. An entry for `node`
    /// itself is optional and must carry this key's peer id. These addresses are still tried after
    /// a later list has given the same keys other addresses.
    pub peers: BTreeMap<NodeId, PeerAddress>,
    /// Addresses at which any member may be. Every record of a name is tried.
    pub seeds: Vec<Address>,
    /// Whether to announce this node, and to look for the members, with multicast DNS.
    pub mdns: bool,
    /// Bounds of each lane's queue to each peer.
    pub queue: QueueBound,
    /// Ping settings.
    pub ping: PingLimits,
    /// Timeout for authenticating a connection, and again for opening all its lanes.
    pub handshake_timeout: Duration,
    /// Timeout for the TCP probe of a lost peer: three intercontinental round trips.
    pub probe_timeout: Duration,
    /// The first wait between two dials; doubled at each failure and jittered.
    pub redial_first: Duration,
    /// The longest wait between two dials. Dialling never ends.
    pub redial_max: Duration,
}

impl TransportOptions {
    /// Options with the default limits.
    pub fn new(
        key: [u8; 32],
        node: NodeId,
        listen: SocketAddr,
        peers: BTreeMap<NodeId, PeerAddress>,
    ) -> Self {
        Self {
            key,
            node,
            listen,
            peers,
            seeds: Vec::new(),
            mdns: false,
            queue: QueueBound::default(),
            ping: PingLimits::default(),
            handshake_timeout: Duration::from_secs(5),
            probe_timeout: Duration::from_millis(500),
            redial_first: Duration::from_millis(50),
            redial_max: Duration::from_secs(2),
        }
    }
}

/// Omits the secret key.
impl fmt::Debug for TransportOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransportOptions")
            .field("node", &self.node)
            .field("listen", &self.listen)
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

/// An error starting a transport.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A peer id does not parse.
    #[error(
        "invalid peer id `{text}` for {node} ({reason}); run `quorate node key FILE` on that node"
    )]
    BadPeerId {
        /// The member.
        node: NodeId,
        /// The invalid peer id.
        text: String,
        /// The parse error.
        reason: String,
    },
    /// Two nodes have the same peer id.
    #[error(
        "{first} and {second} carry the same peer id {peer_id}; each node needs a key of its own"
    )]
    SharedPeerId {
        /// The first node.
        first: NodeId,
        /// The second node.
        second: NodeId,
        /// The shared peer id.
        peer_id: String,
    },
    /// The cluster file gives this node another key's peer id.
    #[error(
        "the cluster file says that {node} has peer id {listed}, but this key's is {own}; \
         start the node with its own key, or correct the cluster file"
    )]
    NotOurKey {
        /// This node.
        node: NodeId,
        /// The peer id in the cluster file.
        listed: String,
        /// The peer id of the key.
        own: String,
    },
    /// Another process uses the listen address.
    #[error("{address} is taken by another process; stop it, or choose another listen address")]
    PortTaken {
        /// The listen address.
        address: SocketAddr,
    },
    /// The address cannot be listened on for another reason.
    #[error("cannot listen on {address}; choose an address of this machine and a port it may use")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A thread, an event queue or a library could not be initialized.
    #[error("cannot set up {what}; check the limits on threads and open files")]
    Setup {
        /// The component that failed.
        what: &'static str,
        /// The cause.
        source: io::Error,
    },
}
