//! Fast failover: replaces a leader that is known to be dead without an election timeout.
//!
//! Every survivor tells its own openraft that leadership was transferred to the next connected
//! voter. That voter may lack the last entries and lose, so it first polls the others for their
//! last log ids. The node with the longest log in the first responding quorum campaigns, and
//! receives votes although the dead leader's lease has not expired.
//!
//! Terms, votes and the log check are unchanged, so a wrong guess costs an election but never
//! safety, and a guess without a quorum costs nothing. Leases are voided, which is why reads never
//! rely on them. Election timeouts remain the fallback, for example when survivors are only partly
//! connected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::raft::TransferLeaderRequest;
use openraft_rt::{AsyncRuntime, WatchReceiver};
use quorate_types::quorum::majority;
use quorate_types::{Disk, GroupId, Lane, NodeId};

use crate::instance::{Instance, InstanceSlot, MemberConfig};
use crate::rpc::message::{Ballot, Message, Transfer};
use crate::rpc::outbox::Outbox;
use crate::settings::Timing;
use crate::types::{LogId, Vote, leader_of};

/// Starts failover if the current leader is dead. Call this whenever any peer disconnects, because
/// the next voter may have died with the leader.
pub(crate) fn on_peer_gone<RT: AsyncRuntime, D: Disk>(
    own: NodeId,
    group: GroupId,
    slot: &InstanceSlot<RT, D>,
    outbox: &Arc<Outbox<RT>>,
    timing: Timing,
) {
    let Some(instance) = slot.current() else { return };
    let vote = instance.server_metrics().borrow_watched().vote;
    let Some(dead) = leader_of(&vote).filter(|leader| outbox.is_dead(*leader)) else { return };
    let mut connected = MemberConfig::of(&instance).voters();
    connected.retain(|voter| *voter == own || outbox.is_up(*voter));
    let Some(next) = next_after(dead, &connected) else { return };
    let outbox = Arc::clone(outbox);
    let timeout = timing.append_timeout();
    drop(RT::spawn(async move {
        let mut to = next;
        if next == own {
            let best = poll_voters(&instance, &outbox, (own, vote), &connected, timeout).await;
            if let Some(best) = best.filter(|best| *best != own) {
                let transfer = Transfer { from: vote, to: best.0, last: None };
                outbox.notify(best, Lane::Vote, &Message::Transfer(transfer));
            }
            // A transfer to the dead leader starts no campaign but still ends its lease.
            to = best.unwrap_or(dead);
        }
        tracing::info!(%group, %dead, %to, "the leader is dead; starting fast failover");
        // openraft ignores the transfer if its vote has changed meanwhile.
        match instance.handle_transfer_leader(TransferLeaderRequest::new(vote, to.0, None)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::info!(%group, %error, "leadership transfer rejected"),
            Err(error) => tracing::info!(%group, %error, "failover skipped: raft has stopped"),
        }
    }));
}

/// Polls the connected voters for their last log ids with a pre-vote, which has no side effects.
/// Returns the node that would win an election, if any.
async fn poll_voters<RT: AsyncRuntime, D: Disk>(
    instance: &Instance<RT, D>,
    outbox: &Arc<Outbox<RT>>,
    (own, followed): (NodeId, Vote),
    connected: &BTreeSet<NodeId>,
    timeout: Duration,
) -> Option<NodeId> {
    let sets = MemberConfig::of(instance).sets;
    let last = || instance.data_metrics().borrow_watched().last_log;
    let vote = Vote::new(followed.leader_id.term + 1, own.0);
    let pre_vote = &Message::PreVote(Ballot { vote, last: last(), transfer: false });
    let request = |peer: NodeId| async move {
        (peer, outbox.request_with_timeout(peer, Lane::Vote, pre_vote, timeout).await)
    };
    let peers = connected.iter().copied().filter(|peer| *peer != own);
    let mut answers: FuturesUnordered<_> = peers.map(request).collect();
    let mut last_ids = LastLogIds::new();
    while let Some((peer, answer)) = answers.next().await {
        if let Ok(Message::Voted(voted)) = answer {
            last_ids.insert(peer, voted.last);
        }
        // This node may have accepted more appends from the dead leader meanwhile.
        last_ids.insert(own, last());
        if let Some(best) = best_of_a_quorum(own, &last_ids, &sets) {
            return Some(best);
        }
    }
    None
}

type LastLogIds = BTreeMap<NodeId, Option<LogId>>;

/// The voter with the longest log, preferring `own` on a tie; `None` until a majority of each voter
/// set has replied.
fn best_of_a_quorum(
    own: NodeId,
    last_ids: &LastLogIds,
    sets: &[BTreeSet<NodeId>],
) -> Option<NodeId> {
    let known =
        |set: &BTreeSet<NodeId>| last_ids.keys().filter(|voter| set.contains(voter)).count();
    let (best, _end) = last_ids.iter().max_by_key(|(voter, end)| (**end, **voter == own))?;
    sets.iter().all(|set| known(set) >= majority(set.len())).then_some(*best)
}

/// The successor of `dead` in the ring of ids. Nodes with the same connected set agree on it.
fn next_after(dead: NodeId, connected: &BTreeSet<NodeId>) -> Option<NodeId> {
    connected.range(dead..).chain(connected).next().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::CommittedLeaderId;

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn successor_is_next_in_ring() {
        assert_eq!(next_after(NodeId(2), &set(&[1, 4, 5])), Some(NodeId(4)));
        assert_eq!(next_after(NodeId(3), &set(&[1, 2])), Some(NodeId(1)));
        assert_eq!(next_after(NodeId(2), &set(&[])), None);
    }

    #[test]
    fn best_voter_needs_a_majority_of_each_set() {
        let leader = CommittedLeaderId::new(6);
        let end = |&(id, index): &(u64, u64)| (NodeId(id), Some(LogId::new(leader, index)));
        let best = |last_ids: &[(u64, u64)], sets: &[&[u64]]| {
            let sets = Vec::from_iter(sets.iter().map(|ids| set(ids)));
            best_of_a_quorum(NodeId(2), &last_ids.iter().map(end).collect(), &sets)
                .map(|best| best.0)
        };
        assert_eq!(best(&[(2, 10), (3, 10)], &[&[1, 2, 3]]), Some(2), "itself among equals");
        assert_eq!(best(&[(2, 10), (3, 11)], &[&[1, 2, 3]]), Some(3));
        assert_eq!(best(&[(2, 10), (3, 11)], &[&[1, 2, 3, 4, 5]]), None);
        let joint: [&[u64]; 2] = [&[1, 2, 3], &[1, 2, 4]];
        assert_eq!(best(&[(2, 10), (3, 11)], &joint), None);
        assert_eq!(best(&[(2, 10), (3, 11), (4, 9)], &joint), Some(3));
    }
}
