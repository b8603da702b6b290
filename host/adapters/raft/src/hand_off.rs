//! Leadership that moves without waiting for a timer.
//!
//! Planned: the leader asks a voter to campaign at once and waits until it leads.
//! After a tie: of two candidates that keep each other from a quorum the one that
//! would win campaigns again at once, and not after another election timeout.
//! After a death: see [`crate::succession`].

use std::cmp::Reverse;
use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft_rt::{AsyncRuntime, Instant, WatchReceiver};
use quorate_types::{Disk, NodeId};

use crate::instance::Instance;
use crate::message::Voted;
use crate::outbox::Outbox;
use crate::raft::Raft;

/// Entries that a voter may lack and be taken for caught up: what is under way at a busy leader.
const LAG_MAX: u64 = 1_024;

/// Why leadership did not move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node does not lead.
    #[error("this node does not lead the group")]
    NotLeader,
    /// Only a voter can lead.
    #[error("{0} is not a voter of the group")]
    NotVoter(NodeId),
    /// It lacks more of the log than a moment's worth. Nothing was begun.
    #[error("{0} is not caught up")]
    Behind(NodeId),
    /// It went away, and has not come back. Nothing was begun.
    #[error(
        "{0} is not connected, and nobody else is asked in its place: name a voter that is up, or none, \
         for the one that has most of the log"
    )]
    Gone(NodeId),
    /// It has not answered for longer than a follower that is well takes. Nothing was begun.
    #[error("{0} does not answer at the moment")]
    Silent(NodeId),
    /// It did not take over in time.
    #[error("{0} did not take over in time")]
    Late(NodeId),
    /// The group has stopped on this node.
    #[error("the group has stopped on this node")]
    Stopped,
}

impl<RT: AsyncRuntime, D: Disk> Raft<RT, D> {
    /// Hands leadership to this voter, if it is ready, or to the one that has most of the log where
    /// none is named. To hand it to itself is done already, and so it is where nobody else votes.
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

    /// Hands leadership to this voter if it answers and is caught up; where it is not, nothing is
    /// begun, and whoever leads goes on. A hand-over that is begun in vain stops all proposals
    /// for two election timeouts.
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

    /// Hands leadership to another voter and waits until it leads. Proposals meanwhile are refused
    /// with its name.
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
        // The voter has an election timeout to flush its log, and one to be elected.
        let patience = self.inner.profile.timing().election_max() * 2;
        match RT::timeout(patience, moved).await {
            Ok(Ok(_leads)) => Ok(()),
            Ok(Err(_ended)) => Err(TransferError::Stopped),
            Err(_late) => {
                // openraft takes no proposal any more once it has begun to hand over, though
                // nobody took it: only a new instance leads again.
                self.inner.flags.restart.store(true, Ordering::Release);
                Err(TransferError::Late(to))
            }
        }
    }
}

/// On a leader of several voters: of those that are there, the one that has most of its log.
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

/// Campaigns again where `rival`, which votes for itself, would have to vote for this node.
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
        // Others may have elected the rival: then they say so before this disturbs it.
        if let Err(error) = instance.trigger().elect(true).await {
            tracing::debug!(%error, "a tie was broken after the end");
        }
    }));
}

/// Whether both campaign in one term, and the first has more of the log, or as much and the lower id.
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
        assert!(!goes(1, stands(8, 1, last(6, 10))), "it has gone on");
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
