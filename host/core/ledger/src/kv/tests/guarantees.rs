//! One scenario for each guarantee of the store.

use quorate_types::kv::{
    Changes, Compare, Expect, KvEvent, KvOperation, KvWatch, LeaseId, LockKind, LockOp, LockStatus,
    Op, OpResult, OperationResult, Revision, Txn, WatchTarget,
};
use quorate_types::limits::KV_VALUE_BYTES_MAX;
use quorate_types::{RequestError, Token};

use super::{SPACE, Store, acquire, lock, nonce, put};
use crate::ShardCommand;
use crate::kv::KvLimits;

fn watch(subject: WatchTarget, after: Revision) -> KvWatch {
    KvWatch { namespace: SPACE.to_owned(), subject, after: Some(after) }
}

fn token(done: Result<OperationResult, RequestError>) -> Option<Token> {
    let done = done.expect("accepted");
    let OperationResult::Seat(status) = done else { panic!("{done:?}") };
    match status {
        LockStatus::Holds { token, .. } => Some(token),
        LockStatus::Waits { .. } | LockStatus::Gone => None,
    }
}

#[test]
fn put_increments_version_and_checks_condition() {
    let mut store = Store::new(KvLimits::default());
    store.put("app/a", "1").expect("put");
    let guarded = |version| put("app/a", "2", None, Some(Expect::Version(version)));
    assert!(matches!(store.act(guarded(2)), Err(RequestError::Conflict(_))));
    assert!(store.act(guarded(1)).is_ok());
    assert_eq!(store.found("app/a"), Some(("2".to_owned(), 2)));
    let once = put("app/a", "3", None, Some(Expect::Absent));
    assert!(matches!(store.act(once.clone()), Err(RequestError::Conflict(_))));
    store.act(KvOperation::Op(Op::DeleteRange { prefix: "app/".to_owned() })).expect("deleted");
    assert!(store.act(once).is_ok());
    assert_eq!(store.found("app/a"), Some(("3".to_owned(), 1)), "the version restarts");
}

#[test]
fn transaction_is_atomic() {
    let mut store = Store::new(KvLimits::default());
    let put_op =
        |key: &str, expect| Op::Put { key: key.to_owned(), value: "x".into(), lease: None, expect };
    let absent = Compare { key: "app/a".to_owned(), is: Expect::Absent };
    let txn = Txn {
        compare: vec![absent],
        then: vec![put_op("app/a", None), put_op("app/b", None)],
        otherwise: vec![put_op("app/c", None), put_op("app/a", Some(Expect::Version(9)))],
    };
    let done = store.act(KvOperation::Txn(txn.clone())).expect("done");
    assert!(matches!(done, OperationResult::Txn { held: true, results } if results.len() == 2));
    let before = store.ledger.shard.kv.sum();
    assert!(matches!(store.act(KvOperation::Txn(txn)), Err(RequestError::Conflict(_))));
    assert_eq!(store.ledger.shard.kv.sum(), before, "partial writes are rolled back");
    let across =
        Txn { then: vec![put_op("app/a", None), put_op("other/a", None)], ..Txn::default() };
    assert!(matches!(store.act(KvOperation::Txn(across)), Err(RequestError::Across(_))));
}

#[test]
fn retry_gets_cached_response() {
    let mut store = Store::new(KvLimits::default());
    let request = |value: &str| vec![put("app/a", value, None, None)];
    let first = store.request(nonce(1, 1, 1), request("1"));
    let second = store.request(nonce(1, 2, 1), request("2"));
    assert_eq!(store.request(nonce(1, 1, 1), request("1")), first);
    assert_eq!(store.found("app/a"), Some(("2".to_owned(), 2)));
    store.ledger = store.restored();
    assert_eq!(store.request(nonce(1, 2, 2), request("2")), second, "also after a snapshot");
    store.request(nonce(1, 3, 3), request("3"));
    let late = store.request(nonce(1, 2, 2), request("2"));
    assert!(matches!(late[0], Err(RequestError::Conflict(_))), "{late:?}");
    assert_eq!(store.found("app/a"), Some(("3".to_owned(), 3)));
}

#[test]
fn attached_keys_end_with_lease() {
    let mut store = Store::new(KvLimits::default());
    let lease = store.grant("app");
    store.act(put("app/a", "x", Some(lease), None)).expect("put");
    store.act(put("app/b", "x", Some(lease), None)).expect("put");
    store.put("app/b", "free now").expect("put");
    let elsewhere = store.act(put("other/a", "x", Some(lease), None));
    assert!(matches!(elsewhere, Err(RequestError::Across(_))), "{elsewhere:?}");
    store.apply(ShardCommand::KvExpire(vec![lease, LeaseId(99)]));
    assert_eq!(store.found("app/a"), None);
    assert!(store.found("app/b").is_some());
    let gone = store.act(put("app/a", "x", Some(lease), None));
    assert!(matches!(gone, Err(RequestError::NotFound(_))), "{gone:?}");
    assert_eq!(
        store.act(KvOperation::Revoke(lease)),
        Ok(OperationResult::Revoked),
        "revoke is idempotent"
    );
}

#[test]
fn lock_passes_in_order_with_greater_token() {
    let mut store = Store::new(KvLimits::default());
    let [one, two, three] = ["app"; 3].map(|segment| store.grant(segment));
    let first = token(store.act(acquire("app/lock", one))).expect("free");
    assert_eq!(token(store.act(acquire("app/lock", two))), None);
    assert_eq!(token(store.act(acquire("app/lock", three))), None);
    assert_eq!(token(store.act(acquire("app/lock", one))), Some(first), "acquire is idempotent");
    let seen = Revision::end_of(store.ledger.index());
    store.apply(ShardCommand::KvExpire(vec![one]));
    let second = token(store.act(acquire("app/lock", two))).expect("handed over");
    assert!(second > first);
    let subject = WatchTarget::Seat(LockKind::Lock, "app/lock".to_owned());
    let change = store.ledger.kv_changes(&watch(subject, seen), 10).expect("not compacted");
    let [change] = change.changes.as_slice() else { panic!("expected one change: {change:?}") };
    let KvEvent::Seat { holder: Some(holder), .. } = &change.what else { panic!("{change:?}") };
    assert_eq!((holder.lease, holder.token), (two, second));
    store.act(lock(LockKind::Lock, "app/lock", three, LockOp::Release)).expect("left the queue");
    store.act(KvOperation::Revoke(two)).expect("revoked");
    let again = token(store.act(acquire("app/lock", three))).expect("free");
    assert!(again > second, "tokens grow though the record was gone");
}

#[test]
fn withdraw_removes_waiter_but_not_holder() {
    let mut store = Store::new(KvLimits::default());
    let [one, two, three] = ["app"; 3].map(|segment| store.grant(segment));
    let withdraw = |lease| lock(LockKind::Lock, "app/lock", lease, LockOp::Withdraw);
    assert_eq!(
        store.act(withdraw(one)),
        Ok(OperationResult::Seat(LockStatus::Gone)),
        "no such lock"
    );
    let held = store.act(acquire("app/lock", one));
    store.act(acquire("app/lock", two)).expect("waits");
    store.act(acquire("app/lock", three)).expect("waits");
    assert_eq!(store.act(withdraw(one)), held);
    assert_eq!(store.act(withdraw(two)), Ok(OperationResult::Seat(LockStatus::Gone)));
    store.act(KvOperation::Revoke(one)).expect("revoked");
    assert!(token(store.act(acquire("app/lock", three))).is_some(), "the next waiter");
}

#[test]
fn only_leader_can_proclaim() {
    let mut store = Store::new(KvLimits::default());
    let [one, two] = ["app"; 2].map(|segment| store.grant(segment));
    let campaign = |lease, value: &str| {
        lock(LockKind::Election, "app/leader", lease, LockOp::Acquire { value: value.into() })
    };
    let proclaim = |lease| {
        lock(LockKind::Election, "app/leader", lease, LockOp::Proclaim { value: "new".into() })
    };
    let held = token(store.act(campaign(one, "one"))).expect("elected");
    store.act(campaign(two, "two")).expect("waits");
    assert!(matches!(store.act(proclaim(two)), Err(RequestError::Conflict(_))));
    assert_eq!(token(store.act(proclaim(one))), Some(held), "the token is unchanged");
}

#[test]
fn watch_resumes_or_reports_compaction() {
    let limits = KvLimits { changes_max: 3, ..KvLimits::default() };
    let mut store = Store::new(limits);
    let start = Revision::end_of(store.ledger.index());
    store.put("app/a", "1").expect("put");
    store.put("other/a", "1").expect("put");
    store
        .act(KvOperation::Op(Op::Delete { key: "app/a".to_owned(), expect: None }))
        .expect("deleted");
    let subject = WatchTarget::Prefix("app/".to_owned());
    let all = |store: &Store, limit, after| {
        store.ledger.kv_changes(&watch(subject.clone(), after), limit)
    };
    let first = all(&store, 1, start).expect("not compacted");
    assert!(matches!(first.changes[0].what, KvEvent::Put(_)));
    store.ledger = store.restored();
    let second = all(&store, 10, first.seen).expect("not compacted");
    assert!(matches!(second.changes[0].what, KvEvent::Deleted { expired: false, .. }));
    assert_eq!((second.changes.len(), second.seen), (1, Revision::end_of(store.ledger.index())));
    let none = all(&store, 10, second.seen).expect("not compacted");
    assert_eq!(none, Changes { changes: Vec::new(), seen: second.seen });
    for value in ["1", "2", "3"] {
        store.put("app/b", value).expect("put");
    }
    assert!(matches!(all(&store, 10, first.seen), Err(RequestError::Compacted(_))));
    assert_eq!(all(&store, 10, second.seen).expect("not compacted").changes.len(), 3);
}

#[test]
fn exceeded_limits_are_named_in_errors() {
    let base = KvLimits::default();
    let limits = KvLimits { keys_max: 2, bytes_max: 100, leases_max: 1, attached_max: 1, ..base };
    let mut store = Store::new(limits);
    store.put("app/a", "x").expect("put");
    let long = "x".repeat(KV_VALUE_BYTES_MAX + 1);
    assert!(matches!(store.put("app/a", &long), Err(RequestError::TooLarge { .. })));
    let full = |rejected: Result<OperationResult, RequestError>, next: &str| {
        let reason = rejected.expect_err("the store is full");
        assert!(
            matches!(&reason, RequestError::Full { next: change, .. } if change.contains(next)),
            "{reason}"
        );
    };
    full(store.put("app/b", &long[..100]), "delete keys");
    store.put("app/b", "x").expect("put");
    full(store.put("app/c", "x"), "delete keys");
    assert!(matches!(store.put("/app", "x"), Err(RequestError::Invalid(_))));
    let lease = store.grant("app");
    let more = store.act(KvOperation::Grant { segment: "app".to_owned(), ttl_ms: 1000 });
    assert!(matches!(more, Err(RequestError::Busy { .. })));
    store.act(put("app/a", "x", Some(lease), None)).expect("one");
    full(store.act(put("app/b", "x", Some(lease), None)), "another lease");
    let short = store.act(KvOperation::Grant { segment: "app".to_owned(), ttl_ms: 1 });
    assert!(matches!(short, Err(RequestError::Invalid(_))));
}

#[test]
fn response_size_is_limited_to_frame() {
    let mut store = Store::new(KvLimits::default());
    store.put("app/a", &"x".repeat(KV_VALUE_BYTES_MAX)).expect("put");
    let get = KvOperation::Op(Op::Get { key: "app/a".to_owned() });
    let response = store.request(None, vec![get; 20]);
    let whole = response
        .iter()
        .filter(|one| matches!(one, Ok(OperationResult::Op(OpResult::Got(Some(_))))));
    assert_eq!(whole.count(), 15);
    assert!(matches!(response[19], Err(RequestError::TooLarge { .. })));
}
