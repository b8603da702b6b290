//! When the log is cut although openraft would not.
//!
//! openraft counts entries; a thousand of the largest commands are two gigabytes.
//! So whoever watches over the group also asks for a snapshot once the entries after
//! the newest one have so many bytes, and has entries that a snapshot covers cut
//! where more bytes of them are kept than a follower that was away for a moment is
//! worth. openraft cuts nothing that a follower is still being sent; one that takes less
//! than comes would make the log grow for ever, so what it is being sent is given up.
//!
//! A snapshot that was put off, while another was on its way to a follower, openraft tries
//! again only after as many entries more. It is asked for here as soon as it can be taken.

use openraft_rt::{AsyncRuntime, WatchReceiver};
use quorate_types::{Disk, Index, NodeId};

use crate::instance::{Instance, Opener};
use crate::settings::LogSize;
use crate::types::index_or_none;

/// How far the log is, as openraft tells it; 0 for nothing yet.
struct Marks {
    /// What the newest snapshot has.
    snapshot: Index,
    /// What was cut.
    purged: Index,
    applied: Index,
}

impl Marks {
    /// Whether a follower that has the log up to `matching`, and `waits` bytes of it to take, holds
    /// back more than it is worth. One that is behind what was cut is being sent a snapshot, and
    /// holds nothing.
    fn are_held_by(&self, matching: Index, waits: u64, size: &LogSize) -> bool {
        matching >= self.purged && waits > size.bytes_held
    }

    /// Whether `unsaved` bytes of entries after the newest snapshot call for another.
    fn call_for_snapshot(&self, unsaved: u64, size: &LogSize) -> bool {
        self.applied > self.snapshot && unsaved > size.bytes_per_snapshot
    }

    /// Whether so many entries are applied after the newest snapshot that another is due.
    fn are_beyond(&self, entries_per_snapshot: u64) -> bool {
        self.applied.0 >= self.snapshot.0 + entries_per_snapshot
    }

    /// Up to where the log is to be cut, as openraft counts, which begins at 0, where more than enough
    /// is kept up to `beyond`.
    fn cut(&self, beyond: Option<Index>) -> Option<u64> {
        let upto = beyond?.min(self.snapshot);
        if upto > self.purged { upto.0.checked_sub(1) } else { None }
    }
}

/// Looks at the log, and asks for what it calls for. Asked again while openraft is at it, it
/// is not done twice.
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
            tracing::warn!(%group, follower, waits, "a follower takes less than comes: it gets a snapshot");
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
            tracing::debug!(%group, %error, "no snapshot after the end");
        }
    }
    if let Some(upto) = marks.cut(log.last_beyond(size.bytes_kept))
        && let Err(error) = trigger.purge_log(upto).await
    {
        tracing::debug!(%group, %error, "nothing is cut after the end");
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
