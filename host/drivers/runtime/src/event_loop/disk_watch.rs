//! Samples the state of the log's disk for the kernel.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_kernel::DiskHealth;
use quorate_raft::Raft;
use quorate_types::{Disk, Time};

use crate::groups::Groups;

/// The interval between samples of stalls, each of which takes one lock per group.
const INTERVAL: Duration = Duration::from_millis(50);
/// One sample counts for this long at most, so that a paused process does not blame its disk.
const WEIGHT_MAX: Duration = Duration::from_millis(500);
/// A disk is slow from this much stalled time, until all of it is forgotten. One hiccup is less.
const SLOW_AFTER: Duration = Duration::from_secs(3);
/// A disk is hung once a write has waited this long, which is half of a task's default lease.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// Stalled time is forgotten this many times more slowly than it accrues.
const DECAY: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    health: DiskHealth,
    sampled_at: Time,
    stalled: Duration,
    /// A paused process finds its writes late too, but only in its first sample.
    was_late: bool,
}

impl DiskWatch {
    /// Returns the disk's state if it has changed.
    pub(super) fn poll<RT: AsyncRuntime, D: Disk>(
        &mut self,
        now: Time,
        groups: &Groups<RT, D>,
    ) -> Option<DiskHealth> {
        let before = self.health;
        self.health.full = groups.iter().next()?.is_disk_full();
        if now.since(self.sampled_at) >= INTERVAL {
            // A write also waits while the disk is full.
            let is_stalled = !self.health.full && groups.iter().any(Raft::is_disk_stalled);
            let is_late = is_stalled && groups.iter().any(|it| it.unsynced_for() > HUNG_AFTER);
            self.health.hung = std::mem::replace(&mut self.was_late, is_late) && is_late;
            self.sample(now, is_stalled);
        }
        (self.health != before).then_some(self.health)
    }

    fn sample(&mut self, now: Time, is_stalled: bool) {
        let elapsed = now.since(std::mem::replace(&mut self.sampled_at, now));
        self.stalled = if is_stalled {
            (self.stalled + elapsed.min(WEIGHT_MAX)).min(2 * SLOW_AFTER)
        } else {
            self.stalled.saturating_sub(elapsed / DECAY)
        };
        self.health.slow =
            self.stalled >= SLOW_AFTER || self.health.slow && !self.stalled.is_zero();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples for `seconds`, with a stall in the first `tenths` of each second.
    fn is_slow_after(watch: &mut DiskWatch, seconds: u32, tenths: u32) -> bool {
        for tenth in 0..10 * seconds {
            watch.sample(watch.sampled_at + Duration::from_millis(100), tenth % 10 < tenths);
        }
        watch.health.slow
    }

    #[test]
    fn repeated_stalls_make_a_disk_slow_until_it_has_recovered() {
        let mut watch = DiskWatch::default();
        assert!(!is_slow_after(&mut watch, 2, 10), "one hiccup");
        assert!(!is_slow_after(&mut watch, 60, 0));
        assert!(is_slow_after(&mut watch, 60, 4));
        assert!(is_slow_after(&mut watch, 20, 0));
        assert!(!is_slow_after(&mut watch, 10, 0));
    }
}
