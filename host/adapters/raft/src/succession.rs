//! Who follows a leader that is known to be dead, without waiting for a timer.
//!
//! Every survivor tells its own openraft that the leadership was handed to the next voter
//! that is connected. That one may lack the leader's last entries, and would be refused; so it
//! first asks the others where their logs end. Of the first quorum that has answered, whoever
//! has most campaigns, and is voted for although the dead leader's lease still runs.
//!
//! Terms, votes and the log check are untouched, so a wrong guess costs an election and never
//! safety, and one of a node that reaches no quorum costs nothing. It does void leases, which is
//! why reads here never rely on them. Timers decide where all this comes to nothing, as it may
//! among survivors that do not all reach each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::raft::TransferLeaderRequest;
use openraft_rt::{AsyncRuntime, WatchReceiver};
use quorate_types::quorum::majority;
use quorate_types::{Disk, Lane, NodeId};

use crate::instance::Instance;
use crate::members::Standing;
use crate::message::{Ballot, Message, Transfer};
use crate::outbox::Outbox;
use crate::raft::{Inner, Raft};
use crate::types::{LogId, Vote, leader_of};

/// Hands over where the leader that this node follows is dead. It is for whenever a peer goes: the
/// next voter may have died with the leader.
pub(crate) fn after_death<RT: AsyncRuntime, D: Disk>(raft: &Raft<RT, D>) {
    let Inner { node, group, slot, outbox, profile, .. } = &*raft.inner;
    let Some(instance) = slot.current() else { return };
    let vote = instance.server_metrics().borrow_watched().vote;
    let Some(dead) = leader_of(&vote).filter(|leader| outbox.is_dead(*leader)) else { return };
    let mut there = Standing::of(&instance).voters();
    there.retain(|voter| voter == node || outbox.is_up(*voter));
    let Some(next) = next_after(dead, &there) else { return };
    let (own, group, outbox) = (*node, *group, Arc::clone(outbox));
    let patience = profile.timing().append_timeout();
    drop(RT::spawn(async move {
        let mut to = next;
        if next == own {
            let best = canvass(&instance, &outbox, (own, vote), &there, patience).await;
            if let Some(best) = best.filter(|best| *best != own) {
                let transfer = Transfer { from: vote, to: best.0, last: None };
                outbox.tell(best, Lane::Vote, &Message::Transfer(transfer));
            }
            // Handed to the dead, nobody campaigns, and its lease ends all the same.
            to = best.unwrap_or(dead);
        }
        tracing::info!(%group, %dead, %to, "the leader is dead; hands over");
        // Nothing comes of it where openraft has another vote by now.
        match instance.handle_transfer_leader(TransferLeaderRequest::new(vote, to.0, None)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::info!(%group, %error, "hand-over not taken"),
            Err(error) => tracing::info!(%group, %error, "hand-over after the end"),
        }
    }));
}

/// Asks the voters that are there where their logs end, by a pre-vote, which changes nothing with
/// them: who would be elected, if anybody.
async fn canvass<RT: AsyncRuntime, D: Disk>(
    instance: &Instance<RT, D>,
    outbox: &Arc<Outbox<RT>>,
    (own, followed): (NodeId, Vote),
    there: &BTreeSet<NodeId>,
    patience: Duration,
) -> Option<NodeId> {
    let sets = Standing::of(instance).sets;
    let last = || instance.data_metrics().borrow_watched().last_log;
    let vote = Vote::new(followed.leader_id.term + 1, own.0);
    let question = &Message::PreVote(Ballot { vote, last: last(), transfer: false });
    let ask = |peer: NodeId| async move {
        (peer, outbox.ask_within(peer, Lane::Vote, question, patience).await)
    };
    let peers = there.iter().copied().filter(|peer| *peer != own);
    let mut answers: FuturesUnordered<_> = peers.map(ask).collect();
    let mut ends = Ends::new();
    while let Some((peer, answer)) = answers.next().await {
        if let Ok(Message::Voted(voted)) = answer {
            ends.insert(peer, voted.last);
        }
        // Appends of the dead leader may have been taken meanwhile.
        ends.insert(own, last());
        if let Some(best) = best_of_a_quorum(own, &ends, &sets) {
            return Some(best);
        }
    }
    None
}

/// Where the log of each voter ends that has said so.
type Ends = BTreeMap<NodeId, Option<LogId>>;

/// Whoever has most of the log, and among equals `own`; none before a majority of each set of voters
/// has said how much it has.
fn best_of_a_quorum(own: NodeId, ends: &Ends, sets: &[BTreeSet<NodeId>]) -> Option<NodeId> {
    let known = |set: &BTreeSet<NodeId>| ends.keys().filter(|voter| set.contains(voter)).count();
    let (best, _end) = ends.iter().max_by_key(|(voter, end)| (**end, **voter == own))?;
    sets.iter().all(|set| known(set) >= majority(set.len())).then_some(*best)
}

/// Of these the one after `dead` in the ring of ids: the same wherever the same are there.
fn next_after(dead: NodeId, there: &BTreeSet<NodeId>) -> Option<NodeId> {
    there.range(dead..).chain(there).next().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::CommittedLeaderId;

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn the_next_voter_is_the_next_in_the_ring() {
        assert_eq!(next_after(NodeId(2), &set(&[1, 4, 5])), Some(NodeId(4)));
        assert_eq!(next_after(NodeId(3), &set(&[1, 2])), Some(NodeId(1)));
        assert_eq!(next_after(NodeId(2), &set(&[])), None);
    }

    #[test]
    fn the_best_is_known_once_a_majority_of_each_set_has_answered() {
        let end = |&(id, index): &(u64, u64)| {
            (NodeId(id), Some(LogId::new(CommittedLeaderId::new(6), index)))
        };
        let best = |ends: &[(u64, u64)], sets: &[&[u64]]| {
            let sets = Vec::from_iter(sets.iter().map(|ids| set(ids)));
            best_of_a_quorum(NodeId(2), &ends.iter().map(end).collect(), &sets).map(|best| best.0)
        };
        assert_eq!(best(&[(2, 10), (3, 10)], &[&[1, 2, 3]]), Some(2), "itself among equals");
        assert_eq!(best(&[(2, 10), (3, 11)], &[&[1, 2, 3]]), Some(3));
        assert_eq!(best(&[(2, 10), (3, 11)], &[&[1, 2, 3, 4, 5]]), None);
        let joint: [&[u64]; 2] = [&[1, 2, 3], &[1, 2, 4]];
        assert_eq!(best(&[(2, 10), (3, 11)], &joint), None);
        assert_eq!(best(&[(2, 10), (3, 11), (4, 9)], &joint), Some(3));
    }
}
