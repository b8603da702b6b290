//! A naive reference model of the store: plain maps and a complete list of changes.

use std::collections::BTreeMap;

use quorate_types::kv::{
    Expect, Holder, KvEvent, KvOperation, KvRecord, KvResponse, LeaseId, LeaseInfo, LockKind,
    LockOp, LockStatus, Op, OpResult, OperationResult, RequestId, Revision, Txn, Value,
    partition_key,
};
use quorate_types::service::Erasure;
use quorate_types::{Index, RequestError, Token};

use super::SPACE;

/// A lock's holder, and its waiters with their values.
pub(super) type LockState = (Holder, Vec<(LeaseId, Value)>);

#[derive(Clone, Default)]
pub(super) struct Model {
    pub(super) keys: BTreeMap<String, KvRecord>,
    pub(super) leases: BTreeMap<LeaseId, String>,
    pub(super) locks: BTreeMap<(LockKind, String), LockState>,
    pub(super) changes: Vec<(Revision, KvEvent)>,
    /// The newest change that was erased.
    pub(super) erased: Revision,
    /// `None` once erased.
    responses: BTreeMap<(u128, u64), Option<KvResponse>>,
    below: BTreeMap<u128, u64>,
    leases_granted: u64,
    tokens_granted: u64,
    at: Revision,
}

/// Returns an error. The model predicts only that an operation fails, not how.
fn rejected<T>() -> Result<T, RequestError> {
    Err(RequestError::Invalid(String::new()))
}

impl Model {
    pub(super) fn start_entry(&mut self, index: Index) {
        self.at = Revision { index, ordinal: 0 };
    }

    fn change(&mut self, what: KvEvent) -> Revision {
        let revision = self.at;
        self.at.ordinal += 1;
        self.changes.push((revision, what));
        revision
    }

    pub(super) fn request(&mut self, nonce: Option<RequestId>, ops: &[KvOperation]) -> KvResponse {
        if let Some(nonce) = nonce {
            if let Some(response) = self.responses.get(&(nonce.client.0, nonce.seq)) {
                return response.clone().unwrap_or_else(|| vec![rejected(); ops.len()]);
            }
            if nonce.seq < self.below.get(&nonce.client.0).copied().unwrap_or(0) {
                return ops.iter().map(|_| rejected()).collect();
            }
        }
        let response: KvResponse = ops.iter().map(|act| self.act(act)).collect();
        if let Some(RequestId { client, seq, acked_below: below }) = nonce {
            let known = self.below.entry(client.0).or_default();
            *known = below.max(*known);
            let known = *known;
            self.responses.insert((client.0, seq), Some(response.clone()));
            self.responses.retain(|(id, seq), _| *id != client.0 || *seq >= known);
        }
        response
    }

    pub(super) fn erase(&mut self, erasure: &Erasure) {
        match erasure {
            Erasure::History(upto) => {
                let erased = self.changes.extract_if(.., |(at, _what)| at.index <= *upto);
                self.erased = erased.last().map_or(self.erased, |(at, _what)| at);
            }
            Erasure::Responses(keys) => {
                for (client, seq) in keys {
                    self.responses.entry((client.0, *seq)).and_modify(|response| *response = None);
                }
            }
            Erasure::Pack(_) | Erasure::SessionPack(_) => {}
        }
    }

    fn act(&mut self, act: &KvOperation) -> Result<OperationResult, RequestError> {
        match act {
            KvOperation::Op(op) => self.op(op).map(OperationResult::Op),
            KvOperation::Txn(Txn { compare, then, otherwise }) => {
                let held = compare.iter().all(|one| self.holds(&one.key, &one.is));
                let before = self.clone();
                let ops = if held { then } else { otherwise };
                let results: Result<Vec<_>, _> = ops.iter().map(|op| self.op(op)).collect();
                if results.is_err() {
                    *self = before;
                }
                results.map(|results| OperationResult::Txn { held, results })
            }
            KvOperation::Grant { segment, ttl_ms } => {
                let lease = LeaseId::new(0, self.leases_granted);
                self.leases_granted += 1;
                let granted = self.at;
                self.at.ordinal += 1;
                self.leases.insert(lease, segment.clone());
                let (namespace, segment) = (SPACE.to_owned(), segment.clone());
                let info =
                    LeaseInfo { lease, namespace, segment, ttl_ms: *ttl_ms, granted, holds: 0 };
                Ok(OperationResult::Granted(info))
            }
            KvOperation::Revoke(lease) => {
                self.end(*lease);
                Ok(OperationResult::Revoked)
            }
            KvOperation::Seat { kind, name, lease, act } => {
                self.lock((*kind, name.clone()), *lease, act).map(OperationResult::Seat)
            }
        }
    }

    fn op(&mut self, op: &Op) -> Result<OpResult, RequestError> {
        match op {
            Op::Get { key } => Ok(OpResult::Got(self.keys.get(key).cloned())),
            Op::Put { key, value, lease, expect } => {
                let lease_ok = lease.is_none_or(|id| {
                    self.leases.get(&id).is_some_and(|of| of == partition_key(key))
                });
                if expect.as_ref().is_some_and(|is| !self.holds(key, is)) || !lease_ok {
                    return rejected();
                }
                let before = self.keys.get(key);
                let created = before.map_or(self.at, |record| record.created);
                let version = before.map_or(1, |record| record.version + 1);
                let (value, modified, lease) = (value.clone(), self.at, *lease);
                let record =
                    KvRecord { key: key.as_str().into(), value, created, modified, version, lease };
                self.keys.insert(key.clone(), record.clone());
                Ok(OpResult::Put { revision: self.change(KvEvent::Put(record)), version })
            }
            Op::Delete { key, expect } => {
                if expect.as_ref().is_some_and(|is| !self.holds(key, is)) {
                    return rejected();
                }
                let revision = self.delete(key, false);
                Ok(OpResult::Deleted { count: u64::from(revision.is_some()), revision })
            }
            Op::DeleteRange { prefix } => {
                let under = |key: &&String| key.starts_with(prefix);
                let keys: Vec<_> = self.keys.keys().filter(under).cloned().collect();
                let mut revision = None;
                for key in &keys {
                    revision = self.delete(key, false);
                }
                Ok(OpResult::Deleted { count: keys.len().try_into().unwrap(), revision })
            }
        }
    }

    fn delete(&mut self, key: &str, expired: bool) -> Option<Revision> {
        let record = self.keys.remove(key)?;
        Some(self.change(KvEvent::Deleted { key: record.key, expired }))
    }

    fn holds(&self, key: &str, is: &Expect) -> bool {
        let record = self.keys.get(key);
        match is {
            Expect::Absent => record.is_none(),
            Expect::Present => record.is_some(),
            Expect::Version(version) => record.map_or(0, |record| record.version) == *version,
            Expect::Modified(at) => record.is_some_and(|record| record.modified == *at),
            Expect::Value(value) => record.is_some_and(|record| record.value == *value),
        }
    }

    /// Ends a lease: deletes its keys in order, then releases its locks.
    pub(super) fn end(&mut self, lease: LeaseId) {
        if self.leases.remove(&lease).is_none() {
            return;
        }
        let of = self.keys.iter().filter(|(_, record)| record.lease == Some(lease));
        let keys: Vec<_> = of.map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.delete(&key, true);
        }
        let locks: Vec<_> = self.locks.keys().cloned().collect();
        for at in locks {
            self.leave(&at, lease);
        }
    }

    fn holder(&mut self, lease: LeaseId, value: Value) -> Holder {
        self.tokens_granted += 1;
        Holder { lease, token: Token(self.tokens_granted), revision: self.at, value }
    }

    fn log_lock(&mut self, at: &(LockKind, String)) {
        let holder = self.locks.get(at).map(|(holder, _)| holder.clone());
        self.change(KvEvent::Seat { kind: at.0, name: at.1.as_str().into(), holder });
    }

    fn leave(&mut self, at: &(LockKind, String), lease: LeaseId) {
        let Some((holder, mut waiting)) = self.locks.get(at).cloned() else { return };
        if holder.lease != lease {
            waiting.retain(|(id, _)| *id != lease);
            self.locks.insert(at.clone(), (holder, waiting));
            return;
        }
        self.locks.remove(at);
        if !waiting.is_empty() {
            let (next, value) = waiting.remove(0);
            let holder = self.holder(next, value);
            self.locks.insert(at.clone(), (holder, waiting));
        }
        self.log_lock(at);
    }

    fn status(&self, at: &(LockKind, String), lease: LeaseId) -> LockStatus {
        let Some((holder, waiting)) = self.locks.get(at) else { return LockStatus::Gone };
        if holder.lease == lease {
            return LockStatus::Holds { token: holder.token, revision: holder.revision };
        }
        match waiting.iter().position(|(id, _)| *id == lease) {
            Some(position) => LockStatus::Waits { before: (position + 1).try_into().unwrap() },
            None => LockStatus::Gone,
        }
    }

    fn lock(
        &mut self,
        at: (LockKind, String),
        lease: LeaseId,
        act: &LockOp,
    ) -> Result<LockStatus, RequestError> {
        match act {
            LockOp::Acquire { value } => {
                if self.leases.get(&lease).is_none_or(|of| of != partition_key(&at.1)) {
                    return rejected();
                }
                if self.status(&at, lease) == LockStatus::Gone {
                    if let Some((_, waiting)) = self.locks.get_mut(&at) {
                        waiting.push((lease, value.clone()));
                    } else {
                        let holder = self.holder(lease, value.clone());
                        self.locks.insert(at.clone(), (holder, Vec::new()));
                        self.log_lock(&at);
                    }
                }
                Ok(self.status(&at, lease))
            }
            LockOp::Release => {
                if self.status(&at, lease) != LockStatus::Gone {
                    self.leave(&at, lease);
                }
                Ok(LockStatus::Gone)
            }
            LockOp::Withdraw => {
                if matches!(self.status(&at, lease), LockStatus::Waits { .. }) {
                    self.leave(&at, lease);
                }
                Ok(self.status(&at, lease))
            }
            LockOp::Proclaim { value } => {
                if !matches!(self.status(&at, lease), LockStatus::Holds { .. }) {
                    return rejected();
                }
                if let Some((holder, _)) = self.locks.get_mut(&at) {
                    holder.value = value.clone();
                }
                self.log_lock(&at);
                Ok(self.status(&at, lease))
            }
        }
    }
}
