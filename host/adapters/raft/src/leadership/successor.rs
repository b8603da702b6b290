//! Chooses the next leader without waiting for an election timeout.
//!
//! A planned transfer goes to the voter with the longest log. After a split vote, the candidate
//! that would win campaigns again at once. For a dead leader, see [`crate::leadership::fast_failover`].

use std::cmp::Reverse;
use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft_rt::{AsyncRuntime, Instant, WatchReceiver};
use quorate_types::{Disk, NodeId};

use crate::instance::Instance;
use crate::raft::Raft;
use crate::rpc::message::Voted;
use crate::rpc::outbox::Outbox;

/// Maximum lag of a caught-up voter, in entries: about the number in flight at a busy leader.
const LAG_MAX: u64 = 1_024;

/// Why a leadership transfer failed.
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
    Gone(NodeId),
    /// The target has not replied within an election timeout. No transfer was started.
    #[error("{0} does not answer; retry, or name another voter")]
    Silent(NodeId),
    /// The target did not become leader in time.
    #[error("{0} did not take over in time")]
    Late(NodeId),
    /// The group has stopped on this node.
    #[error("the group has stopped on this node")]
    Stopped,
}

impl<RT: AsyncRuntime, D: Disk> Raft<RT, D> {
    /// Transfers leadership to `to` if it is ready, or by default to the voter with the longest
    /// log. Succeeds at once if `to` is this node, or if no target is named and no other voter is
    /// connected.
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<(), TransferError> {
        if !self.status().leads {
            return Err(TransferError::NotLeader);
        }
        let own = self.inner.node;
        match to {
            Some(to) if to == own => Ok(()),
            Some(to) => self.hand_over_if_ready(to).await,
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
    /// because a failed transfer blocks all proposals for two election timeouts.
    pub async fn hand_over_if_ready(&self, to: NodeId) -> Result<(), TransferError> {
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
                return Err(TransferError::Gone(to));
            }
            let answered = metrics.heartbeat.as_ref().and_then(|answered| *answered.get(&to.0)?);
            let patience = self.inner.profile.timing().election_max();
            if answered.is_some_and(|at| at.into_inner().elapsed() > patience) {
                return Err(TransferError::Silent(to));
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
        instance.trigger().transfer_leader(to.0).await.map_err(|_ended| TransferError::Stopped)?;
        let moved = server.wait_until(|server| server.current_leader == Some(to.0));
        // Allow one election timeout for the voter to flush its log, and one for the election.
        let patience = self.inner.profile.timing().election_max() * 2;
        match RT::timeout(patience, moved).await {
            Ok(Ok(_leads)) => Ok(()),
            Ok(Err(_ended)) => Err(TransferError::Stopped),
            Err(_late) => {
                // openraft rejects proposals once a transfer starts, even if the transfer fails.
                // Only a new instance can lead again.
                self.inner.flags.restart.store(true, Ordering::Release);
                Err(TransferError::Late(to))
            }
        }
    }
}

/// The connected voter with the longest log; `None` unless this node leads and has such a peer.
pub(crate) fn best_successor<RT: AsyncRuntime, D: Disk>(
    instance: &Instance<RT, D>,
    own: NodeId,
    outbox: &Outbox<RT>,
) -> Option<NodeId> {
    let metrics = instance.metrics();
    let metrics = metrics.borrow_watched();
    let replication = metrics.replication.as_ref()?;
    metrics
        .membership_config
        .voter_ids()
        .filter(|voter| *voter != own.0 && !outbox.is_gone(NodeId(*voter)))
        .filter_map(|voter| Some((replication.get(&voter)?.map(|id| id.index), voter)))
        .max_by_key(|(matching, voter)| (*matching, Reverse(*voter)))
        .map(|(_matching, voter)| NodeId(voter))
}

/// Campaigns again if `rival`, a candidate in the same term, would have to vote for this node.
pub(crate) fn after_tie<RT: AsyncRuntime, D: Disk>(
    instance: &Instance<RT, D>,
    rival: NodeId,
    voted: &Voted,
) {
    let (me, vote) = {
        let server = instance.server_metrics();
        let server = server.borrow_watched();
        (NodeId(server.id), server.vote)
    };
    let last = instance.data_metrics().borrow_watched().last_log;
    let own = Voted { vote, granted: false, last };
    if !goes_first((me, &own), (rival, voted)) {
        return;
    }
    let instance = instance.clone();
    drop(RT::spawn(async move {
        // Use pre-vote, so that a rival that has been elected meanwhile is not disrupted.
        if let Err(error) = instance.trigger().elect(true).await {
            tracing::debug!(%error, "election skipped: raft has stopped");
        }
    }));
}

/// Whether both nodes campaign in the same term and the first wins: by log, then by lower id.
fn goes_first((one, own): (NodeId, &Voted), (other, rivals): (NodeId, &Voted)) -> bool {
    let campaigns = |id: NodeId, voted: &Voted| {
        let stands = voted.vote.leader_id.voted_for == id.0;
        stands && !voted.vote.committed && !voted.granted
    };
    campaigns(one, own)
        && campaigns(other, rivals)
        && own.vote.leader_id.term == rivals.vote.leader_id.term
        && (own.last, Reverse(one)) > (rivals.last, Reverse(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, LogId, Vote};

    #[test]
    fn of_two_candidates_one_goes_first() {
        let last = |term, index| Some(LogId::new(CommittedLeaderId::new(term), index));
        let stands = |term, id, last| Voted { vote: Vote::new(term, id), granted: false, last };
        let rival = stands(7, 2, last(6, 10));
        let goes = |id, own: Voted| goes_first((NodeId(id), &own), (NodeId(2), &rival));
        assert!(goes(1, stands(7, 1, last(6, 10))), "the lower id");
        assert!(!goes(3, stands(7, 3, last(6, 10))));
        assert!(goes(3, stands(7, 3, last(6, 11))), "more of the log");
        assert!(!goes(1, stands(7, 1, last(5, 11))), "but of an older term");
        assert!(!goes(1, stands(8, 1, last(6, 10))), "different terms");
        assert!(!goes(1, stands(7, 3, last(6, 10))), "it votes for a third");
        assert!(!goes(1, Voted { vote: Vote::new_committed(7, 1), ..rival }), "it leads");
        let other =
            |rival: Voted| goes_first((NodeId(1), &stands(7, 1, last(6, 10))), (NodeId(2), &rival));
        assert!(other(rival));
        assert!(!other(Voted { granted: true, ..rival }));
        assert!(!other(stands(7, 3, last(6, 10))), "the other votes for a third");
        assert!(!other(Voted { vote: Vote::new_committed(7, 2), ..rival }), "the other leads");
    }
}
