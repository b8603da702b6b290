//! Keys and leases at their leader: what waits goes into one entry, and a lease
//! lives as long as it shows signs of life to whoever leads.

use quorate_types::cbor;
use quorate_types::kv::{
    Act, Done, KvAnswer, KvFound, KvRead, KvRequest, LeaseId, Op, OpDone, Txn,
};
use quorate_types::limits::{FRAME_BYTES_MAX, KV_READS_MAX, KV_VALUE_BYTES_MAX};

use quorate_types::WireEvent;

use super::*;
use crate::frame::{self, Control, Errand};
use crate::io::LogSetback;

const TTL: Duration = Duration::from_secs(2);

fn put(key: &str, value: &str, lease: Option<LeaseId>) -> Act {
    let (key, value) = (key.to_owned(), value.into());
    Act::Op(Op::Put { key, value, lease, expect: None })
}

fn request(acts: Vec<Act>) -> Request {
    Request::Kv(vec![KvRequest { namespace: "default".to_owned(), nonce: None, acts }])
}

fn act(one: &mut One, act: Act) -> Result<Done, Refusal> {
    let Reply::Kv(mut answers) = one.reply(request(vec![act])) else { panic!("acts are answered") };
    answers.remove(0).remove(0)
}

fn grant(one: &mut One) -> LeaseId {
    let segment = "app".to_owned();
    let ttl_ms = u64::try_from(TTL.as_millis()).expect("small");
    let Ok(Done::Granted(info)) = act(one, Act::Grant { segment, ttl_ms }) else {
        panic!("a lease is granted")
    };
    info.lease
}

fn is_there(one: &mut One, key: &str) -> bool {
    let read = KvRead::Get { namespace: "default".to_owned(), key: key.to_owned() };
    let reply = one.reply(Request::KvRead(vec![read], Consistency::Linearizable));
    let Reply::KvFound(found, false) = reply else { panic!("{reply:?}") };
    matches!(found.as_slice(), [Ok(KvFound::Get(Some(_), _))])
}

fn answered(one: &mut One, id: AskId) -> KvAnswer {
    let reply = one.answer(id).expect("answered").expect("not refused");
    let Reply::Kv(mut answers) = reply else { panic!("{reply:?}") };
    answers.remove(0)
}

/// Asks several times within one step.
fn ask_together(one: &mut One, requests: Vec<Request>) -> Vec<AskId> {
    let ids: Vec<AskId> = requests
        .into_iter()
        .map(|request| {
            one.next_ask += 1;
            let id = AskId(one.next_ask);
            one.kernel.handle(one.now(), Input::Ask { id, request, within: WITHIN });
            id
        })
        .collect();
    one.kernel.settle(one.now());
    for input in one.carry_out() {
        one.give(input);
    }
    ids
}

#[test]
fn what_waits_goes_into_one_entry_and_each_gets_its_own_answer() {
    let mut one = One::with_agents(&[]);
    let before = one.index(GroupId::SYSTEM);
    let requests = ["app/a", "app/b", "/wrong"].map(|key| request(vec![put(key, "x", None)]));
    let ids = ask_together(&mut one, requests.to_vec());
    assert_eq!(one.index(GroupId::SYSTEM), before + 1, "one entry");
    let outcomes: Vec<_> = ids.iter().map(|id| answered(&mut one, *id).remove(0)).collect();
    assert!(matches!(outcomes[0], Ok(Done::Op(OpDone::Put { version: 1, .. }))));
    assert!(matches!(outcomes[1], Ok(Done::Op(OpDone::Put { version: 1, .. }))));
    assert!(matches!(outcomes[2], Err(Refusal::Invalid(_))));
}

#[test]
fn what_is_too_large_for_an_entry_keeps_nobody_else_out_of_the_log() {
    let mut one = One::with_agents(&[]);
    one.held = Some(Vec::new());
    let large = "x".repeat(KV_VALUE_BYTES_MAX);
    let many = (0..40).map(|n| put(&format!("app/{n}"), &large, None)).collect();
    let small = || request(vec![put("app/a", "x", None)]);
    let ids = ask_together(&mut one, vec![small(), request(many), small()]);
    let held = one.held.take().expect("held");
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
    let Effect::Propose(ticket, ..) = held[1] else { unreachable!("it was one") };
    one.give(Input::Proposed(ticket, Err(LogSetback::TooLarge)));
    let refused = one.answer(ids[1]).expect("answered");
    assert!(matches!(refused, Err(Refusal::TooLarge { .. })), "{refused:?}");
    assert!(one.answer(ids[0]).is_none() && one.answer(ids[2]).is_none(), "they wait");
}

#[test]
fn nobody_is_refused_for_what_others_brought() {
    let mut one = One::with_agents(&[]);
    one.held = Some(Vec::new());
    let requests = ["app/a", "app/b"].map(|key| request(vec![put(key, "x", None)]));
    let ids = ask_together(&mut one, requests.to_vec());
    let held = std::mem::take(one.held.as_mut().expect("held"));
    let [Effect::Propose(ticket, ..)] = held[..] else { panic!("{held:?}") };
    one.give(Input::Proposed(ticket, Err(LogSetback::TooLarge)));
    assert_eq!(one.held.as_ref().map(Vec::len), Some(2), "each is proposed by itself");
    one.release();
    for id in ids {
        assert!(answered(&mut one, id).remove(0).is_ok());
    }
}

#[test]
fn what_others_read_does_not_hide_that_an_act_is_done() {
    let mut one = One::with_agents(&[]);
    let large = "x".repeat(60 << 10);
    act(&mut one, put("app/large", &large, None)).expect("put");
    let get = Op::Get { key: "app/large".to_owned() };
    let reads = Act::Txn(Txn { then: vec![get; 16], ..Txn::default() });
    let acts = [vec![reads; 5], vec![put("app/a", "x", None)]].concat();
    let of = |act| KvRequest { namespace: "default".to_owned(), nonce: None, acts: vec![act] };
    let reply = one.reply(Request::Kv(acts.into_iter().map(of).collect()));
    assert!(cbor::length(&reply) < FRAME_BYTES_MAX, "one node sends it another");
    let Reply::Kv(answers) = reply else { panic!("{reply:?}") };
    let told: Vec<bool> = answers.iter().map(|answer| answer[0].is_ok()).collect();
    assert_eq!(told, [true, true, true, false, false, true]);
    let Err(refusal) = &answers[4][0] else { unreachable!("it is none") };
    assert!(refusal.to_string().contains("is done"), "{refusal}");
}

#[test]
fn questions_share_what_a_frame_takes() {
    let mut one = One::with_agents(&[]);
    for nth in 0..16 {
        let large = "x".repeat(60 << 10);
        act(&mut one, put(&format!("app/{nth}"), &large, None)).expect("put");
    }
    let read = |count| {
        let (namespace, prefix) = ("default".to_owned(), "app/".to_owned());
        let range = KvRead::Range { namespace, prefix, cursor: None, limit: 1000 };
        Request::KvRead(vec![range; count], Consistency::Linearizable)
    };
    let reply = one.reply(read(KV_READS_MAX));
    assert!(cbor::length(&reply) < FRAME_BYTES_MAX, "one node sends it another");
    let Reply::KvFound(found, false) = reply else { panic!("{reply:?}") };
    assert_eq!(found.iter().filter(|found| found.is_ok()).count(), 3);
    assert!(matches!(found.last(), Some(Err(Refusal::TooLarge { .. }))));
    let id = one.ask(read(KV_READS_MAX + 1));
    let more = one.answer(id);
    assert!(matches!(more, Some(Err(Refusal::Invalid(_)))), "{more:?}");
}

#[test]
fn an_entry_that_was_lost_is_proposed_again_with_all_that_was_in_it() {
    let mut one = One::with_agents(&[]);
    one.held = Some(Vec::new());
    let requests = ["app/a", "app/b"].map(|key| request(vec![put(key, "x", None)]));
    let ids = ask_together(&mut one, requests.to_vec());
    let held = one.held.take().expect("held");
    let [Effect::Propose(ticket, ..)] = held[..] else { panic!("{held:?}") };
    one.give(Input::Proposed(ticket, Err(LogSetback::Unknown)));
    one.pass(Duration::from_secs(1));
    for id in ids {
        assert!(answered(&mut one, id).remove(0).is_ok());
    }
    assert!(is_there(&mut one, "app/a") && is_there(&mut one, "app/b"));
}

/// The log's setbacks to one proposal after the other, and what the asker has heard then.
fn heard_after(setbacks: [LogSetback; 2]) -> (One, Option<Result<Reply, Refusal>>) {
    let mut one = One::with_agents(&[]);
    one.held = Some(Vec::new());
    let id = ask_together(&mut one, vec![request(vec![put("app/a", "x", None)])])[0];
    for (nth, setback) in setbacks.into_iter().enumerate() {
        let held = one.held.as_ref().expect("held");
        let Some(Effect::Propose(ticket, ..)) = held.get(nth) else { panic!("{held:?}") };
        one.give(Input::Proposed(*ticket, Err(setback)));
        one.pass(Duration::from_millis(5));
    }
    let heard = one.answer(id);
    (one, heard)
}

#[test]
fn what_may_have_been_done_is_never_refused_as_if_it_were_not() {
    // The second try finds the log full; the first may be committed yet.
    let (mut one, heard) = heard_after([LogSetback::Unknown, LogSetback::DiskFull]);
    assert_eq!(heard, None);
    one.pass(WITHIN);
    let late = one.answer(AskId(1));
    assert!(matches!(late, Some(Err(Refusal::Timeout(_) | Refusal::Unavailable(_)))), "{late:?}");
    // Here the first is known not to be.
    let (_, heard) = heard_after([LogSetback::NotLeader, LogSetback::Busy]);
    assert!(matches!(heard, Some(Err(Refusal::Busy { .. }))), "{heard:?}");
}

#[test]
fn a_lease_lives_by_its_signs_of_life_and_ends_without() {
    let mut one = One::with_agents(&[]);
    let lease = grant(&mut one);
    act(&mut one, put("app/a", "x", Some(lease))).expect("put");
    for _sign in 0..3 {
        one.pass(TTL * 3 / 4);
        assert_eq!(one.reply(Request::KvKeep(lease)), Reply::Renewed(2000));
    }
    assert!(is_there(&mut one, "app/a"));
    one.pass(TTL + Duration::from_millis(1));
    assert!(!is_there(&mut one, "app/a"));
    let id = one.ask(Request::KvKeep(lease));
    let late = one.answer(id).expect("answered");
    assert!(matches!(late, Err(Refusal::NotFound(_))), "{late:?}");
}

#[test]
fn a_sign_of_life_helps_though_what_is_to_be_applied_takes_long() {
    let mut one = One::with_agents(&[]);
    let lease = grant(&mut one);
    one.pass(TTL * 3 / 4);
    let keep = Input::Ask { id: AskId(1_000), request: Request::KvKeep(lease), within: WITHIN };
    one.kernel.handle(one.now(), keep);
    one.kernel.settle(one.now());
    let Some(Effect::Barrier(ticket, group)) = one.kernel.poll_effect() else {
        panic!("a barrier")
    };
    one.pass(TTL / 2);
    assert!(one.ledger().kv_lease_ttl(lease).is_some(), "its client spoke in time");
    one.give(Input::Barrier(ticket, Ok(Index(one.index(group)))));
    assert_eq!(one.answer(AskId(1_000)), Some(Ok(Reply::Renewed(2000))));
}

#[test]
fn leases_that_were_revoked_make_no_other_end_late() {
    let mut one = One::with_agents(&[]);
    for _ in 0..200 {
        let lease = grant(&mut one);
        assert_eq!(act(&mut one, Act::Revoke(lease)), Ok(Done::Revoked));
    }
    let lease = grant(&mut one);
    one.pass(TTL + Duration::from_millis(1));
    assert_eq!(one.ledger().kv_lease_ttl(lease), None);
}

#[test]
fn what_a_peer_asks_again_is_proposed_once() {
    let mut one = One::with_agents(&[]);
    one.held = Some(Vec::new());
    let mut ask = |id| {
        let errand = Errand::Door(Box::new(request(vec![put("app/a", "x", None)])));
        let ask = Control::Ask { id, group: Some(GroupId::SYSTEM), errand, within_ms: 5_000 };
        let (from, lane, frame) = (NodeId(2), Lane::Control, frame::encode(&ask));
        one.give(Input::Wire(WireEvent::Frame { from, lane, frame }));
        one.held.as_ref().map(Vec::len)
    };
    assert_eq!([7, 7, 8].map(&mut ask), [Some(1), Some(1), Some(2)]);
    one.release();
    assert_eq!(one.sent.len(), 2, "each has its answer");
}

#[test]
fn a_new_leader_gives_every_lease_one_full_term() {
    let mut one = One::with_agents(&[]);
    let lease = grant(&mut one);
    act(&mut one, put("app/a", "x", Some(lease))).expect("put");
    one.pass(TTL * 3 / 4);
    one.lead(false);
    one.pass(TTL);
    one.lead(true);
    one.pass(TTL * 3 / 4);
    assert!(is_there(&mut one, "app/a"), "the time without a leader does not count");
    one.pass(TTL / 2);
    assert!(!is_there(&mut one, "app/a"));
}

#[test]
fn a_lease_that_another_leader_gave_has_a_clock_here_too() {
    let mut one = One::with_agents(&[]);
    let segment = "app".to_owned();
    let acts = vec![Act::Grant { segment, ttl_ms: 2000 }];
    let request = KvRequest { namespace: "default".to_owned(), nonce: None, acts };
    let outcome = one.apply(quorate_ledger::ShardCommand::Kv(vec![request]));
    let Outcome::Kv(answers) = outcome else { panic!("{outcome:?}") };
    let Ok(Done::Granted(info)) = &answers[0][0] else { panic!("{answers:?}") };
    act(&mut one, put("app/a", "x", Some(info.lease))).expect("put");
    one.pass(TTL + Duration::from_millis(1));
    assert!(!is_there(&mut one, "app/a"));
}

#[test]
fn no_sign_of_life_helps_a_lease_whose_end_is_proposed() {
    let mut one = One::with_agents(&[]);
    let lease = grant(&mut one);
    one.held = Some(Vec::new());
    one.pass(TTL + Duration::from_millis(1));
    assert_eq!(one.held.as_ref().map(Vec::len), Some(1), "its end waits for the log");
    let id = one.ask(Request::KvKeep(lease));
    assert!(matches!(one.answer(id), Some(Err(Refusal::NotFound(_)))));
    one.release();
    let id = one.ask(Request::KvKeep(lease));
    assert!(matches!(one.answer(id), Some(Err(Refusal::NotFound(_)))));
}
