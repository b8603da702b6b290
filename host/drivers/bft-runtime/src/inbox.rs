//! The event loop's inputs, and the inbox that diverts council frames to it from the network.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_bft::{Decision, Reconfiguration};
use quorate_runtime::queue::Queue;
use quorate_signing::council::VoteKey;
use quorate_types::council::{CouncilReply, Proposal};
use quorate_types::{Inbox, Lane, NetworkEvent, NodeId, RequestError};

use crate::peer_auth::HEAD;

/// Queued inputs above which client requests are rejected.
const INPUTS_MAX: usize = 16_384;
/// Queued frames per peer.
const FRAMES_MAX: usize = 1_024;
/// Queued bytes per peer. Frames are at most 4 MiB, usually a few hundred bytes. The excess is
/// dropped, which the protocol tolerates, so a flooding peer cannot crowd out the others.
const BYTES_MAX: usize = 16 << 20;

pub(crate) type CouncilResult = Result<CouncilReply, RequestError>;
pub(crate) type Responder = Box<dyn FnOnce(CouncilResult) + Send>;

pub(crate) enum Input {
    Frame(NodeId, Lane, Bytes, FramePermit),
    Up(NodeId),
    Down(NodeId),
    /// Records up to this number are durable, as is their last-signed position.
    Durable(u64),
    /// An archived decision that a lagging peer needs.
    Recalled(VoteKey, Decision),
    /// Asks a member for the decisions at these heights, to repair the archive.
    Fetch(VoteKey, Vec<u64>),
    Decide(Proposal, Responder),
    Reconfigure(Reconfiguration, Responder),
    Status(Responder),
}

impl std::fmt::Debug for Input {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Input")
    }
}

/// Stops the replica when dropped, even by a panic, so that waiting clients get an error.
pub(crate) struct StopGuard(pub(crate) Queue<Input>);

impl StopGuard {
    pub(crate) fn log_failure(&self, cannot: &str, error: &(dyn std::error::Error + 'static)) {
        if !self.0.is_closed() {
            tracing::error!(cannot, error, "the council replica on this node has stopped");
        }
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// The replica's input queue. Created before the network, and passed to [`open`](crate::open).
#[derive(Clone, Debug)]
pub struct CouncilQueue {
    pub(crate) inputs: Queue<Input>,
    quotas: Quotas,
}

impl Default for CouncilQueue {
    fn default() -> Self {
        Self { inputs: Queue::new(INPUTS_MAX), quotas: Quotas::default() }
    }
}

#[derive(Debug, Default)]
struct Usage {
    frames: usize,
    bytes: usize,
    /// Whether frames were dropped since the peer last had none queued.
    overflows: bool,
}

#[derive(Clone, Debug, Default)]
struct Quotas(Arc<Mutex<BTreeMap<NodeId, Usage>>>);

impl Quotas {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Usage>> {
        self.0.lock()
    }

    /// Reserves space for a frame, unless the peer has used up its quota.
    fn take(&self, peer: NodeId, bytes: usize) -> Option<FramePermit> {
        let mut quotas = self.lock();
        let usage = quotas.entry(peer).or_default();
        if usage.frames == FRAMES_MAX || usage.bytes + bytes > BYTES_MAX {
            // Warn once, since logging every drop would add to the load.
            if !std::mem::replace(&mut usage.overflows, true) {
                tracing::warn!(from = %peer, "peer exceeds its council queue quota; dropping frames");
            }
            return None;
        }
        usage.frames += 1;
        usage.bytes += bytes;
        Some(FramePermit { quotas: self.clone(), peer, bytes })
    }
}

/// A frame's share of its peer's quota, released on drop.
#[derive(Debug)]
pub(crate) struct FramePermit {
    quotas: Quotas,
    peer: NodeId,
    bytes: usize,
}

impl Drop for FramePermit {
    fn drop(&mut self) {
        if let Some(usage) = self.quotas.lock().get_mut(&self.peer) {
            usage.frames -= 1;
            usage.bytes -= self.bytes;
            usage.overflows &= usage.frames > 0;
        }
    }
}

/// An inbox that diverts council frames to the replica.
#[derive(Clone, Debug)]
pub struct CouncilInbox<I> {
    /// The replica's queue, or `None` on a node without a council.
    pub queue: Option<CouncilQueue>,
    /// The inbox for all other events.
    pub inner: I,
}

fn is_ours(lane: Lane, frame: &Bytes) -> bool {
    matches!(lane, Lane::Vote | Lane::Append) && frame.starts_with(&HEAD)
}

impl CouncilQueue {
    pub(crate) fn receive(&self, from: NodeId, lane: Lane, frame: Bytes) {
        if let Some(permit) = self.quotas.take(from, frame.len()) {
            self.inputs.push_always(Input::Frame(from, lane, frame, permit));
        }
    }
}

impl<I: Inbox> Inbox for CouncilInbox<I> {
    async fn deliver(&self, event: NetworkEvent) {
        match (&event, &self.queue) {
            (NetworkEvent::Frame { from, lane, frame }, queue) if is_ours(*lane, frame) => {
                if let Some(queue) = queue {
                    queue.receive(*from, *lane, frame.clone());
                }
                return;
            }
            (NetworkEvent::PeerUp(peer), Some(queue)) => queue.inputs.push_always(Input::Up(*peer)),
            (NetworkEvent::PeerDown(peer, _how), Some(queue)) => {
                queue.inputs.push_always(Input::Down(*peer));
            }
            (
                NetworkEvent::Frame { .. } | NetworkEvent::PeerUp(_) | NetworkEvent::PeerDown(..),
                _,
            ) => {}
        }
        self.inner.deliver(event).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flooding_peer_does_not_starve_others() {
        let (queue, flooder, honest) = (CouncilQueue::default(), NodeId(1), NodeId(2));
        let send = |peer, bytes| queue.receive(peer, Lane::Vote, vec![0; bytes].into());
        for _ in 0..2 * FRAMES_MAX {
            send(flooder, 1);
        }
        assert_eq!(queue.inputs.len(), FRAMES_MAX);
        send(honest, 1);
        assert_eq!(queue.inputs.len(), FRAMES_MAX + 1);
        while queue.inputs.try_pop().is_some() {}
        for _ in 0..8 {
            send(flooder, BYTES_MAX / 4);
        }
        assert_eq!(queue.inputs.len(), 4, "handled frames release their quota");
    }
}
