//! Enforces admission on the network.
//!
//! Raft frames are exchanged only with peers that have accepted this incarnation, so this node
//! forms quorums only with peers that know it. Foreign peers can deliver only admission messages.

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_types::{Disk, Gone, Inbox, Lane, NodeId, SendError, Wire, WireEvent};

use super::Desk;
use super::message::{Said, WORD_BYTES_MAX, read_cluster};

/// Whether the lane carries votes or log entries.
const fn is_fenced(lane: Lane) -> bool {
    match lane {
        Lane::Append | Lane::Vote | Lane::Snapshot => true,
        Lane::Gossip | Lane::Call | Lane::Control | Lane::Blob => false,
    }
}

/// The network as Raft sees it: peers that have not accepted this node appear disconnected.
#[derive(Debug)]
pub struct Fence<RT: AsyncRuntime, D: Disk, W> {
    desk: Desk<RT, D, W>,
    wire: W,
}

impl<RT: AsyncRuntime, D: Disk, W: Clone> Clone for Fence<RT, D, W> {
    fn clone(&self) -> Self {
        Self { desk: self.desk.clone(), wire: self.wire.clone() }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Fence<RT, D, W> {
    /// Wraps a network.
    pub fn new(desk: Desk<RT, D, W>, wire: W) -> Self {
        Self { desk, wire }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Wire for Fence<RT, D, W> {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        if is_fenced(lane) && !self.desk.is_accepted_by(to) {
            return Err(SendError::Unconnected);
        }
        self.wire.send(to, lane, frame)
    }
}

/// Inbound filter that consumes admission messages and drops fenced frames. The next inbox sees a
/// peer come up only once that peer has accepted this node.
#[derive(Debug)]
pub struct Porch<I, RT: AsyncRuntime, D: Disk, W> {
    /// The receiver of admission messages.
    pub desk: Desk<RT, D, W>,
    /// The receiver of all other events.
    pub inside: I,
}

impl<I: Inbox, RT: AsyncRuntime, D: Disk, W: Wire> Inbox for Porch<I, RT, D, W> {
    async fn deliver(&self, event: WireEvent) {
        if let WireEvent::Frame { from, lane: Lane::Control, frame } = &event
            && let Some(cluster) = read_cluster(frame)
        {
            return self.desk.hear_cluster(*from, cluster);
        }
        match &event {
            WireEvent::Frame { from, lane: Lane::Control, frame }
                if frame.len() <= WORD_BYTES_MAX =>
            {
                if let Some(said) = Said::read(frame) {
                    // Boxed so that the future of every frame is not as large as that of a file
                    // write.
                    if Box::pin(self.desk.hear(*from, said)).await {
                        self.inside.deliver(WireEvent::PeerUp(*from)).await;
                    }
                    return;
                }
            }
            WireEvent::Frame { from, lane, .. } => {
                if is_fenced(*lane) && !self.desk.is_accepted_by(*from) {
                    return;
                }
            }
            WireEvent::PeerUp(peer) => return self.desk.peer_up(*peer),
            WireEvent::PeerGone(peer, gone) => {
                // A refused connection proves that a peer already reported as down is dead.
                if !self.desk.peer_gone(*peer, *gone) && *gone != Gone::Refused {
                    return;
                }
            }
        }
        if let WireEvent::Frame { from, .. } = &event
            && self.desk.is_elsewhere(*from)
        {
            return;
        }
        self.inside.deliver(event).await;
    }
}
