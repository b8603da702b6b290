//! Tests of who resends a large body, and when. Member 1 is the proposer of height 1.

use bytes::Bytes;
use quorate_bft::{COMMAND_BYTES_MAX, Effect, Message, Status};

use super::{Member, STATUS, command};

/// Commands for a body of just over 256 KiB, whose transfer time is two status intervals.
fn large_commands() -> Vec<Bytes> {
    (0..4).map(|byte| Bytes::from(vec![byte; COMMAND_BYTES_MAX])).collect()
}

fn with_proposal(index: u8) -> Member {
    let mut member = Member::new(index);
    if index == 1 {
        member.replica.submit(member.now, &large_commands()).unwrap();
        member.effects();
    } else {
        assert!(member.accepts(&member.batch(large_commands())));
    }
    member
}

fn with_decision(index: u8) -> Member {
    let mut member = Member::new(index);
    member.learns(large_commands());
    member
}

/// The answer to a status that lacks all of height 1.
fn answer(member: &mut Member, peer: u8) -> Vec<Message> {
    member.receive(peer, Message::Status(Status { height: 1, received: Vec::new(), accused: 0 }));
    let sent = member.effects().into_iter().filter_map(|effect| {
        let Effect::Send { message, .. } = effect else { return None };
        Some(message)
    });
    sent.collect()
}

fn sends_body(member: &mut Member, peer: u8) -> bool {
    let sent = answer(member, peer);
    sent.iter().any(|message| matches!(message, Message::Proposal { .. } | Message::Decided(_)))
}

/// Sends twelve statuses, an interval apart, and returns the numbers of those that get the body.
fn intervals_with_body(mut member: Member, peer: u8) -> Vec<u32> {
    let has_body = |_number: &u32| {
        member.now += STATUS;
        sends_body(&mut member, peer)
    };
    (0..12).filter(has_body).collect()
}

#[test]
fn large_proposal_comes_from_one_member_at_a_time() {
    let sent = [1, 2, 3].map(|index| intervals_with_body(with_proposal(index), 0));
    assert_eq!(sent, [vec![0, 8], vec![2, 10], vec![4]]);
}

#[test]
fn large_decision_comes_at_once_from_two_members_other_than_the_peer() {
    let expected = [[0, 8], [0, 8], [2, 10]];
    assert_eq!([1, 2, 3].map(|index| intervals_with_body(with_decision(index), 0)), expected);
    assert_eq!([2, 3, 0].map(|index| intervals_with_body(with_decision(index), 1)), expected);
}

#[test]
fn small_proposal_is_resent_for_every_status() {
    let mut member = Member::new(3);
    assert!(member.accepts(&member.batch(vec![command("small")])));
    assert_eq!(intervals_with_body(member, 0).len(), 12);
}

#[test]
fn votes_are_resent_while_the_proposal_waits() {
    assert!(matches!(answer(&mut with_proposal(3), 0)[..], [Message::Vote(_)]));
}

#[test]
fn each_peer_gets_its_own_copy() {
    let mut member = with_proposal(1);
    let sent = [0, 2, 0, 2].map(|peer| sends_body(&mut member, peer));
    assert_eq!(sent, [true, true, false, false]);
}

#[test]
fn decision_follows_a_copy_of_its_proposal_at_once() {
    let mut member = with_proposal(1);
    assert!(sends_body(&mut member, 0));
    member.learns(large_commands());
    assert!(sends_body(&mut member, 0));
}

#[test]
fn wait_outlasts_an_idle_peers_pause_but_not_its_absence() {
    for (intervals, is_sent) in [(10, true), (100, false)] {
        let mut member = with_decision(3);
        assert!(!sends_body(&mut member, 0));
        member.now += STATUS * intervals;
        assert_eq!(sends_body(&mut member, 0), is_sent, "after {intervals} intervals");
    }
}
