//! Each limit of the store can be reached exactly, and cannot be exceeded.

use quorate_types::kv::{
    Expect, KvOperation, KvRequest, KvWatch, LeaseId, LockKind, LockOp, Op, OpResult,
    OperationResult, Revision, Txn, WatchTarget,
};
use quorate_types::limits::KV_OPERATIONS_MAX;
use quorate_types::{Digest, RequestError};

use super::{SPACE, Store, lock, nonce, put};
use crate::kv::KvLimits;
use crate::{Outcome, ShardCommand};

fn get(key: &str) -> KvOperation {
    KvOperation::Op(Op::Get { key: key.to_owned() })
}

fn delete(key: &str) -> KvOperation {
    KvOperation::Op(Op::Delete { key: key.to_owned(), expect: None })
}

#[test]
fn keys_fill_byte_limit_exactly() {
    let mut store = Store::new(KvLimits { bytes_max: 30, ..KvLimits::default() });
    // The key itself takes five bytes.
    store.put("app/a", &"x".repeat(10)).expect("15 of 30");
    store.put("app/b", &"x".repeat(10)).expect("30 of 30");
    let more = store.put("app/b", &"x".repeat(11));
    assert!(matches!(more, Err(RequestError::Full { .. })), "{more:?}");
    store.put("app/b", &"y".repeat(10)).expect("a same-size overwrite fits");
    store.put("app/a", "x").expect("a smaller value always fits");
    store.put("app/b", &"x".repeat(19)).expect("freed bytes are reusable");
    let more = store.put("app/b", &"x".repeat(20));
    assert!(matches!(more, Err(RequestError::Full { .. })), "{more:?}");
    store.act(delete("app/b")).expect("deleted");
    store.put("app/c", &"x".repeat(19)).expect("6 and 24");
}

#[test]
fn lock_values_count_against_byte_limit() {
    let mut store = Store::new(KvLimits { bytes_max: 300, ..KvLimits::default() });
    let [one, two, three] = ["app"; 3].map(|segment| store.grant(segment));
    // Each holder or waiter counts 64 bytes plus its value, and the lock counts its name.
    let acquire = |lease: LeaseId, bytes| {
        let value = "x".repeat(bytes).as_str().into();
        lock(LockKind::Election, "app/leader", lease, LockOp::Acquire { value })
    };
    let proclaim = |lease: LeaseId, bytes| {
        let value = "x".repeat(bytes).as_str().into();
        lock(LockKind::Election, "app/leader", lease, LockOp::Proclaim { value })
    };
    let full = |rejected: Result<OperationResult, RequestError>| {
        assert!(matches!(rejected, Err(RequestError::Full { .. })), "{rejected:?}");
    };
    full(store.act(acquire(one, 227)));
    store.act(acquire(one, 76)).expect("150 of 300");
    full(store.act(acquire(two, 87)));
    store.act(acquire(two, 86)).expect("300 of 300");
    full(store.act(acquire(three, 0)));
    full(store.put("a", ""));
    full(store.act(proclaim(one, 77)));
    store.act(proclaim(one, 75)).expect("a smaller value always fits");
    store.put("a", "").expect("freed bytes are reusable");
    store.ledger = store.restored();
    full(store.put("b", ""));
    store.act(KvOperation::Revoke(one)).expect("revoked");
    store.act(acquire(three, 0)).expect("capacity was freed");
    store.apply(ShardCommand::KvExpire(vec![two, three]));
    assert_eq!(store.ledger.shard.kv.totals.bytes, 1, "only the key remains");
}

#[test]
fn response_cache_evicts_by_size_but_keeps_newest() {
    // A response with a 1,000-byte value counts slightly more than that.
    let mut store = Store::new(KvLimits { response_bytes_max: 3_000, ..KvLimits::default() });
    store.put("app/a", &"x".repeat(1_000)).expect("put");
    let known = |store: &Store| store.ledger.shard.kv.responses.len();
    for client in 1..=4 {
        store.now += std::time::Duration::from_secs(5);
        let response = store.request(nonce(client, 1, 1), vec![get("app/a")]);
        assert!(
            matches!(&response[0], Ok(OperationResult::Op(OpResult::Got(Some(_))))),
            "{response:?}"
        );
        assert_eq!(known(&store), usize::try_from(client.min(2)).expect("small"));
    }
    store.act(delete("app/a")).expect("deleted");
    let repeated = store.request(nonce(4, 1, 1), vec![get("app/a")]);
    assert!(
        matches!(&repeated[0], Ok(OperationResult::Op(OpResult::Got(Some(_))))),
        "the response is cached"
    );
    let forgotten = store.request(nonce(1, 1, 1), vec![get("app/a")]);
    assert!(
        matches!(&forgotten[0], Err(RequestError::Conflict(_))),
        "not executed again: {forgotten:?}"
    );

    store.put("app/a", &"x".repeat(5_000)).expect("put");
    store.request(nonce(9, 1, 1), vec![get("app/a")]);
    assert_eq!(known(&store), 1, "the newest stays until acknowledged");
    store.request(nonce(9, 2, 2), vec![get("app/b")]);
    let kept = store.ledger.shard.kv.totals.response_bytes;
    assert!((1..1_000).contains(&kept), "{kept}");
}

#[test]
fn change_log_compacts_by_size() {
    let mut store = Store::new(KvLimits { change_bytes_max: 3_300, ..KvLimits::default() });
    let start = Revision::end_of(store.ledger.index());
    let changes = |store: &Store, after| {
        let (namespace, subject) = (SPACE.to_owned(), WatchTarget::Prefix("app/".to_owned()));
        let watch = KvWatch { namespace, subject, after: Some(after) };
        store.ledger.kv_changes(&watch, 100).map(|changes| changes.changes.len())
    };
    for _ in 0..3 {
        store.put("app/a", &"x".repeat(1_000)).expect("put");
    }
    assert_eq!(changes(&store, start), Ok(3));
    store.put("app/b", &"x".repeat(1_000)).expect("put");
    assert!(matches!(changes(&store, start), Err(RequestError::Compacted(_))));
    let change_log = &store.ledger.shard.kv.change_log;
    assert_eq!(change_log.changes.len(), 3, "only the oldest was compacted");
    for _ in 0..10 {
        store.act(put("app/c", "", None, None)).expect("put");
        store.act(delete("app/c")).expect("deleted");
    }
    let kept = store.ledger.shard.kv.change_log.changes.len();
    assert!(kept > 20, "many small changes fit: {kept}");
}

const DELETED_MAX: usize = 10_000;

fn filled(count: usize) -> Store {
    let mut store = Store::new(KvLimits::default());
    let keys: Vec<String> = (0..count).map(|nth| format!("app/d/{nth}")).collect();
    for some in keys.chunks(KV_OPERATIONS_MAX) {
        let operations = some.iter().map(|key| put(key, "", None, None)).collect();
        store.request(None, operations);
    }
    store
}

fn delete_all() -> Op {
    Op::DeleteRange { prefix: "app/d/".to_owned() }
}

#[test]
fn range_deletes_are_limited_per_request() {
    let mut store = filled(DELETED_MAX + 1);
    assert!(
        matches!(store.act(KvOperation::Op(delete_all())), Err(RequestError::Invalid(_))),
        "one too many"
    );
    store.act(delete("app/d/7")).expect("deleted");
    let response = store.request(None, vec![KvOperation::Op(delete_all()); 2]);
    let count = |nth: usize| match &response[nth] {
        Ok(OperationResult::Op(OpResult::Deleted { count, .. })) => *count,
        other => panic!("{other:?}"),
    };
    assert_eq!((count(0), count(1)), (10_000, 0));
}

#[test]
fn rolled_back_deletes_count_against_limits() {
    let mut store = filled(DELETED_MAX);
    store.put("app/x", "").expect("put");
    let (key, value, expect) = ("app/x".to_owned(), "".into(), Some(Expect::Absent));
    let fails = Op::Put { key, value, lease: None, expect };
    let txn = KvOperation::Txn(Txn { then: vec![delete_all(), fails], ..Txn::default() });
    let response = store.request(None, vec![txn.clone(); 3]);
    assert!(
        matches!(
            response[..],
            [
                Err(RequestError::Conflict(_)),
                Err(RequestError::Invalid(_)),
                Err(RequestError::Invalid(_))
            ]
        ),
        "{response:?}"
    );
    // Later requests in the entry run until the entry's limit is reached.
    let request =
        KvRequest { namespace: SPACE.to_owned(), request_id: None, operations: vec![txn] };
    let outcome = store.apply(ShardCommand::Kv(vec![request; 6]));
    let Outcome::Kv(responses) = outcome else { panic!("{outcome:?}") };
    let busy =
        responses.iter().map(|response| matches!(response[0], Err(RequestError::Busy { .. })));
    assert_eq!(busy.collect::<Vec<_>>(), [false, false, false, false, true, true]);
    let deleted = store.act(KvOperation::Op(delete_all())).expect("the limit is per entry");
    assert!(
        matches!(deleted, OperationResult::Op(OpResult::Deleted { count: 10_000, .. })),
        "{deleted:?}"
    );
}

/// The two stores have the same keys but different change logs.
#[test]
fn change_log_affects_digest() {
    let after = |key: &str| -> Digest {
        let mut store = Store::new(KvLimits::default());
        store.put(key, "x").expect("put");
        store.act(delete(key)).expect("deleted");
        store.ledger.digest()
    };
    assert_ne!(after("app/a"), after("app/b"));
}
