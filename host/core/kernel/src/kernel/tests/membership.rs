//! The member list, learners, voter changes and voter reservations.

use std::collections::BTreeSet;

use quorate_ledger::{Reservation, SystemCommand};
use quorate_types::member::{MemberRequest, NewLeader, NewMember, NewVoters};
use quorate_types::{DisconnectReason, NetworkEvent};

use super::*;
use crate::io::{GroupChangeError, LogFailure};

const N2: NodeId = NodeId(2);

fn membership(request: MemberRequest) -> Request {
    Request::Membership(request)
}

fn newcomer(id: u64) -> MemberRequest {
    MemberRequest::Add(NewMember {
        id: NodeId(id),
        name: format!("node-{id}"),
        peer: format!("peer-{id}"),
        address: format!("127.0.0.1:{}", 7_000 + id).parse().expect("an address"),
    })
}

fn voters(ids: &[u64]) -> MemberRequest {
    let voters = ids.iter().copied().map(NodeId).collect();
    MemberRequest::Voters(NewVoters { group: GroupId::SYSTEM, voters })
}

impl Harness {
    /// Reports the system group's Raft membership.
    pub(super) fn group(&mut self, voters: &[u64], learners: &[u64]) {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let (voters, learners) = (ids(voters), ids(learners));
        self.feed(Input::GroupMembers { group: GroupId::SYSTEM, voters, learners });
    }

    fn lose(&mut self, node: NodeId) {
        self.feed(Input::Network(NetworkEvent::PeerDown(node, DisconnectReason::Refused)));
    }

    fn listed(&self) -> Vec<u64> {
        self.ledger().member_list().members().map(|member| member.id.0).collect()
    }

    fn refusal(&mut self, request: MemberRequest) -> RequestError {
        let id = self.request(membership(request));
        self.response(id).expect("answered at once").expect_err("refused")
    }
}

fn with_two_learners() -> Harness {
    let mut env = Harness::with_agents(&[]);
    env.group(&[1], &[]);
    for id in [2, 3] {
        env.reply(membership(newcomer(id)));
        env.feed(Input::Network(NetworkEvent::PeerUp(NodeId(id))));
    }
    env.group(&[1], &[2, 3]);
    env.changes.clear();
    env
}

#[test]
fn leader_seeds_member_list_and_reconciles_learners() {
    let mut env = Harness::with_agents(&[]);
    assert_eq!(env.listed(), [1], "seeded from the configuration");
    env.group(&[1], &[]);
    assert_eq!(env.changes, []);
    assert_eq!(env.reply(membership(newcomer(2))), Reply::Done);
    assert_eq!(env.listed(), [1, 2]);
    assert_eq!(env.changes, [GroupChange::AddLearner(N2)]);
    env.group(&[1], &[2]);
    assert!(env.kernel.state.config.members.contains_key(&N2), "the list was adopted");
    assert_eq!(env.reply(membership(MemberRequest::Remove(N2))), Reply::Done);
    assert_eq!(env.changes[1..], [GroupChange::Leave(N2), GroupChange::RemoveLearner(N2)]);
    env.group(&[1], &[]);
    assert_eq!(env.changes.len(), 3, "nothing more follows");
}

#[test]
fn removal_that_endangers_blobs_is_refused_unless_forced() {
    let mut env = with_two_learners();
    let last_copy = RequestError::Conflict("n2 may have the only copy".to_owned());
    env.failures = vec![GroupChangeError::Refused(last_copy.clone())];
    assert_eq!(env.refusal(MemberRequest::Remove(N2)), last_copy);
    assert_eq!(env.listed(), [1, 2, 3]);

    env.changes.clear();
    assert_eq!(env.reply(membership(MemberRequest::ForceRemove(N2))), Reply::Done);
    assert_eq!(env.listed(), [1, 3]);
    assert_eq!(env.changes, [GroupChange::RemoveLearner(N2)]);
}

#[test]
fn voters_change_on_request_and_cannot_be_removed() {
    let mut env = with_two_learners();
    assert_eq!(env.reply(membership(voters(&[1, 2, 3]))), Reply::Done);
    let set = BTreeSet::from([NODE, N2, NodeId(3)]);
    assert_eq!(env.changes, [GroupChange::Voters(set)]);
    env.group(&[1, 2, 3], &[]);
    let votes = env.refusal(MemberRequest::Remove(N2));
    assert!(votes.to_string().contains("votes in group g0"), "{votes}");
    let unknown = env.refusal(voters(&[1, 2, 9]));
    assert!(unknown.to_string().contains("n9 is not a member"), "{unknown}");
    let lead = MemberRequest::Lead(NewLeader { group: GroupId::SYSTEM, to: Some(N2) });
    assert_eq!(env.reply(membership(lead)), Reply::Done);
    assert_eq!(env.changes[1..], [GroupChange::TransferLeadership(Some(N2))]);
}

#[test]
fn failed_seed_is_retried() {
    let mut env = Harness::with_members(&[], &[NODE]);
    env.held = Some(Vec::new());
    env.lead(true);
    let held = env.held.take().expect("proposals are held");
    for effect in held {
        let Effect::Propose(ticket, ..) = effect else { panic!("{effect:?}") };
        env.feed(Input::Proposed(ticket, Err(LogFailure::Unknown)));
    }
    assert_eq!(env.listed(), [0; 0]);
    // A request meanwhile waits for the list.
    let early = env.request(membership(newcomer(2)));
    assert_eq!(env.response(early), None);
    env.advance(Duration::from_secs(2));
    assert_eq!(env.response(early), Some(Ok(Reply::Done)));
    assert_eq!(env.listed(), [1, 2]);
}

#[test]
fn transiently_failed_change_is_retried() {
    let mut env = with_two_learners();
    let not_yet = |why: &str| GroupChangeError::NotYet(RequestError::Conflict(why.to_owned()));
    env.failures = vec![not_yet("first"), not_yet("second")];
    let id = env.request(membership(voters(&[1, 2, 3])));
    assert_eq!(env.response(id), None, "the request is parked");
    env.advance(Duration::from_secs(1));
    assert_eq!(env.response(id), Some(Ok(Reply::Done)));
    env.failures = vec![not_yet("for ever"); 100_000];
    let id = env.request(membership(voters(&[1])));
    env.advance(TIMEOUT);
    let refused = env.response(id).expect("in time").expect_err("refused");
    assert!(refused.to_string().contains("for ever"), "{refused}");
    // The last attempt may outlast the deadline.
    env.failures = vec![not_yet("nobody answers")];
    let id = env.request(membership(voters(&[1])));
    env.changes_hang = true;
    env.advance(TIMEOUT);
    let refused = env.response(id).expect("in time").expect_err("refused");
    assert!(refused.to_string().contains("nobody answers"), "{refused}");
}

fn reserved(group: u32, ids: &[u64]) -> SystemCommand {
    let voters = ids.iter().copied().map(NodeId).collect();
    SystemCommand::ReserveVoters(Reservation { group: GroupId(group), voters })
}

#[test]
fn voters_are_reserved_before_change_and_trimmed_after() {
    let mut env = with_two_learners();
    env.held = Some(Vec::new());
    let requested = env.request(membership(voters(&[1, 2, 3])));
    assert_eq!(env.changes, [], "not before they are reserved");
    env.release();
    let set = BTreeSet::from([NODE, N2, NodeId(3)]);
    assert_eq!(env.changes, [GroupChange::Voters(set.clone())]);
    assert_eq!(env.response(requested), Some(Ok(Reply::Done)));
    assert_eq!(env.ledger().member_list().reserved(GroupId::SYSTEM), Some(&set));
    env.group(&[1, 2, 3], &[]);
    env.reply(membership(voters(&[1])));
    assert_eq!(env.ledger().member_list().reserved(GroupId::SYSTEM), Some(&BTreeSet::from([NODE])));
    // This node's log of the group is behind, so the reservation decides.
    env.lose(N2);
    assert_eq!(env.reply(membership(MemberRequest::Remove(N2))), Reply::Done);
}

#[test]
fn abandoned_voter_change_does_not_block_removal() {
    let mut env = with_two_learners();
    env.held = Some(Vec::new());
    let requested = env.request(membership(voters(&[1, 2, 3])));
    env.advance(2 * TIMEOUT);
    env.response(requested).expect("in time").expect_err("the log committed nothing");
    env.held = None;
    env.lose(N2);
    assert_eq!(env.reply(membership(MemberRequest::Remove(N2))), Reply::Done);
}

#[test]
fn reserved_voter_cannot_be_removed() {
    let mut env = with_two_learners();
    assert_eq!(env.apply(reserved(1, &[1, 2])), Outcome::Done);
    env.lose(N2);
    let refused = env.refusal(MemberRequest::Remove(N2));
    assert!(refused.to_string().contains("votes in group g1"), "{refused}");
}

#[test]
fn removed_member_cannot_become_voter() {
    let mut env = with_two_learners();
    env.held = Some(Vec::new());
    let requested = env.request(membership(voters(&[1, 2, 3])));
    // Meanwhile the system group's leader removes one of the new voters.
    env.apply(SystemCommand::RemoveMember(N2));
    env.release();
    let refused = env.response(requested).expect("answered").expect_err("refused");
    assert!(refused.to_string().contains("n2 is not a member"), "{refused}");
    assert!(!env.changes.iter().any(|change| matches!(change, GroupChange::Voters(_))));
}

#[test]
fn even_voter_count_is_rejected_without_reservation() {
    let mut env = with_two_learners();
    let even = env.refusal(voters(&[1, 2]));
    assert!(matches!(&even, RequestError::Invalid(why) if why.contains("odd number")), "{even}");
    env.lose(N2);
    assert_eq!(env.reply(membership(MemberRequest::Remove(N2))), Reply::Done);
}

#[test]
fn disconnected_new_voter_is_awaited_without_reservation() {
    let mut env = with_two_learners();
    env.lose(N2);
    let requested = env.request(membership(voters(&[1, 2, 3])));
    env.advance(TIMEOUT);
    let refused = env.response(requested).expect("in time").expect_err("refused");
    assert!(refused.to_string().contains("n2 is not connected"), "{refused}");
    assert_eq!(env.ledger().member_list().reserved(GroupId::SYSTEM), None);

    let requested = env.request(membership(voters(&[1, 2, 3])));
    env.feed(Input::Network(NetworkEvent::PeerUp(N2)));
    env.advance(Duration::from_secs(1));
    assert_eq!(env.response(requested), Some(Ok(Reply::Done)));
    env.group(&[1, 2, 3], &[]);
    env.lose(N2);
    assert_eq!(env.reply(membership(voters(&[1, 2, 3]))), Reply::Done, "it votes already");
}

#[test]
fn started_voter_change_times_out_instead_of_failing() {
    let mut env = with_two_learners();
    env.lose(N2);
    env.changes_hang = true;
    let requested = env.request(membership(voters(&[1, 2, 3])));
    env.feed(Input::Network(NetworkEvent::PeerUp(N2)));
    env.advance(TIMEOUT);
    assert!(matches!(env.response(requested), Some(Err(RequestError::Timeout(_)))), "in doubt");
}

#[test]
fn concurrent_voter_change_keeps_first_reservation() {
    let mut env = with_two_learners();
    env.changes_hang = true;
    env.request(membership(voters(&[1, 2, 3])));
    let second = env.request(membership(voters(&[1])));
    env.advance(TIMEOUT);
    let set = BTreeSet::from([NODE, N2, NodeId(3)]);
    assert_eq!(env.ledger().member_list().reserved(GroupId::SYSTEM), Some(&set));
    let refused = env.response(second).expect("in time").expect_err("refused");
    assert!(refused.to_string().contains("are being changed"), "{refused}");
}

#[test]
fn second_voter_change_waits_for_first() {
    let mut env = with_two_learners();
    env.held = Some(Vec::new());
    env.request(membership(voters(&[1, 2, 3])));
    let reserve = env.held.replace(Vec::new()).expect("proposals are held");
    let [Effect::Propose(ticket, group, entry)] = &reserve[..] else { panic!("{reserve:?}") };
    for input in env.commit(*ticket, *group, entry) {
        env.feed(input);
    }
    let second = env.request(membership(voters(&[1])));
    assert_eq!(env.held.as_ref().map(Vec::len), Some(1), "only the first change's trim");
    env.release();
    env.advance(Duration::from_secs(1));
    assert_eq!(env.response(second), Some(Ok(Reply::Done)));
}

#[test]
fn removed_node_rejects_requests_promptly() {
    let mut env = with_two_learners();
    env.lead(false);
    let early = env.request(membership(newcomer(4)));
    assert_eq!(env.response(early), None, "a leader may yet be found");
    env.apply(SystemCommand::RemoveMember(NODE));
    env.advance(Duration::from_secs(1));
    let error = env.response(early).expect("answered").expect_err("refused");
    assert!(matches!(error, RequestError::Unavailable(_)), "{error}");
    for request in
        [membership(newcomer(4)), Request::Policies(Consistency::Linearizable), Request::Cluster]
    {
        let id = env.request(request);
        let late = env.response(id).expect("answered at once").expect_err("refused");
        assert!(late.to_string().contains("was removed from the cluster"), "{late}");
    }
    assert_eq!(env.kernel.ready(), Err("this node was removed from the cluster".to_owned()));
}
