//! Queries that span the groups of a sharded cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::agent::AgentQuery;
use quorate_types::kv::{
    KvOperation, KvRead, KvReadResult, KvRequest, LeaseId, LockKind, LockOp, LockStatus,
    OperationResult,
};
use quorate_types::service::TaskFilter;
use quorate_types::{
    AgentId, Digest, Faults, GroupId, Incarnation, Index, Payload, PolicyEpoch, ShardLayout,
    Submission, TaskId, TaskSpec, TaskState, Time, Timeouts, Token, TraceId,
};

use super::fixture::{
    N1, activation, agent, assignment, immediate_offer, member, policy, registration, task,
};
use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::{
    Activate, Command, Ledger, NodeUp, Outcome, SLOT_BALANCER, ShardCommand, SystemCommand, Views,
};

const SYSTEM: GroupId = GroupId::SYSTEM;
const ONE: GroupId = GroupId(1);
const TWO: GroupId = GroupId(2);

struct Groups {
    ledgers: BTreeMap<GroupId, Ledger>,
    layout: ShardLayout,
    nonce: u64,
}

impl Groups {
    fn new() -> Self {
        let layout = ShardLayout::new(2).expect("a number of shards");
        let of = |group| (group, Ledger::for_group(layout, group, &Faults::none()));
        let mut groups = Self { ledgers: layout.groups().map(of).collect(), layout, nonce: 0 };
        groups.apply(SYSTEM, SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SUPPORTED));
        groups
    }

    fn apply(&mut self, group: GroupId, command: impl Into<Command>) -> Outcome {
        let ledger = self.ledgers.get_mut(&group).expect("a known group");
        let entry = command.into().encode(Time(1_000_000));
        let next = Index(ledger.index().0 + 1);
        ledger.apply(next, &entry).expect("an entry for this role").outcome
    }

    fn adopt(&mut self, shard: GroupId) {
        for command in Ledger::adoptions(&self.ledgers[&SYSTEM], &self.ledgers[&shard]) {
            self.apply(shard, command);
        }
    }

    fn with_agent(&mut self) -> (AgentId, Incarnation) {
        let up = NodeUp { node: N1, name: "one".to_owned(), api: None, shards: 2, boot: 1 };
        assert_eq!(self.apply(SYSTEM, SystemCommand::NodeUp(up)), Outcome::NodeUp(Incarnation(1)));
        let spec = agent("worker", N1, Incarnation(1), &["index"]);
        let registered = self.apply(SYSTEM, registration(spec));
        let Outcome::Registered(agent, incarnation) = registered else { panic!("{registered:?}") };
        self.adopt(ONE);
        self.adopt(TWO);
        (agent, incarnation)
    }

    fn submit(&mut self, shard: GroupId, spec: TaskSpec) -> TaskId {
        self.nonce += 1;
        let submission = Submission::new(spec, (1, 1, self.nonce));
        let outcome = self.apply(shard, ShardCommand::submit(vec![submission]));
        let Outcome::Submitted(responses) = outcome else { panic!("{outcome:?}") };
        responses[0].as_ref().expect("accepted").id
    }

    fn assign(&mut self, shard: GroupId, task: TaskId, worker: (AgentId, Incarnation)) -> Token {
        let epoch = self.ledgers[&shard].adopted_epoch(SLOT_BALANCER);
        let outcome =
            self.apply(shard, ShardCommand::Assign(vec![assignment(task, worker, epoch)]));
        let Outcome::Assigned(responses) = outcome else { panic!("{outcome:?}") };
        *responses[0].as_ref().expect("a lease")
    }

    fn act(&mut self, shard: GroupId, act: KvOperation) -> OperationResult {
        let request =
            KvRequest { namespace: "default".to_owned(), request_id: None, operations: vec![act] };
        let outcome = self.apply(shard, ShardCommand::Kv(vec![request]));
        let Outcome::Kv(mut responses) = outcome else { panic!("{outcome:?}") };
        responses.remove(0).remove(0).expect("done")
    }

    fn lock(&mut self, shard: GroupId, segment: &str) -> LeaseId {
        let done =
            self.act(shard, KvOperation::Grant { segment: segment.to_owned(), ttl_ms: 1000 });
        let OperationResult::Granted(info) = done else { panic!("{done:?}") };
        let (kind, name, lease) = (LockKind::Lock, segment.to_owned(), info.lease);
        let act = LockOp::Acquire { value: "".into() };
        let done = self.act(shard, KvOperation::Seat { kind, name, lease, act });
        assert!(matches!(done, OperationResult::Seat(LockStatus::Holds { .. })), "{done:?}");
        lease
    }

    fn views(&self) -> Views {
        let mut views = Views::new(self.layout);
        for (group, ledger) in &self.ledgers {
            views.set(*group, Arc::new(ledger.clone()));
        }
        views
    }
}

#[test]
fn task_is_found_by_id_in_any_shard() {
    let mut groups = Groups::new();
    let worker = groups.with_agent();
    let timeouts = Timeouts { heartbeat_ms: Some(700), ..Timeouts::default() };
    let spec = TaskSpec { timeouts, trace: TraceId(7), ..task(&["index"]) };
    let first = groups.submit(ONE, spec.clone());
    let second = groups.submit(TWO, spec.clone());
    let waiting = groups.submit(TWO, spec.clone());
    let tokens = [(ONE, first), (TWO, second)].map(|(shard, id)| groups.assign(shard, id, worker));

    let views = groups.views();
    assert_eq!(views.layout(), groups.layout);
    for (id, token) in [first, second].into_iter().zip(tokens) {
        assert_eq!(views.task(id).map(|task| (task.id, task.state)), Some((id, TaskState::Leased)));
        assert_eq!(views.timeouts(id), Some(&spec.timeouts));
        assert_eq!(views.trace_of(id), Some(TraceId(7)));
        assert_eq!(views.lease(id).map(|lease| lease.token), Some(token));
        let grant = views.grant(id).expect("leased");
        assert_eq!((grant.lease.task, grant.spec), (id, spec.clone()));
    }
    assert_eq!((views.lease(waiting), views.grant(waiting)), (None, None));
    let of_another_cluster = TaskId::new(9, 0);
    assert_eq!(views.task(of_another_cluster), None);
    assert!(!views.was_purged(of_another_cluster) && !views.was_purged(first));

    let held: Vec<_> = views.leases_of(worker.0).map(|lease| lease.task).collect();
    assert_eq!(held, [first, second]);
    assert_eq!((views.leases_count(worker.0), views.leases_granted(worker.0)), (2, 2));
    assert_eq!(views.leases_count(AgentId(99)), 0);
    let [shown] = views.agent_page(&AgentQuery::default()).agents.try_into().expect("one agent");
    assert_eq!((shown.agent.id, shown.agent.leases), (worker.0, 2));
    let counts = [(TaskState::Queued, 1), (TaskState::Leased, 2)].into();
    assert_eq!(views.counts("default"), counts);
    assert_eq!(
        views.explain(waiting).map(|why| (why.task, why.trace)),
        Some((waiting, TraceId(7)))
    );
}

#[test]
fn pages_span_all_shards() {
    let mut groups = Groups::new();
    let mut wanted: Vec<_> =
        (0..9).map(|nth| groups.submit(if nth % 3 == 0 { ONE } else { TWO }, task(&[]))).collect();
    wanted.sort_unstable();
    let views = groups.views();
    let mut filter = TaskFilter { limit: 2, ..TaskFilter::default() };
    let mut seen = Vec::new();
    loop {
        let page = views.tasks(&filter).expect("a page");
        seen.extend(page.tasks.iter().map(|task| task.id));
        filter.cursor = page.cursor;
        if filter.cursor.is_none() {
            break;
        }
    }
    assert_eq!(seen, wanted);
}

#[test]
fn blob_references_span_all_groups() {
    let mut groups = Groups::new();
    let [of_task, of_policy, unreferenced] =
        [b"task", b"poli", b"none"].map(|text| Digest::of(text));
    let input = Payload::Blob { digest: of_task, size: 4 };
    groups.submit(TWO, TaskSpec { input, retention_ms: 0, ..task(&[]) });
    let activate = Activate { digest: of_policy, ..policy("round-robin") };
    groups.apply(SYSTEM, immediate_offer(activate));
    let views = groups.views();
    let wanted = [of_task, of_policy, unreferenced].map(|blob| views.refers_to(&blob));
    assert_eq!(wanted, [true, true, false]);
    let listed = |group: GroupId| groups.ledgers[&group].blobs().collect::<Vec<_>>();
    assert_eq!(
        (listed(SYSTEM), listed(ONE), listed(TWO)),
        (vec![of_policy], vec![], vec![of_task])
    );
}

#[test]
fn adopted_epoch_is_minimum_over_shards() {
    let mut groups = Groups::new();
    let worker = groups.with_agent();
    let ids = [ONE, TWO].map(|shard| groups.submit(shard, task(&[])));
    groups.assign(ONE, ids[0], worker);
    groups.apply(SYSTEM, activation("round-robin"));
    groups.adopt(ONE);
    assert_eq!(groups.views().adopted_epoch(SLOT_BALANCER), PolicyEpoch(0), "one shard lags");
    groups.assign(TWO, ids[1], worker);
    groups.adopt(TWO);
    let third = groups.submit(TWO, task(&[]));
    groups.assign(TWO, third, worker);
    let views = groups.views();
    assert_eq!(views.adopted_epoch(SLOT_BALANCER), PolicyEpoch(1));
    assert_eq!(views.policy(SLOT_BALANCER).map(|policy| &*policy.name), Some("round-robin"));
    let [shown] = views.policies().try_into().expect("one slot");
    let adopted: Vec<_> = shown.adopted.keys().copied().collect();
    assert_eq!((adopted, shown.slot.as_str()), (vec![ONE, TWO], SLOT_BALANCER));
    assert_eq!(shown.decisions, [(PolicyEpoch(0), 2), (PolicyEpoch(1), 1)].into());
}

#[test]
fn nodes_and_members_come_from_system_group() {
    let mut groups = Groups::new();
    groups.apply(SYSTEM, SystemCommand::SeedMembers(vec![member(1), member(2)]));
    let worker = groups.with_agent();
    let views = groups.views();
    assert_eq!(views.nodes().map(|node| node.id).collect::<Vec<_>>(), [N1]);
    assert_eq!(views.node(N1).map(|node| node.name.as_str()), Some("one"));
    assert_eq!(views.agent(worker.0).map(|agent| agent.spec.node), Some(N1));
    assert_eq!(views.member_list().members().count(), 2);
    assert_eq!(views.shards().map(|shard| shard.group()).collect::<Vec<_>>(), [ONE, TWO]);
    assert_eq!(views.group(GroupId(3)).map(|group| group.group()), None);
}

#[test]
fn lease_and_lock_lists_merge_all_shards() {
    let mut groups = Groups::new();
    let names = ["a", "b", "c", "d", "e"];
    let leases: Vec<_> = (0..)
        .zip(names)
        .map(|(nth, name)| groups.lock(if nth % 2 == 0 { TWO } else { ONE }, name))
        .collect();
    let views = groups.views();
    let namespace = || "default".to_owned();
    let listed = |limit| {
        let found = views.kv_read(&KvRead::Leases { namespace: namespace(), after: None, limit });
        let Ok(KvReadResult::Leases(found)) = found else { panic!("{found:?}") };
        found.into_iter().map(|info| info.lease).collect::<Vec<_>>()
    };
    let mut wanted = leases.clone();
    wanted.sort_unstable();
    assert_eq!((listed(1000), listed(3)), (wanted.clone(), wanted[..3].to_vec()));
    for lease in leases {
        let found = views.kv_read(&KvRead::Lease(lease));
        assert!(
            matches!(&found, Ok(KvReadResult::Lease(info)) if info.lease == lease),
            "{found:?}"
        );
    }

    let (mut seen, mut cursor) = (Vec::new(), None);
    loop {
        let (namespace, kind, limit) = (namespace(), LockKind::Lock, 2);
        let found = views.kv_read(&KvRead::Locks { namespace, kind, cursor, limit });
        let Ok(KvReadResult::Locks(page)) = found else { panic!("{found:?}") };
        assert!(page.seats.len() <= 2);
        seen.extend(page.seats.iter().map(|lock| lock.name.to_string()));
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    assert_eq!(seen, names);
}

#[test]
fn key_listing_pages_across_shards_and_includes_keys_without_a_slash() {
    let mut groups = Groups::new();
    let keys = ["a", "app/x", "app/y", "apple", "b/1", "c", "foo", "z/z"];
    for key in keys {
        let put = quorate_types::kv::Op::Put {
            key: key.into(),
            value: "v".into(),
            lease: None,
            expect: None,
        };
        let request = KvRequest {
            namespace: "default".into(),
            request_id: None,
            operations: vec![KvOperation::Op(put)],
        };
        groups.apply(
            request.group(groups.layout).expect("one group"),
            ShardCommand::Kv(vec![request]),
        );
    }
    assert!([ONE, TWO].iter().all(|shard| groups.ledgers[shard].index() > Index(0)));
    for (prefix, limit) in ["", "app", "foo", "q"]
        .into_iter()
        .flat_map(|prefix| [1, 3, 100].map(|limit| (prefix, limit)))
    {
        let (mut listed, mut cursor) = (Vec::new(), None);
        loop {
            let read =
                KvRead::Range { namespace: "default".into(), prefix: prefix.into(), cursor, limit };
            let Ok(KvReadResult::Range(page)) = groups.views().kv_read(&read) else {
                panic!("no page")
            };
            assert!(page.keys.len() as u64 <= u64::from(limit));
            listed.extend(page.keys.iter().map(|record| record.key.to_string()));
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(listed, Vec::from_iter(keys.into_iter().filter(|key| key.starts_with(prefix))));
    }
}

#[test]
fn task_filter_continues_in_the_next_shard() {
    use quorate_types::recovery::TaskSelector;
    let mut groups = Groups::new();
    let mut from = None;
    for shard in [ONE, TWO] {
        let id = groups.submit(shard, task(&[]));
        groups.apply(shard, ShardCommand::Cancel(id));
        let page = TaskSelector::Matching {
            namespace: "default".into(),
            state: None,
            queue: None,
            from,
            labels: Vec::new(),
            capabilities: Vec::new(),
        };
        assert_eq!(page.group(groups.layout), Some(shard));
        let Outcome::TasksChanged(changed) = groups.apply(shard, ShardCommand::RemoveTasks(page))
        else {
            panic!("no page")
        };
        assert_eq!(changed.tasks, [id]);
        from = changed.next;
    }
    assert_eq!(from, None);
}

#[test]
fn lock_tried_once_leaves_no_waiter() {
    let mut groups = Groups::new();
    let shard = quorate_types::kv::group_of(groups.layout, "default", "app");
    let mut run = |operations: Vec<KvOperation>| {
        let request = KvRequest { namespace: "default".into(), request_id: None, operations };
        let Outcome::Kv(mut each) = groups.apply(shard, ShardCommand::Kv(vec![request])) else {
            panic!("no response")
        };
        each.remove(0).pop().expect("a result")
    };
    let results = [(); 2].map(|()| {
        let Ok(OperationResult::Granted(granted)) =
            run(vec![KvOperation::Grant { segment: "app".into(), ttl_ms: 1000 }])
        else {
            panic!("no lease")
        };
        run(KvOperation::try_acquire(LockKind::Lock, "app/x".into(), granted.lease, "v".into())
            .into())
    });
    assert!(matches!(
        results,
        [
            Ok(OperationResult::Seat(LockStatus::Holds { .. })),
            Ok(OperationResult::Seat(LockStatus::Gone))
        ]
    ));
    let delete = quorate_types::kv::Op::Delete {
        key: "app/k".into(),
        expect: Some(quorate_types::kv::Expect::Present),
    };
    assert!(
        run(vec![KvOperation::Op(delete)])
            .is_err_and(|error| quorate_types::kv::is_unmet_expectation(&error))
    );
    let read =
        KvRead::Lock { namespace: "default".into(), kind: LockKind::Lock, name: "app/x".into() };
    assert!(
        matches!(groups.views().kv_read(&read), Ok(KvReadResult::Lock(lock, _)) if lock.waiting.is_empty())
    );
}

#[test]
fn every_store_has_one_gauge() {
    let views = super::fixture::World::with_node().views();
    let mut names: Vec<_> = views.store_gauges(100).iter().map(|gauge| gauge.name).collect();
    let mut all: Vec<_> = crate::Store::ALL.iter().map(|store| store.name()).collect();
    names.sort_unstable();
    all.sort_unstable();
    assert_eq!(names, all);
}
