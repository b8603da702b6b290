//! The erasure of deleted data from the watch history and from recorded responses.

use std::time::Duration;

use quorate_types::idempotency::Idempotency;
use quorate_types::kv::{Expect, KvOperation, KvWatch, Op, Revision, Txn, WatchTarget};
use quorate_types::{Digest, Index, RequestError};

use super::{SPACE, Store, acquire, nonce, put};
use crate::kv::KvLimits;
use crate::tests::mentions;
use crate::{Command, Ledger, Outcome};

fn get(key: &str) -> Op {
    Op::Get { key: key.to_owned() }
}

fn delete(key: &str) -> KvOperation {
    KvOperation::Op(Op::Delete { key: key.to_owned(), expect: None })
}

fn txn(then: Vec<Op>) -> KvOperation {
    KvOperation::Txn(Txn { compare: Vec::new(), then, otherwise: Vec::new() })
}

fn compact(store: &mut Store) {
    store.erase(store.ledger.erasures());
    store.ledger = store.restored();
}

#[test]
fn deleted_keys_leases_and_locks_leave_the_snapshot() {
    let mut store = Store::new(KvLimits::default());
    store.put("other", "intact").expect("stored");
    let lease = store.grant("private");
    let operations = [
        put("private/key", "private value", Some(lease), None),
        put("private/key", "refused", None, Some(Expect::Absent)),
        KvOperation::Op(get("private/key")),
        txn(vec![get("private/key")]),
        acquire("private/lock", lease),
        KvOperation::Grant { segment: "private".to_owned(), ttl_ms: 1000 },
    ];
    for (client, operation) in (1..).zip(operations) {
        store.request(nonce(client, 1, 1), vec![operation]);
    }

    for (lease, _ttl) in Vec::from_iter(store.ledger.kv_leases_from(lease)) {
        store.act(KvOperation::Revoke(lease)).expect("revoked");
    }
    assert!(mentions(&store.ledger, "private"));

    compact(&mut store);
    assert!(!mentions(&store.ledger, "private"));
    assert_eq!(store.found("other"), Some(("intact".to_owned(), 1)));
}

#[test]
fn watch_gets_later_changes_and_an_error_for_erased_ones() {
    let mut store = Store::new(KvLimits::default());
    store.put("key", "earlier").expect("stored");
    let start = Revision::end_of(store.ledger.index());
    let erasures = store.ledger.erasures();
    store.put("key", "later").expect("stored");
    store.erase(erasures);

    let changes_after = |revision| {
        let subject = WatchTarget::Key("key".to_owned());
        let watch = KvWatch { namespace: SPACE.to_owned(), subject, after: Some(revision) };
        store.restored().kv_changes(&watch, usize::MAX).map(|page| page.changes.len())
    };
    assert_eq!(changes_after(start), Ok(1));
    assert!(matches!(changes_after(Revision::default()), Err(RequestError::Compacted(_))));
}

#[test]
fn retry_is_never_executed_after_an_erasure() {
    let mut store = Store::new(KvLimits::default());
    let write = || put("key", "value", None, None);
    let write_and_read = || vec![write(), KvOperation::Op(get("key"))];
    let without_data = store.request(nonce(1, 1, 1), vec![write()]);
    store.request(nonce(1, 2, 1), write_and_read());
    store.act(delete("key")).expect("deleted");
    compact(&mut store);

    assert_eq!(store.request(nonce(1, 1, 1), vec![write()]), without_data);
    let refused = store.request(nonce(1, 2, 1), write_and_read());
    assert!(matches!(refused[..], [Err(_), Err(_)]), "{refused:?}");
    assert_eq!(store.found("key"), None);
}

#[test]
fn erased_answer_keeps_its_idempotency_key_used() {
    let mut store = Store::new(KvLimits::default());
    let key = |name| Idempotency::new(SPACE, name, Digest::default());
    store.apply(Command::RecordKey(key("answered"), "private".into()));
    store.apply(Command::ClaimKey(key("running")));
    assert!(mentions(&store.ledger, "private"));
    compact(&mut store);

    assert!(!mentions(&store.ledger, "private"));
    assert!(matches!(store.apply(Command::ClaimKey(key("answered"))), Outcome::Rejected(_)));
    assert_eq!(store.apply(Command::ClaimKey(key("running"))), Outcome::Recorded(None));
}

#[test]
fn only_a_stored_value_uses_an_upload() {
    let mut store = Store::new(KvLimits::default());
    let blob = Digest::of(b"upload");
    let refer = |expect| {
        let value = blob.to_string().as_str().into();
        Op::Put { key: "key".to_owned(), value, lease: None, expect }
    };
    store.act(txn(vec![refer(None), refer(Some(Expect::Absent))])).expect_err("rolled back");
    assert_eq!(store.ledger.blob_uses(Index(0)).count(), 0);

    store.act(txn(vec![refer(None)])).expect("stored");
    let entry = store.ledger.index();
    assert_eq!(store.restored().blob_uses(Index(0)).count(), 1, "restoring a value is no use");

    store.act(delete("key")).expect("deleted");
    let uses = store.ledger.blob_uses(Index(0)).map(|used| (used.entry, used.blob));
    assert_eq!(Vec::from_iter(uses), [(entry, blob)]);
    assert_eq!(store.ledger.blob_uses(entry).count(), 0);
}

#[test]
fn snapshot_has_the_use_of_a_deleted_value_for_an_hour_or_until_a_compaction() {
    let uses = |ledger: &Ledger| Vec::from_iter(ledger.blob_uses(Index(0)));
    let store_and_delete = |store: &mut Store| {
        let value = Digest::of(b"upload").to_string().as_str().into();
        let refer = Op::Put { key: "key".to_owned(), value, lease: None, expect: None };
        store.act(txn(vec![refer])).expect("stored");
        store.act(delete("key")).expect("deleted");
    };
    let mut store = Store::new(KvLimits::default());

    store_and_delete(&mut store);
    assert_eq!(uses(&store.restored()), uses(&store.ledger));

    store.erase(store.ledger.erasures());
    assert_eq!(uses(&store.restored()), []);
    assert_eq!(uses(&store.ledger).len(), 1, "the server may not have read the use yet");

    store_and_delete(&mut store);
    store.advance(Duration::from_secs(3599));
    assert_eq!(uses(&store.restored()).len(), 1);
    store.advance(Duration::from_secs(1));
    assert_eq!(uses(&store.restored()), []);
}

#[test]
fn response_with_only_live_data_is_kept() {
    let mut store = Store::new(KvLimits::default());
    let grant = KvOperation::Grant { segment: "key".to_owned(), ttl_ms: 1000 };
    let operations = vec![put("key", "value", None, None), KvOperation::Op(get("key")), grant];
    let first = store.request(nonce(1, 1, 1), operations.clone());
    compact(&mut store);

    assert_eq!(store.request(nonce(1, 1, 1), operations), first);
}
