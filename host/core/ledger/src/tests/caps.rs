//! Caps on a namespace's records: each refuses only that namespace, and only while it is reached.

use std::time::Duration;

use quorate_types::agent::{AgentOptions, Registration};
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::idempotency::{Idempotency, KeyOwner};
use quorate_types::kv::{KvOperation, KvRequest, LockKind, LockOp, Op, OperationResult, RequestId};
use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange, StoredAmounts};
use quorate_types::schedule::ScheduleSpec;
use quorate_types::swarm::SwarmChange;
use quorate_types::{AgentSpec, Digest, RequestError, TaskSpec};

use super::fixture::{World, joiner, worker};
use crate::{
    ClusterCommand, ClusterMember, Command, Outcome, ScheduleCommand, ShardCommand, SystemCommand,
};

fn change(name: &str, edit: impl FnOnce(&mut StoredAmounts)) -> Box<QuotaChange> {
    let mut quota = Quota::default();
    edit(&mut quota.stored);
    let quota = Some(quota).filter(|it| !it.stored.is_empty());
    Box::new(QuotaChange { id: ScopedName::new("team", name), quota, is_confined: false })
}

fn capped(edit: impl FnOnce(&mut StoredAmounts)) -> World {
    let mut world = World::with_node();
    assert_eq!(world.outcome(ShardCommand::ChangeQuota(change("caps", edit), 1)), Outcome::Done);
    world
}

fn act_as(
    world: &mut World,
    namespace: &str,
    request_id: Option<RequestId>,
    operation: KvOperation,
) -> Result<OperationResult, RequestError> {
    let request =
        KvRequest { namespace: namespace.into(), request_id, operations: vec![operation] };
    let Outcome::Kv(mut responses) = world.outcome(ShardCommand::Kv(vec![request])) else {
        panic!("no response")
    };
    world.restart();
    responses.remove(0).remove(0)
}

/// Whether an operation in the capped namespace is accepted.
fn fits(world: &mut World, operation: KvOperation) -> bool {
    match act_as(world, "team", None, operation) {
        Ok(_done) => true,
        Err(RequestError::Full { what, .. }) if what.contains("namespace `team`") => false,
        Err(other) => panic!("{other}"),
    }
}

fn put(key: &str, value: &str) -> KvOperation {
    KvOperation::Op(Op::Put { key: key.into(), value: value.into(), lease: None, expect: None })
}

#[test]
fn keys_and_their_bytes_are_capped() {
    let mut world = capped(|it| (it.keys, it.key_bytes) = (Some(2), Some(10)));
    let puts = [("a", "1234"), ("b", "12345"), ("b", "1234"), ("a", ""), ("c", "")];
    assert_eq!(
        puts.map(|(key, value)| fits(&mut world, put(key, value))),
        [true, false, true, true, false]
    );
    assert!(act_as(&mut world, "other", None, put("c", "longer than the cap")).is_ok());
    let usage = world.views().quotas(Some("team"))[0].usage.stored;
    assert_eq!((usage.keys, usage.key_bytes, usage.leases), (Some(2), Some(6), None));
    assert!(fits(&mut world, KvOperation::Op(Op::Delete { key: "a".into(), expect: None })));
    assert!(fits(&mut world, put("c", "")));
}

#[test]
fn lowest_cap_holds_and_shards_divide_it() {
    let mut world = World::with_node();
    for (name, keys) in [("high", 9), ("low", 3)] {
        world.apply(Command::ChangeCaps(change(name, |it| it.keys = Some(keys)), 2));
    }
    assert_eq!(["a", "b", "c"].map(|key| fits(&mut world, put(key, ""))), [true, true, false]);
    world.apply(Command::ChangeCaps(change("low", |_none| {}), 2));
    assert!(fits(&mut world, put("c", "")));
}

#[test]
fn leases_and_locks_are_capped() {
    let mut world = capped(|it| (it.leases, it.locks) = (Some(1), Some(1)));
    let grant = || KvOperation::Grant { segment: "s".into(), ttl_ms: 1000 };
    let Ok(OperationResult::Granted(info)) = act_as(&mut world, "team", None, grant()) else {
        panic!("no lease")
    };
    let lock = |name: &str| KvOperation::Seat {
        kind: LockKind::Lock,
        name: name.into(),
        lease: info.lease,
        act: LockOp::Acquire { value: "v".into() },
    };
    let operations = [grant(), lock("s/a"), lock("s/b"), KvOperation::Revoke(info.lease), grant()];
    assert_eq!(operations.map(|it| fits(&mut world, it)), [false, true, false, true, true]);
    assert_eq!(world.ledger.stored("team").key_bytes, Some(0));
}

#[test]
fn idempotency_keys_are_capped_until_they_expire() {
    let mut world = capped(|it| it.idempotency_keys = Some(2));
    let key = |namespace: &str, key| Idempotency {
        owner: Some(KeyOwner::of(namespace)),
        ..Idempotency::new(namespace, key, Digest::default())
    };
    let sweep = |key| Command::from(ShardCommand::Sweep).keyed(Some(key));
    let write = |world: &mut World, name| {
        act_as(world, "team", Some(key("team", name).request_id()), put("k", ""))
    };
    world.apply(Command::ClaimKey(key("team", "a")));
    let first = write(&mut world, "b");
    assert!(matches!(write(&mut world, "c"), Err(RequestError::Busy { .. })));
    assert!(matches!(world.refusal(sweep(key("team", "c"))), RequestError::Busy { .. }));
    assert_eq!(write(&mut world, "b"), first, "a known key is still answered");
    for admitted in [key("team", "a"), key("other", "c")] {
        assert!(matches!(world.outcome(sweep(admitted)), Outcome::Swept { .. }));
    }
    assert_eq!(world.ledger.stored("team").idempotency_keys, Some(2));
    for _step in 0..70 {
        world.wait(Duration::from_secs(10)).apply(ShardCommand::Sweep);
    }
    assert!(write(&mut world, "c").is_ok());
    assert_eq!(world.ledger.stored("team").idempotency_keys, Some(1));
}

#[test]
fn schedules_are_capped() {
    let mut world = capped(|it| it.schedules = Some(1));
    let added =
        [("team", "a"), ("team", "a"), ("team", "b"), ("teams", "b")].map(|(namespace, name)| {
            let task = TaskSpec { namespace: namespace.into(), ..TaskSpec::default() };
            let spec = ScheduleSpec::new(name, "* * * * *", task);
            world.outcome(ShardCommand::Schedule(ScheduleCommand::Add(Box::new(spec))))
                == Outcome::Done
        });
    assert_eq!(added, [true, true, false, true]);
}

#[test]
fn swarms_are_capped_and_worker_nodes_never_see_a_refused_command() {
    let mut world = capped(|it| it.swarms = Some(2));
    let quorate_types::access::Joiner { name, peer, address } = joiner(9);
    world.apply(SystemCommand::SeedMembers(vec![super::fixture::member(1)]));
    let member = ClusterMember { id: quorate_types::NodeId(9), name, peer, address };
    assert_eq!(
        world.outcome(SystemCommand::Cluster(ClusterCommand::AdmitWorker(member))),
        Outcome::Done
    );
    let register = |namespace: &str, name, swarms: &[&str]| {
        let options = AgentOptions {
            swarms: swarms.iter().map(|it| (*it).into()).collect(),
            ..AgentOptions::default()
        };
        let spec = AgentSpec { namespace: namespace.into(), ..worker(name) };
        SystemCommand::Register(Registration { options, ..spec.into() })
    };
    let join = |swarm: &str| {
        SystemCommand::Swarm(SwarmChange::Join {
            namespace: "team".into(),
            swarm: swarm.into(),
            agents: vec!["a".into()],
        })
    };
    let start = world.ledger.index();
    let commands = [
        register("team", "a", &["x", "y", "z"]),
        register("team", "a", &["x"]),
        join("y"),
        join("z"),
        register("team", "b", &["x", "y"]),
        register("other", "a", &["x", "y", "z"]),
    ];
    let refused = commands
        .map(|it| matches!(world.outcome(it), Outcome::Rejected(RequestError::Full { .. })));
    assert_eq!(refused, [true, false, false, true, false, false]);
    assert_eq!(world.ledger.system_entries_after(start).map(|it| it.len()), Some(4));
}

#[test]
fn deployment_cap_is_not_divided_and_allows_a_replacement() {
    let mut world = World::with_node();
    let cap = Command::ChangeCaps(change("caps", |it| it.deployments = Some(2)), 4);
    assert_eq!(cap.level(), 26);
    world.apply(cap);
    world.restart();

    let deploy = |(namespace, name): (&str, &str)| {
        let new = crate::NewDeployment {
            id: DeploymentName { namespace: namespace.into(), name: name.into() },
            plugin: "echo".into(),
            digest: Digest::of(b"code"),
            origin: None,
            from_source: false,
            spec: DeploymentSpec::default(),
        };
        let command = SystemCommand::Deployment(crate::DeploymentCommand::Deploy(Box::new(new)));
        matches!(world.outcome(command), Outcome::Rejected(RequestError::Full { .. }))
    };
    let names = [("team", "a"), ("other", "a"), ("team", "b"), ("team", "c"), ("team", "a")];
    assert_eq!(names.map(deploy), [false, false, false, true, false]);
    assert_eq!(world.ledger.stored("team").deployments, Some(2));
}
