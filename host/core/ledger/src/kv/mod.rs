//! The key-value store of a shard: keys, leases, locks and elections. An election is a lock whose
//! holder publishes a value, so "lock" covers both in this module.
//!
//! A request is a list of operations, each atomic and with its own result. Every change gets a
//! revision: the entry's index and an ordinal within the entry. Recent changes are kept in a
//! bounded, replicated change log, so a watcher can resume on any node and after any snapshot.
//!
//! Leases have no timer here: the leader proposes an entry to expire them.
//!
//! The errors of operations are cached in [`dedup`] and hashed into the digest, so their text must
//! be the same in every release.

pub(crate) mod blob_refs;
mod caps;
mod change_log;
mod dedup;
mod erase;
mod idempotency;
mod lease;
mod lock;
mod ops;
mod quota;
mod read;
pub(crate) mod snapshot;

pub(crate) use dedup::key_reused;
pub(crate) use read::merge_reads;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::idempotency::KeyOwner;
use quorate_types::kv::{
    ClientId, Holder, KvRecord, KvRequest, KvResponse, LeaseId, LockKind, OperationResult, Revision,
};
use quorate_types::limits::KV_UNACKED_MAX;
use quorate_types::{Faults, Index, RequestError, Time, Token};

use crate::caps::{BlobBytes, Caps};
use crate::clock::ApplyAt;
use crate::maps::count_down;
use crate::outcome::Outcome;
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

use blob_refs::BlobRefs;
use change_log::ChangeLog;
use dedup::{CachedResponse, Session};
use lock::Lock;
use quota::QuotaUsage;

/// Capacity limits. Only tests use values other than the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KvLimits {
    pub(crate) keys_max: usize,
    /// Bytes of keys and locks, including values. This keeps a whole snapshot below 1 GiB.
    pub(crate) bytes_max: u64,
    /// Each lease costs a timer on the leader.
    pub(crate) leases_max: usize,
    /// Keys and locks per lease, all of which end in one entry.
    pub(crate) attached_max: usize,
    pub(crate) locks_max: usize,
    /// Waiters per lock.
    pub(crate) waiting_max: usize,
    /// Sessions, at 112 bytes each plus their responses. The table fills at 1,500 new sessions a
    /// second, and then rejects new ones.
    pub(crate) sessions_max: usize,
    /// Unacknowledged responses per session.
    pub(crate) responses_max: usize,
    /// Bytes of all cached responses, enough for 320,000 single puts. Above this, old responses are
    /// evicted and their retries are rejected.
    pub(crate) response_bytes_max: u64,
    /// Changes kept for watchers: two seconds at peak load, and minutes at a typical load.
    pub(crate) changes_max: usize,
    pub(crate) change_bytes_max: u64,
}

impl Default for KvLimits {
    fn default() -> Self {
        Self {
            keys_max: 1_000_000,
            bytes_max: 256 << 20,
            leases_max: 1 << 16,
            attached_max: 1024,
            locks_max: 1 << 16,
            waiting_max: 1024,
            sessions_max: 1 << 20,
            responses_max: usize::try_from(KV_UNACKED_MAX).unwrap_or(usize::MAX),
            response_bytes_max: 128 << 20,
            changes_max: 1 << 17,
            change_bytes_max: 32 << 20,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KvCounters {
    /// The next lease sequence number.
    pub(crate) leases: u64,
    /// The last fencing token granted, or 0 before the first.
    pub(crate) token: Token,
    /// The newest revision that was dropped from the change log.
    #[serde(rename = "forgotten")]
    pub(crate) compacted: Revision,
    /// The session clock: ledger time without its jumps.
    pub(crate) clock: Time,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyEntry {
    pub(crate) record: KvRecord,
    hash: RecordHash,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KvLease {
    pub(crate) id: LeaseId,
    pub(crate) namespace: Arc<str>,
    pub(crate) segment: String,
    pub(crate) ttl_ms: u64,
    pub(crate) granted: Revision,
}

/// A key or lock that ends with a lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Attached {
    Key(Arc<str>),
    Lock(LockKind, Arc<str>),
}

/// The keys and locks of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) keys: OrdMap<Arc<str>, Arc<KeyEntry>>,
    pub(crate) locks: OrdMap<(LockKind, Arc<str>), Arc<Lock>>,
    /// Derived: the namespace's part of the store's bytes.
    bytes: u64,
}

impl Canonical for LockKind {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Lock => 0_u8,
            Self::Election => 1_u8,
        }
        .write(out);
    }
}

canonical!(Revision { index, ordinal });
canonical!(KvCounters { leases, token, compacted, clock });
canonical!(KvRecord { key, value, created, modified, version, lease });
canonical!(KvLease { id, namespace, segment, ttl_ms, granted });
canonical!(Holder { lease, token, revision, value });

#[derive(Clone, Debug, Default)]
pub(crate) struct Kv {
    pub(crate) counters: KvCounters,
    pub(crate) spaces: OrdMap<Arc<str>, Space>,
    pub(crate) leases: OrdMap<LeaseId, Arc<KvLease>>,
    pub(crate) sessions: OrdMap<ClientId, Session>,
    responses: OrdMap<dedup::ResponseKey, Arc<(CachedResponse, RecordHash)>>,
    pub(crate) change_log: ChangeLog,
    /// Derived: leases by namespace.
    leases_of: OrdSet<(Arc<str>, LeaseId)>,
    /// Derived: the keys and locks of each lease.
    attached: OrdMap<LeaseId, OrdSet<Attached>>,
    /// Derived: sessions with and without cached responses, by the second of their last request.
    idle: OrdSet<(u64, ClientId)>,
    evicted: OrdSet<(u64, ClientId)>,
    pub(crate) blob_refs: BlobRefs,
    /// Derived from the records, like `totals`.
    pub(crate) quotas: QuotaUsage,
    totals: Totals,
    /// Derived: the number of leases by namespace, and of sessions by owner.
    lease_counts: OrdMap<Arc<str>, u64>,
    owned_sessions: OrdMap<KeyOwner, u64>,
    /// Derived from the shard's sessions: their keys and bytes by namespace, which share the caps.
    state_usage: OrdMap<Arc<str>, (u64, u64)>,
    /// Derived from the shard's quotas.
    pub(crate) caps: Caps,
    /// Derived from all records.
    sum: SetHash,
    limits: KvLimits,
    /// The shard number in this store's lease ids.
    shard: u16,
    pub(crate) faults: Faults,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    keys: usize,
    bytes: u64,
    locks: usize,
    response_bytes: u64,
}

/// The state of the entry being applied, which allocates revisions for its changes.
struct Batch {
    index: Index,
    /// The blobs of the shard's other records, which share a cap with those of keys.
    task_blobs: BlobBytes,
    next: u32,
    /// Keys removed by range deletes, in (the current request, the whole entry). Deletes that were
    /// rolled back count too, because they took time.
    deleted: (usize, usize),
}

impl Batch {
    fn at(index: Index) -> Self {
        Self { index, task_blobs: BlobBytes::default(), next: 0, deleted: (0, 0) }
    }

    fn revision(&mut self) -> Revision {
        let revision = Revision { index: self.index, ordinal: self.next };
        self.next = self.next.saturating_add(1);
        revision
    }
}

impl Kv {
    pub(crate) fn of(shard: u16, faults: &Faults) -> Self {
        Self { shard, faults: faults.clone(), ..Self::default() }
    }

    #[cfg(test)]
    pub(crate) fn new(limits: KvLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub(crate) fn set_change_log_limit(&mut self, changes_max: usize) {
        self.limits.changes_max = changes_max;
    }

    /// Executes requests, skipping duplicates.
    pub(crate) fn apply(
        &mut self,
        at: ApplyAt,
        requests: Vec<KvRequest>,
        task_blobs: &BlobBytes,
    ) -> Outcome {
        let mut batch = Batch { task_blobs: task_blobs.clone(), ..Batch::at(at.index) };
        self.expire_sessions(requests.len());
        let responses = requests.into_iter().map(|request| self.request(&mut batch, request));
        Outcome::Kv(responses.collect())
    }

    /// Ends leases whose keepalives have stopped.
    pub(crate) fn expire(&mut self, at: ApplyAt, leases: &[LeaseId]) -> Outcome {
        let mut batch = Batch::at(at.index);
        for lease in leases {
            self.end_lease(&mut batch, *lease);
        }
        Outcome::Done
    }

    fn request(&mut self, batch: &mut Batch, request: KvRequest) -> KvResponse {
        let KvRequest { namespace, request_id: nonce, operations } = request;
        let of_key = nonce.is_some_and(|nonce| nonce.is_keyed());
        let is_compared = of_key || nonce.is_some_and(|nonce| nonce.client.is_compared());
        let body = is_compared.then(|| dedup::body_digest(&operations));
        let is_capped = of_key && self.caps.of(&namespace).idempotency_keys.is_some();
        let owner = is_capped.then(|| KeyOwner::of(&namespace));
        if let Some(nonce) = &nonce
            && let Some(response) =
                self.cached_response(nonce, owner, body.as_ref(), operations.len())
        {
            return response;
        }
        let read_only = operations.iter().all(dedup::is_read);
        let namespace = self.intern(&namespace);
        let mut budget = dedup::RESPONSE_BYTES_MAX;
        batch.deleted.0 = 0;
        let operations = operations.into_iter();
        let response: KvResponse =
            operations.map(|act| self.act(batch, &namespace, act, &mut budget)).collect();
        if let Some(nonce) = nonce {
            self.cache_response(nonce, owner, body, &response, read_only);
        }
        response
    }

    fn act(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        act: quorate_types::kv::KvOperation,
        budget: &mut u64,
    ) -> Result<OperationResult, RequestError> {
        use quorate_types::kv::KvOperation;
        act.check()?;
        match act {
            KvOperation::Op(op) => self.op(batch, namespace, op, budget).map(OperationResult::Op),
            KvOperation::Txn(txn) => self.txn(batch, namespace, txn, budget),
            KvOperation::Grant { segment, ttl_ms } => self.grant(batch, namespace, segment, ttl_ms),
            KvOperation::Revoke(lease) => self.revoke(batch, namespace, lease),
            KvOperation::Seat { kind, name, lease, act } => self
                .lock(batch, namespace, (kind, name.into()), lease, act)
                .map(OperationResult::Seat),
        }
    }

    /// Returns the store's shared copy of a namespace's name, or a new `Arc`.
    fn intern(&self, namespace: &str) -> Arc<str> {
        let known = self.spaces.get_key_value(namespace);
        known.map_or_else(|| namespace.into(), |(name, _space)| Arc::clone(name))
    }

    fn space(&mut self, namespace: &Arc<str>) -> &mut Space {
        self.spaces.entry(Arc::clone(namespace)).or_default()
    }

    fn drop_if_empty(&mut self, namespace: &str) {
        let empty = |space: &Space| space.keys.is_empty() && space.locks.is_empty();
        if self.spaces.get(namespace).is_some_and(empty) {
            self.spaces.remove(namespace);
        }
    }

    pub(crate) fn get(&self, namespace: &str, key: &str) -> Option<&Arc<KeyEntry>> {
        self.spaces.get(namespace)?.keys.get(key)
    }

    fn store_key(&mut self, namespace: &Arc<str>, record: KvRecord) -> Arc<KeyEntry> {
        let stored = Arc::new(KeyEntry { hash: key_hash(namespace, &record), record });
        self.sum.add(stored.hash);
        self.blob_refs.add(namespace, &stored.record.value);
        self.quotas.add(namespace, &stored.record);
        let key = Arc::clone(&stored.record.key);
        let space = self.space(namespace);
        let before = space.keys.insert(Arc::clone(&key), Arc::clone(&stored));
        let (added, removed) =
            (record_size(&stored.record), before.as_ref().map_or(0, |it| record_size(&it.record)));
        space.bytes = space.bytes + added - removed;
        self.totals.bytes = self.totals.bytes + added - removed;
        let lease = stored.record.lease;
        if let Some(before) = before {
            self.sum.remove(before.hash);
            self.blob_refs.remove(namespace, &before.record.value);
            self.quotas.remove(namespace, &before.record);
            if before.record.lease != lease {
                self.detach(before.record.lease, &Attached::Key(Arc::clone(&key)));
                self.attach(lease, Attached::Key(key));
            }
        } else {
            self.totals.keys += 1;
            self.attach(lease, Attached::Key(key));
        }
        stored
    }

    fn drop_key(&mut self, namespace: &Arc<str>, key: &str) -> Option<Arc<KeyEntry>> {
        let space = self.spaces.get_mut(&**namespace)?;
        let removed = space.keys.remove(key)?;
        space.bytes -= record_size(&removed.record);
        self.sum.remove(removed.hash);
        self.blob_refs.remove(namespace, &removed.record.value);
        self.quotas.remove(namespace, &removed.record);
        self.totals.keys -= 1;
        self.totals.bytes -= record_size(&removed.record);
        self.detach(removed.record.lease, &Attached::Key(Arc::clone(&removed.record.key)));
        Some(removed)
    }

    fn store_lease(&mut self, lease: KvLease) {
        self.drop_lease(lease.id);
        self.sum.add(RecordHash::of("kv-lease", &lease));
        self.leases_of.insert((Arc::clone(&lease.namespace), lease.id));
        *self.lease_counts.entry(Arc::clone(&lease.namespace)).or_default() += 1;
        self.leases.insert(lease.id, Arc::new(lease));
    }

    fn drop_lease(&mut self, id: LeaseId) -> Option<Arc<KvLease>> {
        let removed = self.leases.remove(&id)?;
        self.sum.remove(RecordHash::of("kv-lease", &*removed));
        self.leases_of.remove(&(Arc::clone(&removed.namespace), id));
        count_down(&mut self.lease_counts, &removed.namespace);
        Some(removed)
    }

    fn attach(&mut self, lease: Option<LeaseId>, what: Attached) {
        if let Some(lease) = lease {
            self.attached.entry(lease).or_default().insert(what);
        }
    }

    fn detach(&mut self, lease: Option<LeaseId>, what: &Attached) {
        let Some(lease) = lease else { return };
        let Some(attached) = self.attached.get_mut(&lease) else { return };
        attached.remove(what);
        if attached.is_empty() {
            self.attached.remove(&lease);
        }
    }

    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.sum;
        sum.merge(self.blob_refs.sum());
        sum.add(RecordHash::of("kv", &self.counters));
        sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        sum.add(RecordHash::of("kv", &self.counters));
        for (namespace, space) in &self.spaces {
            let keys = space.keys.values();
            keys.for_each(|stored| sum.add(key_hash(namespace, &stored.record)));
            let locks = space.locks.values();
            locks.for_each(|lock| sum.add(RecordHash::of("kv-seat", &lock.rehashed())));
        }
        self.leases.values().for_each(|lease| sum.add(RecordHash::of("kv-lease", &**lease)));
        self.session_hashes().for_each(|hash| sum.add(hash));
        self.change_log.hashes().for_each(|hash| sum.add(hash));
        self.blob_refs.hashes().for_each(|hash| sum.add(hash));
        sum
    }
}

fn key_hash(namespace: &Arc<str>, record: &KvRecord) -> RecordHash {
    struct NamespacedKey<'a>(&'a str, &'a KvRecord);
    impl Canonical for NamespacedKey<'_> {
        fn write(&self, out: &mut HashWriter) {
            self.0.write(out);
            self.1.write(out);
        }
    }
    RecordHash::of("kv-key", &NamespacedKey(namespace, record))
}

/// The bytes that a key and its value count against the limits.
fn record_size(record: &KvRecord) -> u64 {
    u64::try_from(record.key.len() + record.value.0.len()).unwrap_or(u64::MAX)
}

const FREE_SPACE_HINT: &str = "delete keys that nobody needs, or let them end with a lease";

/// The error for a limit that waiting does not resolve, with the remedy.
fn full(what: &str, limit: impl std::fmt::Display, next: &str) -> RequestError {
    RequestError::Full { what: format!("{what} ({limit} at most)"), next: next.to_owned() }
}

/// The error for a limit that other clients will free eventually.
fn busy(what: &str, limit: usize) -> RequestError {
    let what = format!("{what} ({limit} at most)");
    RequestError::Busy { what, retry_after_ms: crate::limits::BUSY_RETRY_MS }
}
