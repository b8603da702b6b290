//! Counts the use of the store, and checks a write against the caps of its namespace.

use std::ops::Bound;

use quorate_types::RequestError;
use quorate_types::idempotency::KeyOwner;
use quorate_types::quota::StoredAmounts;

use super::Kv;
use crate::caps::{BlobBytes, check_cap};
use crate::maps::slot;
use crate::stores::{Store, Usage};

/// Entries leave 11 minutes after their last use, so the wait is unknown without a scan.
const KEYS_RETRY_MS: u64 = 5_000;

impl Kv {
    /// Up to `limit` namespaces after a name from each table: keys and locks, leases, and sessions.
    pub(crate) fn namespaces_after(&self, name: &str, limit: usize) -> Vec<&str> {
        let later = (Bound::Excluded(name), Bound::Unbounded);
        let keys = self.spaces.range::<_, str>(later).map(|(name, _space)| &**name);
        let leases = self.lease_counts.range::<_, str>(later).map(|(name, _count)| &**name);
        let sessions = self.state_usage.range::<_, str>(later).map(|(name, _usage)| &**name);
        keys.take(limit).chain(leases.take(limit)).chain(sessions.take(limit)).collect()
    }

    pub(crate) fn usage(&self) -> [Usage; 5] {
        [
            Store::Keys.usage(self.totals.keys, self.limits.keys_max),
            Store::KeyBytes.usage(self.totals.bytes, self.limits.bytes_max),
            Store::Leases.usage(self.leases.len(), self.limits.leases_max),
            Store::Locks.usage(self.totals.locks, self.limits.locks_max),
            Store::IdempotencyKeys.usage(self.sessions.len(), self.limits.sessions_max),
        ]
    }

    pub(crate) fn key_bytes(&self, namespace: &str) -> u64 {
        self.spaces.get(namespace).map_or(0, |space| space.bytes)
    }

    /// The number of a namespace's sessions, and of the keys of their state.
    pub(crate) fn state_keys(&self, namespace: &str) -> u64 {
        self.state_usage.get(namespace).map_or(0, |(keys, _bytes)| *keys)
    }

    pub(crate) fn stored(&self, namespace: &str) -> StoredAmounts {
        let space = self.spaces.get(namespace);
        let (state_keys, state_bytes) =
            self.state_usage.get(namespace).copied().unwrap_or_default();

        let mut stored = StoredAmounts::default();
        stored.keys = Some(state_keys + space.map_or(0, |it| it.keys.len() as u64));
        stored.key_bytes = Some(state_bytes + space.map_or(0, |it| it.bytes));
        stored.locks = Some(space.map_or(0, |it| it.locks.len() as u64));
        stored.leases = Some(self.lease_counts.get(namespace).copied().unwrap_or(0));
        stored.idempotency_keys = Some(self.sessions_of(KeyOwner::of(namespace)));
        stored
    }

    /// Checks that a namespace may add to one of its amounts.
    pub(super) fn check_cap(
        &self,
        namespace: &str,
        (what, amount): (&str, fn(StoredAmounts) -> Option<u64>),
        added: u64,
    ) -> Result<(), RequestError> {
        let Some(cap) = amount(self.caps.of(namespace)) else { return Ok(()) };
        check_cap(namespace, what, Some(cap), amount(self.stored(namespace)).unwrap_or(0) + added)
    }

    /// Checks that a namespace's blobs, those of its keys and of its tasks, may grow. They may exceed
    /// the cap by `margin`.
    pub(crate) fn check_blob_cap(
        &self,
        namespace: &str,
        task_blobs: &BlobBytes,
        margin: u64,
        growth: impl FnOnce() -> u64,
    ) -> Result<(), RequestError> {
        let cap = self.caps.of(namespace).blob_bytes;
        let Some(growth @ 1..) = cap.map(|_cap| growth()) else { return Ok(()) };

        let used = task_blobs.of(namespace) + self.blob_refs.bytes().of(namespace);
        let wanted = used.saturating_add(growth).saturating_sub(margin);
        check_cap(namespace, "the bytes of blobs", cap, wanted)
    }

    /// Checks that the state of a namespace's sessions may grow by this much.
    pub(crate) fn check_state_caps(
        &self,
        namespace: &str,
        keys: u64,
        bytes: u64,
    ) -> Result<(), RequestError> {
        if keys > 0 {
            self.check_cap(namespace, ("keys and sessions", |it| it.keys), keys)?;
        }
        if bytes > 0 {
            self.check_cap(namespace, ("the bytes of keys and state", |it| it.key_bytes), bytes)?;
        }
        Ok(())
    }

    /// Checks that keys and state leave space for the events that a namespace's sessions have.
    pub(crate) fn check_transcript_cap(
        &self,
        namespace: &str,
        bytes: u64,
    ) -> Result<(), RequestError> {
        if bytes == 0 {
            return Ok(());
        }
        self.check_cap(namespace, ("the bytes of keys, state and events", |it| it.key_bytes), bytes)
    }

    /// Counts the state of sessions against a namespace's caps, or takes it off.
    pub(crate) fn count_state(&mut self, namespace: &str, keys: u64, bytes: u64, present: bool) {
        let usage = slot(&mut self.state_usage, namespace);
        *usage = if present {
            (usage.0 + keys, usage.1 + bytes)
        } else {
            (usage.0 - keys, usage.1 - bytes)
        };
        if *usage == (0, 0) {
            self.state_usage.remove(namespace);
        }
    }

    /// The bytes that keys and state leave under a namespace's cap.
    pub(crate) fn spare_bytes(&self, namespace: &str) -> u64 {
        let used = || self.stored(namespace).key_bytes.unwrap_or(0);
        self.caps.of(namespace).key_bytes.map_or(u64::MAX, |cap| cap.saturating_sub(used()))
    }

    fn sessions_of(&self, owner: KeyOwner) -> u64 {
        self.owned_sessions.get(&owner).copied().unwrap_or(0)
    }

    /// Checks that a namespace may add an idempotency key.
    pub(super) fn check_owner(&self, owner: KeyOwner) -> Result<(), RequestError> {
        match self.caps.idempotency_keys(owner) {
            Some(cap) if self.sessions_of(owner) >= cap => Err(RequestError::Busy {
                what: format!(
                    "the namespace's quota on idempotency keys ({cap} at most in a shard)"
                ),
                retry_after_ms: KEYS_RETRY_MS,
            }),
            Some(_) | None => Ok(()),
        }
    }
}
