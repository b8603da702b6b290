//! Tracks outgoing requests by id and matches replies to them.
//!
//! Frames can be lost silently, so each caller sets a deadline. Requests to a disconnected peer
//! fail at once. Ids start at a random number on each boot, so that a reply to an earlier
//! incarnation matches no request.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender};
use parking_lot::Mutex;
use quorate_types::{DisconnectReason, GroupId, Lane, Network, NodeId, SendError};

use crate::rpc::message::{Message, encode};
use crate::types::{OneshotRx, OneshotTx};

/// The type-erased network, so that only `Raft::start` is generic over it.
type SendFrame = Box<dyn Fn(NodeId, Lane, Bytes) -> Result<(), SendError> + Send + Sync>;

/// The id of a request that needs no reply.
pub(crate) const NO_REPLY_ID: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("not sent: {0}")]
    NotSent(#[from] SendError),
    #[error("peer disconnected")]
    Gone,
    #[error("request timed out")]
    Timeout,
    #[error("unexpected reply")]
    UnexpectedReply,
}

impl RequestError {
    pub(crate) const fn is_disconnected(self) -> bool {
        matches!(self, Self::NotSent(SendError::Unconnected) | Self::Gone)
    }
}

/// A peer's pending requests and connection state.
///
/// One lock covers both, so a reply that races with a disconnect either completes first or finds no
/// request. Such a reply never marks the peer as alive after the disconnect.
struct PeerState<RT: AsyncRuntime> {
    /// By request id. Bounded by the clients: two replication windows, a snapshot and a vote.
    waiting: BTreeMap<u64, OneshotTx<RT, Message>>,
    /// The last connection event from the network.
    connection: Option<Result<(), DisconnectReason>>,
    /// The peer disconnected and has not replied since, although it may have reconnected.
    gone: bool,
    /// Time of the last reply, including late ones.
    last_reply: Option<RT::Instant>,
}

impl<RT: AsyncRuntime> Default for PeerState<RT> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), connection: None, gone: false, last_reply: None }
    }
}

pub(crate) struct Outbox<RT: AsyncRuntime> {
    group: GroupId,
    send: SendFrame,
    next_id: AtomicU64,
    peers: Mutex<BTreeMap<NodeId, PeerState<RT>>>,
}

impl<RT: AsyncRuntime> Outbox<RT> {
    /// The caller picks a random `first_id`, which requires a runtime task.
    pub(crate) fn new<W: Network>(group: GroupId, network: W, first_id: u64) -> Arc<Self> {
        let send = Box::new(move |to, lane, frame| network.send(to, lane, frame));
        let next_id = AtomicU64::new(first_id);
        Arc::new(Self { group, send, next_id, peers: Mutex::default() })
    }

    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    /// An id that is unique within this incarnation of the node.
    pub(crate) fn next_request_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request. Dropping the returned future cancels the wait.
    pub(crate) fn request(
        self: &Arc<Self>,
        peer: NodeId,
        lane: Lane,
        message: &Message,
    ) -> Result<PendingReply<RT>, SendError> {
        let id = self.next_request_id();
        let (reply, receiver) = RT::Oneshot::channel();
        self.with(peer, |peer| peer.waiting.insert(id, reply));
        let pending = PendingReply { peer, id, receiver, outbox: Arc::clone(self) };
        self.send(peer, lane, id, message)?;
        Ok(pending)
    }

    pub(crate) async fn request_with_timeout(
        self: &Arc<Self>,
        peer: NodeId,
        lane: Lane,
        message: &Message,
        timeout: Duration,
    ) -> Result<Message, RequestError> {
        let pending = self.request(peer, lane, message)?;
        RT::timeout(timeout, pending).await.unwrap_or(Err(RequestError::Timeout))
    }

    /// Sends a request that wants no reply, and may be lost.
    pub(crate) fn notify(&self, peer: NodeId, lane: Lane, message: &Message) {
        self.send_once(peer, lane, NO_REPLY_ID, message);
    }

    /// Sends a reply if one is wanted. There is no retry, because the requester has a deadline.
    pub(crate) fn reply(&self, peer: NodeId, lane: Lane, id: u64, message: &Message) {
        if id != NO_REPLY_ID {
            self.send_once(peer, lane, id, message);
        }
    }

    fn send_once(&self, peer: NodeId, lane: Lane, id: u64, message: &Message) {
        if let Err(error) = self.send(peer, lane, id, message) {
            tracing::debug!(group = %self.group, %peer, ?lane, %error, "a frame was not sent");
        }
    }

    fn send(&self, peer: NodeId, lane: Lane, id: u64, message: &Message) -> Result<(), SendError> {
        (self.send)(peer, lane, encode(self.group, id, message))
    }

    /// Completes the pending request `id`, if it was sent to `from`.
    pub(crate) fn complete(&self, from: NodeId, id: u64, message: Message) {
        let reply = self.with(from, |peer| {
            let reply = peer.waiting.remove(&id);
            peer.last_reply = Some(RT::Instant::now());
            peer.gone &= reply.is_none();
            reply
        });
        if let Some(Err(_unread)) = reply.map(|reply| reply.send(message)) {
            tracing::trace!(group = %self.group, %from, id, "reply came too late");
        }
    }

    pub(crate) fn peer_up(&self, peer: NodeId) {
        self.with(peer, |peer| peer.connection = Some(Ok(())));
    }

    pub(crate) fn peer_gone(&self, peer: NodeId, how: DisconnectReason) {
        self.with(peer, |peer| {
            (peer.connection, peer.gone) = (Some(Err(how)), true);
            peer.waiting.clear();
        });
    }

    /// Fails all pending requests to a connected peer, so that their senders start over.
    pub(crate) fn fail_pending(&self, peer: NodeId) {
        self.with(peer, |peer| peer.waiting.clear());
    }

    /// Whether the peer is connected and has replied within `max_age`.
    pub(crate) fn answers(&self, peer: NodeId, max_age: Duration) -> bool {
        let is_recent = |at: RT::Instant| at.elapsed() <= max_age;
        self.with(peer, |peer| !peer.gone && peer.last_reply.is_some_and(is_recent))
    }

    pub(crate) fn is_gone(&self, peer: NodeId) -> bool {
        self.with(peer, |peer| peer.gone)
    }

    pub(crate) fn is_up(&self, peer: NodeId) -> bool {
        self.with(peer, |peer| peer.connection == Some(Ok(())))
    }

    /// Whether this peer's port refuses connections.
    pub(crate) fn is_dead(&self, peer: NodeId) -> bool {
        self.with(peer, |peer| peer.connection == Some(Err(DisconnectReason::Refused)))
    }

    fn with<T>(&self, peer: NodeId, update: impl FnOnce(&mut PeerState<RT>) -> T) -> T {
        update(self.peers.lock().entry(peer).or_default())
    }
}

pub(crate) struct PendingReply<RT: AsyncRuntime> {
    peer: NodeId,
    id: u64,
    receiver: OneshotRx<RT, Message>,
    outbox: Arc<Outbox<RT>>,
}

impl<RT: AsyncRuntime> Future for PendingReply<RT> {
    type Output = Result<Message, RequestError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = Pin::new(&mut self.receiver).poll(context);
        polled.map(|reply| reply.map_err(|_sender_dropped| RequestError::Gone))
    }
}

impl<RT: AsyncRuntime> Drop for PendingReply<RT> {
    fn drop(&mut self) {
        self.outbox.with(self.peer, |peer| peer.waiting.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt_tokio::TokioRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;
    use crate::rpc::message::Appended;

    #[derive(Clone)]
    struct NullNetwork;

    impl Network for NullNetwork {
        fn send(&self, _to: NodeId, _lane: Lane, _frame: Bytes) -> Result<(), SendError> {
            Ok(())
        }
    }

    #[test]
    fn timeout_is_not_a_disconnect() {
        let absent = [RequestError::NotSent(SendError::Unconnected), RequestError::Gone]
            .map(RequestError::is_disconnected);
        let full = RequestError::NotSent(SendError::Full);
        let silent = [RequestError::Timeout, RequestError::UnexpectedReply, full];
        assert_eq!((absent, silent.map(RequestError::is_disconnected)), ([true; 2], [false; 3]));
    }

    #[test]
    fn dropped_request_is_removed() {
        let outbox = Outbox::<SimRuntime>::new(GroupId(7), NullNetwork, 1);
        assert_eq!(outbox.group(), GroupId(7));
        let message = Message::Appended(Appended::Whole);
        let pending = outbox.request(NodeId(2), Lane::Vote, &message).expect("sent");
        let waiting = || outbox.with(NodeId(2), |peer| peer.waiting.len());
        assert_eq!(waiting(), 1);
        drop(pending);
        assert_eq!(waiting(), 0);
    }

    #[test]
    fn reply_racing_disconnect_does_not_revive_peer() {
        let outbox = Outbox::<TokioRuntime>::new(GroupId(7), NullNetwork, 1);
        let message = || Message::Appended(Appended::Whole);
        for peer in (0..50).map(NodeId) {
            let request = |_| outbox.request(peer, Lane::Vote, &message()).expect("sent");
            let pending: Vec<_> = (0..1_000).map(request).collect();
            std::thread::scope(|scope| {
                scope.spawn(|| outbox.peer_gone(peer, DisconnectReason::Refused));
                pending.iter().for_each(|one| outbox.complete(peer, one.id, message()));
            });
            assert!(outbox.is_gone(peer), "{peer}");
        }
    }
}
