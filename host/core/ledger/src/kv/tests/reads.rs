//! Reads: page sizes, lease details and namespace isolation.

use quorate_types::RequestError;
use quorate_types::kv::{
    KvOperation, KvRead, KvReadResult, KvRequest, KvWatch, LeaseId, LockKind, Op, OperationResult,
    Revision, WatchTarget,
};
use quorate_types::limits::{FRAME_BYTES_MAX, KV_VALUE_BYTES_MAX};

use super::{SPACE, Store, acquire, put};
use crate::kv::KvLimits;
use crate::{Outcome, ShardCommand};

fn read(store: &Store, read: &KvRead) -> KvReadResult {
    store.ledger.kv_read(read).expect("a valid read")
}

#[test]
fn large_reads_are_paginated_to_fit_frames() {
    let mut store = Store::new(KvLimits::default());
    let wanted: Vec<String> = (10..50).map(|nth| format!("app/{nth}")).collect();
    for key in &wanted {
        store.put(key, &"x".repeat(KV_VALUE_BYTES_MAX)).expect("put");
    }
    store.put("apq/a", "of another prefix").expect("put");
    let (mut seen, mut cursor) = (Vec::new(), None);
    loop {
        let (namespace, prefix) = (SPACE.to_owned(), "app/".to_owned());
        let found = read(&store, &KvRead::Range { namespace, prefix, cursor, limit: 1000 });
        let KvReadResult::Range(page) = found else { panic!("{found:?}") };
        assert!(quorate_types::cbor::encode(&page).len() < FRAME_BYTES_MAX / 2);
        assert!(page.cursor.is_none() || page.keys.len() > 10, "pages are filled");
        seen.extend(page.keys.iter().map(|record| record.key.to_string()));
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
        assert!(seen.len() < wanted.len(), "the last page has no cursor");
    }
    assert_eq!(seen, wanted);

    let (mut change, mut after) = (0, Revision::default());
    let newest = store.ledger.kv_newest().expect("changes");
    while after < newest {
        let (namespace, subject) = (SPACE.to_owned(), WatchTarget::Prefix("app/".to_owned()));
        let watch = KvWatch { namespace, subject, after: Some(after) };
        let changes = store.ledger.kv_changes(&watch, 1000).expect("not compacted");
        assert!(quorate_types::cbor::encode(&changes).len() < FRAME_BYTES_MAX / 2);
        change += changes.changes.len();
        after = changes.seen;
    }
    assert_eq!(change, wanted.len());
}

#[test]
fn lease_info_counts_attachments() {
    let mut store = Store::new(KvLimits::default());
    let [first, second] = ["app"; 2].map(|segment| store.grant(segment));
    store.act(put("app/a", "x", Some(second), None)).expect("put");
    store.act(acquire("app/lock", second)).expect("free");
    let KvReadResult::Lease(info) = read(&store, &KvRead::Lease(second)) else { panic!("a lease") };
    assert_eq!((info.lease, info.ttl_ms, info.holds), (second, 1000, 2));
    assert_eq!((info.namespace.as_str(), info.segment.as_str()), (SPACE, "app"));
    let from = |first| store.ledger.kv_leases_from(first).collect::<Vec<_>>();
    assert_eq!(from(first), [(first, 1000), (second, 1000)]);
    assert_eq!(from(second), [(second, 1000)]);
    let none = LeaseId(99);
    assert_eq!([second, none].map(|id| store.ledger.kv_lease_ttl(id)), [Some(1000), None]);
    assert!(matches!(store.ledger.kv_read(&KvRead::Lease(none)), Err(RequestError::NotFound(_))));
}

#[test]
fn namespaces_are_isolated() {
    let mut store = Store::new(KvLimits::default());
    let lease = store.grant("app");
    store.act(acquire("app/lock", lease)).expect("free");
    store.put("app/a", "x").expect("put");
    let mut elsewhere = |act: KvOperation| {
        let request =
            KvRequest { namespace: "other".to_owned(), request_id: None, operations: vec![act] };
        let outcome = store.apply(ShardCommand::Kv(vec![request]));
        let Outcome::Kv(mut responses) = outcome else { panic!("{outcome:?}") };
        responses.remove(0).remove(0)
    };
    for act in
        [KvOperation::Revoke(lease), put("app/b", "x", Some(lease), None), acquire("app/b", lease)]
    {
        assert!(
            matches!(elsewhere(act), Err(RequestError::NotFound(_))),
            "another namespace's lease"
        );
    }
    let deleted = elsewhere(KvOperation::Op(Op::DeleteRange { prefix: "app/".to_owned() }));
    assert!(matches!(deleted, Ok(OperationResult::Op(_))), "{deleted:?}");
    assert!(store.found("app/a").is_some() && store.ledger.kv_lease_ttl(lease).is_some());

    let count = |namespace: &str| {
        let (name, limit) = (namespace.to_owned(), 10);
        let leases = read(&store, &KvRead::Leases { namespace: name.clone(), after: None, limit });
        let KvReadResult::Leases(leases) = leases else { panic!("{leases:?}") };
        let (kind, cursor) = (LockKind::Lock, None);
        let locks = read(&store, &KvRead::Locks { namespace: name, kind, cursor, limit });
        let KvReadResult::Locks(locks) = locks else { panic!("{locks:?}") };
        (leases.len(), locks.seats.len())
    };
    assert_eq!((count(SPACE), count("other")), ((1, 1), (0, 0)));
}
