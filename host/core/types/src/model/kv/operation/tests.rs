//! Tests of operation validation and of routing to groups.

use super::*;

fn text(bytes: usize) -> Value {
    Value(vec![b'v'; bytes].into())
}

fn get(key: &str) -> Op {
    Op::Get { key: key.to_owned() }
}

fn put(key: &str, value: Value) -> Op {
    Op::Put { key: key.to_owned(), value, lease: None, expect: None }
}

fn present(key: &str) -> Compare {
    Compare { key: key.to_owned(), is: Expect::Present }
}

fn lock_op(name: &str, act: LockOp) -> KvOperation {
    let (kind, lease) = (LockKind::Lock, LeaseId::new(2, 1));
    KvOperation::Seat { kind, name: name.to_owned(), lease, act }
}

fn grant(segment: &str, ttl_ms: u64) -> KvOperation {
    KvOperation::Grant { segment: segment.to_owned(), ttl_ms }
}

fn is_invalid(operation: &KvOperation) -> bool {
    matches!(operation.check(), Err(RequestError::Invalid(_)))
}

#[test]
fn values_are_accepted_up_to_the_size_limit() {
    let larger = KV_VALUE_BYTES_MAX + 1;
    let holds = |bytes| Compare { key: "a".to_owned(), is: Expect::Value(text(bytes)) };
    let operations = |bytes| {
        [
            KvOperation::Op(put("a", text(bytes))),
            lock_op("a", LockOp::Acquire { value: text(bytes) }),
            lock_op("a", LockOp::Proclaim { value: text(bytes) }),
            KvOperation::Txn(Txn { then: vec![put("a", text(bytes))], ..Txn::default() }),
            KvOperation::Txn(Txn { compare: vec![holds(bytes)], ..Txn::default() }),
            KvOperation::Op(Op::Delete { key: "a".to_owned(), expect: Some(holds(bytes).is) }),
        ]
    };
    for operation in operations(KV_VALUE_BYTES_MAX) {
        assert_eq!(operation.check(), Ok(()), "{operation:?}");
    }
    for operation in operations(larger) {
        let result = operation.check();
        let (got, limit) = (65_537, 65_536);
        assert_eq!(
            result,
            Err(RequestError::TooLarge { what: "the value".to_owned(), got, limit })
        );
    }
}

#[test]
fn operations_need_a_valid_key_or_prefix() {
    let delete = |key: &str| Op::Delete { key: key.to_owned(), expect: None };
    let range = |prefix: &str| Op::DeleteRange { prefix: prefix.to_owned() };
    for op in [get("a/b"), put("a/b", text(0)), delete("a/b"), range("a/b")] {
        assert_eq!((op.path(), KvOperation::Op(op.clone()).check()), ("a/b", Ok(())));
    }
    for op in [get("a/"), put("a/", text(0)), delete("a/"), range("/")] {
        assert!(is_invalid(&KvOperation::Op(op.clone())), "{op:?}");
    }
    assert!(matches!(KvOperation::Op(range("a")).check(), Err(RequestError::Across(_))));
    assert!(is_invalid(&lock_op("a//b", LockOp::Release)));
    assert_eq!(lock_op("a/b", LockOp::Release).check(), Ok(()));
    assert_eq!(KvOperation::Revoke(LeaseId::new(0, 1)).check(), Ok(()));
}

#[test]
fn grant_needs_one_partition_key_and_a_ttl_in_range() {
    for ttl_ms in [LEASE_MS_MIN, LEASE_MS_MAX] {
        assert_eq!(grant("app", ttl_ms).check(), Ok(()));
    }
    for ttl_ms in [LEASE_MS_MIN - 1, LEASE_MS_MAX + 1] {
        assert!(is_invalid(&grant("app", ttl_ms)), "{ttl_ms}");
    }
    assert!(is_invalid(&grant("", LEASE_MS_MIN)));
    assert!(matches!(grant("app/a", LEASE_MS_MIN).check(), Err(RequestError::Across(_))));
}

#[test]
fn transaction_is_bounded_and_stays_in_one_partition() {
    // The limit counts the conditions and both lists together.
    let txn = |conditions, then, otherwise| {
        KvOperation::Txn(Txn {
            compare: vec![present("a/x"); conditions],
            then: vec![get("a/y"); then],
            otherwise: vec![get("a"); otherwise],
        })
    };
    for parts in
        [(TXN_OPS_MAX, 0, 0), (0, TXN_OPS_MAX, 0), (0, 0, TXN_OPS_MAX), (1, 2, 125), (0, 0, 0)]
    {
        assert_eq!(txn(parts.0, parts.1, parts.2).check(), Ok(()), "{parts:?}");
    }
    for parts in [(TXN_OPS_MAX + 1, 0, 0), (1, TXN_OPS_MAX, 0), (1, 0, TXN_OPS_MAX), (100, 28, 1)] {
        assert!(is_invalid(&txn(parts.0, parts.1, parts.2)), "{parts:?}");
    }
    let across = [
        Txn { compare: vec![present("a"), present("b/x")], ..Txn::default() },
        Txn { compare: vec![present("a")], then: vec![get("b")], ..Txn::default() },
        Txn { then: vec![get("a/x")], otherwise: vec![get("ax/x")], ..Txn::default() },
    ];
    for txn in across {
        assert!(
            matches!(KvOperation::Txn(txn.clone()).check(), Err(RequestError::Across(_))),
            "{txn:?}"
        );
    }
    let invalid = Txn { compare: vec![present("a//b")], ..Txn::default() };
    assert!(is_invalid(&KvOperation::Txn(invalid)), "a condition needs a valid key");
}

#[test]
fn request_needs_a_namespace_and_bounded_operations() {
    let request = |namespace: &str, count| KvRequest {
        namespace: namespace.to_owned(),
        request_id: None,
        operations: vec![KvOperation::Op(get("a")); count],
    };
    for count in [1, KV_OPERATIONS_MAX] {
        assert_eq!(request("n", count).check(), Ok(()), "{count}");
    }
    for invalid in [request("n", 0), request("n", KV_OPERATIONS_MAX + 1), request("", 1)] {
        assert!(matches!(invalid.check(), Err(RequestError::Invalid(_))), "{invalid:?}");
    }
}

#[test]
fn operations_route_by_partition_key() {
    let three = ShardLayout::new(3).expect("valid shard count");
    let mut owners = Vec::new();
    for first in ["a", "b", "c", "d"] {
        let owner = group_of(three, "n", first);
        let path = format!("{first}/x");
        let txn = Txn { then: vec![get(&path)], ..Txn::default() };
        let compared = Txn { compare: vec![present(&path)], ..Txn::default() };
        let operations = vec![
            KvOperation::Op(get(&path)),
            KvOperation::Txn(txn),
            KvOperation::Txn(compared),
            grant(first, LEASE_MS_MIN),
            lock_op(&path, LockOp::Release),
        ];
        let request = KvRequest { namespace: "n".to_owned(), request_id: None, operations };
        assert!(request.groups(three).all(|group| group == owner), "{first}");
        assert_eq!(request.group(three), Some(owner));
        owners.push((owner, request));
    }
    let revoke = KvOperation::Revoke(LeaseId::new(3, 1));
    assert_eq!(revoke.group(three, "n"), GroupId(3), "a lease's id names its group");
    let (owner, mut mixed) = owners.pop().expect("not empty");
    let (_, other) =
        owners.into_iter().find(|(other, _)| *other != owner).expect("keys spread over groups");
    mixed.operations.extend(other.operations);
    assert_eq!(mixed.group(three), None, "the request spans groups");
}

#[test]
fn request_counts_its_reads() {
    let put = put("a", text(1));
    let then = vec![get("a"), get("b"), put.clone()];
    let txn = Txn { compare: vec![present("a")], then, otherwise: vec![get("c")] };
    let operations = vec![
        KvOperation::Op(get("a")),
        KvOperation::Op(put),
        KvOperation::Txn(txn),
        grant("a", 1_000),
    ];
    let request = KvRequest { namespace: "default".to_owned(), request_id: None, operations };
    assert_eq!(request.read_count(), 4);
}

#[test]
fn keyed_request_id_has_no_sequence_number() {
    let client = ClientId(7);
    assert!(RequestId::from_key(client).is_keyed());
    assert!(!RequestId { client, seq: 1, acked_below: 0 }.is_keyed());
}
