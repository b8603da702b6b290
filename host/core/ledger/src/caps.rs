//! Caps on the records that one namespace stores, which quotas on the whole namespace set.
//!
//! Every group has the quotas, and checks its own tables. Shards divide each cap equally, except
//! those on swarms and deployments, which are all in the system group.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::RequestError;
use quorate_types::idempotency::KeyOwner;
use quorate_types::quota::StoredAmounts;

use crate::maps::slot;

/// Derived from the quotas: this group's part of the lowest cap on each table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caps {
    by_namespace: OrdMap<Arc<str>, StoredAmounts>,
    by_owner: OrdMap<KeyOwner, u64>,
}

impl Caps {
    pub(crate) fn of(&self, namespace: &str) -> StoredAmounts {
        self.by_namespace.get(namespace).copied().unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &StoredAmounts)> {
        self.by_namespace.iter().map(|(namespace, caps)| (&**namespace, caps))
    }

    pub(crate) fn idempotency_keys(&self, owner: KeyOwner) -> Option<u64> {
        self.by_owner.get(&owner).copied()
    }

    pub(crate) fn set(&mut self, namespace: &str, caps: StoredAmounts) {
        let owner = KeyOwner::of(namespace);
        self.by_namespace.remove(namespace);
        self.by_owner.remove(&owner);
        self.by_namespace.extend((!caps.is_empty()).then(|| (Arc::<str>::from(namespace), caps)));
        self.by_owner.extend(caps.idempotency_keys.map(|cap| (owner, cap)));
    }
}

/// The size of the blobs that one table refers to, by namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobBytes(OrdMap<Arc<str>, u64>);

impl BlobBytes {
    pub(crate) fn of(&self, namespace: &str) -> u64 {
        self.0.get(namespace).copied().unwrap_or(0)
    }

    pub(crate) fn count(&mut self, namespace: &str, size: u64, present: bool) {
        let bytes = slot(&mut self.0, namespace);
        *bytes = if present { *bytes + size } else { *bytes - size };
        if *bytes == 0 {
            self.0.remove(namespace);
        }
    }
}

/// Checks that a namespace may have this many records.
pub(crate) fn check_cap(
    namespace: &str,
    what: &str,
    cap: Option<u64>,
    wanted: u64,
) -> Result<(), RequestError> {
    let Some(cap) = cap.filter(|cap| wanted > *cap) else { return Ok(()) };
    let next = "remove some, or ask an operator to raise it; see `quorate quota ls`".to_owned();
    let what = format!("the quota of namespace `{namespace}` on {what} ({cap} at most in a shard)");
    Err(RequestError::Full { what, next })
}
