//! Enforces admission on the network.
//!
//! Raft frames are exchanged only with peers that have accepted this incarnation, so this node
//! forms quorums only with peers that know it. Foreign peers can deliver only admission messages.

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_types::{
    DisconnectReason, Disk, Inbox, Lane, Network, NetworkEvent, NodeId, SendError,
};

use super::Admission;
use super::message::{Envelope, MESSAGE_BYTES_MAX, decode_cluster};

const fn is_fenced(lane: Lane) -> bool {
    match lane {
        Lane::Append | Lane::Vote | Lane::Snapshot => true,
        Lane::Gossip | Lane::Call | Lane::Control | Lane::Blob => false,
    }
}

/// The network as Raft sees it: peers that have not accepted this node appear disconnected.
#[derive(Debug)]
pub struct Fence<RT: AsyncRuntime, D: Disk, W> {
    admission: Admission<RT, D, W>,
    network: W,
}

impl<RT: AsyncRuntime, D: Disk, W: Clone> Clone for Fence<RT, D, W> {
    fn clone(&self) -> Self {
        Self { admission: self.admission.clone(), network: self.network.clone() }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Fence<RT, D, W> {
    /// Wraps a network.
    pub fn new(admission: Admission<RT, D, W>, network: W) -> Self {
        Self { admission, network }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Network for Fence<RT, D, W> {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        if is_fenced(lane) && !self.admission.is_accepted_by(to) {
            return Err(SendError::Unconnected);
        }
        self.network.send(to, lane, frame)
    }
}

/// Inbound filter that consumes admission messages and drops fenced frames. The next inbox sees a
/// peer come up only once that peer has accepted this node.
#[derive(Debug)]
pub struct AdmissionFilter<I, RT: AsyncRuntime, D: Disk, W> {
    /// The receiver of admission messages.
    pub admission: Admission<RT, D, W>,
    /// The receiver of all other events.
    pub inner: I,
}

impl<I: Inbox, RT: AsyncRuntime, D: Disk, W: Network> Inbox for AdmissionFilter<I, RT, D, W> {
    async fn deliver(&self, event: NetworkEvent) {
        if let NetworkEvent::Frame { from, lane: Lane::Control, frame } = &event
            && let Some(cluster) = decode_cluster(frame)
        {
            return self.admission.handle_cluster_id(*from, cluster);
        }
        match &event {
            NetworkEvent::Frame { from, lane: Lane::Control, frame }
                if frame.len() <= MESSAGE_BYTES_MAX =>
            {
                if let Some(envelope) = Envelope::read(frame) {
                    // Boxed so that every frame's future is not as large as a file write's.
                    if Box::pin(self.admission.handle_message(*from, envelope)).await {
                        self.inner.deliver(NetworkEvent::PeerUp(*from)).await;
                    }
                    return;
                }
            }
            NetworkEvent::Frame { from, lane: Lane::Blob, .. } => {
                self.admission.on_blob_frame(*from);
            }
            NetworkEvent::Frame { from, lane, .. } => {
                if is_fenced(*lane) && !self.admission.is_accepted_by(*from) {
                    return;
                }
            }
            NetworkEvent::PeerUp(peer) => return self.admission.peer_up(*peer),
            NetworkEvent::PeerDown(peer, gone) => {
                // A refused connection proves that a peer already reported as down is dead.
                if !self.admission.peer_gone(*peer, *gone) && *gone != DisconnectReason::Refused {
                    return;
                }
            }
        }
        if let NetworkEvent::Frame { from, .. } = &event
            && self.admission.is_foreign(*from)
        {
            return;
        }
        self.inner.deliver(event).await;
    }
}
