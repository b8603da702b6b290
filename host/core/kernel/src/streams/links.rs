//! Batches the items of subscriptions by peer, and notices a lost frame.
//!
//! A lane keeps its frames in order, but can drop one. Each frame counts the frames before it, so
//! the next one shows the gap. In case none follows, the sender probes until the peer has confirmed
//! its count. Two nodes whose streams are idle then exchange nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::{NodeId, Time};

use crate::context::Ctx;
use crate::frame::CallFrame;
use crate::frame::stream::{StreamFrame, StreamItem};

/// The longest time for which a lost frame stalls a stream, unless the probe is lost too.
const PROBE_DELAY: Duration = Duration::from_secs(1);
/// The items of one frame, which keeps it within the limit however many readers leave at once.
/// The size of pages is bounded for the whole step.
const FRAME_ITEMS_MAX: usize = 4096;

#[derive(Debug, Default)]
struct Link {
    sent: u64,
    received: u64,
    unsent: Vec<(u64, StreamItem)>,
    owes_answer: bool,
}

impl Link {
    fn frame(&mut self, is_probe: bool) -> StreamFrame {
        let items: Vec<_> = self.unsent.drain(..self.unsent.len().min(FRAME_ITEMS_MAX)).collect();
        self.sent += u64::from(!items.is_empty());
        self.owes_answer = false;
        StreamFrame { sent: self.sent, received: self.received, is_probe, items }
    }
}

#[derive(Debug, Default)]
pub(super) struct Links {
    /// A link outlasts its connection, because the peer may not have noticed the break.
    links: BTreeMap<NodeId, Link>,
    /// The peers that get a frame in this step.
    due: BTreeSet<NodeId>,
    probes: Deadlines<NodeId>,
}

impl Links {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        if self.due.is_empty() { self.probes.earliest() } else { Some(Time::ZERO) }
    }

    pub(super) fn push(&mut self, to: NodeId, number: u64, item: StreamItem) {
        self.links.entry(to).or_default().unsent.push((number, item));
        self.due.insert(to);
    }

    /// Returns false if an earlier frame of the peer is missing.
    pub(super) fn on_frame(&mut self, from: NodeId, frame: &StreamFrame) -> bool {
        let link = self.links.entry(from).or_default();
        let expected = link.received.wrapping_add(u64::from(!frame.items.is_empty()));
        link.received = frame.sent;

        if frame.received == link.sent {
            self.probes.cancel(from);
        }
        if frame.is_probe {
            link.owes_answer = true;
            self.due.insert(from);
        }
        frame.sent == expected
    }

    pub(super) fn on_peer_up(&mut self, now: Time, peer: NodeId) {
        if self.links.contains_key(&peer) {
            self.probes.set(peer, now);
        }
    }

    /// Counts the unsent items as a lost frame. The peer learns of it on the next connection.
    pub(super) fn on_peer_gone(&mut self, peer: NodeId) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.sent += 1;
            link.unsent = Vec::new();
        }
        self.probes.cancel(peer);
    }

    pub(super) fn flush(&mut self, cx: &mut Ctx<'_>) {
        let now = cx.now.mono;
        for peer in std::mem::take(&mut self.due) {
            let Some(link) = self.links.get_mut(&peer) else { continue };
            let is_unconfirmed = !link.unsent.is_empty() && peer != cx.config.node;
            while !link.unsent.is_empty() || link.owes_answer {
                cx.send_call(peer, CallFrame::Streams(link.frame(false)));
            }

            if is_unconfirmed && self.probes.get(peer).is_none() {
                self.probes.set(peer, now + PROBE_DELAY);
            }
        }

        while let Some(peer) = self.probes.pop_expired(now) {
            if let Some(link) = self.links.get_mut(&peer)
                && cx.state.connected.contains(&peer)
            {
                cx.send_call(peer, CallFrame::Streams(link.frame(true)));
                self.probes.set(peer, now + PROBE_DELAY);
            }
        }
    }
}
