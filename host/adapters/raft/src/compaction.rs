//! Decides when to take a snapshot and how much of the log to purge.
//!
//! A snapshot is due when the entries after the latest one exceed a count or a size, and covered
//! entries are purged beyond smaller limits. openraft never purges entries that it is still
//! replicating, so a slow follower could make the log grow without bound; replication to such a
//! follower is aborted.
//!
//! A snapshot's cost grows with the state, so fixed limits would make a group with a large backlog
//! spend most of its time on snapshots. Such a group waits until the log is as large as the state
//! (Ongaro's dissertation, 5.1.2). The log is held in memory, so a quiet group does not wait.

use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _, WatchReceiver};
use quorate_types::{Disk, Index, NodeId};

use crate::instance::{Instance, InstanceFactory};
use crate::settings::LogSize;
use crate::types::index_or_none;

/// Snapshots up to this size take a fraction of a second, and are never postponed.
const CHEAP_SNAPSHOT_BYTES: u64 = 64 << 20;

/// The memory that an entry takes beside its command, rounded up.
const ENTRY_OVERHEAD_BYTES: u64 = 256;

/// A group is quiet once its log has grown by less than a [`QUIET_SHARE`]th of the state in this
/// time. At that rate, snapshots take about a hundredth of the group's time.
const QUIET_TIME: Duration = Duration::from_secs(1);
const QUIET_SHARE: u64 = 1024;

/// Postpones the snapshots of a large and busy group.
#[derive(Debug, Default)]
pub(crate) struct SnapshotThrottle {
    /// The size of the latest snapshot, or 0 if it was cheap.
    state_bytes: u64,
    /// The time from which the group has been quiet, and the size of its log then.
    quiet_since: (Duration, u64),
}

impl SnapshotThrottle {
    pub(crate) fn set_snapshot_bytes(&mut self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.state_bytes = if bytes > CHEAP_SNAPSHOT_BYTES { bytes } else { 0 };
    }

    /// Whether a snapshot is worth its cost, given the size of the entries after the latest one.
    fn allows(&mut self, now: Duration, log_bytes: u64) -> bool {
        let grown = log_bytes.checked_sub(self.quiet_since.1);
        if grown.is_none_or(|grown| grown > self.state_bytes / QUIET_SHARE) {
            self.quiet_since = (now, log_bytes);
        }
        log_bytes >= self.state_bytes || now >= self.quiet_since.0 + QUIET_TIME
    }
}

/// Log positions from openraft's metrics; 0 means none.
struct Positions {
    snapshot: Index,
    purged: Index,
    applied: Index,
}

impl Positions {
    /// Whether a follower at `matching`, `lag_bytes` behind, retains too much of the log. A
    /// follower behind the purge point is receiving a snapshot and retains nothing.
    fn is_held_back_by(&self, matching: Index, lag_bytes: u64, size: &LogSize) -> bool {
        matching >= self.purged && lag_bytes > size.bytes_held
    }

    /// Whether `unsaved` bytes of entries after the latest snapshot require a new one.
    fn exceeds_bytes(&self, unsaved: u64, size: &LogSize) -> bool {
        self.applied > self.snapshot && unsaved > size.bytes_per_snapshot
    }

    /// Whether enough entries were applied after the latest snapshot to require a new one.
    fn exceeds_entries(&self, entries_per_snapshot: u64) -> bool {
        self.applied.0 >= self.snapshot.0 + entries_per_snapshot
    }

    /// The index to purge up to, in openraft's zero-based numbering. `beyond` is the last entry
    /// outside the limit on bytes.
    fn purge_target(&self, beyond: Option<Index>, entries_kept: u64) -> Option<u64> {
        let by_count = Index(self.snapshot.0.saturating_sub(entries_kept));
        let upto = beyond.map_or(by_count, |beyond| beyond.clamp(by_count, self.snapshot));
        if upto > self.purged { upto.0.checked_sub(1) } else { None }
    }
}

/// Triggers any snapshot or purge that is due. openraft ignores a trigger for work in progress.
pub(crate) async fn check<RT: AsyncRuntime, D: Disk>(
    factory: &InstanceFactory<RT, D>,
    instance: &Instance<RT, D>,
) {
    let InstanceFactory { log, compaction, log_size, outbox, store, .. } = factory;
    let group = outbox.group();
    let (positions, followers) = {
        let metrics = instance.metrics();
        let metrics = metrics.borrow_watched();
        let positions = Positions {
            snapshot: index_or_none(metrics.snapshot.as_ref()),
            purged: index_or_none(metrics.purged.as_ref()),
            applied: index_or_none(metrics.last_applied.as_ref()),
        };
        (positions, metrics.replication.clone().unwrap_or_default())
    };
    // A snapshot costs a follower as much as entries of the state's size.
    let bytes_held = log_size.bytes_held.saturating_add(store.throttle.lock().state_bytes);
    let size = &LogSize { bytes_held, ..*log_size };
    for (follower, matching) in followers {
        let matching = index_or_none(matching.as_ref());
        let lag_bytes = log.bytes_after(matching);
        if positions.is_held_back_by(matching, lag_bytes, size) {
            tracing::warn!(%group, follower, lag_bytes, "follower is too slow; switching to a snapshot");
            outbox.fail_pending(NodeId(follower));
        }
    }
    let unsaved = log.bytes_after(positions.snapshot);
    store.sends.set_log_too_large(unsaved > size.bytes_held);
    let trigger = instance.trigger();
    let is_due = positions.exceeds_bytes(unsaved, size)
        || positions.exceeds_entries(compaction.entries_per_snapshot);
    let overhead = positions.applied.0.saturating_sub(positions.snapshot.0) * ENTRY_OVERHEAD_BYTES;
    let now = RT::Instant::now().saturating_duration_since(store.origin);
    let is_worthwhile = store.throttle.lock().allows(now, unsaved + overhead);
    if is_due && is_worthwhile && !store.sends.blocks_new_snapshots() {
        tracing::debug!(%group, unsaved, "a snapshot is due");
        if let Err(error) = trigger.snapshot().await {
            tracing::debug!(%group, %error, "snapshot skipped: raft has stopped");
        }
    }

    let beyond = log.last_beyond(size.bytes_kept);
    if let Some(upto) = positions.purge_target(beyond, compaction.entries_kept)
        && let Err(error) = trigger.purge_log(upto).await
    {
        tracing::debug!(%group, %error, "purge skipped: raft has stopped");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: LogSize = LogSize { bytes_per_snapshot: 100, bytes_kept: 10, bytes_held: 1_000 };
    const POSITIONS: Positions =
        Positions { snapshot: Index(20), purged: Index(10), applied: Index(30) };

    #[test]
    fn slow_follower_holds_back_purge() {
        let held = [(10, 1_001), (11, 1_001), (9, 1_001), (10, 1_000)];
        let held =
            held.map(|(at, lag_bytes)| POSITIONS.is_held_back_by(Index(at), lag_bytes, &SIZE));
        assert_eq!(held, [true, true, false, false]);
    }

    #[test]
    fn snapshot_is_due_by_size() {
        assert_eq!([100, 101].map(|bytes| POSITIONS.exceeds_bytes(bytes, &SIZE)), [false, true]);
        let saved = Positions { snapshot: Index(30), ..POSITIONS };
        assert!(!saved.exceeds_bytes(101, &SIZE), "a newer one would have no more");
    }

    #[test]
    fn snapshot_is_due_by_entry_count() {
        assert_eq!([9, 10, 11].map(|limit| POSITIONS.exceeds_entries(limit)), [true, true, false]);
    }

    #[test]
    fn large_state_waits_for_a_log_of_its_size_unless_the_group_is_quiet() {
        const MIB: u64 = 1 << 20;
        let (mut throttle, ms) = (SnapshotThrottle::default(), Duration::from_millis);
        throttle.set_snapshot_bytes(64 << 20);
        assert!(throttle.allows(ms(0), 1), "a cheap snapshot never waits");
        throttle.set_snapshot_bytes(600 << 20);
        let mut allows = |at, log_bytes| throttle.allows(ms(at), log_bytes);
        assert!((1..600).all(|step| !allows(step * 100, step * MIB)));
        assert!(allows(60_000, 600 * MIB));
        assert!(!allows(70_000, 100 * MIB), "a log that a snapshot has cut is not quiet");
        assert!(!allows(70_900, 100 * MIB + 1_000));
        assert!(allows(71_000, 100 * MIB + 2_000));
        assert!(!allows(71_100, 101 * MIB));
    }

    #[test]
    fn purge_follows_the_tighter_limit() {
        let targets = [None, Some(Index(12)), Some(Index(18))]
            .map(|beyond| POSITIONS.purge_target(beyond, 5));
        assert_eq!(targets, [Some(14), Some(14), Some(17)]);
    }

    #[test]
    fn purges_only_covered_entries_once() {
        let purge_target = [None, Some(9), Some(10), Some(11), Some(25)];
        let purge_target = purge_target.map(|beyond| POSITIONS.purge_target(beyond.map(Index), 10));
        assert_eq!(purge_target, [None, None, None, Some(10), Some(19)]);
    }
}
