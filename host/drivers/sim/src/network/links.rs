//! The state of the simulated network: attached nodes, connections and link faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::rng::Rng;
use quorate_types::{DisconnectReason, Lane, NetworkEvent, NodeId, SendError};

use super::{DELAY_US_MIN, SharedInbox};
use crate::config::Knobs;
use crate::runtime::{self, MpscSender};

/// A directed link: (from, to).
pub(super) type Link = (NodeId, NodeId);
pub(super) type LaneId = (NodeId, NodeId, Lane);

/// A frame in flight.
pub(super) struct Packet {
    pub(super) at: Duration,
    /// The connection that carries the frame. The frame is lost if that connection closes.
    pub(super) connection: u64,
    pub(super) frame: Bytes,
}

/// One end of a connection.
pub(super) struct ConnectionEnd {
    /// The node at this end, and its peer.
    pub(super) link: Link,
    pub(super) connection: u64,
    /// The extra latency of a slow link.
    pub(super) latency: Duration,
}

#[derive(Default)]
pub(super) struct Port {
    pub(super) incarnation: u64,
    pub(super) inbox: Option<SharedInbox>,
    /// Connection events not yet delivered to the node, in order.
    pub(super) events: VecDeque<NetworkEvent>,
}

pub(super) struct Links {
    pub(super) rng: Rng,
    pub(super) loss_ppm: u32,
    pub(super) repeat_ppm: u32,
    pub(super) delay_us_max: u64,
    pub(super) ports: BTreeMap<NodeId, Port>,
    pub(super) cuts: BTreeSet<Link>,
    /// Links whose ends use different protocol versions.
    pub(super) incompatible: BTreeSet<Link>,
    /// The extra latency of slow links, in microseconds.
    pub(super) slow: BTreeMap<Link, u64>,
    /// Paused nodes, which answer no pings.
    pub(super) paused: BTreeSet<NodeId>,
    /// The peers that each node accepts. A node without a list accepts all.
    pub(super) peer_lists: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// Counts partitions and heals, so that a delayed timeout can tell that it is stale.
    pub(super) generation: u64,
    /// The connection that each end believes is open, by (node, peer).
    up: BTreeMap<Link, u64>,
    connections: u64,
    pub(super) lanes: BTreeMap<LaneId, MpscSender<Packet>>,
}

impl Links {
    pub(super) fn new(seed: u64, knobs: &Knobs) -> Self {
        Self {
            rng: Rng::new(seed),
            loss_ppm: knobs.loss_ppm,
            repeat_ppm: knobs.repeat_ppm,
            delay_us_max: knobs.delay_us_max.max(DELAY_US_MIN + 1),
            ports: BTreeMap::new(),
            cuts: BTreeSet::new(),
            incompatible: BTreeSet::new(),
            slow: BTreeMap::new(),
            paused: BTreeSet::new(),
            peer_lists: BTreeMap::new(),
            generation: 0,
            up: BTreeMap::new(),
            connections: 0,
            lanes: BTreeMap::new(),
        }
    }

    fn is_open(&self, link: Link) -> bool {
        !self.cuts.contains(&link)
            && !self.paused.contains(&link.0)
            && !self.paused.contains(&link.1)
    }

    /// Whether both directions are open, not slow, and use the same protocol version.
    pub(super) fn is_healthy(&self, (one, other): Link) -> bool {
        let both = [(one, other), (other, one)];
        let is_healthy = |link: &Link| {
            self.is_open(*link)
                && !self.slow.contains_key(link)
                && !self.incompatible.contains(link)
        };
        both.iter().all(is_healthy) && self.is_admitted((one, other))
    }

    /// Whether each node is on the other's peer list.
    fn is_admitted(&self, (one, other): Link) -> bool {
        let admits = |node, peer| self.peer_lists.get(node).is_none_or(|list| list.contains(peer));
        admits(&one, &other) && admits(&other, &one)
    }

    /// Sets the peers that `node` accepts. Returns the nodes that have new events.
    pub(super) fn set_peers(&mut self, node: NodeId, peers: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        self.peer_lists.insert(node, peers);
        let others: Vec<NodeId> = self.ports.keys().copied().collect();
        let rejected = others.into_iter().filter(|other| !self.is_admitted((node, *other)));
        let rejected: Vec<NodeId> = rejected.collect();
        let close = |other| self.disconnect((node, other), DisconnectReason::Closed);
        let mut notified: BTreeSet<NodeId> = rejected.into_iter().flat_map(close).collect();
        notified.append(&mut self.connect());
        notified
    }

    /// Connects every pair that can connect. Returns the nodes that have new events.
    pub(super) fn connect(&mut self) -> BTreeSet<NodeId> {
        let live = self.ports.iter().filter(|(_, port)| port.inbox.is_some());
        let live: Vec<NodeId> = live.map(|(node, _)| *node).collect();
        let mut notified = BTreeSet::new();
        for (one, other) in live.iter().flat_map(|one| live.iter().map(|other| (*one, *other))) {
            let links = [(one, other), (other, one)];
            let is_free = |link: &Link| self.is_open(*link) && !self.up.contains_key(link);
            if one < other && links.iter().all(is_free) && self.is_admitted((one, other)) {
                self.connections += 1;
                for (node, peer) in links {
                    self.up.insert((node, peer), self.connections);
                    self.push_event(node, NetworkEvent::PeerUp(peer));
                    notified.insert(node);
                }
            }
        }
        notified
    }

    pub(super) fn ends_of(&self, node: NodeId) -> Vec<ConnectionEnd> {
        self.ends(|(of, _)| *of == node)
    }

    /// The peers' ends of the node's connections.
    pub(super) fn ends_at_peers(&self, node: NodeId) -> Vec<ConnectionEnd> {
        self.ends(|(_, to)| *to == node)
    }

    fn ends(&self, which: impl Fn(&Link) -> bool) -> Vec<ConnectionEnd> {
        let latency = |(of, to): Link| self.slow.get(&(to, of)).copied().unwrap_or(0);
        let ends = self.up.iter().filter(|(link, _)| which(link));
        let end = |(link, connection): (&Link, &u64)| {
            let latency = Duration::from_micros(latency(*link));
            ConnectionEnd { link: *link, connection: *connection, latency }
        };
        ends.map(end).collect()
    }

    /// Removes a stopped node's ends without generating events.
    pub(super) fn drop_ends(&mut self, node: NodeId) {
        self.up.retain(|(of, _), _| *of != node);
    }

    /// Closes one end of a connection, unless it is already closed.
    pub(super) fn break_end(
        &mut self,
        link: Link,
        connection: u64,
        how: DisconnectReason,
    ) -> BTreeSet<NodeId> {
        let (node, peer) = link;
        if self.up.get(&link) != Some(&connection) {
            return BTreeSet::new();
        }
        self.up.remove(&link);
        // If the peer has restarted, a redial reaches it instead of being refused.
        let is_back = self.ports.get(&peer).is_some_and(|port| port.inbox.is_some());
        let reconnects = how == DisconnectReason::Refused && is_back;
        let how = if reconnects { DisconnectReason::Closed } else { how };
        self.push_event(node, NetworkEvent::PeerDown(peer, how));
        BTreeSet::from([node])
    }

    pub(super) fn disconnect(
        &mut self,
        (one, other): Link,
        how: DisconnectReason,
    ) -> BTreeSet<NodeId> {
        let mut notified = BTreeSet::new();
        for (node, peer) in [(one, other), (other, one)] {
            if self.up.remove(&(node, peer)).is_some() {
                self.push_event(node, NetworkEvent::PeerDown(peer, how));
                notified.insert(node);
            }
        }
        notified
    }

    /// Closes the peers' ends of all connections to `node`, which does not notice yet.
    pub(super) fn close_at_peers(
        &mut self,
        node: NodeId,
        how: DisconnectReason,
    ) -> BTreeSet<NodeId> {
        let ends = self.ends_at_peers(node);
        ends.into_iter().flat_map(|end| self.break_end(end.link, end.connection, how)).collect()
    }

    fn push_event(&mut self, node: NodeId, event: NetworkEvent) {
        if let Some(port) = self.ports.get_mut(&node)
            && port.inbox.is_some()
        {
            port.events.push_back(event);
        }
    }

    /// Draws a frame's arrival time, connection and number of copies. `None` if the frame is lost.
    pub(super) fn send(
        &mut self,
        (from, to, lane): LaneId,
        incarnation: u64,
    ) -> Result<Option<(Duration, u64, usize)>, SendError> {
        let is_of = |port: &Port| port.incarnation == incarnation && port.inbox.is_some();
        let connection = self.up.get(&(from, to)).copied();
        let (Some(connection), true) = (connection, self.ports.get(&from).is_some_and(is_of))
        else {
            return Err(SendError::Unconnected);
        };
        let is_there = self.ports.get(&to).is_some_and(|port| port.inbox.is_some());
        let loss_ppm = self.loss_ppm;
        if !is_there || self.cuts.contains(&(from, to)) || self.rng.bernoulli(loss_ppm) {
            return Ok(None);
        }
        let repeat_ppm = match lane {
            Lane::Append | Lane::Vote | Lane::Snapshot => self.repeat_ppm,
            Lane::Gossip | Lane::Call | Lane::Control | Lane::Blob => 0,
        };
        let copies = 1 + usize::from(self.rng.bernoulli(repeat_ppm));
        let more_us = self.slow.get(&(from, to)).copied().unwrap_or(0);
        let spread = self.delay_us_max - DELAY_US_MIN + more_us;
        let delay = DELAY_US_MIN + more_us + self.rng.below(spread);
        Ok(Some((runtime::elapsed() + Duration::from_micros(delay), connection, copies)))
    }

    /// The frame as the receiver sees it: on an incompatible link, with another version number.
    pub(super) fn as_received(&self, link: Link, frame: Bytes) -> Bytes {
        if !self.incompatible.contains(&link) {
            return frame;
        }
        let mut bytes = frame.to_vec();
        // The CBOR prefixes of Raft frames, of kernel and blob frames, and of gossip frames.
        if let [0xa5, 0, _, 1, version, ..] | [0x82, version, ..] | [0x83, _, version, ..] =
            &mut *bytes
        {
            *version += 1;
        }
        bytes.into()
    }

    /// The inbox that receives a packet, if its connection is still open at the receiver.
    pub(super) fn arrive(&self, (from, to, _): LaneId, packet: &Packet) -> Option<SharedInbox> {
        let open = !self.cuts.contains(&(from, to))
            && self.up.get(&(to, from)) == Some(&packet.connection);
        self.ports.get(&to).and_then(|port| port.inbox.clone()).filter(|_| open)
    }
}
