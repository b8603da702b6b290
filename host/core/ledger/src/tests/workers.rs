//! Worker nodes: their place in the member list, and their copy of the state.

use quorate_types::access::{AccessChange, NewInvitation};
use quorate_types::idempotency::Idempotency;
use quorate_types::member::NodeRole;
use quorate_types::{Digest, Faults, GroupId, Index, NodeId, RequestError, TaskState, cbor};

use crate::tests::fixture::{
    N1, World, activation, complete, joiner, member, registration, states, task, worker,
};
use crate::{ClusterCommand, Command, Ledger, Outcome, Reservation, SystemCommand};

const N2: NodeId = NodeId(2);

fn admit(id: u64) -> SystemCommand {
    SystemCommand::Cluster(ClusterCommand::AdmitWorker(member(id)))
}

fn with_worker() -> World {
    let mut world = World::with_node();
    world.apply(SystemCommand::SeedMembers(vec![member(1)]));
    assert_eq!(world.outcome(admit(2)), Outcome::Done);
    world
}

fn copy_of(server: &Ledger) -> Ledger {
    let mut copy = Ledger::new(&Faults::none());
    copy.mirror_snapshot(copy.clone(), &server.system_snapshot()).expect("a valid snapshot");
    copy
}

#[test]
fn invitation_decides_the_role_and_a_role_never_changes() {
    let mut world = with_worker();
    let [servers, workers] = [b"s", b"w"].map(|secret| Digest::of(secret));
    let new = |hash, uses| NewInvitation { hash, uses, ttl_ms: 60_000 };
    for change in
        [AccessChange::Invite(new(servers, 2)), AccessChange::InviteWorkers(new(workers, 256))]
    {
        let outcome = world.outcome(SystemCommand::Cluster(ClusterCommand::ChangeAccess(change)));
        assert!(matches!(outcome, Outcome::Invitation(_)), "{outcome:?}");
    }
    let join = world.ledger.join(world.now, Some(workers), joiner(3)).expect("a valid invitation");
    assert_eq!(world.outcome(SystemCommand::Cluster(join)), Outcome::Joined(NodeId(3)));
    let join = world.ledger.join_worker(world.now, None, joiner(4)).expect("a new node");
    assert_eq!(world.outcome(SystemCommand::Cluster(join)), Outcome::Joined(NodeId(4)));
    assert_eq!(world.ledger.member_list().workers(), &[2, 3, 4].map(NodeId).into());

    let denied = world.ledger.join_worker(world.now, Some(servers), joiner(5));
    assert!(matches!(denied, Err(RequestError::Denied(_))), "{denied:?}");
    let as_server = world.ledger.join(world.now, Some(servers), joiner(3));
    assert!(matches!(as_server, Err(RequestError::Conflict(_))), "{as_server:?}");
    assert!(matches!(world.refusal(admit(1)), RequestError::Conflict(_)));
    world.apply(SystemCommand::AdmitMember(member(2)));
    assert_eq!(world.ledger.member_list().role(N2), Some(NodeRole::Worker));
}

#[test]
fn worker_is_never_a_voter_and_never_the_last_member() {
    let mut world = with_worker();
    let reservation = Reservation { group: GroupId::SYSTEM, voters: [N1, N2].into() };
    let refused = world.refusal(SystemCommand::ReserveVoters(reservation));
    assert!(refused.to_string().contains("never votes"), "{refused}");
    assert!(matches!(world.refusal(SystemCommand::RemoveMember(N1)), RequestError::Conflict(_)));
}

#[test]
fn cluster_has_up_to_256_members_of_which_64_are_servers() {
    let mut world = with_worker();
    for id in 3..=65 {
        assert_eq!(world.outcome(SystemCommand::AdmitMember(member(id))), Outcome::Done);
    }
    let refused = world.refusal(SystemCommand::AdmitMember(member(66)));
    assert!(refused.to_string().contains("64 servers"), "{refused}");
    (66..=256).for_each(|id| assert_eq!(world.outcome(admit(id)), Outcome::Done));
    assert!(world.refusal(admit(257)).to_string().contains("256 members"));
}

#[test]
fn labels_survive_a_restart_and_leave_with_their_member() {
    let mut world = with_worker();
    let set = |node, key: &str| {
        let labels = [(key.to_owned(), "a".to_owned())].into();
        SystemCommand::Cluster(ClusterCommand::SetLabels(node, labels))
    };
    let before = world.ledger.system_digest();
    world.apply(set(N2, "zone"));
    assert_ne!(world.ledger.system_digest(), before);
    assert!(matches!(world.refusal(set(N2, "a b")), RequestError::Invalid(_)));
    assert!(matches!(world.refusal(set(NodeId(9), "zone")), RequestError::NotFound(_)));
    world.restart();
    assert_eq!(world.ledger.member_list().labels(N2)["zone"], "a");
    world.apply(SystemCommand::RemoveMember(N2));
    let list = world.ledger.member_list();
    assert!(list.labels(N2).is_empty() && list.workers().is_empty() && list.is_former(N2));
}

#[test]
fn replayed_commands_give_the_same_system_state_and_nothing_else() {
    let mut world = with_worker();
    let queued = world.submit(task(&["work"]));
    let mut copy = copy_of(&world.ledger);
    let key = Idempotency { key: Digest::of(b"key"), request: Digest::of(b"request"), owner: None };
    let register = Command::from(registration(worker("w"))).keyed(Some(key));
    let mut expected = world.apply(register.clone()).events;
    assert_eq!(world.apply(register).events, [], "a repetition");
    world.submit(task(&["work"]));
    expected.extend(world.apply(Command::from(activation("p")).by(Some("ci".into()))).events);

    let entries = world.ledger.system_entries_after(copy.index()).expect("retained");
    assert_eq!(entries.len(), 2);
    let replay =
        |(index, entry): &(Index, bytes::Bytes)| copy.mirror_entry(*index, entry).expect("valid");
    assert_eq!(entries.iter().flat_map(replay).collect::<Vec<_>>(), expected);
    assert_eq!(copy.system_digest(), world.ledger.system_digest());
    assert_eq!(copy.task(queued), None);
    assert_eq!(world.ledger.system_changed_at(), copy.index());
}

#[test]
fn worker_that_missed_unretained_commands_needs_a_snapshot() {
    let mut world = with_worker();
    assert_eq!(world.ledger.system_entries_after(Index(0)), None, "there were no workers");
    let at = world.ledger.index();
    world.register(worker("w"));
    assert_eq!(world.ledger.system_entries_after(at).map(|entries| entries.len()), Some(1));
    let mut restarted = World::new();
    restarted.ledger = world.ledger.clone();
    restarted.restart();
    assert_eq!(restarted.ledger.system_entries_after(at), None);
    // Rejected commands are retained too.
    for _ in 0..5 {
        world.apply(registration(worker(&"w".repeat(1 << 20))));
    }
    assert_eq!(world.ledger.system_entries_after(at), None, "the retained commands are bounded");
}

#[test]
fn mirrored_task_reports_the_start_and_end_of_its_lease() {
    let mut world = with_worker();
    let agent = world.with_agent(&["work"]);
    let id = world.submit(task(&["work"]));
    let token = world.assign(id, agent);
    let (mut copy, mut events) = (copy_of(&world.ledger), Vec::new());
    let sent = cbor::encode(&world.ledger.task_record(id));
    for _repeated in 0..2 {
        copy.mirror_task(id, cbor::decode(&sent, sent.len()).expect("a record"), &mut events);
    }
    copy.mirror_snapshot(Ledger::new(&Faults::none()), &world.ledger.system_snapshot())
        .expect("valid");
    assert_eq!((copy.grant(id), copy.leases_count(agent.0)), (world.ledger.grant(id), 1));
    world.apply(complete(id, token, "done"));
    copy.mirror_task(id, None, &mut events);
    assert_eq!(states(&events), [(id, TaskState::Leased), (id, TaskState::Queued)]);
    assert_eq!((copy.task_ids().count(), copy.leases_count(agent.0)), (0, 0));
}
