//! Key-value leases. A lease covers one partition key (the first segment of a key) in one
//! namespace. The entry that ends a lease also deletes its keys and releases its locks.

use std::sync::Arc;

use imbl::OrdSet;

use quorate_types::kv::{LeaseId, LeaseInfo, OperationResult, Revision};
use quorate_types::{RequestError, Token};

use super::{Attached, Batch, Kv, KvLease, busy, full};
use crate::clock::ApplyAt;
use crate::limits::GENERATION_GAP;

impl Kv {
    pub(super) fn grant(
        &mut self,
        batch: &mut Batch,
        namespace: &Arc<str>,
        segment: String,
        ttl_ms: u64,
    ) -> Result<OperationResult, RequestError> {
        if self.leases.len() >= self.limits.leases_max {
            return Err(busy("the table of leases", self.limits.leases_max));
        }
        self.check_cap(namespace, ("leases", |it| it.leases), 1)?;
        let id = LeaseId::new(self.shard, self.counters.leases);
        self.counters.leases += 1;
        let granted = batch.revision();
        let lease = KvLease { id, namespace: Arc::clone(namespace), segment, ttl_ms, granted };
        let info = self.describe(&lease);
        self.store_lease(lease);
        Ok(OperationResult::Granted(info))
    }

    pub(super) fn revoke(
        &mut self,
        batch: &mut Batch,
        namespace: &str,
        id: LeaseId,
    ) -> Result<OperationResult, RequestError> {
        // Revoking is idempotent: a lease that is already gone is not an error.
        if self.leases.get(&id).is_some_and(|lease| &*lease.namespace != namespace) {
            return Err(missing(id));
        }
        self.end_lease(batch, id);
        Ok(OperationResult::Revoked)
    }

    pub(super) fn end_lease(&mut self, batch: &mut Batch, id: LeaseId) {
        let Some(lease) = self.drop_lease(id) else { return };
        let attached = self.attached.get(&id).cloned().unwrap_or_default();
        for what in attached {
            match what {
                Attached::Key(key) => {
                    self.delete(batch, &lease.namespace, &key, true);
                }
                Attached::Lock(kind, name) => {
                    self.leave(batch, &lease.namespace, &(kind, name), id);
                }
            }
        }
        assert!(!self.attached.contains_key(&id), "lease {id} ended with attachments left");
    }

    /// Checks that the lease exists and covers this namespace and partition key.
    pub(super) fn lease_for(
        &self,
        namespace: &str,
        segment: &str,
        id: LeaseId,
    ) -> Result<(), RequestError> {
        let lease = self.leases.get(&id).filter(|lease| &*lease.namespace == namespace);
        let lease = lease.ok_or_else(|| missing(id))?;
        if lease.segment == segment {
            return Ok(());
        }
        let reason =
            format!("lease {id} is for `{}`; ask for another for `{segment}`", lease.segment);
        Err(RequestError::Across(reason))
    }

    pub(super) fn check_attachable(&self, id: LeaseId) -> Result<(), RequestError> {
        if self.attached.get(&id).map_or(0, OrdSet::len) >= self.limits.attached_max {
            let next = "grant another lease for what else shall end with it";
            return Err(full(&format!("lease {id}"), self.limits.attached_max, next));
        }
        Ok(())
    }

    /// Starts a new generation: ends all leases and advances the counters past any used number.
    pub(crate) fn reset_generation(&mut self, at: ApplyAt) {
        let mut batch = Batch::at(at.index);
        self.counters.leases += GENERATION_GAP;
        self.counters.token = Token(self.counters.token.0 + GENERATION_GAP);
        let held: Vec<LeaseId> = self.leases.keys().copied().collect();
        for lease in held {
            self.end_lease(&mut batch, lease);
        }
        assert!(self.attached.is_empty(), "attachments remain after all leases ended");
        self.compact_all(Revision::end_of(at.index));
    }

    pub(super) fn describe(&self, lease: &KvLease) -> LeaseInfo {
        let holds = self.attached.get(&lease.id).map_or(0, OrdSet::len);
        LeaseInfo {
            lease: lease.id,
            namespace: lease.namespace.to_string(),
            segment: lease.segment.clone(),
            ttl_ms: lease.ttl_ms,
            granted: lease.granted,
            holds: u64::try_from(holds).unwrap_or(u64::MAX),
        }
    }
}

pub(super) fn missing(id: LeaseId) -> RequestError {
    RequestError::NotFound(format!("lease {id} (any more)"))
}
