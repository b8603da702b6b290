//! The lock and election workload. A contender takes a lease, waits for the lock, and writes the
//! guarded keys with its token, with or without keepalives. Then it releases the lock, revokes the
//! lease or goes silent.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::kv::{
    ClientId, Expect, KvOperation, KvRead, KvReadResult, KvRequest, LeaseId, LockKind, LockOp,
    LockStatus, Op, OpResult, OperationResult, RequestId, Value,
};
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Reply, Request, RequestError, Token};

use super::{Api, number_in};
use crate::checkers::LOCK_NAMES;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed};

/// A lock and the two keys that it guards. The holder checks the token in `guarded` before writing,
/// and writes `leased` unconditionally, attached to its lease.
#[derive(Clone, Copy)]
pub(super) struct Lock {
    pub(super) kind: LockKind,
    pub(super) segment: &'static str,
    pub(super) name: &'static str,
    pub(super) guarded: &'static str,
    pub(super) leased: &'static str,
}

const fn lock(number: usize, segment: &'static str, keys: [&'static str; 2]) -> Lock {
    let (kind, name) = LOCK_NAMES[number];
    let [guarded, leased] = keys;
    Lock { kind, segment, name, guarded, leased }
}

pub(super) const LOCKS: [Lock; 2] =
    [lock(0, "m0", ["m0/guarded", "m0/held"]), lock(1, "m1", ["m1/guarded", "m1/held"])];

const TTLS: [u64; 3] = [600, 1_500, 3_000];
/// A lock must be free this soon after healing. A new leader restarts every lease's TTL.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

struct Contender {
    api: Api,
    rng: Rng,
    id: ClientId,
    seq: u64,
}

/// Runs one contender until the workload ends, and then goes silent.
pub(super) async fn contend(api: Api, mut rng: Rng) {
    let id = ClientId(u128::from(rng.next_u64()) << 64);
    let mut contender = Contender { api, rng, id, seq: 0 };
    while !contender.api.is_over() {
        contender.pause(1_500).await;
        let lock = LOCKS[usize::try_from(contender.rng.below(2)).unwrap_or(0)];
        contender.round(lock).await;
    }
}

/// Checks that every lock can be acquired after all faults are healed.
pub(crate) async fn take_all(api: &Api, rng: &mut Rng) {
    let id = ClientId(u128::from(rng.next_u64()) << 64);
    let mut contender = Contender { api: api.clone(), rng: rng.fork(), id, seq: 0 };
    for lock in LOCKS {
        let end = elapsed() + ACQUIRE_TIMEOUT;
        let mut lease = None;
        while !contender.try_acquire(lock, &mut lease).await {
            if elapsed() >= end {
                let message = format!("cannot acquire {} within {ACQUIRE_TIMEOUT:?}", lock.name);
                return api.world().report(Invariant::Liveness, message);
            }
            contender.pause(200).await;
        }
    }
}

impl Contender {
    async fn pause(&mut self, ms_max: u64) {
        SimRuntime::sleep(Duration::from_millis(10 + self.rng.below(ms_max))).await;
    }

    /// Sends an operation up to twice under one request id. `None` if the outcome is unknown.
    async fn send(&mut self, op: KvOperation) -> Option<Result<OperationResult, RequestError>> {
        self.seq += 1;
        let request_id = Some(RequestId { client: self.id, seq: self.seq, acked_below: self.seq });
        let namespace = NAMESPACE_DEFAULT.to_owned();
        let request = KvRequest { namespace, request_id, operations: vec![op] };
        for _ in 0..2 {
            let sent = Request::Kv(vec![request.clone()]);
            let answer = self.api.request_any(&mut self.rng, "kv act", sent).await;
            if let Some(Ok(Reply::Kv(each))) = answer {
                return each.into_iter().flatten().next();
            }
            self.pause(100).await;
        }
        None
    }

    async fn grant(&mut self, lock: Lock, ttl_ms: u64) -> Option<LeaseId> {
        let start = elapsed();
        let segment = lock.segment.to_owned();
        match self.send(KvOperation::Grant { segment, ttl_ms }).await? {
            Ok(OperationResult::Granted(info)) => {
                self.record_renewal(info.lease, start, ttl_ms);
                Some(info.lease)
            }
            Ok(_) | Err(_) => None,
        }
    }

    fn record_renewal(&self, lease: LeaseId, start: Duration, ttl_ms: u64) {
        let ttl = Duration::from_millis(ttl_ms);
        self.api.world().check(|checkers| checkers.locks.renewed(lease, start, ttl));
    }

    /// Sends a keepalive. Returns false if the lease is known to have ended.
    async fn keep_alive(&mut self, lease: LeaseId) -> bool {
        let start = elapsed();
        match self.api.request_any(&mut self.rng, "keep", Request::KeepAlive(lease)).await {
            Some(Ok(Reply::Renewed(ttl_ms))) => {
                self.record_renewal(lease, start, ttl_ms);
                true
            }
            Some(Err(RequestError::NotFound(_))) => {
                self.record_expiry(lease);
                false
            }
            Some(Ok(_) | Err(_)) | None => true,
        }
    }

    fn record_expiry(&self, lease: LeaseId) {
        self.api.world().check(|checkers| checkers.locks.expired(lease, elapsed()));
    }

    async fn acquire(
        &mut self,
        lock: Lock,
        lease: LeaseId,
    ) -> Option<Result<LockStatus, RequestError>> {
        let (name, value) = (lock.name.to_owned(), Value::from("here"));
        let act = LockOp::Acquire { value };
        match self.send(KvOperation::Seat { kind: lock.kind, name, lease, act }).await? {
            Ok(OperationResult::Seat(status)) => {
                if let LockStatus::Holds { token, revision } = status {
                    self.api.world().count(|stats| stats.locks += 1);
                    self.api.world().check(|checkers| {
                        checkers.watches.acknowledged(lock.name, revision);
                        checkers.locks.holds(lock.name, (lease, token), revision)
                    });
                }
                Some(Ok(status))
            }
            Ok(_) => None,
            Err(error) => {
                if let RequestError::NotFound(_) = error {
                    self.record_expiry(lease);
                }
                Some(Err(error))
            }
        }
    }

    async fn round(&mut self, lock: Lock) {
        let ttl_ms = TTLS[usize::try_from(self.rng.below(3)).unwrap_or(0)];
        let Some(lease) = self.grant(lock, ttl_ms).await else { return };
        let sends_keepalives = self.rng.bernoulli(800_000);
        for _ in 0..12 {
            match self.acquire(lock, lease).await {
                Some(Ok(LockStatus::Holds { token, .. })) => {
                    self.hold(lock, lease, token, sends_keepalives).await;
                    break;
                }
                Some(Ok(LockStatus::Waits { .. })) | None => {}
                Some(Ok(LockStatus::Gone) | Err(_)) => return,
            }
            self.pause(300).await;
            if sends_keepalives && !self.keep_alive(lease).await {
                return;
            }
        }
        self.leave(lock, lease).await;
    }

    async fn hold(&mut self, lock: Lock, lease: LeaseId, token: Token, sends_keepalives: bool) {
        for _ in 0..self.rng.below(5) {
            let may_continue = if self.rng.bernoulli(500_000) {
                self.write(lock, token).await
            } else {
                self.write_unchecked(lock, lease, token).await
            };
            if !may_continue || (sends_keepalives && !self.keep_alive(lease).await) {
                return;
            }
            self.pause(500).await;
        }
    }

    async fn leave(&mut self, lock: Lock, lease: LeaseId) {
        let choice = self.rng.below(3);
        if choice < 2 {
            self.api.world().update(|checkers| checkers.locks.released(lease));
        }
        let (kind, name, act) = (lock.kind, lock.name.to_owned(), LockOp::Release);
        match choice {
            0 => drop(self.send(KvOperation::Seat { kind, name, lease, act }).await),
            1 => drop(self.send(KvOperation::Revoke(lease)).await),
            _silence => {}
        }
    }

    /// Writes the guarded key, unless a newer token has. Returns whether the holder may continue.
    async fn write(&mut self, lock: Lock, token: Token) -> bool {
        let (namespace, key) = (NAMESPACE_DEFAULT.to_owned(), lock.guarded.to_owned());
        let read = vec![KvRead::Get { namespace, key: key.clone() }];
        let read = Request::KvRead(read, Consistency::Linearizable);
        let answer = self.api.request_any(&mut self.rng, "read guarded", read).await;
        let Some(Ok(Reply::KvRead(found, _))) = answer else { return true };
        let Some(Ok(KvReadResult::Get(record, _))) = found.into_iter().next() else { return true };
        if record.as_ref().and_then(number_in).map(Token) > Some(token) {
            return false;
        }
        let version = record.map_or(0, |record| record.version);
        // Some holders pause for longer than their lease lasts.
        if self.rng.bernoulli(200_000) {
            self.pause(3_000).await;
        }
        let (value, lease) = (Value::from(token.0.to_string().as_str()), None);
        let expect = Some(Expect::Version(version));
        let put = KvOperation::Op(Op::Put { key, value, lease, expect });
        if let Some(Ok(OperationResult::Op(OpResult::Put { revision, .. }))) = self.send(put).await
        {
            self.api.world().check(|checkers| {
                checkers.watches.acknowledged(lock.segment, revision);
                checkers.locks.written(lock.name, token, revision)
            });
        }
        true
    }

    /// Writes without checking the token. The store must reject the write if the lease has ended.
    async fn write_unchecked(&mut self, lock: Lock, lease: LeaseId, token: Token) -> bool {
        let (key, value) = (lock.leased.to_owned(), Value::from(token.0.to_string().as_str()));
        let put = KvOperation::Op(Op::Put { key, value, lease: Some(lease), expect: None });
        match self.send(put).await {
            Some(Ok(OperationResult::Op(OpResult::Put { revision, .. }))) => {
                self.api.world().check(|checkers| {
                    checkers.watches.acknowledged(lock.segment, revision);
                    checkers.locks.guarded(lock.name, token, revision)
                });
                true
            }
            Some(Err(RequestError::NotFound(_))) => {
                self.record_expiry(lease);
                false
            }
            Some(Ok(_) | Err(_)) | None => true,
        }
    }

    /// Takes one step towards acquiring the lock. Returns whether the lock is held.
    async fn try_acquire(&mut self, lock: Lock, lease: &mut Option<LeaseId>) -> bool {
        let Some(id) = *lease else {
            *lease = self.grant(lock, TTLS[2]).await;
            return false;
        };
        match self.acquire(lock, id).await {
            Some(Ok(LockStatus::Holds { .. })) => return true,
            Some(Err(RequestError::NotFound(_)) | Ok(LockStatus::Gone)) => *lease = None,
            Some(Ok(LockStatus::Waits { .. }) | Err(_)) | None => {
                _ = self.keep_alive(id).await;
            }
        }
        false
    }
}
