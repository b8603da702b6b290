//! Takes a snapshot and purges the log on request, for a compaction of deleted data.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_storage::{EraseError, SubmitError};
use quorate_types::{Disk, Index};

use super::Raft;

/// openraft ignores a trigger while it is busy with a snapshot or a follower, so it is repeated.
const TRIGGER_INTERVAL: Duration = Duration::from_millis(50);

impl<RT: AsyncRuntime, D: Disk> Raft<RT, D> {
    /// Replaces the snapshot by one of the current state, and purges the entries up to `upto`,
    /// which must be applied.
    pub async fn snapshot_and_purge(&self, upto: Index) -> Result<(), EraseError> {
        let log = self.inner.log.shared();
        let wanted = self.status().applied.max(upto);
        loop {
            let purged = log.purged(self.inner.group).map_or(Index(0), |(index, _term)| index);
            if let Some(error) = log.failure() {
                return Err(SubmitError::Failed(error).into());
            } else if log.is_full() {
                return Err(EraseError::Full);
            } else if self.status().snapshot < wanted {
                self.snapshot_upto(wanted);
            } else if purged >= upto {
                return Ok(());
            } else if let Some(instance) = self.inner.slot.current() {
                // openraft counts from zero. An instance that has stopped is about to be replaced.
                instance.trigger().purge_log(upto.0 - 1).await.ok();
            }
            RT::sleep(TRIGGER_INTERVAL).await;
        }
    }

    /// Erases the purged entries of all of this node's groups from the disk.
    pub async fn erase_purged(&self) -> Result<(), EraseError> {
        self.inner.log.shared().erase_purged().await
    }
}
