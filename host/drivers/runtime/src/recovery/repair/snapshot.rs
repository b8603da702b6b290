//! Replaces a corrupt snapshot beside a valid log with another member's snapshot.
//!
//! A snapshot holds only committed state, so any that covers the lost one will do, and a member
//! that has applied enough takes one on request. The corrupt file stays until its replacement is
//! durable, so an interrupted repair runs again at the next start.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_raft::prepare_log_for_snapshot;
use quorate_storage::{CorruptSnapshot, Log, SnapshotMeta};
use quorate_types::{Disk, GroupId, Index, Network, NodeId};

use super::copy::Transfer;
use super::{LOG_INTERVAL, RESTART_DELAY, RepairClient, RepairError, RepairMessage};

impl<RT: AsyncRuntime, D: Disk, W: Network> RepairClient<RT, D, W> {
    /// Replaces the `lost` snapshot and aligns `log` with the new one. Polls the currently `listed`
    /// members until one can provide it.
    ///
    /// # Errors
    /// The original corruption if there is no peer, or [`RepairError::Foreign`] if all are foreign.
    pub async fn replace(
        &self,
        lost: CorruptSnapshot,
        log: &Log<RT, D>,
        listed: impl Fn() -> BTreeSet<NodeId>,
    ) -> Result<(), RepairError> {
        let CorruptSnapshot { group, index, error: corruption } = lost;
        let mut log_at = RT::Instant::now() + LOG_INTERVAL;
        loop {
            let (others, now) = (self.others(listed()), RT::Instant::now());
            if others.is_empty() {
                return Err(corruption.into());
            }
            if let Some((meta, body)) = self.fetch_from_any(&others, group, index).await? {
                let fitted = prepare_log_for_snapshot(log, (self.node, group), &meta).await;
                fitted.map_err(RepairError::Align)?;
                self.snapshots.write(group, meta, body).await?;
                tracing::warn!(%group, "the snapshot was replaced with another member's");
                return Ok(());
            }
            if now >= log_at {
                log_at = now + LOG_INTERVAL;
                tracing::warn!(
                    node = %self.node, %group, %index, ?others,
                    "waiting for an up-to-date member in order to replace the corrupt snapshot"
                );
            }
            RT::sleep(RESTART_DELAY).await;
        }
    }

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
                Err(RepairError::Foreign { peer, .. }) if left.iter().any(|one| *one != peer) => {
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
        let transfer = Transfer { client: self, from, group };
        // Only the status response reveals a foreign peer.
        if transfer.status().await?.is_none() {
            return Ok(None);
        }
        self.send(from, &RepairMessage::TakeSnapshot { group, index });
        transfer.fetch_snapshot(index).await
    }
}
