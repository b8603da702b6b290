//! Queries on one group's keys, leases and locks.

use quorate_types::RequestError;
use quorate_types::kv::{Changes, KvRead, KvReadResult, KvWatch, LeaseId, Revision};

use crate::ledger::Ledger;

/// Keys, leases and locks.
impl Ledger {
    /// Reads keys, leases or locks as of this state.
    ///
    /// # Errors
    /// `NotFound` for a missing lease. `Invalid` or `Across` for an invalid key or prefix.
    pub fn kv_read(&self, read: &KvRead) -> Result<KvReadResult, RequestError> {
        self.shard.kv.read(read, Revision::end_of(self.index))
    }

    /// Returns the changes after the watch's revision, or none if the watch has no revision.
    ///
    /// # Errors
    /// `Compacted` if the change log no longer reaches back to the revision. `Invalid` or `Across`
    /// for an invalid key or prefix.
    pub fn kv_changes(&self, watch: &KvWatch, limit: usize) -> Result<Changes, RequestError> {
        self.shard.kv.changes(watch, limit, Revision::end_of(self.index))
    }

    /// The revision of the latest change. If it is unchanged, watchers have nothing new to read.
    pub fn kv_newest(&self) -> Option<Revision> {
        self.shard.kv.change_log.newest()
    }

    /// The namespace and the key or lock of each retained change after a revision.
    pub fn kv_changed_after(&self, after: Revision) -> impl Iterator<Item = (&str, &str)> {
        self.shard.kv.change_log.names_after(after)
    }

    /// The newest compacted revision. A watcher at an older revision must list again.
    pub fn kv_compacted(&self) -> Revision {
        self.shard.kv.counters.compacted
    }

    /// Sets the change log's length limit. The log is replicated, so all replicas must agree on it.
    pub fn with_change_log_limit(mut self, changes_max: usize) -> Self {
        self.shard.kv.set_change_log_limit(changes_max);
        self
    }

    /// The leases from `first` on, with their TTLs in milliseconds.
    pub fn kv_leases_from(&self, first: LeaseId) -> impl Iterator<Item = (LeaseId, u64)> {
        let kv = &self.shard.kv;
        let part = 1 + u64::from(kv.faults.injected().lease_halved);
        kv.leases.range(first..).map(move |(id, lease)| (*id, lease.ttl_ms / part))
    }

    /// The number of key-value leases.
    pub fn kv_lease_count(&self) -> usize {
        self.shard.kv.leases.len()
    }

    /// A lease's namespace.
    pub fn kv_lease_namespace(&self, lease: LeaseId) -> Option<&str> {
        self.shard.kv.leases.get(&lease).map(|lease| &*lease.namespace)
    }

    /// A lease's TTL in milliseconds.
    pub fn kv_lease_ttl(&self, lease: LeaseId) -> Option<u64> {
        self.shard.kv.leases.get(&lease).map(|lease| lease.ttl_ms)
    }

    /// Checks that an agent may write a value of `bytes` bytes to one of its keys.
    ///
    /// # Errors
    /// `Full` if the write would exceed `AGENT_KEYS_MAX` or `AGENT_KEYS_BYTES_MAX`.
    pub fn kv_check_quota(
        &self,
        namespace: &str,
        key: &str,
        bytes: usize,
    ) -> Result<(), RequestError> {
        self.shard.kv.check_quota(namespace, key, bytes)
    }
}
