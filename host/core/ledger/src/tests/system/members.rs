//! The member list: seeding, id reuse and removal.

use std::collections::BTreeSet;

use quorate_types::{EventKind, Faults, GroupId, Incarnation, NodeId, RequestError};

use crate::tests::fixture::{N1, World, agent, member};
use crate::{ClusterMember, Ledger, NodeUp, Outcome, Reservation, SystemCommand};

fn seed(ids: &[u64]) -> SystemCommand {
    SystemCommand::SeedMembers(ids.iter().copied().map(member).collect())
}

fn admit(member: ClusterMember) -> SystemCommand {
    SystemCommand::AdmitMember(member)
}

pub(in crate::tests) fn reserve(group: u32, voters: &[u64]) -> SystemCommand {
    let voters = voters.iter().copied().map(NodeId).collect();
    SystemCommand::ReserveVoters(Reservation { group: GroupId(group), voters })
}

fn listed(ledger: &Ledger) -> Vec<u64> {
    ledger.member_list().members().map(|member| member.id.0).collect()
}

fn conflict(error: &RequestError) -> &str {
    let RequestError::Conflict(why) = error else { panic!("{error:?}") };
    why
}

#[test]
fn list_is_seeded_once_and_never_reuses_ids() {
    let mut world = World::new();
    let early = world.refusal(admit(member(4)));
    assert!(conflict(&early).contains("not committed yet"), "{early}");
    assert_eq!(world.outcome(seed(&[1, 2, 3])), Outcome::Done);
    assert_eq!(world.outcome(seed(&[7])), Outcome::Done, "already seeded");
    assert_eq!(listed(&world.ledger), [1, 2, 3]);
    assert_eq!(world.outcome(admit(member(5))), Outcome::Done);
    let below = world.refusal(admit(member(4)));
    assert!(conflict(&below).contains("the next free id is n6"), "{below}");
    assert_eq!(world.outcome(SystemCommand::RemoveMember(NodeId(5))), Outcome::Done);
    assert_eq!(world.outcome(SystemCommand::RemoveMember(NodeId(5))), Outcome::Done, "again");
    let again = world.refusal(admit(member(5)));
    assert!(conflict(&again).contains("already used"), "{again}");
    // A node that lost its disk may rejoin with the same key under a new id.
    let back = ClusterMember { id: NodeId(6), ..member(5) };
    assert_eq!(world.outcome(admit(back)), Outcome::Done);
    assert_eq!(listed(&world.ledger), [1, 2, 3, 6]);
    let former = [1, 4, 5, 6, 7].map(|id| world.ledger.member_list().is_former(NodeId(id)));
    assert_eq!(former, [false, true, true, false, false]);
}

#[test]
fn member_can_change_address_but_not_key() {
    let mut world = World::new();
    world.apply(seed(&[1, 2]));
    let moved = ClusterMember { address: "127.0.0.1:9000".to_owned(), ..member(2) };
    assert_eq!(world.outcome(admit(moved.clone())), Outcome::Done);
    assert_eq!(world.outcome(admit(moved.clone())), Outcome::Done, "again");
    assert_eq!(world.ledger.member_list().get(NodeId(2)), Some(&moved));
    let other = world.refusal(admit(ClusterMember { peer: "else".to_owned(), ..member(2) }));
    assert!(conflict(&other).contains("a different key needs a new node id"), "{other}");
    let doubled = world.refusal(admit(ClusterMember { peer: "peer-1".to_owned(), ..member(3) }));
    assert!(conflict(&doubled).contains("n1 already has the peer id"), "{doubled}");
    let taken = ClusterMember { address: "127.0.0.1:9000".to_owned(), ..member(3) };
    assert!(conflict(&world.refusal(admit(taken))).contains("n2 already has the address"));
    let no_address = world.refusal(admit(ClusterMember { address: String::new(), ..member(3) }));
    assert!(matches!(no_address, RequestError::Invalid(_)), "{no_address:?}");
}

#[test]
fn removed_node_loses_agents_and_cannot_register() {
    let mut world = World::new();
    world.apply(seed(&[1, 2]));
    let up = world.start(N1, 1);
    let (worker, _incarnation) = world.register(agent("a", N1, up, &[]));
    let removed = world.apply(SystemCommand::RemoveMember(N1));
    assert!(
        matches!(&removed.events[..], [EventKind::AgentDown { agent, .. }] if *agent == worker),
        "{removed:?}"
    );
    assert!(world.ledger.node(N1).is_some_and(|node| node.down.is_some()));
    let up = NodeUp { node: N1, name: "node-1".to_owned(), api: None, shards: 1, boot: 2 };
    let rejected = world.refusal(SystemCommand::NodeUp(up));
    assert!(conflict(&rejected).contains("not a member"), "{rejected}");
    let last = world.refusal(SystemCommand::RemoveMember(NodeId(2)));
    assert!(conflict(&last).contains("the last member"), "{last}");
    let unknown = world.refusal(SystemCommand::RemoveMember(NodeId(9)));
    assert!(matches!(unknown, RequestError::NotFound(_)), "{unknown:?}");
    assert_eq!(world.start(NodeId(2), 1), Incarnation(1));
}

#[test]
fn member_list_survives_snapshot() {
    let mut world = World::new();
    let before = Ledger::restore(Ledger::new(&Faults::none()), &world.ledger.snapshot());
    assert!(before.is_ok_and(|ledger| !ledger.member_list().is_seeded()));
    world.apply(seed(&[1, 2, 3]));
    world.apply(SystemCommand::RemoveMember(NodeId(3)));
    let after = Ledger::restore(Ledger::new(&Faults::none()), &world.ledger.snapshot())
        .expect("a snapshot");
    assert_eq!(
        (after.member_list(), after.digest()),
        (world.ledger.member_list(), world.ledger.digest())
    );
    assert_eq!(after.member_list().next_id(), NodeId(4));
}

#[test]
fn reservation_and_removal_exclude_each_other() {
    let mut world = World::new();
    world.apply(SystemCommand::SeedMembers([1, 2, 3, 4].map(member).into()));
    assert_eq!(world.outcome(reserve(1, &[1, 2, 4])), Outcome::Done);
    assert_eq!(world.outcome(reserve(1, &[1, 2, 4])), Outcome::Done, "again");
    let votes = world.refusal(SystemCommand::RemoveMember(NodeId(4)));
    let RequestError::Conflict(why) = &votes else { panic!("{votes:?}") };
    assert!(why.contains("votes in group g1") && why.contains("set the voters"), "{why}");
    assert_eq!(world.outcome(reserve(1, &[1, 2, 3])), Outcome::Done, "a new reservation");
    assert_eq!(world.outcome(SystemCommand::RemoveMember(NodeId(4))), Outcome::Done);
    let late = world.refusal(reserve(2, &[1, 2, 4]));
    assert!(matches!(&late, RequestError::Conflict(why) if why.contains("not a member")), "{late}");
    let list = world.ledger.member_list();
    assert_eq!(list.reserved(GroupId(1)), Some(&BTreeSet::from([1, 2, 3].map(NodeId))));
    assert_eq!(
        (list.reserved_in(NodeId(3)), list.reserved_in(NodeId(4))),
        (Some(GroupId(1)), None)
    );
    let again = Ledger::restore(Ledger::new(&Faults::none()), &world.ledger.snapshot());
    assert_eq!(again.expect("a valid snapshot").digest(), world.ledger.digest());
}
