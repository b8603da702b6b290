//! The connection status of each peer, for operators and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::address::Address;
use quorate_types::{DisconnectReason, NodeId};
use tokio::sync::watch;

/// The state of the connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// Not connected since the start.
    Connecting,
    /// Frames can be exchanged.
    Up,
    /// Disconnected for this reason, and being redialled.
    Gone(DisconnectReason),
}

/// A snapshot of one peer's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member's node id.
    pub node: NodeId,
    /// Its peer id.
    pub peer_id: String,
    /// The address in the member list.
    pub address: Address,
    /// The connection state.
    pub state: PeerState,
    /// The number of the last connection, or 0. Each connection of the transport gets a higher one.
    pub connection: u64,
    /// The last dial or connection error; `None` once the peer is up.
    pub problem: Option<String>,
    /// The last answered ping's round trip.
    pub round_trip: Option<Duration>,
}

/// A snapshot of all peers, by node.
pub type Peers = BTreeMap<NodeId, PeerStatus>;

/// The status of all peers, written by the peer tasks and watched by the transport's owner.
#[derive(Clone)]
pub(crate) struct StatusTable(Arc<watch::Sender<Peers>>);

impl StatusTable {
    pub(crate) fn new(peers: Peers) -> Self {
        Self(Arc::new(watch::Sender::new(peers)))
    }

    pub(crate) fn change(&self, node: NodeId, change: impl FnOnce(&mut PeerStatus)) {
        self.0.send_modify(|peers| {
            if let Some(status) = peers.get_mut(&node) {
                change(status);
            }
        });
    }

    pub(crate) fn add(&self, status: PeerStatus) {
        self.0.send_modify(|peers| drop(peers.insert(status.node, status)));
    }

    pub(crate) fn remove(&self, node: NodeId) {
        self.0.send_modify(|peers| drop(peers.remove(&node)));
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Peers> {
        self.0.subscribe()
    }
}
