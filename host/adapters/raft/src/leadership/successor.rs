//! Chooses the next leader without waiting for an election timeout.
//!
//! A planned transfer goes to the voter with the longest log. After a split vote, the candidate
//! that would win campaigns again at once. For a dead leader, see
//! [`crate::leadership::fast_failover`].

use std::cmp::Reverse;

use openraft_rt::{AsyncRuntime, WatchReceiver};
use quorate_types::{Disk, NodeId};

use crate::instance::Instance;
use crate::rpc::message::Voted;
use crate::rpc::outbox::Outbox;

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
    if !wins_tie((me, &own), (rival, voted)) {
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
fn wins_tie((one, own): (NodeId, &Voted), (other, rivals): (NodeId, &Voted)) -> bool {
    let campaigns = |id: NodeId, voted: &Voted| {
        let candidate = voted.vote.leader_id.voted_for == id.0;
        candidate && !voted.vote.committed && !voted.granted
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
    fn exactly_one_candidate_wins_a_tie() {
        let last = |term, index| Some(LogId::new(CommittedLeaderId::new(term), index));
        let candidate = |term, id, last| Voted { vote: Vote::new(term, id), granted: false, last };
        let rival = candidate(7, 2, last(6, 10));
        let goes = |id, own: Voted| wins_tie((NodeId(id), &own), (NodeId(2), &rival));
        assert!(goes(1, candidate(7, 1, last(6, 10))), "the lower id");
        assert!(!goes(3, candidate(7, 3, last(6, 10))));
        assert!(goes(3, candidate(7, 3, last(6, 11))), "more of the log");
        assert!(!goes(1, candidate(7, 1, last(5, 11))), "but of an older term");
        assert!(!goes(1, candidate(8, 1, last(6, 10))), "different terms");
        assert!(!goes(1, candidate(7, 3, last(6, 10))), "it votes for a third");
        assert!(!goes(1, Voted { vote: Vote::new_committed(7, 1), ..rival }), "it leads");
        let own = candidate(7, 1, last(6, 10));
        let other = |rival: Voted| wins_tie((NodeId(1), &own), (NodeId(2), &rival));
        assert!(other(rival));
        assert!(!other(Voted { granted: true, ..rival }));
        assert!(!other(candidate(7, 3, last(6, 10))), "the other votes for a third");
        assert!(!other(Voted { vote: Vote::new_committed(7, 2), ..rival }), "the other leads");
    }
}
