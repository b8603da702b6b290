//! The leader's timers for KV leases.
//!
//! A keepalive is acknowledged only after a read barrier, so a deposed leader cannot renew a lease.
//! A new leader gives every lease a full TTL, unless its predecessor hands the timers over. Only the
//! expiry enters the log.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_ledger::Ledger;
use quorate_types::Time;
use quorate_types::deadlines::Deadlines;
use quorate_types::kv::LeaseId;

use super::{REPROPOSE_DELAY, handover};

/// Leases expired by one entry, since each may have a thousand keys. The rest follow in the next.
const EXPIRE_BATCH: usize = 16;
/// Timers of revoked leases are purged when timers exceed twice the number of leases by this many.
const TIMERS_SLACK: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct KvLeases {
    timers: Deadlines<LeaseId>,
    /// The lowest id that has never had a timer. Ids are assigned in order.
    next_unseen: LeaseId,
    /// Leases whose expiry is proposed, and which can no longer be renewed.
    expiring: BTreeSet<LeaseId>,
}

impl KvLeases {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.timers.earliest()
    }

    /// Starts timers for new leases.
    pub(super) fn sync(&mut self, now: Time, ledger: &Ledger) {
        for (lease, ttl_ms) in ledger.kv_leases_from(self.next_unseen) {
            self.timers.set(lease, now + Duration::from_millis(ttl_ms));
            self.next_unseen = LeaseId(lease.0 + 1);
        }
        if self.timers.len() > 2 * ledger.kv_lease_count() + TIMERS_SLACK {
            self.timers.retain(|lease| ledger.kv_lease_ttl(lease).is_some());
        }
    }

    pub(super) fn timers(&self) -> impl Iterator<Item = (LeaseId, Time)> {
        self.timers.iter()
    }

    pub(super) fn shorten(&mut self, now: Time, lease: LeaseId, left_ms: u64) {
        handover::shorten(&mut self.timers, lease, now, left_ms);
    }

    pub(super) fn renew(&mut self, now: Time, lease: LeaseId, ttl_ms: u64) -> bool {
        let alive = !self.expiring.contains(&lease);
        if alive {
            self.timers.set(lease, now + Duration::from_millis(ttl_ms));
        }
        alive
    }

    /// Returns the next batch of leases to expire. Revoked leases do not count towards its size.
    pub(super) fn take_expired(&mut self, now: Time, ledger: &Ledger) -> Vec<LeaseId> {
        let mut expired = Vec::new();
        while let due =
            self.timers.rearm_expired(now, now + REPROPOSE_DELAY, EXPIRE_BATCH - expired.len())
            && !due.is_empty()
        {
            for lease in due {
                match ledger.kv_lease_ttl(lease) {
                    Some(_) => expired.push(lease),
                    None => self.timers.cancel(lease),
                }
            }
        }
        self.expiring.extend(&expired);
        expired
    }

    pub(super) fn on_expired(&mut self, leases: &[LeaseId]) {
        leases.iter().for_each(|lease| _ = self.expiring.remove(lease));
    }
}
