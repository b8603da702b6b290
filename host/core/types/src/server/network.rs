//! The interface to other nodes: authenticated, ordered lanes of frames.
//!
//! A frame arrives whole, at most once and in its lane's order, or not at all. A broken connection
//! or a full queue loses frames, so a request that needs a reply carries an id and a deadline.

use std::future::Future;

use bytes::Bytes;

use crate::id::NodeId;

/// An ordered channel of frames to one peer. Lanes share a connection but do not block each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Raft log replication.
    Append,
    /// Raft votes, pre-votes, leader transfer and liveness. Bulk data never delays this lane.
    Vote,
    /// Raft snapshots.
    Snapshot,
    /// Liveness, load samples and anti-entropy.
    Gossip,
    /// Routed calls and their replies.
    Call,
    /// Requests forwarded to a leader, credits, and policy preparation.
    Control,
    /// Blob chunks.
    Blob,
}

impl Lane {
    /// Every lane, in the order of their numbers.
    pub const ALL: [Self; 7] = [
        Self::Append,
        Self::Vote,
        Self::Snapshot,
        Self::Gossip,
        Self::Call,
        Self::Control,
        Self::Blob,
    ];

    /// The lane's number in the peer protocol.
    pub const fn number(self) -> u8 {
        match self {
            Self::Append => 0,
            Self::Vote => 1,
            Self::Snapshot => 2,
            Self::Gossip => 3,
            Self::Call => 4,
            Self::Control => 5,
            Self::Blob => 6,
        }
    }

    /// The lane with this number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}

/// The cause of a peer's disconnection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The connection broke and a new one was refused: the process is not running.
    Refused,
    /// The connection broke, or pings failed, and the peer does not answer.
    Timeout,
    /// The connection was closed gracefully.
    Closed,
}

/// An event from the network.
#[derive(Clone, Debug)]
pub enum NetworkEvent {
    /// A frame from an authenticated peer.
    Frame {
        /// The sender.
        from: NodeId,
        /// The lane.
        lane: Lane,
        /// The body, at most `FRAME_BYTES_MAX`.
        frame: Bytes,
    },
    /// Frames can be exchanged with this peer from now on.
    PeerUp(NodeId),
    /// The peer is disconnected.
    PeerDown(NodeId, DisconnectReason),
}

/// An error from queueing a frame. The frame is lost, and the network does not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// No connection.
    #[error("the peer is not connected")]
    Unconnected,
    /// The lane's queue is full.
    #[error("the peer's queue is full")]
    Full,
    /// Larger than `FRAME_BYTES_MAX`.
    #[error("the frame is larger than the limit")]
    TooLarge,
}

/// The sending half of the network.
pub trait Network: Clone + Send + Sync + 'static {
    /// Queues `frame` for `to` and returns at once.
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError>;
}

/// The receiving half, passed to the network when it is created.
pub trait Inbox: Send + Sync + 'static {
    /// Delivers one event. A pending future applies backpressure to this peer's lane only.
    fn deliver(&self, event: NetworkEvent) -> impl Future<Output = ()> + Send;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_round_trip_by_number() {
        for lane in Lane::ALL {
            assert_eq!(Lane::from_number(lane.number()), Some(lane));
        }
        assert_eq!(Lane::from_number(7), None);
    }
}
