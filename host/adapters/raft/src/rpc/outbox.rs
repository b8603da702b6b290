//! Tracks outgoing requests by id and matches replies to them.
//!
//! Frames can be lost silently, so each caller sets a deadline. Requests to a disconnected peer
//! fail at once. Ids start at a random number on each boot, so that a reply to an earlier
//! incarnation matches no request.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender};
use quorate_types::{Gone, GroupId, Lane, NodeId, SendError, Wire};

use crate::rpc::message::{Message, encode};
use crate::types::{OneshotRx, OneshotTx, locked};

/// The type-erased network, so that only `Raft::start` is generic over it.
type SendFrame = Box<dyn Fn(NodeId, Lane, Bytes) -> Result<(), SendError> + Send + Sync>;

/// The id of a request that needs no reply. Older binaries reply anyway, which is ignored.
const UNASKED: u64 = 0;

/// Why a request got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lost {
    #[error("not sent: {0}")]
    Unsent(#[from] SendError),
    #[error("peer disconnected")]
    Gone,
    #[error("request timed out")]
    Late,
    #[error("unexpected reply")]
    Nonsense,
}

impl Lost {
    /// Whether the peer is disconnected.
    pub(crate) const fn is_absence(self) -> bool {
        matches!(self, Self::Unsent(SendError::Unconnected) | Self::Gone)
    }
}

/// A peer's pending requests and connection state.
///
/// One lock covers both, so a reply that races with a disconnect either completes first or finds no
/// request. Such a reply never marks the peer as alive after the disconnect.
struct Peer<RT: AsyncRuntime> {
    /// By request id. Bounded by the clients: two replication windows, a snapshot and a vote.
    waiting: BTreeMap<u64, OneshotTx<RT, Message>>,
    /// The last connection event from the network.
    connection: Option<Result<(), Gone>>,
    /// The peer disconnected and has not replied since, although it may have reconnected.
    gone: bool,
    /// Time of the last reply, including late ones.
    heard: Option<RT::Instant>,
}

impl<RT: AsyncRuntime> Default for Peer<RT> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), connection: None, gone: false, heard: None }
    }
}

/// The requests of one group on one node.
pub(crate) struct Outbox<RT: AsyncRuntime> {
    group: GroupId,
    send: SendFrame,
    next_id: AtomicU64,
    peers: Mutex<BTreeMap<NodeId, Peer<RT>>>,
    /// Whether a read is waiting for replies to confirm leadership.
    confirms: AtomicBool,
}

impl<RT: AsyncRuntime> Outbox<RT> {
    /// The caller picks a random `first_id`, which requires a runtime task.
    pub(crate) fn new<W: Wire>(group: GroupId, wire: W, first_id: u64) -> Arc<Self> {
        let send = Box::new(move |to, lane, frame| wire.send(to, lane, frame));
        let next_id = AtomicU64::new(first_id);
        let (peers, confirms) = (Mutex::default(), AtomicBool::new(false));
        Arc::new(Self { group, send, next_id, peers, confirms })
    }

    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    /// An id that is unique within this incarnation of the node.
    pub(crate) fn fresh_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request. Dropping the returned future cancels the wait.
    pub(crate) fn ask(
        self: &Arc<Self>,
        peer: NodeId,
        lane: Lane,
        message: &Message,
    ) -> Result<Asked<RT>, SendError> {
        let id = self.fresh_id();
        let (reply, receiver) = RT::Oneshot::channel();
        self.with(peer, |peer| peer.waiting.insert(id, reply));
        let asked = Asked { peer, id, receiver, outbox: Arc::clone(self) };
        self.send(peer, lane, id, message)?;
        Ok(asked)
    }

    /// Sends a request and waits for its reply.
    pub(crate) async fn ask_within(
        self: &Arc<Self>,
        peer: NodeId,
        lane: Lane,
        message: &Message,
        timeout: Duration,
    ) -> Result<Message, Lost> {
        let asked = self.ask(peer, lane, message)?;
        RT::timeout(timeout, asked).await.unwrap_or(Err(Lost::Late))
    }

    /// Sends a request that wants no reply, and may be lost.
    pub(crate) fn tell(&self, peer: NodeId, lane: Lane, message: &Message) {
        self.send_once(peer, lane, UNASKED, message);
    }

    /// Sends a reply if one is wanted. There is no retry, because the requester has a deadline.
    pub(crate) fn answer(&self, peer: NodeId, lane: Lane, id: u64, message: &Message) {
        if id != UNASKED {
            self.send_once(peer, lane, id, message);
        }
    }

    /// Records whether a read is waiting for replies. Only one confirmation runs at a time.
    pub(crate) fn set_confirms(&self, confirms: bool) {
        self.confirms.store(confirms, Ordering::SeqCst);
    }

    pub(crate) fn confirms(&self) -> bool {
        self.confirms.load(Ordering::SeqCst)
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
            peer.heard = Some(RT::Instant::now());
            peer.gone &= reply.is_none();
            reply
        });
        if let Some(Err(_unread)) = reply.map(|reply| reply.send(message)) {
            tracing::trace!(group = %self.group, %from, id, "reply came too late");
        }
    }

    /// Marks the peer as connected.
    pub(crate) fn peer_up(&self, peer: NodeId) {
        self.with(peer, |peer| peer.connection = Some(Ok(())));
    }

    /// Fails every request to this peer.
    pub(crate) fn peer_gone(&self, peer: NodeId, how: Gone) {
        self.with(peer, |peer| {
            (peer.connection, peer.gone) = (Some(Err(how)), true);
            peer.waiting.clear();
        });
    }

    /// Fails all pending requests to a connected peer, so that their senders start over.
    pub(crate) fn give_up(&self, peer: NodeId) {
        self.with(peer, |peer| peer.waiting.clear());
    }

    /// Whether the peer is connected and has replied within `max_age`.
    pub(crate) fn answers(&self, peer: NodeId, within: Duration) -> bool {
        self.with(peer, |peer| !peer.gone && peer.heard.is_some_and(|at| at.elapsed() <= within))
    }

    /// Whether the peer disconnected and has not replied since.
    pub(crate) fn is_gone(&self, peer: NodeId) -> bool {
        self.with(peer, |peer| peer.gone)
    }

    /// Whether this peer is connected now.
    pub(crate) fn is_up(&self, peer: NodeId) -> bool {
        self.with(peer, |peer| peer.connection == Some(Ok(())))
    }

    /// Whether this peer's port refuses connections.
    pub(crate) fn is_dead(&self, peer: NodeId) -> bool {
        self.with(peer, |peer| peer.connection == Some(Err(Gone::Refused)))
    }

    fn with<T>(&self, peer: NodeId, act: impl FnOnce(&mut Peer<RT>) -> T) -> T {
        act(locked(&self.peers).entry(peer).or_default())
    }
}

/// A request in flight, which resolves to its reply.
pub(crate) struct Asked<RT: AsyncRuntime> {
    peer: NodeId,
    id: u64,
    receiver: OneshotRx<RT, Message>,
    outbox: Arc<Outbox<RT>>,
}

impl<RT: AsyncRuntime> Future for Asked<RT> {
    type Output = Result<Message, Lost>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver)
            .poll(context)
            .map(|reply| reply.map_err(|_sender_dropped| Lost::Gone))
    }
}

impl<RT: AsyncRuntime> Drop for Asked<RT> {
    fn drop(&mut self) {
        self.outbox.with(self.peer, |peer| peer.waiting.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt_sim::SimRuntime;
    use openraft_rt_tokio::TokioRuntime;

    use super::*;
    use crate::rpc::message::Appended;

    #[derive(Clone)]
    struct Nowhere;

    impl Wire for Nowhere {
        fn send(&self, _to: NodeId, _lane: Lane, _frame: Bytes) -> Result<(), SendError> {
            Ok(())
        }
    }

    #[test]
    fn who_is_there_and_silent_is_not_absent() {
        let absent = [Lost::Unsent(SendError::Unconnected), Lost::Gone].map(Lost::is_absence);
        let silent = [Lost::Late, Lost::Nonsense, Lost::Unsent(SendError::Full)];
        assert_eq!((absent, silent.map(Lost::is_absence)), ([true; 2], [false; 3]));
    }

    #[test]
    fn who_waits_no_more_is_forgotten() {
        let outbox = Outbox::<SimRuntime>::new(GroupId(7), Nowhere, 1);
        assert_eq!(outbox.group(), GroupId(7));
        let message = Message::Appended(Appended::Whole);
        let asked = outbox.ask(NodeId(2), Lane::Vote, &message).expect("sent");
        let waiting = || outbox.with(NodeId(2), |peer| peer.waiting.len());
        assert_eq!(waiting(), 1);
        drop(asked);
        assert_eq!(waiting(), 0);
    }

    #[test]
    fn a_reply_that_crosses_the_end_of_its_peer_is_no_sign_of_life() {
        let outbox = Outbox::<TokioRuntime>::new(GroupId(7), Nowhere, 1);
        let message = || Message::Appended(Appended::Whole);
        for peer in (0..50).map(NodeId) {
            let ask = |_| outbox.ask(peer, Lane::Vote, &message()).expect("sent");
            let asked: Vec<_> = (0..1_000).map(ask).collect();
            std::thread::scope(|scope| {
                scope.spawn(|| outbox.peer_gone(peer, Gone::Refused));
                asked.iter().for_each(|one| outbox.complete(peer, one.id, message()));
            });
            assert!(outbox.is_gone(peer), "{peer}");
        }
    }
}
