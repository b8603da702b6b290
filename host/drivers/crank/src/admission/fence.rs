//! Where admission stands in the way of frames: a peer that has not accepted this
//! life of the directory gets no frame of the log from here, and none of its comes
//! in. So this node takes part in no quorum but with those who know it. From a peer of
//! another cluster or era nothing comes in at all but its words about that.

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_types::{Disk, Gone, Inbox, Lane, NodeId, SendError, Wire, WireEvent};

use super::Desk;
use super::word::{Said, WORD_BYTES_MAX, read_cluster};

/// Lanes on which votes are cast and entries promised.
const fn is_fenced(lane: Lane) -> bool {
    match lane {
        Lane::Append | Lane::Vote | Lane::Snapshot => true,
        Lane::Gossip | Lane::Call | Lane::Control | Lane::Blob => false,
    }
}

/// The wire as the log has it.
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
    /// This wire, with this desk in the way.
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

/// Takes this room's words out of what arrives, and passes on what may pass. For the rooms inside
/// a peer comes up when it has accepted this node.
#[derive(Debug)]
pub struct Porch<I, RT: AsyncRuntime, D: Disk, W> {
    /// Whose words.
    pub desk: Desk<RT, D, W>,
    /// Whatever else comes.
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
                    // Boxed, or the future of every frame would be as large as that of writing a file.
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
                // One that turns out dead later was passed on as gone before.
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
