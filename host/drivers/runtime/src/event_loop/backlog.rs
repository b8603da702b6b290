//! Buffers call frames while a peer's lane is full.
//!
//! A lane holds a few MiB per peer and drops the excess, but a reply can be 64 MiB and must have no
//! gaps. Such frames wait here and are sent in order as the lane drains.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_types::{Lane, Network, NodeId, SendError};

/// Buffer limit per peer: two of the largest replies. Further frames are dropped, and their calls
/// fail as if the peer were lost.
const BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Default)]
struct PeerBuffer {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

/// The buffered frames by peer. Empty buffers are removed.
#[derive(Debug, Default)]
pub(crate) struct Backlog(BTreeMap<NodeId, PeerBuffer>);

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn send(&mut self, network: &impl Network, to: NodeId, frame: Bytes) {
        if !self.0.contains_key(&to) {
            match network.send(to, Lane::Call, frame.clone()) {
                Err(SendError::Full) => {}
                Ok(()) => return,
                Err(error) => return tracing::debug!(%to, %error, "cannot send a frame"),
            }
        }
        let buffer = self.0.entry(to).or_default();
        if buffer.bytes + frame.len() > BYTES_MAX {
            return tracing::warn!(%to, "dropped a call frame: the peer's backlog is full");
        }
        buffer.bytes += frame.len();
        buffer.frames.push_back(frame);
    }

    pub(crate) fn flush(&mut self, network: &impl Network) {
        self.0.retain(|to, buffer| {
            while let Some(frame) = buffer.frames.front() {
                match network.send(*to, Lane::Call, frame.clone()) {
                    Err(SendError::Full) => return true,
                    // The disconnect itself fails the peer's calls.
                    Err(SendError::Unconnected) => return false,
                    Ok(()) | Err(SendError::TooLarge) => {}
                }
                buffer.bytes -= frame.len();
                buffer.frames.pop_front();
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    /// A network that holds two frames, and on which node 9 is disconnected.
    #[derive(Clone, Default)]
    struct TinyNetwork(Arc<Mutex<Vec<Bytes>>>);

    impl Network for TinyNetwork {
        fn send(&self, to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
            let mut held = self.0.lock();
            match () {
                () if to == NodeId(9) => Err(SendError::Unconnected),
                () if held.len() == 2 => Err(SendError::Full),
                () => {
                    held.push(frame);
                    Ok(())
                }
            }
        }
    }

    #[test]
    fn buffered_frames_are_sent_in_order() {
        let (network, mut backlog) = (TinyNetwork::default(), Backlog::default());
        let taken = || std::mem::take(&mut *network.0.lock());
        for frame in ["a", "b", "c", "d", "e"] {
            backlog.send(&network, NodeId(1), frame.into());
        }
        let mut all = taken();
        // The lane has capacity again, but a new frame must not overtake the backlog.
        backlog.send(&network, NodeId(1), "f".into());
        assert!(taken().is_empty());
        while !backlog.is_empty() {
            backlog.flush(&network);
            all.extend(taken());
        }
        assert_eq!(all.concat(), b"abcdef");
        backlog.send(&network, NodeId(9), "lost".into());
        assert!(backlog.is_empty());
    }
}
