//! Any difference between two stores changes the digest.

use std::sync::Arc;

use quorate_types::kv::{
    Holder, KvRecord, LeaseId, LeaseInfo, LockKind, LockStatus, OpResult, OperationResult,
    Revision, Value,
};
use quorate_types::{Index, RequestError, Time, Token};

use super::nonce;
use crate::kv::change_log::ChangeKind;
use crate::kv::dedup::CachedResponse;
use crate::kv::lock::{Lock, Waiter};
use crate::kv::{KeyEntry, key_hash};
use crate::tests::digests::assert_distinct;

fn revision(index: u64) -> Revision {
    Revision { index: Index(index), ordinal: 0 }
}

fn record(value: &str) -> KvRecord {
    let (created, modified) = (revision(1), revision(2));
    let (key, value) = ("app/a".into(), value.into());
    KvRecord { key, value, created, modified, version: 2, lease: None }
}

fn holder(lease: u64) -> Holder {
    Holder { lease: LeaseId(lease), token: Token(1), revision: revision(1), value: "".into() }
}

#[test]
fn key_record_affects_digest() {
    assert_distinct(
        &record("x"),
        &[
            &|record| record.key = "app/b".into(),
            &|record| record.value = Value::from("y"),
            &|record| record.modified = revision(3),
            &|record| record.lease = Some(LeaseId(1)),
        ],
    );
    let of = |namespace: &str| key_hash(&Arc::from(namespace), &record("x"));
    assert_ne!(of("ours"), of("theirs"));
}

#[test]
fn lock_holder_and_waiters_affect_digest() {
    let (namespace, name) = ("default".into(), "app/lock".into());
    let (kind, waiting) = (LockKind::Lock, Vec::new());
    let lock = Lock { namespace, kind, name, holder: holder(1).into(), waiting };
    let waiter = |number, lease| Waiter { number, lease: LeaseId(lease), value: "".into() }.into();
    assert_distinct(
        &lock,
        &[
            &|lock| lock.kind = LockKind::Election,
            &|lock| lock.holder = holder(2).into(),
            &|lock| lock.waiting = vec![waiter(0, 2)],
            &|lock| lock.waiting = vec![waiter(0, 3)],
            &|lock| lock.waiting = vec![waiter(0, 2), waiter(1, 3)],
            &|lock| lock.waiting = vec![waiter(0, 3), waiter(1, 2)],
        ],
    );
}

#[test]
fn logged_changes_affect_digest() {
    let put = |value| {
        let record = record(value);
        let hash = key_hash(&Arc::from("default"), &record);
        ChangeKind::Put(Arc::new(KeyEntry { hash, record }))
    };
    let deleted = |key: &str, expired| ChangeKind::Deleted { key: key.into(), expired };
    let lock = |kind, holder| ChangeKind::Lock { kind, name: "app/a".into(), holder };
    assert_distinct(
        &put("x"),
        &[
            &|change| *change = put("y"),
            &|change| *change = deleted("app/a", false),
            &|change| *change = deleted("app/a", true),
            &|change| *change = deleted("app/b", false),
            &|change| *change = lock(LockKind::Lock, None),
            &|change| *change = lock(LockKind::Election, None),
            &|change| *change = lock(LockKind::Lock, Some(holder(1))),
        ],
    );
}

#[test]
fn cached_responses_affect_digest() {
    let with = |response: Result<OperationResult, RequestError>| CachedResponse {
        recorded: None,
        owner: None,
        nonce: nonce(1, 1, 1).expect("one"),
        at: Time(1),
        body: None,
        response: vec![response],
    };
    let op = |done| with(Ok(OperationResult::Op(done)));
    let got = |record| op(OpResult::Got(record));
    let txn = |held, results| with(Ok(OperationResult::Txn { held, results }));
    let granted = |lease| {
        let (namespace, segment) = ("default".to_owned(), "app".to_owned());
        let lease = LeaseId(lease);
        let granted = revision(1);
        let info = LeaseInfo { lease, namespace, segment, ttl_ms: 1, granted, holds: 0 };
        with(Ok(OperationResult::Granted(info)))
    };
    let with_status = |status| with(Ok(OperationResult::Seat(status)));
    let holds =
        |token| with_status(LockStatus::Holds { token: Token(token), revision: revision(1) });
    let rejected = |reason: &str| with(Err(RequestError::NotFound(reason.to_owned())));
    let responses = [
        got(Some(record("x"))),
        got(Some(record("y"))),
        op(OpResult::Put { revision: revision(1), version: 1 }),
        op(OpResult::Put { revision: revision(1), version: 2 }),
        op(OpResult::Deleted { count: 1, revision: None }),
        op(OpResult::Deleted { count: 1, revision: Some(revision(1)) }),
        txn(true, vec![]),
        txn(false, vec![]),
        txn(true, vec![OpResult::Got(None)]),
        granted(1),
        granted(2),
        with(Ok(OperationResult::Revoked)),
        holds(1),
        holds(2),
        with_status(LockStatus::Waits { before: 1 }),
        with_status(LockStatus::Waits { before: 2 }),
        with_status(LockStatus::Gone),
        rejected("x"),
        rejected("y"),
    ];
    let changes: Vec<_> = responses
        .iter()
        .map(|response| move |change: &mut CachedResponse| *change = response.clone())
        .collect();
    let changes: Vec<_> =
        changes.iter().map(|change| change as &dyn Fn(&mut CachedResponse)).collect();
    assert_distinct(&got(None), &changes);
}
