//! Who is given which group to lead.

use quorate_membership::{Config, Effect as Gossip};
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::{Gone, WireEvent};

use super::*;
use crate::frame::Control;

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
/// Longer than a cluster is left alone after something moved.
const QUIET: Duration = Duration::from_secs(30);

/// One of three nodes, all well, that leads three groups.
fn leads_all() -> One {
    let layout = Layout::new(2).expect("two shards");
    let members = [NODE, N2, N3];
    let mut one = One::laid_out(layout, &[], &members);
    for node in [N2, N3] {
        let config = Config::new(node, members.into(), Incarnation(1));
        let mut peer = Membership::new(config, node.0);
        peer.peer_up(one.now, NODE);
        one.peers.insert(node, peer);
        one.give(Input::Wire(WireEvent::PeerUp(node)));
    }
    for group in layout.groups() {
        let (voters, learners) = (members.to_vec(), Vec::new());
        one.give(Input::GroupMembers { group, voters, learners });
    }
    one.lead(true);
    one
}

impl One {
    /// What peers answer to gossip.
    pub(super) fn gossip(&mut self, to: NodeId, frame: &[u8]) -> Vec<Input> {
        let Some(peer) = self.peers.get_mut(&to) else { return Vec::new() };
        peer.handle_frame(self.now, NODE, frame).expect("a frame of gossip");
        let mut answers = Vec::new();
        while let Some(effect) = peer.poll_effect() {
            if let Gossip::Send { to: NODE, frame } = effect {
                answers.push(Input::Wire(WireEvent::Frame { from: to, lane: Lane::Gossip, frame }));
            }
        }
        answers
    }

    fn control(&mut self, from: NodeId, frame: &Control) {
        let frame = crate::frame::encode(frame);
        self.give(Input::Wire(WireEvent::Frame { from, lane: Lane::Control, frame }));
    }

    /// The newest ask that it has sent to another node.
    fn last_asked(&mut self) -> u64 {
        let id = |(_to, _lane, frame): (NodeId, Lane, Bytes)| match crate::frame::decode(&frame) {
            Ok(Control::Ask { id, .. }) => Some(id),
            Ok(_) | Err(_) => None,
        };
        self.sent.drain(..).rev().find_map(id).expect("it was sent")
    }

    fn handed(&self) -> Vec<NodeId> {
        let to = |change: &GroupChange| {
            if let GroupChange::HandOver(to) = change { Some(*to) } else { None }
        };
        self.changes.iter().filter_map(to).collect()
    }
}

#[test]
fn whoever_leads_all_gives_some_away_once_it_is_quiet() {
    let mut one = leads_all();
    one.pass(Duration::from_secs(5));
    assert_eq!(one.handed(), []);
    one.pass(QUIET);
    assert_eq!(one.handed().first(), Some(&N2));
}

#[test]
fn what_was_put_on_a_node_by_command_stays_there() {
    let mut one = leads_all();
    for group in Layout::new(2).expect("two shards").groups() {
        one.control(N2, &Control::Put(group));
    }
    one.pass(QUIET);
    assert_eq!(one.handed(), []);
    // It leaves, by an election, and comes back the same way: nobody put it here this time.
    let group = GroupId(1);
    for (leader, term) in [(N3, 2), (NODE, 3)] {
        one.give(Input::Leadership { group, leader: Some(leader), term: Term(term) });
    }
    one.pass(QUIET);
    assert_eq!(one.handed().first(), Some(&N2));
}

#[test]
fn a_new_leader_is_told_that_a_command_put_the_group_there() {
    for to in [Some(N3), None] {
        let mut one = leads_all();
        let group = GroupId(2);
        let lead = MemberRequest::Lead(NewLeader { group, to });
        assert_eq!(one.reply(Request::Membership(lead)), Reply::Done);
        one.give(Input::Leadership { group, leader: None, term: Term(2) });
        one.give(Input::Leadership { group, leader: Some(N3), term: Term(2) });
        let put = crate::frame::encode(&Control::Put(group));
        let told = |sent: &&(NodeId, Lane, Bytes)| **sent == (N3, Lane::Control, put.clone());
        assert_eq!(one.sent.iter().filter(told).count(), 1);
        // Another election is no command.
        one.give(Input::Leadership { group, leader: Some(N2), term: Term(3) });
        assert!(!one.sent.contains(&(N2, Lane::Control, put)));
    }
}

fn led_by(leader: Option<NodeId>, term: u64) -> Input {
    Input::Leadership { group: GroupId(1), leader, term: Term(term) }
}

/// One that is asked to have any other node than N2 lead a group, and the question.
fn relieves_n2() -> (One, AskId) {
    let mut one = leads_all();
    one.give(led_by(Some(N2), 2));
    let lead = MemberRequest::Lead(NewLeader { group: GroupId(1), to: None });
    let asked = one.ask(Request::Membership(lead));
    (one, asked)
}

#[test]
fn whoever_a_command_has_made_leader_does_not_hand_the_group_on() {
    let (mut one, asked) = relieves_n2();
    one.give(led_by(None, 3));
    // Longer than it takes to be tried again.
    one.pass(Duration::from_secs(2));
    assert_eq!(one.answer(asked), None, "nobody leads yet");
    one.give(led_by(Some(NODE), 3));
    assert_eq!(one.answer(asked), Some(Ok(Reply::Done)));
    assert_eq!(one.changes, []);
}

#[test]
fn whoever_was_lost_before_it_answered_may_have_handed_the_group_on() {
    let (mut one, asked) = relieves_n2();
    one.give(Input::Wire(WireEvent::PeerGone(N2, Gone::Closed)));
    one.give(Input::Wire(WireEvent::PeerUp(N2)));
    one.pass(Duration::from_millis(5));
    let id = one.last_asked();
    one.control(N2, &Control::Answer { id, result: Err(crate::frame::Setback::NotLeader(None)) });
    one.give(led_by(Some(NODE), 3));
    assert_eq!((one.answer(asked), one.changes), (Some(Ok(Reply::Done)), Vec::new()));
}

#[test]
fn whoever_led_when_another_was_asked_hands_the_group_on() {
    let (mut one, asked) = relieves_n2();
    // It is sent again and again to whoever seems to lead.
    for leader in [None, None, Some(NODE)] {
        let id = one.last_asked();
        if leader.is_some() {
            one.give(led_by(leader, 3));
            assert_eq!(one.answer(asked), None, "the one that was asked will say whether it moved");
        }
        let result = Err(crate::frame::Setback::NotLeader(None));
        one.control(N2, &Control::Answer { id, result });
        one.pass(Duration::from_millis(5));
    }
    assert_eq!(one.changes, [GroupChange::Lead(None)]);
    assert_eq!(one.answer(asked), Some(Ok(Reply::Done)));
}
