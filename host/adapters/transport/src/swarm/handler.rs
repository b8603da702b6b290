//! The libp2p connection handler: opens each lane of one connection, reopens lanes on request, and
//! reports streams that completed the lane handshake.
//!
//! `libp2p-stream` is unsuitable for two reasons. Its inbound channel has capacity one and drops a
//! second stream that arrives in the same poll, as the three Raft lanes of a new connection do. It
//! also opens streams on a random connection, whereas a lane belongs to exactly one. This handler
//! never drops a stream, and each stream carries its connection's id.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::Stream;
use libp2p::swarm::handler::{
    ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound,
    ListenUpgradeError,
};
use libp2p::swarm::{
    ConnectionHandler, ConnectionHandlerEvent, StreamUpgradeError, SubstreamProtocol,
};
use quorate_types::Lane;

use crate::swarm::lane_handshake::{AcceptLane, HandshakeError, OpenLane};

#[derive(Debug)]
pub(crate) enum LaneChange {
    /// An outbound stream, which this node writes.
    Opened(Lane, Stream),
    /// An inbound stream, which this node reads.
    Accepted(Lane, Stream),
    /// The peer did not accept an outbound lane.
    Failed(Lane, String),
    Malformed(String),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reopen(pub(crate) Lane);

pub(crate) struct LaneHandler {
    /// At most one entry per lane, because a lane is reopened only after it ended.
    to_open: VecDeque<Lane>,
    /// Bounded by the multiplexer's streams; emptied at each poll.
    changes: VecDeque<LaneChange>,
    /// Outbound lanes wait until the peer opens its first lane.
    following: bool,
    timeout: Duration,
}

impl LaneHandler {
    /// The handler for the node that chooses the connection, which opens its lanes at once.
    pub(crate) fn leading(timeout: Duration) -> Self {
        let (to_open, changes) = (VecDeque::from(Lane::ALL), VecDeque::new());
        Self { to_open, changes, following: false, timeout }
    }

    /// The handler for the other node, which opens its lanes after accepting one.
    pub(crate) fn following(timeout: Duration) -> Self {
        let (to_open, changes) = (VecDeque::new(), VecDeque::new());
        Self { to_open, changes, following: true, timeout }
    }
}

impl ConnectionHandler for LaneHandler {
    type FromBehaviour = Reopen;
    type ToBehaviour = LaneChange;
    type InboundProtocol = AcceptLane;
    type OutboundProtocol = OpenLane;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Lane;

    fn listen_protocol(&self) -> SubstreamProtocol<AcceptLane> {
        SubstreamProtocol::new(AcceptLane, ()).with_timeout(self.timeout)
    }

    /// Members stay connected until pings fail, framing is violated or a node shuts down.
    fn connection_keep_alive(&self) -> bool {
        true
    }

    fn poll(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<OpenLane, Lane, LaneChange>> {
        if let Some(change) = self.changes.pop_front() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(change));
        }
        if let Some(lane) = self.to_open.pop_front() {
            let protocol = SubstreamProtocol::new(OpenLane(lane), lane).with_timeout(self.timeout);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        // The connection polls again after each call below, so no waker is kept.
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, Reopen(lane): Reopen) {
        self.to_open.push_back(lane);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "addresses and protocol lists are not ours")]
    fn on_connection_event(&mut self, event: ConnectionEvent<'_, AcceptLane, OpenLane, (), Lane>) {
        let change = match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (lane, stream),
                info: (),
            }) => {
                if std::mem::take(&mut self.following) {
                    self.to_open.extend(Lane::ALL);
                }
                LaneChange::Accepted(lane, stream)
            }
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol: stream,
                info: lane,
            }) => LaneChange::Opened(lane, stream),
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info: lane, error }) => {
                LaneChange::Failed(lane, reason_of(&error))
            }
            ConnectionEvent::ListenUpgradeError(ListenUpgradeError { info: (), error }) => {
                match error {
                    // The peer reopens the lane if it still needs it.
                    HandshakeError::Broken(_) => return,
                    HandshakeError::UnknownLane { .. } | HandshakeError::WrongEcho { .. } => {
                        LaneChange::Malformed(error.to_string())
                    }
                }
            }
            _ => return,
        };
        self.changes.push_back(change);
    }
}

fn reason_of(error: &StreamUpgradeError<HandshakeError>) -> String {
    match error {
        StreamUpgradeError::Timeout => "lane handshake timed out".to_owned(),
        StreamUpgradeError::NegotiationFailed => {
            "the peer does not support the lane's protocol".to_owned()
        }
        StreamUpgradeError::Apply(error) => error.to_string(),
        StreamUpgradeError::Io(error) => error.to_string(),
    }
}
