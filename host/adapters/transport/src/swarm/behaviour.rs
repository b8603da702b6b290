//! The swarm behaviour that admits peers and chooses among duplicate connections.
//!
//! A peer id outside the member list is rejected after its handshake, before it gets any stream.
//!
//! Both nodes of a pair may dial, and the lower id chooses the connection. The chooser keeps a
//! recent connection, so that crossing dials lose no frames. Otherwise it takes the new one,
//! because a peer that redials has abandoned the old. Opening lanes signals the choice; the higher
//! node opens its own lanes only on a connection where it has accepted one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler, ToSwarm,
};
use libp2p::{Multiaddr, PeerId};
use quorate_types::{Lane, NodeId};

use crate::members::Members;
use crate::swarm::handler::{LaneChange, LaneHandler, Reopen};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("the peer id is not on the list of members")]
    UnknownPeer,
    #[error("duplicate of a recent connection")]
    Duplicate,
}

#[derive(Debug)]
pub(crate) struct LaneEvent {
    pub(crate) node: NodeId,
    pub(crate) connection: ConnectionId,
    pub(crate) change: LaneChange,
}

struct Chosen {
    connection: ConnectionId,
    since: Instant,
}

pub(crate) struct Lanes {
    members: Arc<Members>,
    handshake_timeout: Duration,
    /// The chosen connection to each peer for which this node decides.
    chosen: BTreeMap<NodeId, Chosen>,
    /// The swarm drains this queue before it delivers more input.
    events: VecDeque<ToSwarm<LaneEvent, Reopen>>,
}

impl Lanes {
    pub(crate) fn new(members: Arc<Members>, handshake_timeout: Duration) -> Self {
        Self { members, handshake_timeout, chosen: BTreeMap::new(), events: VecDeque::new() }
    }

    pub(crate) fn reopen(&mut self, peer: PeerId, connection: ConnectionId, lane: Lane) {
        self.events.push_back(ToSwarm::NotifyHandler {
            peer_id: peer,
            handler: NotifyHandler::One(connection),
            event: Reopen(lane),
        });
    }

    /// Forgets an abandoned connection, so that a slow close does not block its replacement.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        self.chosen.retain(|_, chosen| chosen.connection != connection);
    }

    fn admit(
        &mut self,
        connection: ConnectionId,
        peer: &PeerId,
    ) -> Result<LaneHandler, ConnectionDenied> {
        let node =
            self.members.node_of(peer).ok_or_else(|| ConnectionDenied::new(Denial::UnknownPeer))?;
        if !self.members.decides(node) {
            return Ok(LaneHandler::following(self.handshake_timeout));
        }
        // A dial that crossed the chosen connection completes within the handshake timeout.
        let is_recent = |chosen: &Chosen| chosen.since.elapsed() < self.handshake_timeout;
        if self.chosen.get(&node).is_some_and(is_recent) {
            return Err(ConnectionDenied::new(Denial::Duplicate));
        }
        self.chosen.insert(node, Chosen { connection, since: Instant::now() });
        Ok(LaneHandler::leading(self.handshake_timeout))
    }
}

impl NetworkBehaviour for Lanes {
    type ConnectionHandler = LaneHandler;
    type ToSwarm = LaneEvent;

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<LaneHandler, ConnectionDenied> {
        self.admit(connection, &peer)
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<LaneHandler, ConnectionDenied> {
        self.admit(connection, &peer)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ConnectionClosed(closed) = event {
            self.forget(closed.connection_id);
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        change: LaneChange,
    ) {
        if let Some(node) = self.members.node_of(&peer) {
            let event = LaneEvent { node, connection, change };
            self.events.push_back(ToSwarm::GenerateEvent(event));
        }
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<LaneEvent, Reopen>> {
        // Every caller that adds an event polls the swarm afterwards, so no waker is needed.
        self.events.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
