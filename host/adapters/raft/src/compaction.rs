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

use crate::instance::{Instance, Opener};
use crate::settings::LogSize;
use crate::types::index_or_none;

/// Log positions from openraft's metrics; 0 means none.
struct Marks {
    snapshot: Index,
    purged: Index,
    applied: Index,
}

impl Marks {
    /// Whether a follower at `matching`, `lag_bytes` behind, retains too much of the log. A
    /// follower behind the purge point is receiving a snapshot and retains nothing.
    fn are_held_by(&self, matching: Index, waits: u64, size: &LogSize) -> bool {
        matching >= self.purged && waits > size.bytes_held
    }

    /// Whether `unsaved` bytes of entries after the latest snapshot require a new one.
    fn call_for_snapshot(&self, unsaved: u64, size: &LogSize) -> bool {
        self.applied > self.snapshot && unsaved > size.bytes_per_snapshot
    }

    /// Whether enough entries were applied after the latest snapshot to require a new one.
    fn are_beyond(&self, entries_per_snapshot: u64) -> bool {
        self.applied.0 >= self.snapshot.0 + entries_per_snapshot
    }

    /// The index to purge up to, in openraft's zero-based numbering. `beyond` is the last entry
    /// outside the retention limit.
    fn cut(&self, beyond: Option<Index>) -> Option<u64> {
        let upto = beyond?.min(self.snapshot);
        if upto > self.purged { upto.0.checked_sub(1) } else { None }
    }
}

/// Triggers any snapshot or purge that is due. openraft ignores a trigger for work in progress.
pub(crate) async fn see_to<RT: AsyncRuntime, D: Disk>(
    opener: &Opener<RT, D>,
    instance: &Instance<RT, D>,
) {
    let Opener { log, compaction, log_size: size, outbox, shelf, .. } = opener;
    let group = outbox.group();
    let (marks, followers) = {
        let metrics = instance.metrics();
        let metrics = metrics.borrow_watched();
        let marks = Marks {
            snapshot: index_or_none(metrics.snapshot.as_ref()),
            purged: index_or_none(metrics.purged.as_ref()),
            applied: index_or_none(metrics.last_applied.as_ref()),
        };
        (marks, metrics.replication.clone().unwrap_or_default())
    };
    for (follower, matching) in followers {
        let matching = index_or_none(matching.as_ref());
        let waits = log.bytes_after(matching);
        if marks.are_held_by(matching, waits, size) {
            tracing::warn!(%group, follower, waits, "follower is too slow; switching to a snapshot");
            outbox.give_up(NodeId(follower));
        }
    }
    let unsaved = log.bytes_after(marks.snapshot);
    shelf.sendings.set_too_dear(unsaved > size.bytes_held);
    let trigger = instance.trigger();
    let is_due =
        marks.call_for_snapshot(unsaved, size) || marks.are_beyond(compaction.entries_per_snapshot);
    if is_due && !shelf.sendings.hold_others_back() {
        tracing::debug!(%group, unsaved, "a snapshot is due");
        if let Err(error) = trigger.snapshot().await {
            tracing::debug!(%group, %error, "snapshot skipped: raft has stopped");
        }
    }
    if let Some(upto) = marks.cut(log.last_beyond(size.bytes_kept))
        && let Err(error) = trigger.purge_log(upto).await
    {
        tracing::debug!(%group, %error, "purge skipped: raft has stopped");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: LogSize = LogSize { bytes_per_snapshot: 100, bytes_kept: 10, bytes_held: 1_000 };
    const MARKS: Marks = Marks { snapshot: Index(20), purged: Index(10), applied: Index(30) };

    #[test]
    fn a_follower_is_given_up_that_could_go_on_and_takes_too_little() {
        let held = [(10, 1_001), (11, 1_001), (9, 1_001), (10, 1_000)];
        let held = held.map(|(at, waits)| MARKS.are_held_by(Index(at), waits, &SIZE));
        assert_eq!(held, [true, true, false, false]);
    }

    #[test]
    fn a_snapshot_is_taken_of_what_is_new_once_that_is_large() {
        assert_eq!([100, 101].map(|bytes| MARKS.call_for_snapshot(bytes, &SIZE)), [false, true]);
        let saved = Marks { snapshot: Index(30), ..MARKS };
        assert!(!saved.call_for_snapshot(101, &SIZE), "a newer one would have no more");
    }

    #[test]
    fn a_snapshot_is_due_after_so_many_entries() {
        assert_eq!([9, 10, 11].map(|entries| MARKS.are_beyond(entries)), [true, true, false]);
    }

    #[test]
    fn only_what_a_snapshot_has_is_cut_and_once() {
        let cut = [None, Some(9), Some(10), Some(11), Some(25)];
        let cut = cut.map(|beyond| MARKS.cut(beyond.map(Index)));
        assert_eq!(cut, [None, None, None, Some(10), Some(19)]);
    }
}
