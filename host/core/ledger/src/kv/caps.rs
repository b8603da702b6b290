//! Checks a write against the caps of its namespace.

use quorate_types::RequestError;
use quorate_types::idempotency::KeyOwner;
use quorate_types::quota::StoredAmounts;

use super::Kv;
use crate::caps::check_cap;

/// Entries leave 11 minutes after their last use, so the wait is unknown without a scan.
const KEYS_RETRY_MS: u64 = 5_000;

impl Kv {
    pub(crate) fn stored(&self, namespace: &str) -> StoredAmounts {
        let (mut stored, space) = (StoredAmounts::default(), self.spaces.get(namespace));
        stored.keys = Some(space.map_or(0, |it| it.keys.len() as u64));
        stored.key_bytes = Some(space.map_or(0, |it| it.bytes));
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
