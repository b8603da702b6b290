//! A damaged snapshot beside a sound log is replaced by another member's.
//!
//! A snapshot holds only what was committed, so any one member's will do that reaches as far as the
//! lost one did; whoever has applied that much takes one if asked. The damaged file stays until the
//! new one is durable, so that a repair which is interrupted begins again with the next start.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_raft::make_way_for_snapshot;
use quorate_storage::{DamagedSnapshot, Log, SnapshotMeta};
use quorate_types::{Disk, GroupId, Index, NodeId, Wire};

use super::copy::Copying;
use super::{ANEW_AFTER, Patient, RepairError, TELL_EVERY, Word};

impl<RT: AsyncRuntime, D: Disk, W: Wire> Patient<RT, D, W> {
    /// Puts a snapshot in the place of the one that is `lost`, and fits `log` to it. Asks those who
    /// are `listed` as members at that time, for as long as none of them has one.
    ///
    /// # Errors
    /// The damage itself, where there is nobody to ask; [`RepairError::Elsewhere`], where all are.
    pub async fn replace(
        &self,
        lost: DamagedSnapshot,
        log: &Log<RT, D>,
        listed: impl Fn() -> BTreeSet<NodeId>,
    ) -> Result<(), RepairError> {
        let DamagedSnapshot { group, index, damage } = lost;
        let mut tell_at = RT::Instant::now() + TELL_EVERY;
        loop {
            let (others, now) = (self.others(listed()), RT::Instant::now());
            if others.is_empty() {
                return Err(damage.into());
            }
            if let Some((meta, body)) = self.fetch_from_any(&others, group, index).await? {
                let fitted = make_way_for_snapshot(log, (self.node, group), &meta).await;
                fitted.map_err(RepairError::Fit)?;
                self.snapshots.write(group, meta, body).await?;
                tracing::warn!(%group, "the snapshot was replaced by another member's");
                return Ok(());
            }
            if now >= tell_at {
                tell_at = now + TELL_EVERY;
                tracing::warn!(
                    node = %self.node, %group, %index, ?others,
                    "waits for a member that has applied as much, to replace a damaged snapshot"
                );
            }
            RT::sleep(ANEW_AFTER).await;
        }
    }

    /// Tries each of these once.
    async fn fetch_from_any(
        &self,
        others: &BTreeSet<NodeId>,
        group: GroupId,
        index: Index,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, RepairError> {
        let mut left = others.clone();
        for from in others {
            match self.fetch_from(*from, group, index).await {
                Ok(None) => {}
                Err(RepairError::Elsewhere { peer, .. }) if left.iter().any(|one| *one != peer) => {
                    left.remove(&peer);
                }
                found_or_failed => return found_or_failed,
            }
        }
        Ok(None)
    }

    async fn fetch_from(
        &self,
        from: NodeId,
        group: GroupId,
        index: Index,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, RepairError> {
        let copying = Copying { patient: self, from, group };
        // Only this answer names the side that it is on.
        if copying.standing().await?.is_none() {
            return Ok(None);
        }
        self.say(from, &Word::WantReach { group, index });
        copying.fetch_snapshot(index).await
    }
}
