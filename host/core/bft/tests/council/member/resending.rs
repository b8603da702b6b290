//! Tests of who resends a large body, and when. Member 1 is the proposer of height 1.

use bytes::Bytes;
use quorate_bft::{COMMAND_BYTES_MAX, Change, Effect, Message, Status};
use quorate_signing::council::{Signer, VoteKey};
use quorate_signing::decision::Batch;
use quorate_types::Digest;

use super::{Member, STATUS, command, wanted};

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
    answer_key(member, member.signers[usize::from(peer)].key())
}

fn answer_key(member: &mut Member, peer: VoteKey) -> Vec<Message> {
    let status = Status { height: 1, received: Vec::new(), accused: 0 };
    member.replica.receive(member.now, peer, Message::Status(status));
    let sent = member.effects().into_iter().filter_map(|effect| {
        let Effect::Send { message, .. } = effect else { return None };
        Some(message)
    });
    sent.collect()
}

fn follower(number: u32) -> VoteKey {
    Signer::from_seed(Digest::of(&number.to_be_bytes()).0).key()
}

/// Has more followers ask for height 1 than the member keeps resend times for.
fn flood(member: &mut Member) {
    for number in 0..1100 {
        answer_key(member, follower(number));
    }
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
fn other_members_follow_a_large_decision_one_at_a_time() {
    let first_copy = |index| {
        let mut member = Member::in_council(10, index, 4096);
        member.learns(large_commands());
        intervals_with_body(member, 0)[0]
    };
    assert_eq!((1..10).map(first_copy).collect::<Vec<_>>(), [0, 0, 0, 0, 2, 4, 6, 8, 10]);
}

#[test]
fn senders_of_a_decision_do_not_depend_on_its_round() {
    for round in 0..4 {
        let mut member = Member::new(1);
        member.adopts_batch(&member.batch(large_commands()), round);
        assert!(sends_body(&mut member, 0), "round {round}");
    }
}

#[test]
fn decision_of_an_earlier_epoch_comes_at_once() {
    let mut member = with_decision(3);
    let admit = wanted(&member.members, Change::Admit(follower(0)));
    member.adopts_batch(&Batch { reconfiguration: Some(admit), ..member.batch(Vec::new()) }, 0);
    assert_eq!(member.replica.members().council().epoch, 1);
    assert_eq!(intervals_with_body(member, 0), [0, 10]);
}

#[test]
fn flood_of_followers_does_not_restart_a_members_wait() {
    let mut member = with_decision(3);
    assert!(!sends_body(&mut member, 0));
    member.now += STATUS;
    flood(&mut member);
    member.now += STATUS;
    assert!(sends_body(&mut member, 0));
}

#[test]
fn full_table_paces_members_and_answers_other_followers_at_once() {
    let mut member = with_decision(3);
    flood(&mut member);
    assert!(matches!(answer_key(&mut member, follower(2000))[..], [Message::Decided(_)]));
    assert_eq!(intervals_with_body(member, 0), [2, 10]);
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
