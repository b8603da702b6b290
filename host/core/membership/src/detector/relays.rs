//! Indirect probes: the choice of relays, their answers, and this node's work as a relay.

use quorate_types::{NodeId, Time};

use super::{Action, Detector};
use crate::frame::{Message, Nonce, PingReq, PingReqReply};
use crate::indirect_probe::RelayedProbe;
use crate::io::{Link, Reason, Status};
use crate::probe::{Peer, Probe};

impl Detector {
    pub(crate) fn on_ping_req(&mut self, now: Time, requester: NodeId, request: PingReq) {
        let target = NodeId(request.target);
        let until = now + self.paced(target, self.timing.ping_timeout);
        let relayed = RelayedProbe { requester, nonce: request.nonce, target, until };
        let ping = self.next_nonce();
        let reachable = self.peers.get(&target).is_some_and(|peer| peer.connected);
        if reachable && self.relayed_probes.insert(ping, relayed) {
            self.actions.push_back(Action::Send(target, Message::Ping(Nonce { nonce: ping })));
        } else {
            self.report(&relayed, false);
        }
    }

    pub(crate) fn on_ping_req_reply(&mut self, now: Time, from: NodeId, answer: PingReqReply) {
        let node = NodeId(answer.target);
        let period = self.paced(node, self.period);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let (relays, until) = match &mut peer.probe {
            Probe::Indirect { nonce, relays, until } if *nonce == answer.nonce => (relays, until),
            Probe::Idle(_) | Probe::Direct { .. } | Probe::Indirect { .. } => return,
        };
        let waiting = relays.len();
        relays.retain(|other| *other != from);
        if relays.len() == waiting {
            return;
        }
        if !answer.reached {
            if relays.is_empty() {
                *until = now;
            }
            return;
        }
        peer.probe = Probe::Idle(Some(now + period));
        peer.stall_excused = false;
        self.on_indirect_ack(now, node, from);
        self.degrade_link(node, Link::Relayed);
        self.on_alive(now, node, Reason::IndirectAck);
    }

    /// Picks up to k reachable relays at random, unless one carries the peer's frames.
    pub(super) fn choose_relays(&mut self, target: NodeId) -> Vec<NodeId> {
        let eligible = |(node, peer): (&NodeId, &Peer)| {
            let is_usable =
                peer.connected && peer.status != Status::Down && !self.is_relayed(*node);
            (*node != target && is_usable && !self.workers.contains(node)).then_some(*node)
        };
        let mut others: Vec<NodeId> = self.peers.iter().filter_map(eligible).collect();
        if let Some(via) = self.trusted_relay(target).filter(|via| others.contains(via)) {
            return vec![via];
        }
        let count = self.timing.indirect_probes.min(others.len());
        for index in 0..count {
            let left = u64::try_from(others.len() - index).unwrap_or(u64::MAX);
            let offset = usize::try_from(self.rng.below(left)).unwrap_or(0);
            others.swap(index, index + offset);
        }
        others.truncate(count);
        others
    }

    pub(super) fn report(&mut self, relayed: &RelayedProbe, reached: bool) {
        let RelayedProbe { requester, nonce, target, .. } = relayed;
        let answer = PingReqReply { nonce: *nonce, target: target.0, reached };
        self.actions.push_back(Action::Send(*requester, Message::PingReqReply(answer)));
    }
}
