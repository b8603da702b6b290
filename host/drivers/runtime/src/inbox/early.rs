//! Keeps the connections and blob requests that arrive while a node starts.
//!
//! A peer asks for blobs as soon as it connects. Unlike Raft, it does not repeat a request soon, so
//! a dropped one would stall its copies, and any change of the voters, for a whole timeout.
//! The request can even arrive before the peer has accepted this node, and so before `PeerUp`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft_rt::Instant;
use quorate_types::NodeId;

use crate::blobs::REQUEST_TIMEOUT;

/// The limits for one peer. Its further requests time out.
const FRAMES_MAX: usize = 64;
const BYTES_MAX: usize = 1 << 20;

pub(super) struct EarlyPeers<I> {
    up: BTreeSet<NodeId>,
    /// Each peer's frames, with the times of their arrival.
    frames: BTreeMap<NodeId, Vec<(I, Bytes)>>,
}

impl<I: Instant> EarlyPeers<I> {
    pub(super) const fn new() -> Self {
        Self { up: BTreeSet::new(), frames: BTreeMap::new() }
    }

    pub(super) fn connect(&mut self, peer: NodeId) {
        self.up.insert(peer);
    }

    /// Forgets the peer's requests, because it may restart and use their ids again.
    pub(super) fn disconnect(&mut self, peer: NodeId) {
        self.up.remove(&peer);
        self.frames.remove(&peer);
    }

    pub(super) fn keep(&mut self, now: I, peer: NodeId, frame: Bytes) {
        self.expire(now);
        let frames = self.frames.entry(peer).or_default();
        let bytes: usize = frames.iter().map(|(_arrived, kept)| kept.len()).sum();
        if frames.len() < FRAMES_MAX && bytes + frame.len() <= BYTES_MAX {
            frames.push((now, frame));
        }
    }

    pub(super) fn take_peers(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.up)
    }

    pub(super) fn take_frames(&mut self, now: I) -> BTreeMap<NodeId, Vec<(I, Bytes)>> {
        self.expire(now);
        std::mem::take(&mut self.frames)
    }

    /// A request that its sender has given up could start work that nobody ends.
    fn expire(&mut self, now: I) {
        for frames in self.frames.values_mut() {
            frames.retain(|(arrived, _frame)| now < *arrived + REQUEST_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;
    use quorate_sim_runtime::SimRuntime;

    use super::*;

    #[test]
    fn frames_are_bounded_and_end_with_their_connection_or_timeout() {
        let mut early = EarlyPeers::new();
        let start =
            SimRuntime::new(1).block_on(async { <SimRuntime as AsyncRuntime>::Instant::now() });
        early.connect(NodeId(4));
        early.keep(start, NodeId(4), Bytes::new());

        let now = start + REQUEST_TIMEOUT;
        for (peer, bytes) in [(1, 1), (2, BYTES_MAX / 2), (3, 1)] {
            early.connect(NodeId(peer));
            let frame = Bytes::from(vec![0; bytes]);
            (0..100).for_each(|_| early.keep(now, NodeId(peer), frame.clone()));
        }
        early.disconnect(NodeId(3));
        early.connect(NodeId(3));

        // This peer has yet to accept the node.
        early.keep(now, NodeId(5), Bytes::new());

        let frames = early.take_frames(now);
        let counts: Vec<_> = frames.iter().map(|(peer, kept)| (peer.0, kept.len())).collect();
        assert_eq!(counts, [(1, FRAMES_MAX), (2, 2), (4, 0), (5, 1)]);
        assert_eq!(early.take_peers(), [1, 2, 3, 4].map(NodeId).into());
    }
}
