//! Generation reset: no number is reused, all leases and locks end, and other records survive.

use quorate_types::kv::{
    KvOperation, KvRequest, KvWatch, LeaseId, LockKind, LockOp, Op, Revision, WatchTarget,
};
use quorate_types::{Faults, Index, NodeId, RequestError, TaskState, Token};

use super::fixture::{N1, World, agent, complete, member, task};
use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::generation_reset::GenerationReset;
use crate::limits::GENERATION_GAP;
use crate::{Command, Ledger, Outcome, ShardCommand, SystemCommand};

fn reset(ids: &[u64], max_node_id: u64) -> GenerationReset {
    let members = ids.iter().copied().map(member).collect();
    GenerationReset {
        members,
        max_node_id: NodeId(max_node_id),
        reason: "restored".to_owned(),
        feature_level: FEATURE_LEVEL_SUPPORTED,
    }
}

fn keys(operations: Vec<KvOperation>) -> ShardCommand {
    let namespace = "default".to_owned();
    ShardCommand::Kv(vec![KvRequest { namespace, request_id: None, operations }])
}

/// An active cluster with a leased task, a completed task, keys and a lock.
struct Running {
    world: World,
    held: (quorate_types::TaskId, Token),
    done: quorate_types::TaskId,
    worker: (quorate_types::AgentId, quorate_types::Incarnation),
    lock: Token,
}

fn before() -> Running {
    let mut world = World::new();
    world.apply(SystemCommand::SeedMembers([1, 2, 3].map(member).into()));
    let worker = world.with_agent(&["echo"]);
    let (one, done) = (world.submit(task(&["echo"])), world.submit(task(&["echo"])));
    let held = (one, world.assign(one, worker));
    let token = world.assign(done, worker);
    world.apply(complete(done, token, "result"));
    let grant = KvOperation::Grant { segment: "app".to_owned(), ttl_ms: 5_000 };
    let put =
        |key: &str, lease| Op::Put { key: key.to_owned(), value: "x".into(), lease, expect: None };
    world.apply(keys(vec![grant, KvOperation::Op(put("app/kept", None))]));
    let (lease, _ttl) = world.ledger.kv_leases_from(LeaseId(0)).next().expect("granted");
    let (name, act) = ("app/lock".to_owned(), LockOp::Acquire { value: "".into() });
    let acquire = KvOperation::Seat { kind: LockKind::Lock, name, lease, act };
    world.apply(keys(vec![KvOperation::Op(put("app/bound", Some(lease))), acquire]));
    let lock = world.ledger.shard.kv.counters.token;
    Running { world, held, done, worker, lock }
}

#[test]
fn reset_ends_leases_and_reuses_no_number() {
    let Running { mut world, held: (id, old), done, worker, lock } = before();
    let last = Index(world.ledger.index().0 + 3);
    let nodes_before = world.ledger.node(N1).expect("registered").incarnation;
    world.ledger = world.ledger.clone().reset_generation(last, &reset(&[1], 3));
    assert_eq!(world.ledger.digest(), world.ledger.recompute_digest());
    assert_eq!(world.ledger.index(), Index(last.0 + GENERATION_GAP));
    world.skip_to(world.ledger.index());

    assert_eq!((world.state(id), world.state(done)), (TaskState::Queued, TaskState::Completed));
    let late = world.refusal(complete(id, old, "late"));
    assert!(matches!(late, RequestError::Conflict(_)), "{late}");
    assert_eq!(world.pending_adoptions(), [], "the shard has retired its agents too");
    let early = world.try_assign(super::fixture::assignment(id, worker, Default::default()));
    assert!(early.is_err(), "its agent is retired: {early:?}");

    let incarnation = world.start(N1, 2);
    assert!(incarnation.0 > nodes_before.0 + GENERATION_GAP);
    let (same, again) = world.register(agent("worker", N1, incarnation, &["echo"]));
    assert!(
        same == worker.0 && again.0 > worker.1.0 + GENERATION_GAP,
        "same agent, new incarnation"
    );
    let (other, _) = world.register(agent("other", N1, incarnation, &["echo"]));
    assert!(other.0 > GENERATION_GAP);
    world.adopt();
    let token = world.assign(id, (same, again));
    assert!(token.0 > old.0 + GENERATION_GAP, "{token} fences {old}");
    assert_eq!(world.outcome(complete(id, token, "done")), Outcome::Done);
    assert!(world.submit(task(&[])).sequence() >= GENERATION_GAP);

    let kv = &world.ledger.shard.kv;
    assert!(kv.get("default", "app/kept").is_some() && kv.get("default", "app/bound").is_none());
    assert!(
        kv.leases.is_empty()
            && kv.counters.leases > GENERATION_GAP
            && kv.counters.token.0 >= lock.0 + GENERATION_GAP
    );
}

#[test]
fn watch_from_previous_generation_is_compacted() {
    let Running { mut world, .. } = before();
    let last = world.ledger.index();
    // A revision that the old cluster reached after the backup.
    let future = Revision { index: Index(last.0 + 1_000), ordinal: 0 };
    world.ledger = world.ledger.clone().reset_generation(last, &reset(&[1], 0));
    world.skip_to(world.ledger.index());
    let watch = |after| KvWatch {
        namespace: "default".to_owned(),
        subject: WatchTarget::Prefix("app/".to_owned()),
        after: Some(after),
    };
    let lost = world.ledger.kv_changes(&watch(future), 10).expect_err("a stale revision");
    assert!(matches!(lost, RequestError::Compacted(_)), "{lost}");
    let now = Revision::end_of(world.ledger.index());
    assert!(world.ledger.kv_changes(&watch(now), 10).is_ok_and(|found| found.changes.is_empty()));
    let put = Op::Put { key: "app/new".to_owned(), value: "y".into(), lease: None, expect: None };
    world.apply(keys(vec![KvOperation::Op(put)]));
    let found = world.ledger.kv_changes(&watch(now), 10).expect("not compacted");
    assert_eq!(found.changes.len(), 1);
}

#[test]
fn reset_replaces_member_list() {
    let Running { world, .. } = before();
    let last = world.ledger.index();
    let survivor = world.ledger.clone().reset_generation(last, &reset(&[2], 3));
    let ids =
        |ledger: &Ledger| ledger.member_list().members().map(|one| one.id.0).collect::<Vec<_>>();
    assert_eq!((ids(&survivor), survivor.member_list().next_id()), (vec![2], NodeId(4)));
    let restored = world.ledger.clone().reset_generation(last, &reset(&[1, 5], 0));
    assert_eq!((ids(&restored), restored.member_list().next_id()), (vec![1, 5], NodeId(6)));
}

#[test]
fn resets_from_same_backup_agree() {
    let Running { world, .. } = before();
    let last = world.ledger.index();
    let snapshot = world.ledger.snapshot();
    let start = || {
        let ledger =
            Ledger::restore(Ledger::new(&Faults::none()), &snapshot).expect("a valid snapshot");
        ledger.reset_generation(last, &reset(&[1, 2, 3], 0))
    };
    let (mut one, mut other) = (start(), start());
    assert_eq!(one.digest(), other.digest());
    let again =
        Ledger::restore(Ledger::new(&Faults::none()), &one.snapshot()).expect("a valid snapshot");
    assert_eq!(again.digest(), one.digest());
    let entry = Command::from(ShardCommand::Sweep).encode(one.time());
    let index = Index(one.index().0 + 1);
    for ledger in [&mut one, &mut other] {
        ledger.apply(index, &entry).expect("a valid entry");
    }
    assert_eq!(one.digest(), other.digest());
}
