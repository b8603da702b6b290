//! KV requests at the leader: write batching, reply size limits, and lease keepalives and expiry.

use quorate_types::cbor;
use quorate_types::kv::{
    KvOperation, KvRead, KvReadResult, KvRequest, KvResponse, LeaseId, Op, OpResult,
    OperationResult, Txn,
};
use quorate_types::limits::{FRAME_BYTES_MAX, KV_READS_MAX, KV_VALUE_BYTES_MAX};

use super::*;
use crate::frame::Operation;
use crate::io::LogFailure;

const TTL: Duration = Duration::from_secs(2);

fn put(key: &str, value: &str, lease: Option<LeaseId>) -> KvOperation {
    let (key, value) = (key.to_owned(), value.into());
    KvOperation::Op(Op::Put { key, value, lease, expect: None })
}

fn request(operations: Vec<KvOperation>) -> Request {
    Request::Kv(vec![KvRequest { namespace: "default".to_owned(), request_id: None, operations }])
}

fn act(env: &mut Harness, act: KvOperation) -> Result<OperationResult, RequestError> {
    let Reply::Kv(mut responses) = env.reply(request(vec![act])) else {
        panic!("expected KV results")
    };
    responses.remove(0).remove(0)
}

fn grant(env: &mut Harness) -> LeaseId {
    let segment = "app".to_owned();
    let ttl_ms = u64::try_from(TTL.as_millis()).expect("small");
    let Ok(OperationResult::Granted(info)) = act(env, KvOperation::Grant { segment, ttl_ms })
    else {
        panic!("a lease is granted")
    };
    info.lease
}

fn is_there(env: &mut Harness, key: &str) -> bool {
    let read = KvRead::Get { namespace: "default".to_owned(), key: key.to_owned() };
    let reply = env.reply(Request::KvRead(vec![read], Consistency::Linearizable));
    let Reply::KvRead(found, false) = reply else { panic!("{reply:?}") };
    matches!(found.as_slice(), [Ok(KvReadResult::Get(Some(_), _))])
}

fn kv_result(env: &mut Harness, id: ApiRequestId) -> KvResponse {
    let reply = env.response(id).expect("answered").expect("not refused");
    let Reply::Kv(mut responses) = reply else { panic!("{reply:?}") };
    responses.remove(0)
}

fn request_together(env: &mut Harness, requests: Vec<Request>) -> Vec<ApiRequestId> {
    let ids: Vec<ApiRequestId> = requests
        .into_iter()
        .map(|request| {
            env.last_id += 1;
            let id = ApiRequestId(env.last_id);
            env.kernel.handle(env.now(), Input::Request { id, request, timeout: TIMEOUT });
            id
        })
        .collect();
    env.kernel.tick(env.now());
    for input in env.run_effects() {
        env.feed(input);
    }
    ids
}

#[test]
fn writes_of_one_step_share_an_entry() {
    let mut env = Harness::with_agents(&[]);
    let before = env.index(GroupId::SYSTEM);
    let requests = ["app/a", "app/b", "/wrong"].map(|key| request(vec![put(key, "x", None)]));
    let ids = request_together(&mut env, requests.to_vec());
    assert_eq!(env.index(GroupId::SYSTEM), before + 1, "one entry");
    let outcomes: Vec<_> = ids.iter().map(|id| kv_result(&mut env, *id).remove(0)).collect();
    assert!(matches!(outcomes[0], Ok(OperationResult::Op(OpResult::Put { version: 1, .. }))));
    assert!(matches!(outcomes[1], Ok(OperationResult::Op(OpResult::Put { version: 1, .. }))));
    assert!(matches!(outcomes[2], Err(RequestError::Invalid(_))));
}

#[test]
fn oversized_write_gets_its_own_entry() {
    let mut env = Harness::with_agents(&[]);
    env.held = Some(Vec::new());
    let large = "x".repeat(KV_VALUE_BYTES_MAX);
    let many = (0..40).map(|n| put(&format!("app/{n}"), &large, None)).collect();
    let small = || request(vec![put("app/a", "x", None)]);
    let ids = request_together(&mut env, vec![small(), request(many), small()]);
    let held = env.held.take().expect("held");
    let sizes: Vec<usize> = held
        .iter()
        .map(|effect| {
            let Effect::Propose(_ticket, _group, entry) = effect else { panic!("{effect:?}") };
            entry.len()
        })
        .collect();
    assert!(
        matches!(sizes[..], [first, second, third] if first < 1024 && third < 1024
        && second > 2 << 20),
        "{sizes:?}"
    );
    let Effect::Propose(ticket, ..) = held[1] else {
        unreachable!("all held effects are proposals")
    };
    env.feed(Input::Proposed(ticket, Err(LogFailure::TooLarge)));
    let refused = env.response(ids[1]).expect("answered");
    assert!(matches!(refused, Err(RequestError::TooLarge { .. })), "{refused:?}");
    assert!(env.response(ids[0]).is_none() && env.response(ids[2]).is_none(), "they wait");
}

#[test]
fn oversized_batch_is_split_and_retried() {
    let mut env = Harness::with_agents(&[]);
    env.held = Some(Vec::new());
    let requests = ["app/a", "app/b"].map(|key| request(vec![put(key, "x", None)]));
    let ids = request_together(&mut env, requests.to_vec());
    let held = std::mem::take(env.held.as_mut().expect("held"));
    let [Effect::Propose(ticket, ..)] = held[..] else { panic!("{held:?}") };
    env.feed(Input::Proposed(ticket, Err(LogFailure::TooLarge)));
    assert_eq!(env.held.as_ref().map(Vec::len), Some(2), "each is proposed by itself");
    env.release();
    for id in ids {
        assert!(kv_result(&mut env, id).remove(0).is_ok());
    }
}

#[test]
fn truncated_reply_still_reports_applied_writes() {
    let mut env = Harness::with_agents(&[]);
    let large = "x".repeat(60 << 10);
    act(&mut env, put("app/large", &large, None)).expect("put");
    let get = Op::Get { key: "app/large".to_owned() };
    let reads = KvOperation::Txn(Txn { then: vec![get; 16], ..Txn::default() });
    let operations = [vec![reads; 5], vec![put("app/a", "x", None)]].concat();
    let of = |op| KvRequest { namespace: "default".into(), request_id: None, operations: vec![op] };
    let reply = env.reply(Request::Kv(operations.into_iter().map(of).collect()));
    assert!(cbor::length(&reply) < FRAME_BYTES_MAX, "the reply fits in a frame");
    let Reply::Kv(responses) = reply else { panic!("{reply:?}") };
    let succeeded: Vec<bool> = responses.iter().map(|answer| answer[0].is_ok()).collect();
    assert_eq!(succeeded, [true, true, true, false, false, true]);
    let Err(error) = &responses[4][0] else { unreachable!("this result is an error") };
    assert!(error.to_string().contains("was applied"), "{error}");
}

#[test]
fn batched_reads_fit_in_one_frame() {
    let mut env = Harness::with_agents(&[]);
    for nth in 0..16 {
        let large = "x".repeat(60 << 10);
        act(&mut env, put(&format!("app/{nth}"), &large, None)).expect("put");
    }
    let read = |count| {
        let (namespace, prefix) = ("default".to_owned(), "app/".to_owned());
        let range = KvRead::Range { namespace, prefix, cursor: None, limit: 1000 };
        Request::KvRead(vec![range; count], Consistency::Linearizable)
    };
    let reply = env.reply(read(KV_READS_MAX));
    assert!(cbor::length(&reply) < FRAME_BYTES_MAX, "the reply fits in a frame");
    let Reply::KvRead(found, false) = reply else { panic!("{reply:?}") };
    assert_eq!(found.iter().filter(|found| found.is_ok()).count(), 3);
    assert!(matches!(found.last(), Some(Err(RequestError::TooLarge { .. }))));
    let id = env.request(read(KV_READS_MAX + 1));
    let more = env.response(id);
    assert!(matches!(more, Some(Err(RequestError::Invalid(_)))), "{more:?}");
}

#[test]
fn lost_batch_is_proposed_again_in_full() {
    let mut env = Harness::with_agents(&[]);
    env.held = Some(Vec::new());
    let requests = ["app/a", "app/b"].map(|key| request(vec![put(key, "x", None)]));
    let ids = request_together(&mut env, requests.to_vec());
    let held = env.held.take().expect("held");
    let [Effect::Propose(ticket, ..)] = held[..] else { panic!("{held:?}") };
    env.feed(Input::Proposed(ticket, Err(LogFailure::Unknown)));
    env.advance(Duration::from_secs(1));
    for id in ids {
        assert!(kv_result(&mut env, id).remove(0).is_ok());
    }
    assert!(is_there(&mut env, "app/a") && is_there(&mut env, "app/b"));
}

/// Fails two successive proposals of one request, and returns the client's response so far.
fn response_after(failures: [LogFailure; 2]) -> (Harness, Option<Result<Reply, RequestError>>) {
    let mut env = Harness::with_agents(&[]);
    env.held = Some(Vec::new());
    let id = request_together(&mut env, vec![request(vec![put("app/a", "x", None)])])[0];
    for (nth, failure) in failures.into_iter().enumerate() {
        let held = env.held.as_ref().expect("held");
        let Some(Effect::Propose(ticket, ..)) = held.get(nth) else { panic!("{held:?}") };
        env.feed(Input::Proposed(*ticket, Err(failure)));
        env.advance(Duration::from_millis(5));
    }
    let response = env.response(id);
    (env, response)
}

#[test]
fn request_in_doubt_is_never_rejected_as_busy() {
    // The second try finds the log full; the first may be committed yet.
    let (mut env, response) = response_after([LogFailure::Unknown, LogFailure::DiskFull]);
    assert_eq!(response, None);
    env.advance(TIMEOUT);
    let late = env.response(ApiRequestId(1));
    assert!(
        matches!(late, Some(Err(RequestError::Timeout(_) | RequestError::Unavailable(_)))),
        "{late:?}"
    );
    // Here the first attempt is known to have failed.
    let (_, response) = response_after([LogFailure::NotLeader, LogFailure::Busy]);
    assert!(matches!(response, Some(Err(RequestError::Busy { .. }))), "{response:?}");
}

#[test]
fn lease_expires_without_keepalives() {
    let mut env = Harness::with_agents(&[]);
    let lease = grant(&mut env);
    act(&mut env, put("app/a", "x", Some(lease))).expect("put");
    for _keepalive in 0..3 {
        env.advance(TTL * 3 / 4);
        assert_eq!(env.reply(Request::KeepAlive(lease)), Reply::Renewed(2000));
    }
    assert!(is_there(&mut env, "app/a"));
    env.advance(TTL + Duration::from_millis(1));
    assert!(!is_there(&mut env, "app/a"));
    let id = env.request(Request::KeepAlive(lease));
    let late = env.response(id).expect("answered");
    assert!(matches!(late, Err(RequestError::NotFound(_))), "{late:?}");
}

#[test]
fn keepalive_renews_before_slow_barrier_and_replies_after() {
    let mut env = Harness::with_agents(&[]);
    let lease = grant(&mut env);
    env.advance(TTL * 3 / 4);
    let request = Request::KeepAlive(lease);
    let keep = Input::Request { id: ApiRequestId(1_000), request, timeout: TIMEOUT };
    env.kernel.handle(env.now(), keep);
    env.kernel.tick(env.now());
    let Some(Effect::Barrier(ticket, group)) = env.kernel.poll_effect() else {
        panic!("a barrier")
    };
    env.advance(TTL / 2);
    assert!(env.ledger().kv_lease_ttl(lease).is_some(), "the keepalive arrived in time");
    env.feed(Input::Barrier(ticket, Ok(Index(env.index(group)))));
    assert_eq!(env.response(ApiRequestId(1_000)), Some(Ok(Reply::Renewed(2000))));
}

#[test]
fn revoked_leases_do_not_delay_expiry() {
    let mut env = Harness::with_agents(&[]);
    for _ in 0..200 {
        let lease = grant(&mut env);
        assert_eq!(act(&mut env, KvOperation::Revoke(lease)), Ok(OperationResult::Revoked));
    }
    let lease = grant(&mut env);
    env.advance(TTL + Duration::from_millis(1));
    assert_eq!(env.ledger().kv_lease_ttl(lease), None);
}

#[test]
fn resent_peer_request_is_proposed_once() {
    let mut env = Harness::with_agents(&[]);
    env.held = Some(Vec::new());
    let mut send = |id| {
        let operation = Operation::Api(Box::new(request(vec![put("app/a", "x", None)])));
        let group = Some(GroupId::SYSTEM);
        env.control(NodeId(2), &ControlFrame::Request { id, group, operation, timeout_ms: 5_000 });
        env.held.as_ref().map(Vec::len)
    };
    assert_eq!([7, 7, 8].map(&mut send), [Some(1), Some(1), Some(2)]);
    env.release();
    assert_eq!(env.sent.len(), 2, "each has its answer");
}

#[test]
fn new_leader_gives_leases_full_ttl() {
    let mut env = Harness::with_agents(&[]);
    let lease = grant(&mut env);
    act(&mut env, put("app/a", "x", Some(lease))).expect("put");
    env.advance(TTL * 3 / 4);
    env.lead(false);
    env.advance(TTL);
    env.lead(true);
    env.advance(TTL * 3 / 4);
    assert!(is_there(&mut env, "app/a"), "the time without a leader does not count");
    env.advance(TTL / 2);
    assert!(!is_there(&mut env, "app/a"));
}

#[test]
fn lease_granted_by_previous_leader_expires() {
    let mut env = Harness::with_agents(&[]);
    let segment = "app".to_owned();
    let operations = vec![KvOperation::Grant { segment, ttl_ms: 2000 }];
    let request = KvRequest { namespace: "default".to_owned(), request_id: None, operations };
    let outcome = env.apply(quorate_ledger::ShardCommand::Kv(vec![request]));
    let Outcome::Kv(responses) = outcome else { panic!("{outcome:?}") };
    let Ok(OperationResult::Granted(info)) = &responses[0][0] else { panic!("{responses:?}") };
    act(&mut env, put("app/a", "x", Some(info.lease))).expect("put");
    env.advance(TTL + Duration::from_millis(1));
    assert!(!is_there(&mut env, "app/a"));
}

#[test]
fn keepalive_fails_once_expiry_is_proposed() {
    let mut env = Harness::with_agents(&[]);
    let lease = grant(&mut env);
    env.held = Some(Vec::new());
    env.advance(TTL + Duration::from_millis(1));
    assert_eq!(env.held.as_ref().map(Vec::len), Some(1), "the expiry is in flight");
    let id = env.request(Request::KeepAlive(lease));
    assert!(matches!(env.response(id), Some(Err(RequestError::NotFound(_)))));
    env.release();
    let id = env.request(Request::KeepAlive(lease));
    assert!(matches!(env.response(id), Some(Err(RequestError::NotFound(_)))));
}
