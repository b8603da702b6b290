//! Deduplication: a retried request executes at most once, despite eviction and clock jumps.

use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::kv::{
    ClientId, Expect, KvOperation, KvRequest, KvResponse, Op, OpResult, OperationResult, RequestId,
    RequestIdAllocator,
};
use quorate_types::limits::{KV_OPERATIONS_MAX, KV_UNACKED_MAX, KV_VALUE_BYTES_MAX};

use super::{SPACE, Store, nonce, put};
use crate::kv::KvLimits;
use crate::kv::dedup::{CLOCK_STEP_MAX, SESSION_TTL};
use crate::{Outcome, ShardCommand};

fn key(key: u128) -> Option<RequestId> {
    Some(RequestId::from_key(ClientId(key)))
}

fn put_of(key: &str, value: &str) -> Vec<KvOperation> {
    vec![put(key, value, None, None)]
}

fn get_of(key: &str) -> KvOperation {
    KvOperation::Op(Op::Get { key: key.to_owned() })
}

#[track_caller]
fn conflict(response: &KvResponse) -> &str {
    let [Err(RequestError::Conflict(reason)), ..] = response.as_slice() else {
        panic!("{response:?}")
    };
    reason
}

/// The retry delay of a `Busy` response, in milliseconds.
#[track_caller]
fn wait(response: &KvResponse) -> u64 {
    let [Err(RequestError::Busy { retry_after_ms, .. })] = response.as_slice() else {
        panic!("{response:?}")
    };
    *retry_after_ms
}

#[test]
fn acknowledgement_frees_capacity_immediately() {
    let mut store = Store::new(KvLimits { responses_max: 2, ..KvLimits::default() });
    for seq in 1..=2 {
        assert!(store.request(nonce(1, seq, 1), put_of("app/a", "x"))[0].is_ok());
    }
    let unread = store.request(nonce(1, 3, 1), put_of("app/a", "x"));
    assert!(matches!(unread[0], Err(RequestError::Busy { .. })), "nothing was acknowledged");
    assert!(store.request(nonce(1, 3, 2), put_of("app/a", "x"))[0].is_ok(), "one acknowledged");
    assert!(store.request(nonce(1, 4, 4), put_of("app/a", "x"))[0].is_ok());
    assert_eq!(store.found("app/a"), Some(("x".to_owned(), 4)));
}

#[test]
fn client_numbering_stays_within_session_limit() {
    const MANY: u64 = KV_UNACKED_MAX + 500;
    let request = |nonce| KvRequest {
        namespace: SPACE.to_owned(),
        request_id: Some(nonce),
        operations: put_of("app/a", "x"),
    };
    // First with no acknowledgements, then with immediate ones for all but one slow request.
    for acknowledged in [false, true] {
        let mut store = Store::new(KvLimits::default());
        let (mut others, mut numbers) = (2.., RequestIdAllocator::new(ClientId(1)));
        let mut another = || ClientId(others.next().expect("endless"));
        let slow = numbers.next(&mut another);
        let nonces = (0..MANY).map(|_| {
            let nonce = numbers.next(&mut another);
            if acknowledged {
                numbers.done(&nonce);
            }
            nonce
        });
        let requests = nonces.chain([slow]).map(request).collect();
        let Outcome::Kv(responses) = store.apply(ShardCommand::Kv(requests)) else { panic!() };
        let rejected = responses.iter().find(|response| response[0].is_err());
        assert_eq!(rejected, None, "answered: {acknowledged}");
        assert_eq!(store.found("app/a"), Some(("x".to_owned(), MANY + 1)));
    }
}

#[test]
fn idempotency_key_rejects_different_request() {
    let mut store = Store::new(KvLimits::default());
    let first = store.request(key(7), put_of("app/a", "x"));
    assert!(first[0].is_ok());
    for other in [put_of("app/b", "x"), put_of("app/a", "y")] {
        let reason = store.request(key(7), other);
        assert!(conflict(&reason).contains("belongs to another request"), "{reason:?}");
    }
    assert_eq!((store.found("app/b"), store.found("app/a")), (None, Some(("x".to_owned(), 1))));
    store.ledger = store.restored();
    assert_eq!(store.request(key(7), put_of("app/a", "x")), first, "a retry");
    conflict(&store.request(key(7), put_of("app/b", "x")));
}

#[test]
fn capacity_error_is_not_cached_under_idempotency_key() {
    let mut store = Store::new(KvLimits { keys_max: 1, ..KvLimits::default() });
    store.put("app/a", "x").expect("put");
    let full = store.request(key(1), put_of("app/b", "x"));
    assert!(matches!(full[0], Err(RequestError::Full { .. })), "{full:?}");
    let guarded = || vec![put("app/a", "y", None, Some(Expect::Absent))];
    let rejected = store.request(key(2), guarded());
    store
        .act(KvOperation::Op(Op::Delete { key: "app/a".to_owned(), expect: None }))
        .expect("deleted");
    assert_eq!(store.request(key(2), guarded()), rejected, "a conflict is cached");
    assert!(store.request(key(1), put_of("app/b", "x"))[0].is_ok());
}

#[test]
fn full_session_table_evicts_nothing_and_reserves_capacity() {
    let mut store = Store::new(KvLimits { sessions_max: 8, ..KvLimits::default() });
    let start = store.now;
    let mut firsts = Vec::new();
    for one in 1..=7 {
        firsts.push(store.request(key(one), put_of(&format!("app/{one}"), "x")));
    }
    store.advance(Duration::from_secs(60));
    let left_ms = wait(&store.request(key(8), put_of("app/8", "x")));
    assert_eq!(store.found("app/8"), None, "nothing was written");
    let gone = start + SESSION_TTL + Duration::from_secs(1);
    assert!(store.now + Duration::from_millis(left_ms) >= gone, "an earlier retry would fail");
    assert!(store.request(nonce(100, 1, 1), put_of("app/a", "x"))[0].is_ok(), "one is reserved");
    wait(&store.request(nonce(101, 1, 1), put_of("app/a", "x")));
    for (one, first) in (1..).zip(&firsts) {
        let again = store.request(key(one), put_of(&format!("app/{one}"), "x"));
        assert_eq!(again, *first, "cached for the whole session TTL");
    }
    store.advance(Duration::from_millis(left_ms));
    assert!(store.request(key(8), put_of("app/8", "x"))[0].is_ok());
}

#[test]
fn evicted_response_is_not_executed_again() {
    let limits = KvLimits { response_bytes_max: 2000, ..KvLimits::default() };
    let mut store = Store::new(limits);
    for seq in 1..=2 {
        store.request(nonce(100, seq, 1), put_of("app/a", "x"));
    }
    for other in 1..=9 {
        store.advance(Duration::from_secs(1));
        store.request(key(other), put_of("app/b", "x"));
    }
    let kv = &store.ledger.shard.kv;
    assert!(kv.totals.response_bytes <= 2000 && kv.sessions.len() == 10, "{:?}", kv.totals);
    let keep = |store: &mut Store| {
        for seq in 1..=2 {
            conflict(&store.request(nonce(100, seq, 1), put_of("app/a", "y")));
        }
        let reason = store.request(key(1), put_of("app/b", "x"));
        assert!(conflict(&reason).contains("under this key"), "{reason:?}");
        assert!(store.request(key(9), put_of("app/b", "x"))[0].is_ok(), "still cached");
        assert_eq!(store.found("app/a"), Some(("x".to_owned(), 2)));
        assert_eq!(store.found("app/b"), Some(("x".to_owned(), 9)));
    };
    keep(&mut store);
    store.ledger = store.restored();
    keep(&mut store);
    // The client continues without having acknowledged the evicted response.
    assert!(store.request(nonce(100, 3, 1), put_of("app/a", "z"))[0].is_ok());
    store.ledger = store.restored();
    conflict(&store.request(nonce(100, 2, 1), put_of("app/a", "y")));
    assert_eq!(store.found("app/a"), Some(("z".to_owned(), 3)));
}

#[test]
fn clock_jumps_do_not_expire_sessions() {
    let mut store = Store::new(KvLimits::default());
    let first = store.request(key(1), put_of("app/a", "x"));
    let numbered = store.request(nonce(2, 1, 1), put_of("app/a", "y"));
    for _jump in 0..6 {
        store.now += Duration::from_secs(24 * 3600);
        store.put("app/b", "x").expect("put");
    }
    store.advance(Duration::from_secs(600));
    store.ledger = store.restored();
    assert_eq!(store.request(key(1), put_of("app/a", "x")), first);
    assert_eq!(store.request(nonce(2, 1, 1), put_of("app/a", "y")), numbered);
    assert_eq!(store.found("app/a"), Some(("y".to_owned(), 2)), "no duplicate writes");
    store.advance(CLOCK_STEP_MAX);
    store.put("app/b", "x").expect("put");
    assert_eq!(store.ledger.shard.kv.sessions.len(), 0, "sessions expire with real time");
}

#[test]
fn session_expiry_outpaces_growth() {
    let mut store = Store::new(KvLimits::default());
    let all_of = |keys: std::ops::Range<u128>| {
        let request = |one| KvRequest {
            namespace: SPACE.to_owned(),
            request_id: key(one),
            operations: put_of("app/a", "x"),
        };
        ShardCommand::Kv(keys.map(request).collect())
    };
    store.apply(all_of(0..40));
    store.advance(SESSION_TTL + Duration::from_secs(1));
    store.apply(all_of(40..60));
    assert_eq!(store.ledger.shard.kv.sessions.len(), 20, "the old sessions expired in one entry");
}

#[test]
fn oversized_response_is_not_cached_or_executed_again() {
    let mut store = Store::new(KvLimits::default());
    let long = "x".repeat(KV_VALUE_BYTES_MAX);
    store.put("app/long", &long).expect("put");
    let both = vec![put("app/a", "x", None, None), get_of("app/long")];
    let first = store.request(nonce(1, 1, 1), both.clone());
    assert!(matches!(&first[1], Ok(OperationResult::Op(OpResult::Got(Some(_))))));
    let again = store.request(nonce(1, 1, 1), both);
    assert!(again.len() == 2 && conflict(&again).contains("request 1"), "{again:?}");
    assert_eq!(store.found("app/a"), Some(("x".to_owned(), 1)));
    // A read-only request is executed again.
    let read = || vec![get_of("app/long")];
    let first = store.request(nonce(1, 2, 2), read());
    assert_eq!(store.request(nonce(1, 2, 2), read()), first);
    let kv = &store.ledger.shard.kv;
    assert!(kv.totals.response_bytes < 1000, "{:?}", kv.totals);
    let most: Vec<KvOperation> =
        (0..KV_OPERATIONS_MAX).map(|_| put("app/a", "y", None, None)).collect();
    let first = store.request(nonce(1, 3, 3), most.clone());
    assert_eq!(store.request(nonce(1, 3, 3), most), first, "the largest batch is cached");
}

#[test]
fn invalid_nonces_keep_replicas_consistent() {
    let mut store = Store::new(KvLimits::default());
    store.request(nonce(1, 5, 10), put_of("app/a", "x"));
    store.request(nonce(2, u64::MAX, 3), put_of("app/a", "x"));
    let mut other = Store { ledger: store.restored(), index: store.index, now: store.now };
    for (client, seq) in [(1, 7), (1, 4), (2, 9), (2, u64::MAX)] {
        let [one, two] = [&mut store, &mut other]
            .map(|store| store.request(nonce(client, seq, seq), put_of("app/a", "y")));
        assert_eq!(one, two, "a restored replica responds identically");
    }
    assert_eq!(store.ledger.digest(), other.ledger.digest());
    store.advance(SESSION_TTL + CLOCK_STEP_MAX);
    store.put("app/b", "x").expect("put");
    assert_eq!(store.ledger.shard.kv.totals.response_bytes, 0, "all responses expire");
}
