//! Diverts council frames from the network's inbound events, and passes the rest on.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_crank::queue::Queue;
use quorate_types::{Inbox, Lane, NodeId, WireEvent};

use crate::chamber::Input;
use crate::lines::HEAD;

/// Queued inputs above which client requests are rejected.
const INPUTS_MAX: usize = 16_384;
/// Queued frames per peer.
const FRAMES_MAX: usize = 1_024;
/// Queued bytes per peer. Frames are at most 4 MiB, usually a few hundred bytes. The excess is
/// dropped, which the protocol tolerates, so a flooding peer cannot crowd out the others.
const BYTES_MAX: usize = 16 << 20;

/// The replica's input queue. Created before the network, and passed to [`open`](crate::open).
#[derive(Clone, Debug)]
pub struct Ear {
    pub(crate) inputs: Queue<Input>,
    shares: Shares,
}

impl Default for Ear {
    fn default() -> Self {
        Self { inputs: Queue::new(INPUTS_MAX), shares: Shares::default() }
    }
}

/// One peer's usage of the queue.
#[derive(Debug, Default)]
struct Share {
    frames: usize,
    bytes: usize,
    /// Whether frames were dropped since the peer last had none queued.
    overflows: bool,
}

#[derive(Clone, Debug, Default)]
struct Shares(Arc<Mutex<BTreeMap<NodeId, Share>>>);

impl Shares {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Share>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves space for a frame, unless the peer has used up its quota.
    fn take(&self, peer: NodeId, bytes: usize) -> Option<Place> {
        let mut shares = self.lock();
        let share = shares.entry(peer).or_default();
        if share.frames == FRAMES_MAX || share.bytes + bytes > BYTES_MAX {
            // Warn once, since logging every drop would add to the load.
            if !std::mem::replace(&mut share.overflows, true) {
                tracing::warn!(from = %peer, "peer exceeds its council queue quota; dropping frames");
            }
            return None;
        }
        share.frames += 1;
        share.bytes += bytes;
        Some(Place { shares: self.clone(), peer, bytes })
    }
}

/// A frame's share of its peer's quota, released on drop.
#[derive(Debug)]
pub(crate) struct Place {
    shares: Shares,
    peer: NodeId,
    bytes: usize,
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(share) = self.shares.lock().get_mut(&self.peer) {
            share.frames -= 1;
            share.bytes -= self.bytes;
            share.overflows &= share.frames > 0;
        }
    }
}

/// An inbox that diverts council frames to the replica.
#[derive(Clone, Debug)]
pub struct Hall<I> {
    /// The replica's queue, or `None` on a node without a council.
    pub ear: Option<Ear>,
    /// The inbox for all other events.
    pub inside: I,
}

fn is_ours(lane: Lane, frame: &Bytes) -> bool {
    matches!(lane, Lane::Vote | Lane::Append) && frame.starts_with(&HEAD)
}

impl Ear {
    fn hear(&self, from: NodeId, lane: Lane, frame: Bytes) {
        if let Some(place) = self.shares.take(from, frame.len()) {
            self.inputs.push_always(Input::Frame(from, lane, frame, place));
        }
    }
}

impl<I: Inbox> Inbox for Hall<I> {
    async fn deliver(&self, event: WireEvent) {
        match (&event, &self.ear) {
            (WireEvent::Frame { from, lane, frame }, ear) if is_ours(*lane, frame) => {
                if let Some(ear) = ear {
                    ear.hear(*from, *lane, frame.clone());
                }
                return;
            }
            (WireEvent::PeerUp(peer), Some(ear)) => ear.inputs.push_always(Input::Up(*peer)),
            (WireEvent::PeerGone(peer, _how), Some(ear)) => {
                ear.inputs.push_always(Input::Gone(*peer));
            }
            (WireEvent::Frame { .. } | WireEvent::PeerUp(_) | WireEvent::PeerGone(..), _) => {}
        }
        self.inside.deliver(event).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_floods_the_council_takes_nobody_elses_place() {
        let (ear, liar, honest) = (Ear::default(), NodeId(1), NodeId(2));
        let say = |who, bytes| ear.hear(who, Lane::Vote, vec![0; bytes].into());
        for _ in 0..2 * FRAMES_MAX {
            say(liar, 1);
        }
        assert_eq!(ear.inputs.len(), FRAMES_MAX);
        say(honest, 1);
        assert_eq!(ear.inputs.len(), FRAMES_MAX + 1);
        while ear.inputs.try_pop().is_some() {}
        for _ in 0..8 {
            say(liar, BYTES_MAX / 4);
        }
        assert_eq!(ear.inputs.len(), 4, "handled frames release their quota");
    }
}
