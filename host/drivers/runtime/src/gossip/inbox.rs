//! The frames and connection changes that wait for the gossip task. Peers take turns, so a peer
//! that floods this node loses only its own frames.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::restriction::Restrictions;
use quorate_types::{Lane, NetworkEvent, NodeId};

/// Queued bytes of one peer: a tenth of a second of merging. Further frames are dropped, and
/// anti-entropy fetches their content later.
const PEER_BYTES_MAX: usize = 4 << 20;
/// Queued bytes of all peers.
const BYTES_MAX: usize = 64 << 20;
/// The memory of a queued frame beside its content.
const FRAME_OVERHEAD: usize = 128;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Frame(NodeId, Bytes),
    Peer(NodeId, bool),
    Restrictions(Arc<Restrictions>),
}

#[derive(Default)]
struct PeerQueue {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

#[derive(Default)]
struct State {
    /// A change that the task has not taken yet. It precedes everything else.
    restrictions: Option<Arc<Restrictions>>,
    /// The latest change of each peer's connection.
    changes: BTreeMap<NodeId, bool>,
    queues: BTreeMap<NodeId, PeerQueue>,
    /// The peers in `queues`, in the order of their turns.
    turns: VecDeque<NodeId>,
    bytes: usize,
    dropped: u64,
    is_closed: bool,
    reader: Option<Waker>,
}

impl State {
    fn push(&mut self, from: NodeId, frame: &Bytes) {
        let bytes = frame.len() + FRAME_OVERHEAD;
        let queued = self.queues.get(&from).map_or(0, |queue| queue.bytes);
        if queued >= PEER_BYTES_MAX || self.bytes + bytes > BYTES_MAX || self.is_closed {
            self.dropped += 1;
            return;
        }
        if queued == 0 {
            self.turns.push_back(from);
        }
        let queue = self.queues.entry(from).or_default();
        queue.frames.push_back(frame.clone());
        queue.bytes += bytes;
        self.bytes += bytes;
    }

    fn pop(&mut self) -> Option<Event> {
        if let Some(restrictions) = self.restrictions.take() {
            return Some(Event::Restrictions(restrictions));
        }
        if let Some((peer, is_up)) = self.changes.pop_first() {
            return Some(Event::Peer(peer, is_up));
        }
        let from = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&from)?;
        let frame = queue.frames.pop_front()?;
        queue.bytes -= frame.len() + FRAME_OVERHEAD;
        self.bytes -= frame.len() + FRAME_OVERHEAD;
        if queue.frames.is_empty() {
            self.queues.remove(&from);
        } else {
            self.turns.push_back(from);
        }
        Some(Event::Frame(from, frame))
    }
}

/// Clones share state.
#[derive(Clone, Default)]
pub(crate) struct GossipInbox(Arc<Mutex<State>>);

impl GossipInbox {
    /// Records a network event. Returns true for a frame of the gossip keys, which concerns nothing
    /// else on the node.
    pub(crate) fn intercept(&self, event: &NetworkEvent) -> bool {
        match event {
            NetworkEvent::Frame { from, lane, frame } => {
                let is_own = *lane == Lane::Blob && quorate_gossip::is_frame(frame);
                if is_own {
                    self.change(|state| state.push(*from, frame));
                }
                return is_own;
            }
            NetworkEvent::PeerUp(peer) => self.set_peer(*peer, true),
            NetworkEvent::PeerDown(peer, _reason) => self.set_peer(*peer, false),
        }
        false
    }

    pub(crate) fn set_restrictions(&self, restrictions: Arc<Restrictions>) {
        self.change(|state| state.restrictions = Some(restrictions));
    }

    fn set_peer(&self, peer: NodeId, is_up: bool) {
        self.change(|state| {
            state.changes.insert(peer, is_up);
        });
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.lock();
        change(&mut state);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }

    pub(super) fn close(&self) {
        self.change(|state| state.is_closed = true);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    pub(super) fn dropped(&self) -> u64 {
        self.0.lock().dropped
    }

    pub(super) fn try_pop(&self) -> Option<Event> {
        self.0.lock().pop()
    }

    /// Waits for the next event. Returns `None` once the inbox is closed.
    pub(super) async fn pop(&self) -> Option<Event> {
        poll_fn(|context| {
            let mut state = self.0.lock();
            let found = state.pop();
            if found.is_some() || state.is_closed {
                return Poll::Ready(found);
            }
            state.reader = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(from: u64, lane: Lane, content: &Bytes) -> NetworkEvent {
        NetworkEvent::Frame { from: NodeId(from), lane, frame: content.clone() }
    }

    #[test]
    fn flooding_peer_is_bounded_and_delays_no_other_peer() {
        let (inbox, content) = (GossipInbox::default(), Bytes::from(b"gsp1".repeat(256)));
        assert!((0..100_000).all(|_| inbox.intercept(&frame(1, Lane::Blob, &content))));
        assert!(inbox.0.lock().bytes < PEER_BYTES_MAX + 2 * content.len());
        assert!(inbox.dropped() > 95_000);
        assert!(inbox.intercept(&frame(2, Lane::Blob, &content)));
        let senders = [1, 2, 1].map(|from| Some(Event::Frame(NodeId(from), content.clone())));
        assert_eq!([(); 3].map(|()| inbox.try_pop()), senders);
        while inbox.try_pop().is_some() {}
        assert_eq!(inbox.0.lock().bytes, 0);
    }

    #[test]
    fn heartbeats_and_blobs_pass_and_only_a_gossip_frame_enables() {
        let (inbox, own) = (GossipInbox::default(), Bytes::from("gsp1"));
        assert!(!inbox.intercept(&frame(1, Lane::Gossip, &own)));
        assert!(!inbox.intercept(&frame(1, Lane::Blob, &Bytes::from("fix1"))));
        assert!(!inbox.intercept(&NetworkEvent::PeerUp(NodeId(1))));
        assert!(inbox.intercept(&frame(1, Lane::Blob, &own)));
    }
}
