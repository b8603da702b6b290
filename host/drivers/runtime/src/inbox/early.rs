//! Keeps the connections and blob requests that arrive while a node starts.
//!
//! A peer asks for blobs as soon as it connects. Unlike Raft, it does not repeat a request soon, so
//! a dropped one would stall its copies, and any change of the voters, for a whole timeout.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::NodeId;

/// The limits for one peer. Its further requests time out.
const FRAMES_MAX: usize = 64;
const BYTES_MAX: usize = 1 << 20;

/// The frames of each connected peer.
#[derive(Debug, Default)]
pub(super) struct EarlyPeers(BTreeMap<NodeId, Vec<Bytes>>);

impl EarlyPeers {
    pub(super) fn connect(&mut self, peer: NodeId) {
        self.0.entry(peer).or_default();
    }

    /// Forgets the peer's requests, because it may restart and use their ids again.
    pub(super) fn disconnect(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    pub(super) fn keep(&mut self, peer: NodeId, frame: Bytes) {
        let Some(frames) = self.0.get_mut(&peer) else { return };
        let bytes: usize = frames.iter().chain([&frame]).map(Bytes::len).sum();
        if frames.len() < FRAMES_MAX && bytes <= BYTES_MAX {
            frames.push(frame);
        }
    }

    pub(super) fn take(&mut self) -> BTreeMap<NodeId, Vec<Bytes>> {
        std::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_bounded_and_end_with_their_connection() {
        let mut early = EarlyPeers::default();
        for (peer, bytes) in [(1, 1), (2, BYTES_MAX / 2), (3, 1)] {
            early.connect(NodeId(peer));
            let frame = Bytes::from(vec![0; bytes]);
            (0..100).for_each(|_| early.keep(NodeId(peer), frame.clone()));
        }
        early.disconnect(NodeId(3));
        early.connect(NodeId(3));

        let counts: Vec<_> = early.take().values().map(Vec::len).collect();
        assert_eq!(counts, [FRAMES_MAX, 2, 0]);
    }
}
