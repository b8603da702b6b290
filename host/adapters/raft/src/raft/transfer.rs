//! Planned leadership transfer: the leader asks a voter to campaign, and waits until it leads.

use openraft::ServerState;
use openraft_rt::{AsyncRuntime, Instant, WatchReceiver};
use quorate_types::{Disk, NodeId};

use crate::leadership::successor::best_successor;
use crate::raft::Raft;

/// Maximum lag of a caught-up voter, in entries: about the number in flight at a busy leader.
const LAG_MAX: u64 = 1_024;

/// An error transferring leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node does not lead.
    #[error("this node does not lead the group")]
    NotLeader,
    /// Only a voter can lead.
    #[error("{0} is not a voter of the group")]
    NotVoter(NodeId),
    /// The target's log is too far behind. No transfer was started.
    #[error("{0} is not caught up")]
    Behind(NodeId),
    /// The target is disconnected. No transfer was started.
    #[error(
        "{0} is not connected; name a voter that is up, or omit the target to choose the voter \
         with the longest log"
    )]
    Disconnected(NodeId),
    /// The target has not replied within an election timeout. No transfer was started.
    #[error("{0} does not answer; retry, or name another voter")]
    Unresponsive(NodeId),
    /// The target did not become leader in time.
    #[error("{0} did not take over in time")]
    Timeout(NodeId),
    /// The group has stopped on this node.
    #[error("the group has stopped on this node")]
    Stopped,
}

impl<RT: AsyncRuntime, D: Disk> Raft<RT, D> {
    /// Transfers leadership to `to` if it is ready, or by default to the voter with the longest
    /// log. Succeeds at once if `to` is this node, or if no target is named and no other voter is
    /// connected.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), TransferError> {
        if !self.status().is_leader {
            return Err(TransferError::NotLeader);
        }
        let own = self.inner.node;
        match to {
            Some(to) if to == own => Ok(()),
            Some(to) => self.transfer_if_ready(to).await,
            None => {
                let (instance, outbox) = (self.inner.slot.current(), &self.inner.outbox);
                match instance.and_then(|instance| best_successor(&instance, own, outbox)) {
                    Some(next) => self.transfer_to(next).await,
                    None => Ok(()),
                }
            }
        }
    }

    /// Transfers leadership to `to` only if it is responsive and caught up. The check matters
    /// because a failed transfer blocks all proposals until the next election.
    pub async fn transfer_if_ready(&self, to: NodeId) -> Result<(), TransferError> {
        let instance = self.inner.slot.current().ok_or(TransferError::Stopped)?;
        let is_ready = {
            let metrics = instance.metrics();
            let metrics = metrics.borrow_watched();
            let Some(replication) = metrics.replication.as_ref() else {
                return Err(TransferError::NotLeader);
            };
            if !metrics.membership_config.voter_ids().any(|voter| voter == to.0) {
                return Err(TransferError::NotVoter(to));
            }
            if self.inner.outbox.is_gone(to) {
                return Err(TransferError::Disconnected(to));
            }
            let answered = metrics.heartbeat.as_ref().and_then(|answered| *answered.get(&to.0)?);
            let timeout = self.inner.profile.timing().election_max();
            if answered.is_some_and(|at| at.into_inner().elapsed() > timeout) {
                return Err(TransferError::Unresponsive(to));
            }
            let matching = replication.get(&to.0).and_then(|id| id.as_ref().map(|id| id.index));
            let last = metrics.last_log_index.unwrap_or(0);
            let settled = metrics.membership_config.membership().get_joint_config().len() == 1;
            settled && matching.is_some_and(|matching| matching + LAG_MAX >= last)
        };
        if is_ready { self.transfer_to(to).await } else { Err(TransferError::Behind(to)) }
    }

    /// Transfers leadership to `to` and waits until it leads. Meanwhile proposals are rejected with
    /// `to` as the leader hint.
    pub async fn transfer_to(&self, to: NodeId) -> Result<(), TransferError> {
        let instance = self.inner.slot.current().ok_or(TransferError::Stopped)?;
        let mut server = instance.server_metrics();
        {
            let server = server.borrow_watched();
            if server.state != ServerState::Leader {
                return Err(TransferError::NotLeader);
            }
            if !server.membership_config.voter_ids().any(|voter| voter == to.0) {
                return Err(TransferError::NotVoter(to));
            }
        }

        // Allow one election timeout for the voter to flush its log, and one for the election.
        let timeout = self.inner.profile.timing().election_max() * 2;
        *self.inner.transfer.lock() = Some((to, RT::Instant::now() + timeout));

        instance.trigger().transfer_leader(to.0).await.map_err(|_ended| TransferError::Stopped)?;
        let moved = server.wait_until(|server| server.current_leader == Some(to.0));
        match RT::timeout(timeout, moved).await {
            Ok(Ok(_leads)) => Ok(()),
            Ok(Err(_ended)) => Err(TransferError::Stopped),
            // openraft ends a failed transfer by campaigning again.
            Err(_late) => Err(TransferError::Timeout(to)),
        }
    }
}
