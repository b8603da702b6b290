//! Locks and elections. A lock has one holder and a FIFO queue of waiters. Each new holder gets a
//! fencing token greater than all earlier ones. When the holder releases the lock or its lease
//! ends, the next waiter acquires the lock in the same entry.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_types::kv::{Holder, LeaseId, LockKind, LockOp, LockStatus, Value, partition_key};
use quorate_types::{RequestError, Token};

use super::change_log::ChangeKind;
use super::{Attached, Batch, Kv, busy};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

/// The overhead of a holder or waiter, excluding its value.
const HOLDER_BYTES: u64 = 64;

pub(super) type LockKey = (LockKind, Arc<str>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Waiter {
    /// The queue order: greater than the number of every earlier waiter.
    pub(crate) number: u64,
    pub(crate) lease: LeaseId,
    pub(crate) value: Value,
}

canonical!(Waiter { number, lease, value });

/// A holder or waiter with its cached hash, so that queue changes do not rehash it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hashed<T> {
    pub(crate) of: T,
    hash: RecordHash,
}

/// A held lock or election. The record is removed when no lease holds it or waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lock {
    pub(crate) namespace: Arc<str>,
    pub(crate) kind: LockKind,
    pub(crate) name: Arc<str>,
    pub(crate) holder: Hashed<Holder>,
    /// In arrival order.
    pub(crate) waiting: Vec<Hashed<Waiter>>,
}

impl<T: Canonical> From<T> for Hashed<T> {
    fn from(of: T) -> Self {
        Self { hash: RecordHash::of("kv-place", &of), of }
    }
}

impl<T> Deref for Hashed<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.of
    }
}

impl<T: Serialize> Serialize for Hashed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.of.serialize(serializer)
    }
}

impl<'de, T: Canonical + Deserialize<'de>> Deserialize<'de> for Hashed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

impl Canonical for Lock {
    fn write(&self, out: &mut HashWriter) {
        let Self { namespace, kind, name, holder, waiting } = self;
        namespace.write(out);
        kind.write(out);
        name.write(out);
        holder.hash.write(out);
        // An unordered sum is enough, because the waiters' numbers encode their order.
        let mut sum = SetHash::default();
        waiting.iter().for_each(|waiter| sum.add(waiter.hash));
        sum.digest().write(out);
    }
}

impl Lock {
    /// The bytes that the lock counts against the store's limit.
    fn bytes(&self) -> u64 {
        let waiting: u64 = self.waiting.iter().map(|waiter| value_bytes(&waiter.value)).sum();
        name_bytes(&self.name) + value_bytes(&self.holder.value) + waiting
    }

    pub(super) fn rehashed(&self) -> Self {
        let waiting = self.waiting.iter().map(|waiter| waiter.of.clone().into());
        Self { holder: self.holder.of.clone().into(), waiting: waiting.collect(), ..self.clone() }
    }
}

impl Kv {
    pub(super) fn store_lock(&mut self, lock: Lock) {
        self.sum.add(RecordHash::of("kv-seat", &lock));
        let added = lock.bytes();
        self.totals.bytes += added;
        let at = (lock.kind, Arc::clone(&lock.name));
        let namespace = Arc::clone(&lock.namespace);
        let space = self.space(&namespace);
        space.bytes += added;
        if let Some(before) = space.locks.insert(at, Arc::new(lock)) {
            space.bytes -= before.bytes();
            self.sum.remove(RecordHash::of("kv-seat", &*before));
            self.totals.bytes -= before.bytes();
        } else {
            self.totals.locks += 1;
        }
    }

    fn drop_lock(&mut self, namespace: &str, at: &LockKey) {
        let Some(space) = self.spaces.get_mut(namespace) else { return };
        if let Some(before) = space.locks.remove(at) {
            space.bytes -= before.bytes();
            self.sum.remove(RecordHash::of("kv-seat", &*before));
            self.totals.bytes -= before.bytes();
            self.totals.locks -= 1;
        }
    }

    pub(super) fn lock(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        at: LockKey,
        lease: LeaseId,
        act: LockOp,
    ) -> Result<LockStatus, RequestError> {
        match act {
            LockOp::Acquire { value } => self.acquire(batch, namespace, at, lease, value),
            LockOp::Release => {
                self.leave(batch, namespace, &at, lease);
                Ok(LockStatus::Gone)
            }
            LockOp::Withdraw => {
                let held = self.lock_at(namespace, &at).filter(|lock| lock.holder.lease == lease);
                if let Some(lock) = held {
                    return Ok(status(lock, lease));
                }
                self.leave(batch, namespace, &at, lease);
                Ok(LockStatus::Gone)
            }
            LockOp::Proclaim { value } => self.proclaim(batch, namespace, &at, lease, value),
        }
    }

    pub(super) fn lock_at(&self, namespace: &str, at: &LockKey) -> Option<&Arc<Lock>> {
        self.spaces.get(namespace)?.locks.get(at)
    }

    fn acquire(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        at: LockKey,
        lease: LeaseId,
        value: Value,
    ) -> Result<LockStatus, RequestError> {
        self.lease_for(namespace, partition_key(&at.1), lease)?;
        let Some(lock) = self.lock_at(namespace, &at).cloned() else {
            return self.acquire_free(batch, namespace, at, lease, value);
        };
        match status(&lock, lease) {
            known @ (LockStatus::Holds { .. } | LockStatus::Waits { .. }) => return Ok(known),
            LockStatus::Gone if self.faults.injected().lock_stolen => {
                return Ok(self.steal(batch, at, &lock, (lease, value)));
            }
            LockStatus::Gone => {}
        }
        if lock.waiting.len() >= self.limits.waiting_max {
            let queue = format!("the queue for {} `{}`", at.0, at.1);
            return Err(busy(&queue, self.limits.waiting_max));
        }
        self.check_attachable(lease)?;
        self.check_bytes(namespace, value_bytes(&value), 0)?;
        let mut lock = Lock::clone(&lock);
        let number = lock.waiting.last().map_or(0, |last| last.number + 1);
        lock.waiting.push(Waiter { number, lease, value }.into());
        let status = status(&lock, lease);
        self.store_lock(lock);
        self.attach(Some(lease), Attached::Lock(at.0, at.1));
        Ok(status)
    }

    fn acquire_free(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        (kind, name): LockKey,
        lease: LeaseId,
        value: Value,
    ) -> Result<LockStatus, RequestError> {
        if self.totals.locks >= self.limits.locks_max {
            return Err(busy("the table of locks and elections", self.limits.locks_max));
        }
        self.check_attachable(lease)?;
        self.check_cap(namespace, ("locks and elections", |it| it.locks), 1)?;
        self.check_bytes(namespace, name_bytes(&name) + value_bytes(&value), 0)?;
        self.attach(Some(lease), Attached::Lock(kind, Arc::clone(&name)));
        let holder = self.promote(batch, (lease, value));
        let status = LockStatus::Holds { token: holder.token, revision: holder.revision };
        let namespace = Arc::clone(namespace);
        self.install(Lock { namespace, kind, name, holder, waiting: Vec::new() });
        Ok(status)
    }

    /// Injected bug: the latest requester takes the lock from its holder.
    fn steal(
        &mut self,
        batch: &mut Batch,
        at: LockKey,
        lock: &Lock,
        by: (LeaseId, Value),
    ) -> LockStatus {
        let (holder, lease) = (lock.holder.lease, by.0);
        let mut lock = Lock::clone(lock);
        lock.holder = self.promote(batch, by);
        let status = status(&lock, lease);
        self.detach(Some(holder), &Attached::Lock(at.0, Arc::clone(&at.1)));
        self.attach(Some(lease), Attached::Lock(at.0, at.1));
        self.install(lock);
        status
    }

    fn promote(&mut self, batch: &mut Batch, (lease, value): (LeaseId, Value)) -> Hashed<Holder> {
        let token = Token(self.counters.token.0 + 1);
        self.counters.token = token;
        Holder { lease, token, revision: batch.revision(), value }.into()
    }

    /// Stores a lock with a new holder, and logs the change.
    fn install(&mut self, lock: Lock) {
        let (namespace, holder) = (Arc::clone(&lock.namespace), lock.holder.of.clone());
        let (kind, name) = (lock.kind, Arc::clone(&lock.name));
        let change = ChangeKind::Lock { kind, name, holder: Some(holder.clone()) };
        self.store_lock(lock);
        self.publish(&namespace, holder.revision, change);
    }

    fn proclaim(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        at: &LockKey,
        lease: LeaseId,
        value: Value,
    ) -> Result<LockStatus, RequestError> {
        let lock = self.lock_at(namespace, at).filter(|lock| lock.holder.lease == lease);
        let Some(lock) = lock else {
            let reason = format!("lease {lease} does not hold {} `{}`", at.0, at.1);
            return Err(RequestError::Conflict(reason));
        };
        self.check_bytes(namespace, value_bytes(&value), value_bytes(&lock.holder.value))?;
        let mut lock = Lock::clone(lock);
        // Only the value changes. The holder keeps its token and acquisition revision.
        let holder = Holder { value, ..lock.holder.of.clone() };
        lock.holder = holder.clone().into();
        let status = status(&lock, lease);
        self.store_lock(lock);
        let change = ChangeKind::Lock { kind: at.0, name: Arc::clone(&at.1), holder: Some(holder) };
        self.publish(namespace, batch.revision(), change);
        Ok(status)
    }

    /// Removes the lease from the queue, or passes its lock to the next waiter.
    pub(super) fn leave(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        at: &LockKey,
        lease: LeaseId,
    ) {
        let Some(lock) = self.lock_at(namespace, at).cloned() else { return };
        match status(&lock, lease) {
            LockStatus::Gone => return,
            LockStatus::Waits { .. } => {
                let mut lock = Lock::clone(&lock);
                lock.waiting.retain(|waiter| waiter.lease != lease);
                self.store_lock(lock);
            }
            LockStatus::Holds { .. } => self.hand_over(batch, namespace, at, &lock),
        }
        self.detach(Some(lease), &Attached::Lock(at.0, Arc::clone(&at.1)));
    }

    fn hand_over(&mut self, batch: &mut Batch, namespace: &Arc<str>, at: &LockKey, lock: &Lock) {
        let mut lock = Lock::clone(lock);
        if lock.waiting.is_empty() {
            self.drop_lock(namespace, at);
            let change = ChangeKind::Lock { kind: at.0, name: Arc::clone(&at.1), holder: None };
            self.publish(namespace, batch.revision(), change);
            self.drop_if_empty(namespace);
            return;
        }
        let Waiter { lease, value, .. } = lock.waiting.remove(0).of;
        lock.holder = self.promote(batch, (lease, value));
        self.install(lock);
    }
}

fn name_bytes(name: &str) -> u64 {
    u64::try_from(name.len()).unwrap_or(u64::MAX)
}

fn value_bytes(value: &Value) -> u64 {
    HOLDER_BYTES + u64::try_from(value.0.len()).unwrap_or(u64::MAX)
}

fn status(lock: &Lock, lease: LeaseId) -> LockStatus {
    let Holder { lease: holder, token, revision, .. } = &lock.holder.of;
    if *holder == lease {
        return LockStatus::Holds { token: *token, revision: *revision };
    }
    let position = lock.waiting.iter().position(|waiter| waiter.lease == lease);
    position.map_or(LockStatus::Gone, |position| LockStatus::Waits {
        before: u64::try_from(position + 1).unwrap_or(u64::MAX),
    })
}
