//! The other nodes as the blob exchange sees them: their roles and connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_types::quorum::majority;
use quorate_types::{Digest, Disk, Network, NodeId};

use super::BlobExchange;
use crate::discovery::workers::{Rights, WorkerRights};

#[derive(Default)]
pub(super) struct Peers {
    /// The connected peers.
    up: BTreeSet<NodeId>,
    servers: BTreeSet<NodeId>,
    /// The worker nodes, which only cache blobs: they are never asked for one, or counted.
    workers: BTreeSet<NodeId>,
    /// Knows of a worker before it can connect, which may be long before the log lists it here.
    rights: Arc<WorkerRights>,
    /// The system group's voters. They are empty at first, and may be out of date.
    voters: BTreeSet<NodeId>,
    /// Counts the changes after which a missing blob may be found, or turn out to be lost.
    changes: u64,
    /// That count when a read last waited in vain for a server to connect.
    awaited_at: Option<u64>,
}

impl Peers {
    pub(super) fn new(servers: BTreeSet<NodeId>) -> Self {
        Self { servers, ..Self::default() }
    }

    pub(super) fn set_members(&mut self, servers: BTreeSet<NodeId>, workers: BTreeSet<NodeId>) {
        self.changes += u64::from(servers != self.servers);
        self.servers = servers;
        self.workers = workers;
    }

    pub(super) fn set_rights(&mut self, rights: Arc<WorkerRights>) {
        self.rights = rights;
    }

    pub(super) fn set_voters(&mut self, voters: BTreeSet<NodeId>) {
        self.voters = voters;
    }

    /// Returns whether the peer may have blobs to copy.
    pub(super) fn connect(&mut self, peer: NodeId) -> bool {
        self.up.insert(peer);

        let is_source = !self.is_worker(peer);
        self.changes += u64::from(is_source);
        is_source
    }

    pub(super) fn disconnect(&mut self, peer: NodeId) {
        self.up.remove(&peer);
    }

    pub(super) fn disconnect_all(&mut self) {
        self.up.clear();
    }

    pub(super) fn is_up(&self, peer: NodeId) -> bool {
        self.up.contains(&peer)
    }

    pub(super) fn is_worker(&self, node: NodeId) -> bool {
        self.workers.contains(&node) || self.rights.of(node) != Rights::Server
    }

    pub(super) const fn servers(&self) -> &BTreeSet<NodeId> {
        &self.servers
    }

    pub(super) const fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// Whether a read should wait for these servers. One that is not connected is awaited once, as
    /// after a start. Later reads fail at once, so that their tasks give up their slots.
    pub(super) fn may_answer_soon(&self, silent: &BTreeSet<NodeId>) -> bool {
        self.awaited_at != Some(self.changes) || silent.iter().any(|peer| self.is_up(*peer))
    }

    pub(super) const fn on_waited_in_vain(&mut self) {
        self.awaited_at = Some(self.changes);
    }

    pub(super) const fn changes(&self) -> u64 {
        self.changes
    }
}

/// Whether `nodes` include a majority of `voters`.
pub(super) fn has_majority(nodes: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> bool {
    nodes.intersection(voters).count() >= majority(voters.len())
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// The connected peers that are not workers. A lagging node may not have a new
    /// server in its member list yet.
    pub(super) fn reachable_servers(&self) -> Vec<NodeId> {
        let peers = &self.lock().peers;
        peers.up.iter().copied().filter(|peer| !peers.is_worker(*peer)).collect()
    }

    /// The reachable servers, in an order that spreads blobs across them.
    pub(super) fn peers_for(&self, digest: Digest) -> Vec<NodeId> {
        let mut peers = self.reachable_servers();
        if !peers.is_empty() {
            let first = usize::from(digest.0[0]) % peers.len();
            peers.rotate_left(first);
        }
        peers
    }
}
