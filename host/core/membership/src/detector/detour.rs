//! Chooses the server that relays a peer's frames while the link to that peer is cut.
//!
//! The server is the one that answered the indirect probes. It is then probed first, so that the
//! choice stays the same for as long as it works. The first direct frame ends the detour.

use std::time::Duration;

use quorate_types::{NodeId, Time};

use super::{Action, Detector};
use crate::io::Link;

/// A peer must answer only through relays for this long, because one late ack is no cut.
const CUT_AFTER: Duration = Duration::from_millis(500);
/// The same for a peer without a connection, which may be starting: over two dial intervals.
const ABSENT_CUT_AFTER: Duration = Duration::from_secs(5);

/// A series of indirect acks from a peer, with no direct frame among them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Detour {
    via: NodeId,
    since: Time,
    /// Whether the caller has been told to use `via`.
    is_chosen: bool,
    /// Whether `via` has missed a probe since its last ack.
    is_failing: bool,
}

impl Detector {
    /// Records whether the connection that is reported next, or now, passes through a relay.
    pub(crate) fn set_relayed(&mut self, node: NodeId, is_relayed: bool) {
        if is_relayed {
            self.relayed.insert(node);
        } else {
            self.relayed.remove(&node);
        }
    }

    pub(crate) fn is_relayed(&self, node: NodeId) -> bool {
        self.relayed.contains(&node)
    }

    pub(super) fn on_indirect_ack(&mut self, now: Time, node: NodeId, via: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let wait = if peer.link == Link::Absent { ABSENT_CUT_AFTER } else { CUT_AFTER };
        let since = peer.detour.map_or(now, |detour| detour.since);
        let is_chosen = peer.detour.is_some_and(|detour| detour.is_chosen) || now >= since + wait;
        peer.detour = Some(Detour { via, since, is_chosen, is_failing: false });
        if is_chosen {
            self.actions.push_back(Action::Relay(node, Some(via)));
        }
    }

    /// The relay that alone gets the next indirect probe.
    pub(super) fn trusted_relay(&self, node: NodeId) -> Option<NodeId> {
        let detour = self.peers.get(&node)?.detour?;
        (detour.is_chosen && !detour.is_failing).then_some(detour.via)
    }

    /// Handles a failed indirect probe. Returns whether other relays should be asked at once.
    pub(super) fn distrust_relay(&mut self, node: NodeId) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        peer.detour.take_if(|detour| !detour.is_chosen);
        peer.detour.as_mut().is_some_and(|detour| !std::mem::replace(&mut detour.is_failing, true))
    }

    pub(super) fn end_detour(&mut self, node: NodeId) {
        let detour = self.peers.get_mut(&node).and_then(|peer| peer.detour.take());
        if detour.is_some_and(|detour| detour.is_chosen) {
            self.actions.push_back(Action::Relay(node, None));
        }
    }
}
