//! Automatic and manual leadership transfers.

use quorate_membership::{Config, Effect as Gossip};
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::{DisconnectReason, NetworkEvent};

use super::*;
use crate::frame::OperationError;

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
/// Longer than the quiet period after a change.
const QUIET: Duration = Duration::from_secs(30);

/// A node that leads all three groups of a healthy three-node cluster.
fn leads_all() -> Harness {
    let layout = ShardLayout::new(2).expect("two shards");
    let members = [NODE, N2, N3];
    let mut env = Harness::with_layout(layout, &[], &members);
    for node in [N2, N3] {
        let config = Config::new(node, members.into(), Incarnation(1));
        let mut peer = Membership::new(config, node.0);
        peer.peer_up(env.now, NODE);
        env.peers.insert(node, peer);
        env.feed(Input::Network(NetworkEvent::PeerUp(node)));
    }
    for group in layout.groups() {
        let (voters, learners) = (members.to_vec(), Vec::new());
        env.feed(Input::GroupMembers { group, voters, learners });
    }
    env.lead(true);
    env
}

impl Harness {
    /// Delivers a gossip frame to a peer, and returns the peer's responses.
    pub(super) fn gossip(&mut self, to: NodeId, frame: &[u8]) -> Vec<Input> {
        let Some(peer) = self.peers.get_mut(&to) else { return Vec::new() };
        peer.handle_frame(self.now, NODE, frame).expect("a frame of gossip");
        let mut responses = Vec::new();
        while let Some(effect) = peer.poll_effect() {
            if let Gossip::Send { to: NODE, frame } = effect {
                let event = NetworkEvent::Frame { from: to, lane: Lane::Gossip, frame };
                responses.push(Input::Network(event));
            }
        }
        responses
    }

    /// The id of the latest request to a leader.
    fn last_request(&mut self) -> u64 {
        let id = |(_to, _lane, frame): (NodeId, Lane, Bytes)| match frame::decode(&frame) {
            Ok(ControlFrame::Request { id, group: Some(_), .. }) => Some(id),
            Ok(_) | Err(_) => None,
        };
        self.sent.drain(..).rev().find_map(id).expect("a request")
    }

    fn transfers(&self) -> Vec<NodeId> {
        let to = |change: &GroupChange| {
            if let GroupChange::Rebalance(to) = change { Some(*to) } else { None }
        };
        self.changes.iter().filter_map(to).collect()
    }
}

#[test]
fn leader_of_all_groups_rebalances_after_quiet_period() {
    let mut env = leads_all();
    env.advance(Duration::from_secs(5));
    assert_eq!(env.transfers(), []);
    env.advance(QUIET);
    assert_eq!(env.transfers().first(), Some(&N2));
}

#[test]
fn pinned_groups_stay_until_they_leave() {
    let mut env = leads_all();
    for group in ShardLayout::new(2).expect("two shards").groups() {
        env.control(N2, &ControlFrame::Pin(group));
    }
    env.advance(QUIET);
    assert_eq!(env.transfers(), []);
    // The group leaves and returns by election, which clears the pin.
    let group = GroupId(1);
    for (leader, term) in [(N3, 2), (NODE, 3)] {
        env.feed(Input::Leadership { group, leader: Some(leader), term: Term(term) });
    }
    env.advance(QUIET);
    assert_eq!(env.transfers().first(), Some(&N2));
}

#[test]
fn manual_transfer_pins_group_at_new_leader() {
    for to in [Some(N3), None] {
        let mut env = leads_all();
        let group = GroupId(2);
        let lead = MemberRequest::Lead(NewLeader { group, to });
        assert_eq!(env.reply(Request::Membership(lead)), Reply::Done);
        env.feed(Input::Leadership { group, leader: None, term: Term(2) });
        env.feed(Input::Leadership { group, leader: Some(N3), term: Term(2) });
        let pin = frame::encode(&ControlFrame::Pin(group));
        let is_pin = |sent: &&(NodeId, Lane, Bytes)| **sent == (N3, Lane::Control, pin.clone());
        assert_eq!(env.sent.iter().filter(is_pin).count(), 1);
        // A later election sends no pin.
        env.feed(Input::Leadership { group, leader: Some(N2), term: Term(3) });
        assert!(!env.sent.contains(&(N2, Lane::Control, pin)));
    }
}

fn led_by(leader: Option<NodeId>, term: u64) -> Input {
    Input::Leadership { group: GroupId(1), leader, term: Term(term) }
}

/// A node with a pending request that N2 step down from a group, and that request's id.
fn step_down_n2() -> (Harness, ApiRequestId) {
    let mut env = leads_all();
    env.feed(led_by(Some(N2), 2));
    let lead = MemberRequest::Lead(NewLeader { group: GroupId(1), to: None });
    let requested = env.request(Request::Membership(lead));
    (env, requested)
}

#[test]
fn step_down_is_done_once_leader_changes() {
    let (mut env, requested) = step_down_n2();
    env.feed(led_by(None, 3));
    // Longer than the resend interval.
    env.advance(Duration::from_secs(2));
    assert_eq!(env.response(requested), None, "no leader yet");
    env.feed(led_by(Some(NODE), 3));
    assert_eq!(env.response(requested), Some(Ok(Reply::Done)));
    assert_eq!(env.changes, []);
}

#[test]
fn unanswered_step_down_counts_if_leader_changes() {
    let (mut env, requested) = step_down_n2();
    env.feed(Input::Network(NetworkEvent::PeerDown(N2, DisconnectReason::Closed)));
    env.feed(Input::Network(NetworkEvent::PeerUp(N2)));
    env.advance(Duration::from_millis(5));
    let id = env.last_request();
    env.control(N2, &ControlFrame::Response { id, result: Err(OperationError::NotLeader(None)) });
    env.feed(led_by(Some(NODE), 3));
    assert_eq!((env.response(requested), env.changes), (Some(Ok(Reply::Done)), Vec::new()));
}

#[test]
fn declined_step_down_is_retried_at_new_leader() {
    let (mut env, requested) = step_down_n2();
    // The request is retried at the last known leader.
    for leader in [None, None, Some(NODE)] {
        let id = env.last_request();
        if leader.is_some() {
            env.feed(led_by(leader, 3));
            assert_eq!(env.response(requested), None, "the request waits for N2's response");
        }
        let result = Err(OperationError::NotLeader(None));
        env.control(N2, &ControlFrame::Response { id, result });
        env.advance(Duration::from_millis(5));
    }
    assert_eq!(env.changes, [GroupChange::TransferLeadership(None)]);
    assert_eq!(env.response(requested), Some(Ok(Reply::Done)));
}
