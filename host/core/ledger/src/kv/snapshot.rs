//! The key-value store's part of a snapshot: a header with counters and a record count, then the
//! records. A logged put whose value is still current refers to the key instead of copying it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::Digest;
use quorate_types::kv::{ClientId, Holder, KvRecord, LockKind, Revision};

use super::change_log::ChangeKind;
use super::dedup::{CachedResponse, Session};
use super::{KeyEntry, Kv, KvCounters, KvLease, Lock, key_hash};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KvHeader {
    counters: KvCounters,
    records: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Record {
    Key(Arc<str>, KvRecord),
    Lease(KvLease),
    #[serde(rename = "Seat")]
    Lock(Lock),
    #[serde(rename = "Answered")]
    Response(CachedResponse),
    /// A session without cached responses.
    #[serde(rename = "Spent")]
    EvictedSession(ClientId, Session),
    Change(Revision, Arc<str>, StoredChange),
    /// A digest in a value that is known to be a blob.
    Blob(Digest, u64),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum StoredChange {
    /// A put of the key's current value.
    Put(Arc<str>),
    /// A put of a value that was later replaced or deleted.
    Was(KvRecord),
    Deleted(Arc<str>, bool),
    #[serde(rename = "Seat")]
    Lock(LockKind, Arc<str>, Option<Holder>),
}

impl Kv {
    pub(crate) fn head(&self) -> KvHeader {
        let records = self.totals.keys
            + self.totals.locks
            + self.leases.len()
            + self.responses.len()
            + self.evicted.len()
            + self.change_log.changes.len()
            + self.blob_refs.recorded().len();
        KvHeader { counters: self.counters, records: u64::try_from(records).unwrap_or(u64::MAX) }
    }

    /// All records, in an order in which they can be restored.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        let leases = self.leases.values().map(|lease| Record::Lease(KvLease::clone(lease)));
        let keys = self.spaces.iter().flat_map(|(namespace, space)| {
            let of =
                |stored: &Arc<KeyEntry>| Record::Key(Arc::clone(namespace), stored.record.clone());
            space.keys.values().map(of)
        });
        let locks = self.spaces.values().flat_map(|space| space.locks.values());
        let locks = locks.map(|lock| Record::Lock(Lock::clone(lock)));
        let responses = self.responses.values().map(|stored| Record::Response(stored.0.clone()));
        let evicted = self.evicted().map(|(id, session)| Record::EvictedSession(id, session));
        let changes = self.change_log.changes.iter().map(|(revision, logged)| {
            let changed = self.changed(&logged.namespace, &logged.change);
            Record::Change(*revision, Arc::clone(&logged.namespace), changed)
        });
        let blobs = self.blob_refs.sizes().map(|(digest, size)| Record::Blob(digest, size));
        leases.chain(keys).chain(locks).chain(responses).chain(evicted).chain(changes).chain(blobs)
    }

    fn changed(&self, namespace: &str, change: &ChangeKind) -> StoredChange {
        match change {
            ChangeKind::Put(stored) => {
                let now = self.get(namespace, &stored.record.key);
                if now.is_some_and(|now| now.hash == stored.hash) {
                    StoredChange::Put(Arc::clone(&stored.record.key))
                } else {
                    StoredChange::Was(stored.record.clone())
                }
            }
            ChangeKind::Deleted { key, expired } => {
                StoredChange::Deleted(Arc::clone(key), *expired)
            }
            ChangeKind::Lock { kind, name, holder } => {
                StoredChange::Lock(*kind, Arc::clone(name), holder.clone())
            }
        }
    }

    /// Starts restoring into an empty store. Returns the number of records that follow.
    pub(crate) fn restore_head(&mut self, head: KvHeader) -> u64 {
        self.counters = head.counters;
        head.records
    }

    /// Restores a record. Returns false if it is inconsistent with the earlier ones.
    pub(crate) fn restore(&mut self, record: Record) -> bool {
        match record {
            Record::Lease(lease) => self.store_lease(lease),
            Record::Key(namespace, record) => {
                let namespace = self.intern(&namespace);
                self.store_key(&namespace, record);
            }
            Record::Lock(lock) => {
                let leases: Vec<_> = std::iter::once(lock.holder.lease)
                    .chain(lock.waiting.iter().map(|waiter| waiter.lease))
                    .collect();
                for lease in leases {
                    let what = super::Attached::Lock(lock.kind, Arc::clone(&lock.name));
                    self.attach(Some(lease), what);
                }
                self.store_lock(lock);
            }
            Record::Blob(digest, size) => return self.blob_refs.record(digest, size),
            Record::Response(cached) => return self.restore_response(cached),
            Record::EvictedSession(id, session) => {
                if self.sessions.contains_key(&id) {
                    return false;
                }
                self.store_evicted(id, session);
            }
            Record::Change(revision, namespace, changed) => {
                return self.restore_change(revision, &namespace, changed);
            }
        }
        true
    }

    fn restore_response(&mut self, cached: CachedResponse) -> bool {
        let fits = !self.responses.contains_key(&(cached.nonce.client, cached.nonce.seq));
        if fits {
            self.store_response(cached);
        }
        fits
    }

    fn restore_change(&mut self, revision: Revision, name: &str, changed: StoredChange) -> bool {
        let namespace = self.intern(name);
        let change = match changed {
            StoredChange::Put(key) => match self.get(&namespace, &key) {
                Some(stored) => ChangeKind::Put(Arc::clone(stored)),
                None => return false,
            },
            StoredChange::Was(record) => {
                let hash = key_hash(&namespace, &record);
                ChangeKind::Put(Arc::new(KeyEntry { record, hash }))
            }
            StoredChange::Deleted(key, expired) => ChangeKind::Deleted { key, expired },
            StoredChange::Lock(kind, name, holder) => ChangeKind::Lock { kind, name, holder },
        };
        if self.change_log.newest() >= Some(revision) {
            return false;
        }
        self.publish(&namespace, revision, change);
        true
    }
}
