//! Any difference between two stores changes the digest.

use std::sync::Arc;

use quorate_types::kv::{
    Done, Holder, KvRecord, LeaseId, LeaseInfo, OpDone, Revision, SeatKind, SeatStand, Value,
};
use quorate_types::{Index, Refusal, Time, Token};

use super::nonce;
use crate::kv::change_log::Told;
use crate::kv::dedup::Answered;
use crate::kv::lock::{Seat, Waiter};
use crate::kv::{Kept, key_mark};
use crate::tests::digests::assert_apart;

fn revision(index: u64) -> Revision {
    Revision { index: Index(index), ordinal: 0 }
}

fn record(value: &str) -> KvRecord {
    KvRecord {
        key: "app/a".into(),
        value: value.into(),
        created: revision(1),
        modified: revision(2),
        version: 2,
        lease: None,
    }
}

fn holder(lease: u64) -> Holder {
    Holder { lease: LeaseId(lease), token: Token(1), revision: revision(1), value: "".into() }
}

#[test]
fn what_a_key_holds_and_whose_it_is_is_in_the_digest() {
    assert_apart(
        &record("x"),
        &[
            &|record| record.key = "app/b".into(),
            &|record| record.value = Value::from("y"),
            &|record| record.modified = revision(3),
            &|record| record.lease = Some(LeaseId(1)),
        ],
    );
    let of = |namespace: &str| key_mark(&Arc::from(namespace), &record("x"));
    assert_ne!(of("ours"), of("theirs"));
}

#[test]
fn who_holds_a_seat_and_who_waits_is_in_the_digest() {
    let (namespace, name) = ("default".into(), "app/lock".into());
    let seat = Seat {
        namespace,
        kind: SeatKind::Lock,
        name,
        holder: holder(1).into(),
        waiting: Vec::new(),
    };
    let waiter = |number, lease| Waiter { number, lease: LeaseId(lease), value: "".into() }.into();
    assert_apart(
        &seat,
        &[
            &|seat| seat.kind = SeatKind::Election,
            &|seat| seat.holder = holder(2).into(),
            &|seat| seat.waiting = vec![waiter(0, 2)],
            &|seat| seat.waiting = vec![waiter(0, 3)],
            &|seat| seat.waiting = vec![waiter(0, 2), waiter(1, 3)],
            &|seat| seat.waiting = vec![waiter(0, 3), waiter(1, 2)],
        ],
    );
}

#[test]
fn what_watchers_will_be_told_is_in_the_digest() {
    let put = |value| {
        let record = record(value);
        Told::Put(Arc::new(Kept { mark: key_mark(&Arc::from("default"), &record), record }))
    };
    let deleted = |key: &str, expired| Told::Deleted { key: key.into(), expired };
    let seat = |kind, holder| Told::Seat { kind, name: "app/a".into(), holder };
    assert_apart(
        &put("x"),
        &[
            &|told| *told = put("y"),
            &|told| *told = deleted("app/a", false),
            &|told| *told = deleted("app/a", true),
            &|told| *told = deleted("app/b", false),
            &|told| *told = seat(SeatKind::Lock, None),
            &|told| *told = seat(SeatKind::Election, None),
            &|told| *told = seat(SeatKind::Lock, Some(holder(1))),
        ],
    );
}

#[test]
fn every_answer_that_may_be_asked_for_again_is_in_the_digest() {
    let with = |answer: Result<Done, Refusal>| Answered {
        nonce: nonce(1, 1, 1).expect("one"),
        at: Time(1),
        body: None,
        answer: vec![answer],
    };
    let op = |done| with(Ok(Done::Op(done)));
    let got = |record| op(OpDone::Got(record));
    let txn = |held, results| with(Ok(Done::Txn { held, results }));
    let granted = |lease| {
        let (namespace, segment) = ("default".to_owned(), "app".to_owned());
        let lease = LeaseId(lease);
        let granted = revision(1);
        with(Ok(Done::Granted(LeaseInfo {
            lease,
            namespace,
            segment,
            ttl_ms: 1,
            granted,
            holds: 0,
        })))
    };
    let stands = |stand| with(Ok(Done::Seat(stand)));
    let holds = |token| stands(SeatStand::Holds { token: Token(token), revision: revision(1) });
    let refused = |why: &str| with(Err(Refusal::NotFound(why.to_owned())));
    let answers = [
        got(Some(record("x"))),
        got(Some(record("y"))),
        op(OpDone::Put { revision: revision(1), version: 1 }),
        op(OpDone::Put { revision: revision(1), version: 2 }),
        op(OpDone::Deleted { count: 1, revision: None }),
        op(OpDone::Deleted { count: 1, revision: Some(revision(1)) }),
        txn(true, vec![]),
        txn(false, vec![]),
        txn(true, vec![OpDone::Got(None)]),
        granted(1),
        granted(2),
        with(Ok(Done::Revoked)),
        holds(1),
        holds(2),
        stands(SeatStand::Waits { before: 1 }),
        stands(SeatStand::Waits { before: 2 }),
        stands(SeatStand::Gone),
        refused("x"),
        refused("y"),
    ];
    let changes: Vec<_> =
        answers.iter().map(|answer| move |told: &mut Answered| *told = answer.clone()).collect();
    let changes: Vec<_> = changes.iter().map(|change| change as &dyn Fn(&mut Answered)).collect();
    assert_apart(&got(None), &changes);
}
