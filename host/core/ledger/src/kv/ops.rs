//! Operations on keys, and transactions. Each operation validates before it writes, so an error
//! changes nothing. A transaction that fails partway is rolled back.

use std::sync::Arc;

use quorate_types::RequestError;
use quorate_types::error::stored::NOT_AS_EXPECTED;
use quorate_types::kv::{
    Compare, Expect, KvRecord, LeaseId, Op, OpResult, OperationResult, Revision, Txn, Value,
    partition_key,
};

use super::change_log::ChangeKind;
use super::{Batch, FREE_SPACE_HINT, KeyEntry, Kv, busy, full, record_size};

/// Keys that one request may remove by range deletes. Larger deletes need narrower prefixes.
const DELETED_MAX: usize = 10_000;
/// Range-deleted keys per entry, a few hundred milliseconds of work. After that, the entry's
/// remaining range deletes get `Busy`.
const ENTRY_DELETED_MAX: usize = 4 * DELETED_MAX;

const STORE: &str = "the key-value store";

impl Kv {
    pub(super) fn op(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        op: Op,
        budget: &mut u64,
    ) -> Result<OpResult, RequestError> {
        match op {
            Op::Get { key } => {
                let record = self.get(namespace, &key).map(|stored| stored.record.clone());
                let bytes = record.as_ref().map_or(0, record_size);
                *budget = budget.checked_sub(bytes).ok_or_else(super::dedup::response_too_large)?;
                Ok(OpResult::Got(record))
            }
            Op::Put { key, value, lease, expect } => {
                self.put(batch, namespace, key, value, lease, expect.as_ref())
            }
            Op::Delete { key, expect } => {
                self.expect(namespace, &key, expect.as_ref())?;
                let revision = self.delete(batch, namespace, &key, false);
                Ok(OpResult::Deleted { count: u64::from(revision.is_some()), revision })
            }
            Op::DeleteRange { prefix } => self.delete_range(batch, namespace, &prefix),
        }
    }

    fn put(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        key: String,
        value: Value,
        lease: Option<LeaseId>,
        expect: Option<&Expect>,
    ) -> Result<OpResult, RequestError> {
        self.expect(namespace, &key, expect)?;
        let before = self.get(namespace, &key).cloned();
        self.check_space(namespace, before.as_deref(), &key, &value)?;
        let replaced = before.as_ref().map(|entry| &entry.record.value);
        let growth = || self.blob_refs.growth(namespace, &value, replaced);
        self.check_blob_cap(namespace, &batch.task_blobs, 0, growth)?;
        let held = before.as_ref().and_then(|stored| stored.record.lease);
        if lease != held {
            self.check_attach(namespace, &key, lease)?;
        }
        let revision = batch.revision();
        let (key, created, version) = match before {
            Some(stored) => {
                let record = &stored.record;
                (Arc::clone(&record.key), record.created, record.version.saturating_add(1))
            }
            None => (key.into(), revision, 1),
        };
        let record = KvRecord { key, value, created, modified: revision, version, lease };
        let stored = self.store_key(namespace, record);
        self.publish(namespace, revision, ChangeKind::Put(stored));
        Ok(OpResult::Put { revision, version })
    }

    fn check_space(
        &self,
        namespace: &str,
        old: Option<&KeyEntry>,
        key: &str,
        value: &Value,
    ) -> Result<(), RequestError> {
        if old.is_none() && self.totals.keys >= self.limits.keys_max {
            return Err(full(STORE, self.limits.keys_max, FREE_SPACE_HINT));
        }
        if old.is_none() {
            self.check_cap(namespace, ("keys", |it| it.keys), 1)?;
        }
        let added = u64::try_from(key.len() + value.0.len()).unwrap_or(u64::MAX);
        self.check_bytes(namespace, added, old.map_or(0, |stored| record_size(&stored.record)))
    }

    /// Checks that the store has capacity for `added` bytes once `removed` bytes are freed.
    pub(super) fn check_bytes(
        &self,
        namespace: &str,
        added: u64,
        removed: u64,
    ) -> Result<(), RequestError> {
        if added <= removed {
            return Ok(());
        }
        if self.totals.bytes - removed + added > self.limits.bytes_max {
            let limit = format!("{} bytes", self.limits.bytes_max);
            return Err(full(STORE, limit, FREE_SPACE_HINT));
        }
        self.check_cap(namespace, ("the bytes of keys", |it| it.key_bytes), added - removed)
    }

    /// Deletes a key. Returns the revision of the deletion, if the key existed.
    pub(super) fn delete(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        key: &str,
        expired: bool,
    ) -> Option<Revision> {
        let removed = self.drop_key(namespace, key)?;
        let revision = batch.revision();
        let key = Arc::clone(&removed.record.key);
        self.publish(namespace, revision, ChangeKind::Deleted { key, expired });
        self.drop_if_empty(namespace);
        Some(revision)
    }

    fn delete_range(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        prefix: &str,
    ) -> Result<OpResult, RequestError> {
        if batch.deleted.1 >= ENTRY_DELETED_MAX {
            return Err(busy("the room for keys that ranges delete at once", ENTRY_DELETED_MAX));
        }
        let keys: Vec<Arc<str>> = self
            .under(namespace, prefix, None)
            .take((DELETED_MAX + 1).saturating_sub(batch.deleted.0))
            .map(|stored| Arc::clone(&stored.record.key))
            .collect();
        batch.deleted.0 += keys.len();
        batch.deleted.1 += keys.len();
        if batch.deleted.0 > DELETED_MAX {
            return Err(RequestError::Invalid(format!(
                "with those under `{prefix}` it is more than {DELETED_MAX} keys that this request \
                 deletes; delete them by longer prefixes, in requests of their own"
            )));
        }
        let mut last = None;
        for key in &keys {
            last = self.delete(batch, namespace, key, false);
        }
        let count = u64::try_from(keys.len()).unwrap_or(u64::MAX);
        Ok(OpResult::Deleted { count, revision: last })
    }

    pub(super) fn txn(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        txn: Txn,
        budget: &mut u64,
    ) -> Result<OperationResult, RequestError> {
        let Txn { compare, then, otherwise } = txn;
        let holds = |Compare { key, is }: &Compare| self.holds(namespace, key, is);
        let held = compare.iter().all(holds);
        let (before, first, spare) = (self.clone(), batch.next, *budget);
        let ops = if held { then } else { otherwise };
        let results: Result<Vec<OpResult>, RequestError> =
            ops.into_iter().map(|op| self.op(batch, namespace, op, budget)).collect();
        match results {
            Ok(results) => Ok(OperationResult::Txn { held, results }),
            Err(error) => {
                *self = before;
                (batch.next, *budget) = (first, spare);
                Err(error)
            }
        }
    }

    fn holds(&self, namespace: &str, key: &str, is: &Expect) -> bool {
        let record = self.get(namespace, key).map(|stored| &stored.record);
        match is {
            Expect::Version(_) if self.faults.injected().version_ignored => true,
            Expect::Absent => record.is_none(),
            Expect::Present => record.is_some(),
            // By convention, a missing key has version 0.
            Expect::Version(version) => record.map_or(0, |record| record.version) == *version,
            Expect::Modified(at) => record.is_some_and(|record| record.modified == *at),
            Expect::Value(value) => record.is_some_and(|record| record.value == *value),
        }
    }

    fn expect(
        &self,
        namespace: &str,
        key: &str,
        expect: Option<&Expect>,
    ) -> Result<(), RequestError> {
        let Some(expect) = expect else { return Ok(()) };
        if self.holds(namespace, key, expect) {
            return Ok(());
        }
        let now = match self.get(namespace, key).map(|stored| &stored.record) {
            None => "it is not there".to_owned(),
            Some(record) => {
                format!("it has version {}, of revision {}", record.version, record.modified)
            }
        };
        Err(RequestError::Conflict(format!("key `{key}` {NOT_AS_EXPECTED}{now}")))
    }

    fn check_attach(
        &self,
        namespace: &str,
        key: &str,
        id: Option<LeaseId>,
    ) -> Result<(), RequestError> {
        let Some(id) = id else { return Ok(()) };
        self.lease_for(namespace, partition_key(key), id)?;
        self.check_attachable(id)
    }
}
