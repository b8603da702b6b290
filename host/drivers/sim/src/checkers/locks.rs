//! Checks locks and elections: a lock has one holder at a time, each new holder gets a larger
//! fencing token, and a lease and its lock last for the TTL after each acknowledged keepalive.
//!
//! The checker records each change of holder when the first node applies it. Replies to contenders
//! must match these records, and a write under a holder's lease must occur while it has the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::Ledger;
use quorate_types::kv::{KvEvent, KvWatch, LeaseId, LockKind, Revision, WatchTarget};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{GroupId, Token};

use crate::invariant::{CheckError, Invariant, Verdict};

/// The lock and the election that the workload contends for.
pub(crate) const LOCK_NAMES: [(LockKind, &str); 2] =
    [(LockKind::Lock, "m0/lock"), (LockKind::Election, "m1/chair")];

/// A lease may end early by its TTL divided by this, to allow for the leader's clock skew.
const SLACK_PART: u32 = 32;
/// An additional allowance for rounding.
const SLACK: Duration = Duration::from_millis(20);

type Holder = (LeaseId, Token);

#[derive(Default)]
struct LockState {
    /// The holder after each change.
    holders: BTreeMap<Revision, Option<Holder>>,
    /// Holders up to this revision are unknown, because the change log overflowed.
    unknown: Revision,
    token: Token,
    /// The token of each write whose writer first checked for a newer token.
    written: BTreeMap<Revision, Token>,
}

#[derive(Default)]
struct LeaseState {
    /// The lease must last at least until this time.
    until: Duration,
    /// When the first node removed the lease.
    ended_at: Option<Duration>,
    /// Whether the holder may have revoked the lease or released its lock.
    released: bool,
}

pub(crate) struct Locks {
    locks: BTreeMap<&'static str, LockState>,
    watches: [(&'static str, KvWatch); 2],
    /// The last revision checked in each group.
    seen: BTreeMap<GroupId, Revision>,
    leases: BTreeMap<LeaseId, LeaseState>,
    /// The leases that have not been seen to end.
    live: BTreeSet<LeaseId>,
}

impl Default for Locks {
    fn default() -> Self {
        let watches = LOCK_NAMES.map(|(kind, name)| {
            let subject = WatchTarget::Seat(kind, name.to_owned());
            (name, KvWatch { namespace: NAMESPACE_DEFAULT.to_owned(), subject, after: None })
        });
        let locks = LOCK_NAMES.map(|(_, name)| (name, LockState::default())).into();
        let (seen, leases, live) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { locks, watches, seen, leases, live }
    }
}

impl Locks {
    /// Checks a group's state, which the first node reached at `now`.
    pub(crate) fn follow(&mut self, view: &Ledger, now: Duration) -> Verdict {
        let group = view.group();
        let is_gone = |lease: &LeaseId| {
            u32::from(lease.shard()) == group.0 && view.kv_lease_ttl(*lease).is_none()
        };
        let ended_at: Vec<LeaseId> = self.live.iter().copied().filter(is_gone).collect();
        ended_at.into_iter().try_for_each(|lease| self.expired(lease, now))?;
        let newest = view.kv_newest().unwrap_or_default();
        let seen = self.seen.entry(group).or_default();
        if newest <= *seen {
            return Ok(());
        }
        let after = std::mem::replace(seen, newest);
        let mut found = Vec::new();
        for (name, watch) in &mut self.watches {
            watch.after = Some(after);
            match view.kv_changes(watch, usize::MAX) {
                Ok(changes) => found.extend(changes.changes.into_iter().map(|one| (*name, one))),
                Err(_forgotten) => {
                    self.locks.insert(*name, LockState { unknown: newest, ..LockState::default() });
                }
            }
        }
        found.into_iter().try_for_each(|(name, change)| match change.what {
            KvEvent::Seat { holder, .. } => {
                let holder = holder.map(|holder| (holder.lease, holder.token));
                self.changes(name, change.revision, holder, now)
            }
            KvEvent::Put(_) | KvEvent::Deleted { .. } => Ok(()),
        })
    }

    /// Records an acknowledged keepalive that was sent at `start`.
    pub(crate) fn renewed(&mut self, lease: LeaseId, start: Duration, ttl: Duration) -> Verdict {
        let until = (start + ttl).saturating_sub(ttl / SLACK_PART + SLACK);
        let state = self.leases.entry(lease).or_default();
        state.until = until.max(state.until);
        match state.ended_at {
            Some(ended_at) => state.check_end(lease, ended_at),
            None => {
                self.live.insert(lease);
                Ok(())
            }
        }
    }

    /// Records that the holder is revoking the lease or releasing its lock. The reply may be lost.
    pub(crate) fn released(&mut self, lease: LeaseId) {
        self.leases.entry(lease).or_default().released = true;
    }

    /// Checks a lease that has ended by `now`, according to a state or a reply.
    pub(crate) fn expired(&mut self, lease: LeaseId, now: Duration) -> Verdict {
        self.live.remove(&lease);
        let state = self.leases.entry(lease).or_default();
        state.ended_at.get_or_insert(now);
        state.check_end(lease, now)
    }

    /// Checks a change of holder, which the first node applied at `now`.
    fn changes(
        &mut self,
        name: &'static str,
        at: Revision,
        holder: Option<Holder>,
        now: Duration,
    ) -> Verdict {
        let lock = self.locks.entry(name).or_default();
        let before = lock.holders.last_key_value().and_then(|(_, holder)| *holder);
        lock.holders.insert(at, holder);
        if let Some((lease, token)) = holder {
            let newest = std::mem::replace(&mut lock.token, token);
            if token <= newest {
                return Invariant::Lock
                    .violated(format!("{name} went to {lease} with token {token} after {newest}"));
            }
        }
        let successor = holder.map(|(lease, _)| lease);
        let Some((earlier, _)) = before.filter(|before| Some(before.0) != successor) else {
            return Ok(());
        };
        let verdict =
            self.leases.get(&earlier).map_or(Ok(()), |state| state.check_end(earlier, now));
        verdict.map_err(|error| {
            let message = format!("{name} went to {holder:?}: {}", error.message);
            CheckError { message, ..error }
        })
    }

    /// Checks a node's reply that `holder` acquired the lock at revision `since`.
    pub(crate) fn holds(&self, name: &str, holder: Holder, since: Revision) -> Verdict {
        let Some(lock) = self.locks.get(name).filter(|lock| since > lock.unknown) else {
            return Ok(());
        };
        match lock.holders.get(&since) {
            Some(Some(known)) if *known == holder => Ok(()),
            other => Invariant::Lock
                .violated(format!("{holder:?} was granted {name}, held by {other:?}")),
        }
    }

    /// Checks that a write attached to a lease happened while `token` held the lock.
    pub(crate) fn guarded(&self, name: &str, token: Token, at: Revision) -> Verdict {
        let Some(lock) = self.locks.get(name).filter(|lock| at > lock.unknown) else {
            return Ok(());
        };
        match lock.holders.range(..at).next_back() {
            Some((_, Some((_, holds)))) if *holds == token => Ok(()),
            other => Invariant::Lock.violated(format!(
                "a write guarded by {name} used token {token} at {at}, but the holder was {other:?}"
            )),
        }
    }

    /// Checks that tokens never decrease among writers that first check for a newer token.
    pub(crate) fn written(&mut self, name: &'static str, token: Token, at: Revision) -> Verdict {
        let written = &mut self.locks.entry(name).or_default().written;
        let before = written.range(..at).next_back().is_some_and(|(_, other)| *other > token);
        let after = written.range(at..).next().is_some_and(|(_, other)| *other < token);
        written.insert(at, token);
        if before || after {
            let message =
                format!("a write guarded by {name} used token {token} out of order at {at}");
            return Invariant::Lock.violated(message);
        }
        Ok(())
    }
}

impl LeaseState {
    fn check_end(&self, lease: LeaseId, now: Duration) -> Verdict {
        if self.released || self.until <= now {
            return Ok(());
        }
        let (now, until) = (now.as_secs_f64(), self.until.as_secs_f64());
        Invariant::Lock.violated(format!("lease {lease} ended at {now:.3} s, before {until:.3} s"))
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Index;

    use super::*;
    use crate::invariant::assert_violates;

    const A: LeaseId = LeaseId(1);
    const B: LeaseId = LeaseId(2);
    const LOCK: &str = LOCK_NAMES[0].1;

    fn at(index: u64) -> Revision {
        Revision { index: Index(index), ordinal: 0 }
    }

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn detects_takeover_during_lease_and_reused_token() {
        let mut checker = Locks::default();
        assert_eq!(checker.renewed(A, secs(10), secs(3)), Ok(()));
        assert_eq!(checker.changes(LOCK, at(1), Some((A, Token(1))), secs(10)), Ok(()));
        let verdict = checker.changes(LOCK, at(2), Some((B, Token(2))), secs(12));
        assert_violates(verdict, Invariant::Lock);
        let mut checker = Locks::default();
        assert_eq!(checker.renewed(A, secs(10), secs(3)), Ok(()));
        assert_eq!(checker.changes(LOCK, at(1), Some((A, Token(1))), secs(10)), Ok(()));
        assert_eq!(checker.changes(LOCK, at(2), Some((B, Token(2))), secs(13)), Ok(()));
        let verdict = checker.changes(LOCK, at(3), Some((A, Token(2))), secs(14));
        assert_violates(verdict, Invariant::Lock);
    }

    #[test]
    fn detects_early_expiry_even_if_keepalive_is_reported_late() {
        let mut checker = Locks::default();
        assert_eq!(checker.renewed(A, secs(10), secs(3)), Ok(()));
        assert_violates(checker.expired(A, secs(12)), Invariant::Lock);
        let mut checker = Locks::default();
        assert_eq!(checker.renewed(A, secs(10), secs(3)), Ok(()));
        assert_eq!(checker.expired(A, secs(13)), Ok(()));
        assert_violates(checker.renewed(A, secs(11), secs(3)), Invariant::Lock);
        checker.released(A);
        assert_eq!(checker.expired(A, secs(11)), Ok(()), "the holder may have revoked the lease");
    }

    #[test]
    fn detects_grant_missing_from_state() {
        let mut checker = Locks::default();
        assert_eq!(checker.changes(LOCK, at(4), Some((A, Token(2))), secs(1)), Ok(()));
        assert_eq!(checker.holds(LOCK, (A, Token(2)), at(4)), Ok(()));
        assert_violates(checker.holds(LOCK, (B, Token(2)), at(4)), Invariant::Lock);
        assert_violates(checker.holds(LOCK, (A, Token(2)), at(5)), Invariant::Lock);
    }

    #[test]
    fn detects_write_by_non_holder() {
        let mut checker = Locks::default();
        assert_eq!(checker.changes(LOCK, at(1), Some((A, Token(1))), secs(1)), Ok(()));
        assert_eq!(checker.changes(LOCK, at(5), Some((B, Token(2))), secs(2)), Ok(()));
        assert_eq!(checker.guarded(LOCK, Token(1), at(4)), Ok(()));
        assert_eq!(checker.guarded(LOCK, Token(2), at(6)), Ok(()));
        assert_violates(checker.guarded(LOCK, Token(1), at(6)), Invariant::Lock);
        assert_violates(checker.guarded(LOCK, Token(1), at(1)), Invariant::Lock);
    }

    #[test]
    fn detects_write_with_stale_token() {
        let mut checker = Locks::default();
        assert_eq!(checker.written(LOCK, Token(1), at(1)), Ok(()));
        assert_eq!(checker.written(LOCK, Token(2), at(3)), Ok(()));
        assert_eq!(checker.written(LOCK, Token(1), at(2)), Ok(()), "a late report is valid");
        assert_violates(checker.written(LOCK, Token(1), at(4)), Invariant::Lock);
    }
}
