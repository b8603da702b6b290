//! Encoding of entries and snapshots: round trips, and errors for unknown or corrupt data.

use quorate_types::agent::AgentQuery;
use quorate_types::kv::{
    ClientId, Compare, Expect, KvOperation, KvRequest, LeaseId, Op, RequestId, Txn,
};
use quorate_types::{
    AgentId, Faults, GroupId, Incarnation, Index, NodeId, PolicyEpoch, ShardLayout, Submission,
    TaskId, Time, Token,
};

use super::fixture::{
    N1, World, agent, assert_same_indexes, assignment, complete, fail, member, policy, task,
};
use crate::feature_level::FEATURE_LEVEL_FIRST;
use crate::{
    AdoptedStatus, AgentAdoption, ApplyError, Command, Ledger, NodeDown, NodeUp, PolicyAdoption,
    RestoreError, RetireAgent, SetCapabilities, ShardCommand, SystemCommand,
};

fn one_of_each() -> Vec<Command> {
    let (id, token) = (TaskId::new(0, 3), Token(7));
    let (agent_id, incarnation) = (AgentId(2), Incarnation(1));
    let reason = "because".to_owned();
    let retire = RetireAgent { agent: agent_id, incarnation, reason: reason.clone() };
    let status = AdoptedStatus::Retired;
    let adoption =
        AgentAdoption { agent: agent_id, incarnation, status, reason: reason.clone(), loss: None };
    let system = [
        SystemCommand::NodeUp(NodeUp {
            node: N1,
            name: "one".to_owned(),
            api: Some("127.0.0.1:1".to_owned()),
            shards: 1,
            boot: u64::MAX,
        }),
        SystemCommand::NodeDown(NodeDown { node: N1, incarnation, reason: reason.clone() }),
        SystemCommand::RegisterAgent(agent("a", N1, incarnation, &["x", "y"])),
        SystemCommand::RetireAgent(retire),
        SystemCommand::ActivatePolicyV1(policy("round-robin")),
        SystemCommand::RaiseFeatureLevel(1),
        SystemCommand::SeedMembers(vec![member(1)]),
        SystemCommand::AdmitMember(member(2)),
        SystemCommand::RemoveMember(N1),
        SystemCommand::SetCapabilities(SetCapabilities {
            agent: agent_id,
            incarnation,
            capabilities: ["x".to_owned()].into_iter().collect(),
            version: None,
        }),
    ];
    let shard = [
        ShardCommand::SubmitTasksV1(vec![Submission::new(task(&["x"]), (1, 2, 3))]),
        ShardCommand::Assign(vec![assignment(id, (agent_id, incarnation), PolicyEpoch(1))]),
        complete(id, token, "x"),
        ShardCommand::Attest {
            task: id,
            token,
            found: Ok(super::fixture::text("x")),
            signature: [quorate_types::Digest::of(b"x"); 2],
        },
        fail(id, token, true),
        ShardCommand::Expire { leases: vec![(id, token)], reason: reason.clone() },
        ShardCommand::Cancel(id),
        ShardCommand::AdoptAgents { from: Index(7), agents: vec![adoption] },
        ShardCommand::AdoptPolicy(PolicyAdoption {
            slot: "balancer".to_owned(),
            epoch: PolicyEpoch(1),
            name: "round-robin".to_owned(),
        }),
        ShardCommand::SweepV1,
        ShardCommand::Kv(vec![KvRequest {
            namespace: "default".to_owned(),
            request_id: Some(RequestId { client: ClientId(7), seq: 2, acked_below: 1 }),
            operations: vec![
                KvOperation::Op(Op::Put {
                    key: "app/a".to_owned(),
                    value: "x".into(),
                    lease: Some(LeaseId::new(0, 1)),
                    expect: Some(Expect::Version(3)),
                }),
                KvOperation::Txn(Txn {
                    compare: vec![Compare { key: "app/a".to_owned(), is: Expect::Absent }],
                    then: vec![Op::Get { key: "app/a".to_owned() }],
                    otherwise: vec![Op::DeleteRange { prefix: "app/".to_owned() }],
                }),
            ],
        }]),
        ShardCommand::KvExpire(vec![LeaseId::new(0, 1)]),
    ];
    system.into_iter().map(Command::from).chain(shard.into_iter().map(Command::from)).collect()
}

#[test]
fn every_command_round_trips() {
    for command in one_of_each() {
        let entry = command.encode(Time(99));
        assert_eq!(Command::decode(&entry), Ok((command, Time(99))));
    }
}

#[test]
fn unknown_kind_or_version_fails_without_changes() {
    let mut ledger = Ledger::new(&Faults::none());
    let before = ledger.digest();
    let entry = Command::from(ShardCommand::SweepV1).encode(Time(1));
    let mut kind = entry.to_vec();
    kind[0] = 0x7f;
    let mut version = entry.to_vec();
    version[3] = 2;
    let at = Index(1);
    assert_eq!(ledger.apply(at, &kind), Err(ApplyError::Unknown { kind: 0x7f6d, version: 1 }));
    assert_eq!(ledger.apply(at, &version), Err(ApplyError::Unknown { kind: 109, version: 2 }));
    assert_eq!(ledger.apply(at, &entry[..11]), Err(ApplyError::Short(11)));
    assert_eq!(ledger.digest(), before);
    assert!(ledger.apply(at, &entry).is_ok());
    assert_eq!(
        ledger.apply(at, &entry),
        Err(ApplyError::Order { last: at, got: at }),
        "an entry cannot be applied twice"
    );
}

#[test]
fn truncated_entry_is_rejected() {
    for command in one_of_each() {
        let entry = command.encode(Time(1));
        for end in 0..entry.len() {
            assert!(Command::decode(&entry[..end]).is_err(), "{command:?} cut at {end}");
        }
        let longer = [entry.as_ref(), &[0]].concat();
        assert!(matches!(Command::decode(&longer), Err(ApplyError::Body { .. })));
    }
}

fn populated() -> World {
    let mut world = World::new();
    let worker = world.with_agent(&["x"]);
    world.activate("round-robin");
    world.adopt();
    for n in 0..5 {
        let id = world.submit(task(&["x"]));
        if n > 0 {
            let token = world.assign(id, worker);
            match n {
                1 => drop(world.apply(complete(id, token, "x"))),
                2 => drop(world.apply(fail(id, token, true))),
                3 => drop(world.apply(ShardCommand::Cancel(id))),
                _leased => {}
            }
        }
    }
    world.start(NodeId(2), 1);
    world.register(agent("unadopted", NodeId(2), Incarnation(1), &[]));
    world
}

fn restored(snapshot: &[u8]) -> Result<Ledger, RestoreError> {
    Ledger::restore(Ledger::new(&Faults::none()), snapshot)
}

#[test]
fn restored_ledger_equals_original() {
    let world = populated();
    let snapshot = world.ledger.snapshot();
    let restored = restored(&snapshot).expect("a snapshot");
    assert_eq!(restored.digest(), world.ledger.digest());
    assert_eq!(restored.snapshot(), snapshot);
    assert_same_indexes(&restored, &world.ledger);
    assert_eq!(Ledger::adoptions(&restored, &restored), world.pending_adoptions());
    assert_eq!(world.pending_adoptions().len(), 1);
    let mut views = world.views();
    let before = views.agent_page(&AgentQuery::default());
    views.set(GroupId::SYSTEM, std::sync::Arc::new(restored));
    assert_eq!(views.agent_page(&AgentQuery::default()), before);
}

#[test]
fn corrupt_snapshot_is_rejected_or_equivalent() {
    let world = populated();
    let snapshot = world.ledger.snapshot();
    for at in 0..snapshot.len() {
        let mut corrupt = snapshot.to_vec();
        corrupt[at] ^= 0x40;
        if let Ok(restored) = restored(&corrupt) {
            assert_eq!(restored.snapshot(), snapshot, "byte {at} changed unseen");
        }
    }
    let short = restored(&snapshot[..35]);
    assert_eq!(short.err(), Some(RestoreError::Short(35)));
    let cut = restored(&snapshot[..snapshot.len() - 1]);
    assert!(matches!(cut, Err(RestoreError::Body(_))));
}

#[test]
fn group_rejects_other_roles_commands_and_snapshots() {
    let layout = ShardLayout::new(2).expect("a number of shards");
    let of = |group| Ledger::for_group(layout, GroupId(group), &Faults::none());
    // A new cluster rejects higher-level commands before it checks the group's role.
    let known = one_of_each().into_iter().filter(|command| command.level() == FEATURE_LEVEL_FIRST);
    for command in known {
        let entry = command.encode(Time(9));
        let system = matches!(command, Command::System(_));
        let rejected =
            |group| matches!(of(group).apply(Index(1), &entry), Err(ApplyError::Role { .. }));
        assert_eq!((rejected(0), rejected(1)), (!system, system), "{command:?}");
    }
    let other = Ledger::restore(of(2), &of(1).snapshot());
    assert!(matches!(other, Err(RestoreError::Group { found: GroupId(1), wanted: GroupId(2) })));
    assert_ne!(of(1).digest(), of(2).digest());
}
