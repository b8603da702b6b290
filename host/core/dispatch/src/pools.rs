//! The cache of pools, one for each set of requirements. Callers choose the requirements, so the
//! cache is bounded in two steps. Only the recently used pools are *open* and have policy instances.
//! The others are *parked*: they keep their tables and their policies' saved state, and get new
//! instances at their next use. When the parked pools exceed their limits, the one that was parked
//! first is evicted, and its policy state is lost.
//!
//! A new policy version is opened once per pool, and each open may use its whole budget. So pools
//! switch gradually: each on its next use, or, if it is open, one at a time on a timer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_policy::Snapshot;
use quorate_types::{Digest, Requirements, Time};

use crate::departures::Departures;
use crate::policy_loader::{GuardedPolicy, PolicyRef, PolicySource};
use crate::pool::Pool;
use crate::registry::Cursor;
use crate::scopes::{ScopeId, Scopes};
use crate::versions::Versions;

/// After this time, work uses the native fallback of a policy that cannot be loaded.
const LOADING_WAIT_MAX: Duration = Duration::from_secs(30);
/// The same for a cluster-wide policy that has not been fetched. The wait is short, because the
/// policy may turn out to need none.
const FETCHING_WAIT_MAX: Duration = Duration::from_millis(500);

/// Limit of open pools. Each holds one component instance, or two during a rollout. A leader has two
/// caches, for calls and for the tasks of all its shards. A node has 288 instances, which leaves 32
/// for checking components.
pub const OPEN_POOLS_MAX: usize = 64;

/// Limit of pools, open or parked.
pub const POOLS_MAX: usize = 4096;

/// Limit of the memory of the parked pools: enough for 1,000 pools of 500 agents each.
const PARKED_BYTES_MAX: usize = 96 << 20;

/// Interval between the switches of idle pools, which lets the thread do other work.
const SWITCH_INTERVAL: Duration = Duration::from_millis(5);

/// Identifies the pool that made a pick. A pool that replaces an evicted one has a new ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PoolId(u64);

#[derive(Clone, Copy, Debug)]
enum State {
    /// `is_used` tells whether the pool was used since it was last considered for parking.
    Open { is_used: bool },
    /// The key in `Pools::parked`, and the pool's size.
    Parked { order: u64, bytes: usize },
}

/// A pool in the cache.
#[derive(Debug)]
pub struct CachedPool {
    /// The pool's ID.
    pub id: PoolId,
    /// The pool.
    pub pool: Pool,
    /// The scope whose policy serves the pool.
    pub scope: ScopeId,
    /// The position in the registry, and the revision of the ejections, that the table reflects.
    pub(crate) seen: Option<(Cursor, u64)>,
    pub(crate) departures: Departures,
    wanted: Arc<Requirements>,
    state: State,
    /// The revision of the versions that the pool uses.
    versions_revision: u64,
}

/// Pools, keyed by their requirements.
#[derive(Debug, Default)]
pub struct Pools {
    ids: BTreeMap<Arc<Requirements>, PoolId>,
    pools: BTreeMap<PoolId, CachedPool>,
    /// The open pools, in the order in which they are considered for parking (the clock algorithm).
    open: VecDeque<PoolId>,
    /// The parked pools, in the order in which they were parked.
    parked: BTreeMap<u64, PoolId>,
    parked_bytes: usize,
    /// The source of IDs and of keys in `parked`.
    counter: u64,
    versions: Versions,
    scopes: Scopes,
    /// The components that are not loaded yet, and when work first waited for each.
    loading: BTreeMap<Digest, Time>,
    /// Until this time, all work waits because the versions may be out of date.
    held_until: Time,
    /// Increases with each change of the versions.
    versions_revision: u64,
    /// The time at which the next outdated pool switches, or `None` if no open pool is outdated.
    next: Option<Time>,
}

impl From<Versions> for Pools {
    fn from(versions: Versions) -> Self {
        Self { versions, ..Self::default() }
    }
}

impl Pools {
    /// Number of pools, open or parked.
    pub fn len(&self) -> usize {
        self.pools.len()
    }

    /// Whether there is no pool.
    pub fn is_empty(&self) -> bool {
        self.pools.is_empty()
    }

    /// The scoped policies.
    pub const fn scopes(&self) -> &Scopes {
        &self.scopes
    }

    /// Makes all work wait until a time. An earlier time ends the wait.
    pub const fn hold_until(&mut self, until: Time) {
        self.held_until = until;
    }

    /// Whether work should wait for its policy's component, as after a restart. The native fallback
    /// would ignore the rules of a policy that excludes agents.
    pub fn is_loading(
        &mut self,
        now: Time,
        wanted: &Requirements,
        source: &dyn PolicySource,
    ) -> bool {
        if now < self.held_until {
            return true;
        }

        let scope = self.scopes.resolve(wanted);
        let digest =
            scope.map_or(self.versions.active.digest, |scope| scope.versions.active.digest);
        if digest == Digest::default() || source.ready(&digest) {
            self.loading.remove(&digest);
            return false;
        }

        let can_decline = if scope.is_some() { Some(true) } else { source.can_decline(&digest) };
        let wait_max = match can_decline {
            Some(true) => LOADING_WAIT_MAX,
            Some(false) => return false,
            None => FETCHING_WAIT_MAX,
        };

        let is_active = |it: &Digest| {
            *it == self.versions.active.digest
                || self.scopes.iter().any(|one| one.versions.active.digest == *it)
        };
        self.loading.retain(|digest, _since| is_active(digest));
        now < *self.loading.entry(digest).or_insert(now) + wait_max
    }

    /// Closes all pools.
    pub fn clear(&mut self) {
        let scopes = std::mem::take(&mut self.scopes);
        *self = Self { counter: self.counter, scopes, ..std::mem::take(&mut self.versions).into() };
    }

    /// Closes the pools whose active version is this component.
    pub fn close_users_of(&mut self, digest: Digest) {
        let users = self.pools.values().filter(|cached| cached.pool.active().digest == digest);
        for id in users.map(|cached| cached.id).collect::<Vec<_>>() {
            self.close(id);
        }
    }

    /// Closes a pool.
    pub fn close(&mut self, id: PoolId) {
        let Some(cached) = self.pools.remove(&id) else { return };
        self.ids.remove(&cached.wanted);
        match cached.state {
            State::Open { .. } => self.open.retain(|open| *open != id),
            State::Parked { order, bytes } => {
                self.parked.remove(&order);
                self.parked_bytes -= bytes;
            }
        }
    }

    /// Iterates over the pools that use the current versions.
    pub fn each_mut(&mut self) -> impl Iterator<Item = (&Arc<Requirements>, PoolId, &mut Pool)> {
        let revision = self.versions_revision;
        let current = self.pools.values_mut().filter(move |it| it.versions_revision == revision);
        current.map(|cached| (&cached.wanted, cached.id, &mut cached.pool))
    }

    /// Sets the versions for all future choices, and schedules the pools to switch.
    pub fn set_versions(&mut self, now: Time, versions: &Versions) {
        self.versions.clone_from(versions);
        self.versions_revision += 1;
        self.next = Some(now);
    }

    /// Like [`Self::set_versions`], for the scoped policies.
    pub fn set_scopes(&mut self, now: Time, scopes: &Scopes) {
        if *scopes != self.scopes {
            self.scopes = scopes.clone();
            self.versions_revision += 1;
            self.next = Some(now);
        }
    }

    /// The time at which `tick` must next be called.
    pub const fn poll_timeout(&self) -> Option<Time> {
        self.next
    }

    /// Switches the most recently opened outdated pool, if one is due. Returns whether it did.
    pub fn tick(
        &mut self,
        now: Time,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) -> bool {
        if self.next.is_none_or(|next| next > now) {
            return false;
        }
        let is_outdated =
            |id: &&PoolId| self.pools[*id].versions_revision != self.versions_revision;
        let outdated = self.open.iter().rev().find(is_outdated).copied();
        self.next = outdated.map(|_id| now + SWITCH_INTERVAL);
        outdated.is_some_and(|id| self.activate(id, open).is_some())
    }

    /// The ID of the pool for `wanted`, if there is one.
    pub fn find(&self, wanted: &Requirements) -> Option<PoolId> {
        self.ids.get(wanted).copied()
    }

    /// Creates the pool for `wanted`, which must have none.
    pub fn create(
        &mut self,
        wanted: &Arc<Requirements>,
        create: impl FnOnce(&Versions) -> Pool,
    ) -> PoolId {
        self.park_one_if_full();
        self.counter += 1;
        let id = PoolId(self.counter);
        let (scope, versions) = resolve(&self.scopes, &self.versions, wanted);
        let cached = CachedPool {
            id,
            pool: create(versions),
            scope,
            seen: None,
            departures: Departures::default(),
            wanted: Arc::clone(wanted),
            state: State::Open { is_used: false },
            versions_revision: self.versions_revision,
        };
        self.ids.insert(Arc::clone(wanted), id);
        self.pools.insert(id, cached);
        self.open.push_back(id);
        self.evict();
        id
    }

    /// Returns a pool that is ready to choose: open, and on the current versions.
    pub fn activate(
        &mut self,
        id: PoolId,
        open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy>,
    ) -> Option<&mut CachedPool> {
        let was_parked = match self.pools.get(&id)?.state {
            State::Open { .. } => false,
            State::Parked { order, bytes } => {
                self.parked.remove(&order);
                self.parked_bytes -= bytes;
                self.park_one_if_full();
                self.open.push_back(id);
                self.evict();
                true
            }
        };
        let cached = self.pools.get_mut(&id)?;
        cached.state = State::Open { is_used: !was_parked };
        if cached.versions_revision != self.versions_revision {
            let (scope, versions) = resolve(&self.scopes, &self.versions, &cached.wanted);
            cached.pool.set_versions(versions, &open);
            cached.scope = scope;
            cached.versions_revision = self.versions_revision;
        }
        if was_parked {
            cached.pool.resume(open);
        }
        Some(cached)
    }

    fn park_one_if_full(&mut self) {
        while self.open.len() >= OPEN_POOLS_MAX
            && let Some(id) = self.open.pop_front()
            && let Some(cached) = self.pools.get_mut(&id)
        {
            if let State::Open { is_used: true } = cached.state {
                cached.state = State::Open { is_used: false };
                self.open.push_back(id);
                continue;
            }
            self.counter += 1;
            let (order, bytes) = (self.counter, cached.pool.park());
            cached.state = State::Parked { order, bytes };
            self.parked.insert(order, id);
            self.parked_bytes += bytes;
        }
    }

    fn evict(&mut self) {
        while (self.pools.len() > POOLS_MAX || self.parked_bytes > PARKED_BYTES_MAX)
            && let Some((_order, &id)) = self.parked.first_key_value()
        {
            self.close(id);
        }
    }

    /// Returns the pool that made a pick, unless it was evicted. The pool may be parked.
    pub fn of(&mut self, id: PoolId) -> Option<&mut Pool> {
        self.cached(id).map(|cached| &mut cached.pool)
    }

    pub(crate) fn cached(&mut self, id: PoolId) -> Option<&mut CachedPool> {
        self.pools.get_mut(&id)
    }
}

/// The scope that serves this work, and its versions.
fn resolve<'a>(
    scopes: &'a Scopes,
    cluster: &'a Versions,
    wanted: &Requirements,
) -> (ScopeId, &'a Versions) {
    scopes.resolve(wanted).map_or((ScopeId::CLUSTER, cluster), |found| (found.id, &found.versions))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorate_policy::Outcome;
    use quorate_types::{CapabilitySet, PolicyEpoch};

    use super::*;
    use crate::endpoints::Candidate;
    use crate::policy_loader::NativeSource;

    /// Has no component ready.
    struct Loading(Option<bool>);

    impl PolicySource for Loading {
        fn open(&self, _: &PolicyRef, _: u64, _: Option<&Snapshot>) -> Box<dyn GuardedPolicy> {
            unreachable!("no work is routed")
        }

        fn can_decline(&self, _digest: &Digest) -> Option<bool> {
            self.0
        }

        fn ready(&self, _digest: &Digest) -> bool {
            false
        }
    }

    #[test]
    fn work_waits_for_a_cluster_wide_policy_that_may_decline() {
        let waits = |can_decline| {
            let mut versions = Versions::default();
            versions.active.digest = Digest::of(b"policy");
            let mut pools = Pools::from(versions);
            let times = [0, 1, 31].map(|seconds| Time::ZERO + Duration::from_secs(seconds));
            times.map(|now| pools.is_loading(now, &wanted(0), &Loading(can_decline)))
        };

        assert_eq!(waits(Some(true)), [true, true, false]);
        assert_eq!(waits(None), [true, false, false]);
        assert_eq!(waits(Some(false)), [false, false, false]);
    }

    fn wanted(number: usize) -> Arc<Requirements> {
        let capabilities = CapabilitySet::from(vec![format!("kind-{number}")]);
        Arc::new(Requirements { capabilities, ..Requirements::default() })
    }

    fn native(policy: &PolicyRef, saved: Option<&Snapshot>) -> Box<dyn GuardedPolicy> {
        NativeSource.open(policy, 7, saved)
    }

    fn create(pools: &mut Pools, number: usize, agents: u64) -> PoolId {
        pools.create(&wanted(number), |versions| {
            let mut pool = Pool::new(versions, 1, native);
            pool.set((1..=agents).map(Candidate::plain).collect());
            pool
        })
    }

    #[test]
    fn pools_switch_version_on_use_or_one_at_a_time() {
        let opened = Cell::new(0);
        let open = |policy: &PolicyRef, saved: Option<&Snapshot>| {
            opened.set(opened.get() + 1);
            native(policy, saved)
        };
        let mut pools = Pools::default();
        let ids = [0, 1, 2].map(|number| create(&mut pools, number, 1));
        let newer =
            PolicyRef { epoch: PolicyEpoch(2), config: b"{}".to_vec(), ..PolicyRef::default() };
        let now = Time::from_millis(1);
        pools.set_versions(now, &newer.into());
        assert_eq!(pools.each_mut().count(), 0, "no pool has switched yet");
        pools.activate(ids[0], open);
        pools.activate(ids[0], open);
        assert_eq!((opened.get(), pools.each_mut().count()), (1, 1));
        for (at, switched) in [(now, 2), (now, 2), (now + SWITCH_INTERVAL, 3)] {
            let before = opened.get();
            assert_eq!(pools.tick(at, open), opened.get() > before);
            assert_eq!((opened.get(), pools.each_mut().count()), (switched, switched));
        }
        pools.tick(now + 2 * SWITCH_INTERVAL, open);
        assert_eq!((opened.get(), pools.poll_timeout()), (3, None));
    }

    #[test]
    fn parked_pool_passes_its_state_to_the_next_version() {
        let policy = PolicyRef { name: "round-robin".to_owned(), ..PolicyRef::default() };
        let mut pools = Pools::from(Versions::from(policy.clone()));
        let id = create(&mut pools, 0, 3);
        let first = pools.of(id).and_then(|pool| pool.choose(None, 0)).expect("a choice");
        (1..=OPEN_POOLS_MAX).for_each(|number| _ = create(&mut pools, number, 1));
        assert!(!pools.open.contains(&id));
        pools.of(id).expect("parked").close(first.decided, 100, Outcome::Ok);
        let newer = PolicyRef { epoch: PolicyEpoch(2), config: b"{}".to_vec(), ..policy };
        pools.set_versions(Time::ZERO, &newer.into());
        let pool = &mut pools.activate(id, native).expect("parked").pool;
        let second = pool.choose(None, 0).expect("a choice");
        assert_eq!((first.candidate.agent.0, second.candidate.agent.0, second.epoch.0), (1, 2, 2));
        assert_eq!(pool.in_flight(first.candidate.agent), 0);
    }

    #[test]
    fn pools_are_bounded_in_number_and_size_and_a_busy_one_stays_open() {
        for (count, agents) in [(POOLS_MAX + 100, 1), (OPEN_POOLS_MAX + 70, 10_000)] {
            let mut pools = Pools::default();
            let busy = create(&mut pools, 0, 1);
            for number in 1..count {
                create(&mut pools, number, agents);
                pools.activate(busy, |_policy, _saved| panic!("the busy pool was parked"));
                assert!(pools.len() <= POOLS_MAX && pools.open.len() <= OPEN_POOLS_MAX);
                assert!(pools.parked_bytes <= PARKED_BYTES_MAX);
            }
            assert_eq!(pools.find(&wanted(1)), None, "the oldest pool was evicted");
            assert!(pools.find(&wanted(count - 1)).is_some() && pools.of(busy).is_some());
            assert_eq!(pools.ids.len(), pools.open.len() + pools.parked.len());
        }
    }
}
