//! Random histories: the store's responses, contents and change log must match the model's,
//! including after a snapshot is restored at any point.

use proptest::prelude::*;

use quorate_types::Index;
use quorate_types::kv::{
    Compare, Expect, KvOperation, KvRead, KvReadResult, KvWatch, LeaseId, LockKind, LockOp, Op,
    Revision, Txn, WatchTarget,
};
use quorate_types::service::Erasure;

use super::model::Model;
use super::{SPACE, Store, nonce};
use crate::ShardCommand;
use crate::kv::KvLimits;

const KEYS: [&str; 5] = ["a/x", "a/x/y", "a/z", "a", "b/x"];
const PREFIXES: [&str; 3] = ["a/", "a/x", "b/"];

#[derive(Clone, Debug)]
enum KvAction {
    Request { client: u8, lag: u64, fresh: bool, ops: Vec<KvOperation> },
    Expire(Vec<LeaseId>),
    PlanErasures,
    Erase,
    Restore,
}

fn key() -> impl Strategy<Value = String> {
    proptest::sample::select(KEYS.as_slice()).prop_map(str::to_owned)
}

fn lease() -> impl Strategy<Value = LeaseId> {
    (0..6_u64).prop_map(|count| LeaseId::new(0, count))
}

fn expect() -> impl Strategy<Value = Expect> {
    prop_oneof![
        Just(Expect::Absent),
        Just(Expect::Present),
        (0..4_u64).prop_map(Expect::Version),
        (1..40_u64)
            .prop_map(|index| { Expect::Modified(Revision { index: Index(index), ordinal: 0 }) }),
        (0..3_u8).prop_map(|value| Expect::Value(value.to_string().as_str().into())),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    let maybe = |weight| proptest::option::weighted(weight, expect());
    let put = (key(), 0..3_u8, proptest::option::weighted(0.3, lease()), maybe(0.2));
    prop_oneof![
        2 => key().prop_map(|key| Op::Get { key }),
        8 => put.prop_map(|(key, value, lease, expect)| {
            Op::Put { key, value: value.to_string().as_str().into(), lease, expect }
        }),
        2 => (key(), maybe(0.3)).prop_map(|(key, expect)| Op::Delete { key, expect }),
        1 => proptest::sample::select(PREFIXES.as_slice())
            .prop_map(|prefix| Op::DeleteRange { prefix: prefix.to_owned() }),
    ]
}

fn txn() -> impl Strategy<Value = KvOperation> {
    let ops = || proptest::collection::vec(op(), 0..4);
    let compare = (key(), expect()).prop_map(|(key, is)| Compare { key, is });
    let txn = (proptest::collection::vec(compare, 0..3), ops(), ops());
    txn.prop_map(|(compare, then, otherwise)| KvOperation::Txn(Txn { compare, then, otherwise }))
        .prop_filter("within one first segment", |act| act.check().is_ok())
}

fn act() -> impl Strategy<Value = KvOperation> {
    let kind = prop_oneof![Just(LockKind::Lock), Just(LockKind::Election)];
    let value = || (0..3_u8).prop_map(|value| value.to_string().as_str().into());
    let lock_act = prop_oneof![
        5 => value().prop_map(|value| LockOp::Acquire { value }),
        2 => Just(LockOp::Release),
        1 => Just(LockOp::Withdraw),
        1 => value().prop_map(|value| LockOp::Proclaim { value }),
    ];
    let name = proptest::sample::select(["a/s", "b/s"].as_slice()).prop_map(str::to_owned);
    let segment = proptest::sample::select(["a", "b"].as_slice()).prop_map(str::to_owned);
    prop_oneof![
        8 => op().prop_map(KvOperation::Op),
        3 => txn(),
        2 => segment.prop_map(|segment| KvOperation::Grant { segment, ttl_ms: 1000 }),
        1 => lease().prop_map(KvOperation::Revoke),
        6 => (kind, name, lease(), lock_act)
            .prop_map(|(kind, name, lease, act)| KvOperation::Seat { kind, name, lease, act }),
    ]
}

fn actions() -> impl Strategy<Value = KvAction> {
    let ops = proptest::collection::vec(act(), 1..4);
    prop_oneof![
        20 => (0..3_u8, 0..4_u64, proptest::bool::weighted(0.8), ops)
            .prop_map(|(client, lag, fresh, ops)| KvAction::Request { client, lag, fresh, ops }),
        2 => proptest::collection::vec(lease(), 1..3).prop_map(KvAction::Expire),
        1 => Just(KvAction::PlanErasures),
        1 => Just(KvAction::Erase),
        1 => Just(KvAction::Restore),
    ]
}

struct KvHistory {
    store: Store,
    model: Model,
    sent: [u64; 3],
    /// A compaction applies its erasures later, and may repeat them.
    planned: Vec<Erasure>,
}

impl KvHistory {
    fn play(&mut self, one: &KvAction) {
        let next = Index(self.store.index.0 + 2);
        match one {
            KvAction::Request { client, lag, fresh, ops } => {
                let sent = &mut self.sent[usize::from(*client)];
                *sent += u64::from(*fresh || *sent == 0);
                let seq = if *fresh { *sent } else { sent.saturating_sub(*lag).max(1) };
                // Client 2 does not number its requests.
                let nonce = nonce(u128::from(*client), seq, seq.saturating_sub(*lag).max(1))
                    .filter(|_| *client < 2);
                self.model.start_entry(next);
                let expected = self.model.request(nonce, ops);
                let got = self.store.request(nonce, ops.clone());
                assert_eq!(got.len(), expected.len());
                for (got, expected) in got.iter().zip(&expected) {
                    assert_eq!(got.as_ref().ok(), expected.as_ref().ok(), "{got:?} for {ops:?}");
                }
            }
            KvAction::Expire(leases) => {
                self.model.start_entry(next);
                leases.iter().for_each(|lease| self.model.end(*lease));
                self.store.apply(ShardCommand::KvExpire(leases.clone()));
            }
            KvAction::PlanErasures => self.planned = self.store.ledger.erasures(),
            KvAction::Erase => {
                self.check();
                self.planned.iter().for_each(|erasure| self.model.erase(erasure));
                self.store.erase(self.planned.clone());
                assert_eq!(self.store.ledger.kv_compacted(), self.model.erased);
            }
            KvAction::Restore => self.store.ledger = self.store.restored(),
        }
    }

    fn check(&self) {
        let mut change = Vec::new();
        for segment in ["a", "b"] {
            let prefix = format!("{segment}/");
            let expected =
                self.model.keys.values().filter(|record| record.key.starts_with(&prefix));
            let read = |cursor| KvRead::Range {
                namespace: SPACE.to_owned(),
                prefix: prefix.clone(),
                cursor,
                limit: 2,
            };
            let (mut cursor, mut keys) = (None, Vec::new());
            loop {
                let Ok(KvReadResult::Range(page)) = self.store.ledger.kv_read(&read(cursor)) else {
                    panic!("a range within one segment")
                };
                keys.extend(page.keys);
                cursor = page.cursor;
                if cursor.is_none() {
                    break;
                }
            }
            assert!(expected.eq(keys.iter()), "{keys:?}");
            let subjects = [LockKind::Lock, LockKind::Election]
                .map(|kind| WatchTarget::Seat(kind, format!("{segment}/s")))
                .into_iter()
                .chain([WatchTarget::Prefix(prefix), WatchTarget::Key(segment.to_owned())]);
            for subject in subjects {
                let after = Some(self.model.erased);
                let watch = KvWatch { namespace: SPACE.to_owned(), subject, after };
                let changes =
                    self.store.ledger.kv_changes(&watch, usize::MAX).expect("later changes stay");
                change.extend(changes.changes.into_iter().map(|one| (one.revision, one.what)));
            }
        }
        change.sort_by_key(|(revision, _)| *revision);
        assert_eq!(change, self.model.changes, "the change log");
        let leases = self.store.ledger.kv_leases_from(LeaseId(0)).map(|(lease, _)| lease);
        assert!(leases.eq(self.model.leases.keys().copied()));
        for ((kind, name), (holder, waiting)) in &self.model.locks {
            let (namespace, name) = (SPACE.to_owned(), name.clone());
            let read = KvRead::Lock { namespace, kind: *kind, name };
            let Ok(KvReadResult::Lock(lock, _)) = self.store.ledger.kv_read(&read) else {
                panic!("a lock")
            };
            assert_eq!(lock.holder.as_ref(), Some(holder));
            assert!(lock.waiting.iter().eq(waiting.iter().map(|(lease, _)| lease)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn store_matches_model(actions in proptest::collection::vec(actions(), 1..60)) {
        let store = Store::new(KvLimits::default());
        let mut history = KvHistory { store, model: Model::default(), sent: [0; 3], planned: Vec::new() };
        for one in &actions {
            history.play(one);
        }
        history.check();
        history.store.ledger = history.store.restored();
        history.check();
    }

    #[test]
    fn small_limits_hold_and_digest_stays_consistent(
        actions in proptest::collection::vec(actions(), 1..60),
    ) {
        let limits = KvLimits {
            keys_max: 3,
            // A holder and a waiter take 128 bytes plus the name and their values.
            bytes_max: 140,
            leases_max: 2,
            attached_max: 2,
            locks_max: 1,
            waiting_max: 1,
            sessions_max: 1,
            responses_max: 3,
            response_bytes_max: 1500,
            changes_max: 5,
            change_bytes_max: 400,
        };
        let mut store = Store::new(limits);
        let mut sent = 0;
        for one in actions {
            match one {
                KvAction::Request { client, lag, ops, .. } => {
                    sent += 1;
                    let below = u64::saturating_sub(sent, lag).max(1);
                    store.request(nonce(u128::from(client), sent, below), ops);
                }
                KvAction::Expire(leases) => {
                    store.apply(ShardCommand::KvExpire(leases));
                }
                KvAction::PlanErasures => {}
                KvAction::Erase => store.erase(store.ledger.erasures()),
                KvAction::Restore => store.ledger = store.restored(),
            }
            let kv = &store.ledger.shard.kv;
            prop_assert!(kv.totals.keys <= 3 && kv.totals.bytes <= 140 && kv.totals.locks <= 1);
            prop_assert!(kv.leases.len() <= 2 && kv.change_log.changes.len() <= 5);
            prop_assert!(kv.sessions.len() <= 1);
        }
    }
}
