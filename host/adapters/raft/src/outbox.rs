//! Requests on their way: each has an id, and its reply, its loss or its end is
//! brought to whoever waits for it.
//!
//! A frame may be lost without a word, so every wait has a deadline, which is
//! the waiter's. A peer that is gone fails its requests at once. Ids begin at a
//! random number in every life of a node, so that an answer to an earlier life
//! finds nobody.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Oneshot, OneshotSender};
use quorate_types::{Gone, GroupId, Lane, NodeId, SendError, Wire};

use crate::message::{Message, encode};
use crate::types::{OneshotRx, OneshotTx, locked};

/// The wire, without its type: nothing in this room but `start` needs to know it.
type SendFrame = Box<dyn Fn(NodeId, Lane, Bytes) -> Result<(), SendError> + Send + Sync>;

/// The id of a request that wants no reply. Older programs give one, which finds nobody.
const UNASKED: u64 = 0;

/// Why no reply came.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lost {
    /// The frame was not taken.
    #[error("not sent: {0}")]
    Unsent(#[from] SendError),
    /// The peer went away before it answered.
    #[error("the peer went away")]
    Gone,
    /// Nothing came in time.
    #[error("no answer in time")]
    Late,
    /// An answer came that is none.
    #[error("the answer is of another kind")]
    Nonsense,
}

impl Lost {
    /// Whether the peer is not there.
    pub(crate) const fn is_absence(self) -> bool {
        matches!(self, Self::Unsent(SendError::Unconnected) | Self::Gone)
    }
}

/// What waits for a peer, and what is known of whether it is there.
///
/// One lock has both: a reply that crosses the peer's end either is taken before it, or finds
/// nobody waiting, and so never counts as a sign of life after it.
struct Peer<RT: AsyncRuntime> {
    /// By their ids. Bounded by the clients: two replication streams of a window each, a snapshot
    /// and a vote.
    waiting: BTreeMap<u64, OneshotTx<RT, Message>>,
    /// What the wire last said of its connection: that it is there, or how it went.
    connection: Option<Result<(), Gone>>,
    /// It went away and has answered nothing since, though it may be connected again.
    gone: bool,
    /// When it last answered anything, in time or not.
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
    /// Whether a read waits for replies, to know that this node still leads.
    confirms: AtomicBool,
}

impl<RT: AsyncRuntime> Outbox<RT> {
    /// `first_id` is drawn by the caller, in a task.
    pub(crate) fn new<W: Wire>(group: GroupId, wire: W, first_id: u64) -> Arc<Self> {
        let send = Box::new(move |to, lane, frame| wire.send(to, lane, frame));
        let next_id = AtomicU64::new(first_id);
        let (peers, confirms) = (Mutex::default(), AtomicBool::new(false));
        Arc::new(Self { group, send, next_id, peers, confirms })
    }

    /// Which group.
    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    /// A number that this node gives once in its life.
    pub(crate) fn fresh_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request. Dropping what comes back forgets it.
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

    /// Sends a reply where one is wanted, once; whoever asked has a deadline.
    pub(crate) fn answer(&self, peer: NodeId, lane: Lane, id: u64, message: &Message) {
        if id != UNASKED {
            self.send_once(peer, lane, id, message);
        }
    }

    /// From now on a read waits for replies, or none does; one does at a time.
    pub(crate) fn set_confirms(&self, confirms: bool) {
        self.confirms.store(confirms, Ordering::SeqCst);
    }

    /// Whether a read waits for replies.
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

    /// Brings a reply to whoever waits for it, if it is from the peer that was asked.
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

    /// This peer is connected.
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

    /// Fails every request to a peer that is there: whoever sent them begins anew with it.
    pub(crate) fn give_up(&self, peer: NodeId) {
        self.with(peer, |peer| peer.waiting.clear());
    }

    /// Whether this peer is there, and has answered something within this span.
    pub(crate) fn answers(&self, peer: NodeId, within: Duration) -> bool {
        self.with(peer, |peer| !peer.gone && peer.heard.is_some_and(|at| at.elapsed() <= within))
    }

    /// Whether this peer went away and has answered nothing since.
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

/// A request under way.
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
    use crate::message::Appended;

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
