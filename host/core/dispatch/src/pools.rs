//! The cache of open pools, one for each set of requirements. Callers choose the requirements, so
//! the cache is bounded: the least recently used pool is evicted, and its policy state is lost.
//!
//! A new policy version is opened once per pool, and each open may use its whole budget. So pools
//! switch gradually: each on its next use, or one at a time on a timer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_policy::Snapshot;
use quorate_types::{Requirements, Time};

use crate::policy_loader::{GuardedPolicy, PolicyRef};
use crate::pool::Pool;
use crate::versions::Versions;

/// Limit of open pools. Each holds one component instance, or two during a rollout. A node has 128
/// instances, and pools use their fallback when those run out. A leader has two caches, for calls
/// and for the tasks of all its shards, so 24 each leaves 32 instances for checking components. A
/// premature eviction costs a new instance, about 30 µs.
pub const POOLS_MAX: usize = 24;

/// Interval between the switches of idle pools, which lets the thread do other work.
const SWITCH_INTERVAL: Duration = Duration::from_millis(5);

/// Identifies the pool that made a pick. A reopened pool has a new ID and knows no earlier picks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolId(u64);

#[derive(Debug)]
struct OpenPool {
    pool: Pool,
    id: PoolId,
    used: u64,
    seen: u64,
    /// The revision of the versions that the pool uses.
    versions_revision: u64,
}

/// Open pools, keyed by their requirements.
#[derive(Debug, Default)]
pub struct Pools {
    pools: BTreeMap<Arc<Requirements>, OpenPool>,
    /// A logical clock that increases with each use.
    uses: u64,
    versions: Versions,
    /// Increases with each change of the versions.
    versions_revision: u64,
    /// The time at which the next outdated pool switches, or `None` if none is outdated.
    next: Option<Time>,
}

impl From<Versions> for Pools {
    fn from(versions: Versions) -> Self {
        Self { versions, ..Self::default() }
    }
}

impl Pools {
    /// Number of open pools.
    pub fn len(&self) -> usize {
        self.pools.len()
    }

    /// Whether no pool is open.
    pub fn is_empty(&self) -> bool {
        self.pools.is_empty()
    }

    /// The versions that pools use.
    pub(crate) const fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Closes all pools.
    pub fn clear(&mut self) {
        self.pools.clear();
    }

    /// Closes the pool for `wanted`.
    pub fn close(&mut self, wanted: &Requirements) {
        self.pools.remove(wanted);
    }

    /// Iterates over the pools that use the current versions.
    pub fn each_mut(&mut self) -> impl Iterator<Item = (&Arc<Requirements>, PoolId, &mut Pool)> {
        let is_current = |opened: &OpenPool| opened.versions_revision == self.versions_revision;
        let current = self.pools.iter_mut().filter(move |(_wanted, opened)| is_current(opened));
        current.map(|(wanted, opened)| (wanted, opened.id, &mut opened.pool))
    }

    /// Sets the versions for all future choices, and schedules the pools to switch.
    pub fn set_versions(&mut self, now: Time, versions: &Versions) {
        self.versions.clone_from(versions);
        self.versions_revision += 1;
        self.next = Some(now);
    }

    /// Switches the pool for `wanted` to the current versions. Call before using it.
    pub fn switch_if_outdated(
        &mut self,
        wanted: &Requirements,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) {
        if self.next.is_some()
            && let Some(opened) = self.pools.get_mut(wanted)
            && opened.versions_revision != self.versions_revision
        {
            opened.pool.set_versions(&self.versions, open);
            opened.versions_revision = self.versions_revision;
        }
    }

    /// The time at which `tick` must next be called.
    pub const fn poll_timeout(&self) -> Option<Time> {
        self.next
    }

    /// Switches the most recently used outdated pool, if one is due. Returns whether it did.
    pub fn tick(
        &mut self,
        now: Time,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) -> bool {
        if self.next.is_none_or(|next| next > now) {
            return false;
        }
        let is_outdated = |opened: &OpenPool| opened.versions_revision != self.versions_revision;
        let behind = self.pools.iter().filter(|(_wanted, opened)| is_outdated(opened));
        let Some((wanted, _opened)) = behind.max_by_key(|(_wanted, opened)| opened.used) else {
            self.next = None;
            return false;
        };
        self.switch_if_outdated(&Arc::clone(wanted), open);
        self.next = Some(now + SWITCH_INTERVAL);
        true
    }

    /// Returns the pool for `wanted` if it is open and up to date with registry `revision`.
    pub fn current(&mut self, wanted: &Requirements, revision: u64) -> Option<(PoolId, &mut Pool)> {
        let opened = self.pools.get_mut(wanted).filter(|opened| opened.seen == revision)?;
        self.uses += 1;
        opened.used = self.uses;
        Some((opened.id, &mut opened.pool))
    }

    /// Returns or opens the pool for `wanted`. The caller must set the agents of `revision`.
    pub fn open(
        &mut self,
        wanted: &Arc<Requirements>,
        revision: u64,
        open: impl FnOnce(&Versions) -> Pool,
    ) -> (PoolId, &mut Pool) {
        if !self.pools.contains_key(wanted) {
            self.evict();
        }
        self.uses += 1;
        let (used, id, versions_revision) = (self.uses, PoolId(self.uses), self.versions_revision);
        let fresh =
            || OpenPool { pool: open(&self.versions), id, used, seen: revision, versions_revision };
        let opened = self.pools.entry(Arc::clone(wanted)).or_insert_with(fresh);
        (opened.used, opened.seen) = (used, revision);
        (opened.id, &mut opened.pool)
    }

    fn evict(&mut self) {
        while self.pools.len() >= POOLS_MAX {
            let idle = self.pools.iter().min_by_key(|(_wanted, opened)| opened.used);
            let Some(wanted) = idle.map(|(wanted, _opened)| Arc::clone(wanted)) else { return };
            self.pools.remove(&wanted);
        }
    }

    /// Returns the pool that made a pick, if it is still open.
    pub fn of(&mut self, wanted: &Requirements, id: PoolId) -> Option<&mut Pool> {
        let opened = self.pools.get_mut(wanted).filter(|opened| opened.id == id)?;
        Some(&mut opened.pool)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorate_types::{CapabilitySet, PolicyEpoch};

    use super::*;
    use crate::policy_loader::{NativeSource, PolicySource as _};

    #[test]
    fn pools_switch_version_on_use_or_one_at_a_time() {
        let opened = Cell::new(0);
        let open = |policy: &PolicyRef, saved: Option<&Snapshot>| {
            opened.set(opened.get() + 1);
            NativeSource.open(policy, 7, saved)
        };
        let wanted = ["a", "b", "c"].map(|name| {
            let capabilities = CapabilitySet::from(vec![name.to_owned()]);
            let namespace = "default".to_owned();
            Arc::new(Requirements { namespace, capabilities, ..Requirements::default() })
        });
        let mut pools = Pools::default();
        for wanted in &wanted {
            pools.open(wanted, 1, |versions| Pool::new(versions, 1, open));
        }
        let newer =
            PolicyRef { epoch: PolicyEpoch(2), config: b"{}".to_vec(), ..PolicyRef::default() };
        let now = Time::from_millis(1);
        pools.set_versions(now, &newer.into());
        let counts = (opened.replace(0), pools.each_mut().count());
        assert_eq!(counts, (3, 0), "no pool has switched yet");
        pools.switch_if_outdated(&wanted[0], open);
        pools.switch_if_outdated(&wanted[0], open);
        assert_eq!((opened.get(), pools.each_mut().count()), (1, 1));
        for (at, switched) in [(now, 2), (now, 2), (now + SWITCH_INTERVAL, 3)] {
            let before = opened.get();
            assert_eq!(pools.tick(at, open), opened.get() > before);
            assert_eq!((opened.get(), pools.each_mut().count()), (switched, switched));
        }
        pools.tick(now + 2 * SWITCH_INTERVAL, open);
        assert_eq!((opened.get(), pools.poll_timeout()), (3, None));
    }
}
