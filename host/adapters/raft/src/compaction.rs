//! Size-based log compaction, in addition to openraft's count-based policy.
//!
//! A thousand maximum-size commands take two gigabytes. The supervisor therefore also triggers a
//! snapshot when the entries after the latest one exceed a byte limit, and purges covered entries
//! beyond a smaller limit. openraft never purges entries that it is still replicating, so a slow
//! follower could make the log grow without bound; replication to such a follower is aborted.
//!
//! openraft retries a deferred snapshot only after another full batch of entries. This module
//! triggers it as soon as the transfer that deferred it ends.

use openraft_rt::{AsyncRuntime, WatchReceiver};
use quorate_types::{Disk, Index, NodeId};

use crate::instance::{Instance, InstanceFactory};
use crate::settings::LogSize;
use crate::types::index_or_none;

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
    /// outside the retention limit.
    fn purge_target(&self, beyond: Option<Index>) -> Option<u64> {
        let upto = beyond?.min(self.snapshot);
        if upto > self.purged { upto.0.checked_sub(1) } else { None }
    }
}

/// Triggers any snapshot or purge that is due. openraft ignores a trigger for work in progress.
pub(crate) async fn check<RT: AsyncRuntime, D: Disk>(
    factory: &InstanceFactory<RT, D>,
    instance: &Instance<RT, D>,
) {
    let InstanceFactory { log, compaction, log_size: size, outbox, store, .. } = factory;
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
    if is_due && !store.sends.blocks_new_snapshots() {
        tracing::debug!(%group, unsaved, "a snapshot is due");
        if let Err(error) = trigger.snapshot().await {
            tracing::debug!(%group, %error, "snapshot skipped: raft has stopped");
        }
    }
    if let Some(upto) = positions.purge_target(log.last_beyond(size.bytes_kept))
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
    fn purges_only_covered_entries_once() {
        let purge_target = [None, Some(9), Some(10), Some(11), Some(25)];
        let purge_target = purge_target.map(|beyond| POSITIONS.purge_target(beyond.map(Index)));
        assert_eq!(purge_target, [None, None, None, Some(10), Some(19)]);
    }
}
