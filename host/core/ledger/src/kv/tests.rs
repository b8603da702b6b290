//! Tests of the key-value store: scenarios for each guarantee, and random histories checked against
//! a model without hashes, indexes or sharing.

mod blob_refs;
mod dedup;
mod digests;
mod erasure;
mod guarantees;
mod histories;
mod limits;
mod model;
mod pages;
mod reads;

use std::time::Duration;

use quorate_types::kv::{
    ClientId, Expect, KvOperation, KvRead, KvRequest, KvResponse, LeaseId, LockKind, LockOp, Op,
    OperationResult, RequestId, Value,
};
use quorate_types::service::Erasure;
use quorate_types::{Faults, Index, RequestError, Time};

use super::{Kv, KvLimits};
use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::{Command, Ledger, Outcome, ShardCommand, SystemCommand};

const SPACE: &str = "default";

pub(super) struct Store {
    pub(super) ledger: Ledger,
    pub(super) now: Time,
    index: Index,
}

impl Store {
    pub(super) fn new(limits: KvLimits) -> Self {
        let mut ledger = Ledger::new(&Faults::none());
        ledger.shard.kv = Kv::new(limits);

        let mut store = Self { ledger, now: Time(1_000_000), index: Index(0) };
        store.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SUPPORTED));
        store
    }

    /// Applies a command, and checks the incremental digest against a recomputed one.
    pub(super) fn apply(&mut self, command: impl Into<Command>) -> Outcome {
        self.index = Index(self.index.0 + 2);
        let entry = command.into().encode(self.now);
        let applied = self.ledger.apply(self.index, &entry).expect("a valid entry");
        assert_eq!(self.ledger.digest(), self.ledger.recompute_digest());
        applied.outcome
    }

    pub(super) fn erase(&mut self, erasures: Vec<Erasure>) {
        for erasure in erasures {
            assert_eq!(self.apply(Command::Erase(erasure)), Outcome::Done);
        }
    }

    /// Advances time in steps, with regular entries as in an active cluster.
    pub(super) fn advance(&mut self, duration: Duration) {
        let until = self.now + duration;
        while self.now < until {
            self.now = until.min(self.now + super::dedup::CLOCK_STEP_MAX);
            self.apply(ShardCommand::KvExpire(Vec::new()));
        }
    }

    pub(super) fn request(&mut self, id: Option<RequestId>, ops: Vec<KvOperation>) -> KvResponse {
        let request = KvRequest { namespace: SPACE.to_owned(), request_id: id, operations: ops };
        let outcome = self.apply(ShardCommand::Kv(vec![request]));
        let Outcome::Kv(mut responses) = outcome else { panic!("{outcome:?}") };
        responses.remove(0)
    }

    pub(super) fn act(&mut self, act: KvOperation) -> Result<OperationResult, RequestError> {
        self.request(None, vec![act]).remove(0)
    }

    pub(super) fn put(&mut self, key: &str, value: &str) -> Result<OperationResult, RequestError> {
        self.act(put(key, value, None, None))
    }

    pub(super) fn grant(&mut self, segment: &str) -> LeaseId {
        let done = self.act(KvOperation::Grant { segment: segment.to_owned(), ttl_ms: 1000 });
        let Ok(OperationResult::Granted(info)) = done else { panic!("{done:?}") };
        info.lease
    }

    pub(super) fn restored(&self) -> Ledger {
        let mut empty = Ledger::new(&Faults::none());
        empty.shard.kv = Kv::new(self.ledger.shard.kv.limits);
        let snapshot = self.ledger.snapshot();
        let restored = Ledger::restore(empty, &snapshot).expect("a valid snapshot");
        assert_eq!(restored.digest(), self.ledger.digest());
        assert_eq!(restored.snapshot(), snapshot);
        assert_eq!(restored.shard.kv.totals, self.ledger.shard.kv.totals);
        assert_eq!(restored.shard.kv.blob_refs, self.ledger.shard.kv.blob_refs);
        assert_eq!(restored.shard.kv.quotas, self.ledger.shard.kv.quotas);
        restored
    }

    pub(super) fn found(&self, key: &str) -> Option<(String, u64)> {
        let read = KvRead::Get { namespace: SPACE.to_owned(), key: key.to_owned() };
        let found = self.ledger.kv_read(&read);
        let Ok(quorate_types::kv::KvReadResult::Get(record, _)) = found else {
            panic!("{found:?}")
        };
        record.map(|record| (text(&record.value), record.version))
    }
}

fn text(value: &Value) -> String {
    String::from_utf8(value.0.to_vec()).expect("text")
}

fn put(key: &str, value: &str, lease: Option<LeaseId>, expect: Option<Expect>) -> KvOperation {
    KvOperation::Op(Op::Put { key: key.to_owned(), value: value.into(), lease, expect })
}

fn lock(kind: LockKind, name: &str, lease: LeaseId, act: LockOp) -> KvOperation {
    KvOperation::Seat { kind, name: name.to_owned(), lease, act }
}

fn acquire(name: &str, lease: LeaseId) -> KvOperation {
    lock(LockKind::Lock, name, lease, LockOp::Acquire { value: "".into() })
}

fn nonce(client: u128, seq: u64, below: u64) -> Option<RequestId> {
    Some(RequestId { client: ClientId(client), seq, acked_below: below })
}
