//! Membership changes: learners change one at a time, voters by joint consensus (Ongaro's thesis,
//! 4.3).
//!
//! Preconditions are checked before proposing, so a rejected change has no effect. The voter count
//! must be odd, except from the removal of a silent voter until its successor is added. New voters
//! must be admitted, be learners already, respond and be nearly caught up.
//! A quorum of the new set must respond, or nothing could commit again, not even a rollback. A
//! leader outside the new set transfers leadership first, to avoid leaving the group leaderless. If
//! a leader dies during joint consensus, the next leader's supervisor completes the change.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{ChangeMembers, EntryPayload, Precondition, ServerState};
use openraft_rt::{AsyncRuntime, Select2, WatchReceiver};
use quorate_types::quorum::{VotersError, check_voter_change, fault_tolerance};
use quorate_types::{Disk, NodeId};

use crate::instance::{BusyGuard, Instance, MemberConfig};
use crate::raft::Raft;
use crate::raft::transfer::TransferError;
use crate::types::{Membership, Tc};

type Written<RT> = Result<ClientWriteResponse<Tc<RT>>, RaftError<Tc<RT>, ClientWriteError<Tc<RT>>>>;

/// Maximum lag of a learner that becomes a voter: 20 ms at 50,000 entries per second.
const LAG_ENTRIES_MAX: u64 = 1_024;

const CATCH_UP: Duration = Duration::from_secs(10);

const COMMIT: Duration = Duration::from_secs(10);

/// An error changing a group's membership.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    /// This node is not the leader.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The number of voters is not allowed.
    #[error(transparent)]
    Size(#[from] VotersError),
    /// The node is not on the member list.
    #[error("{0} is not a member of the cluster; add it first")]
    Unadmitted(NodeId),
    /// The node is not a learner of this group yet.
    #[error("{0} is not a learner of the group yet; retry once it is reachable")]
    Unknown(NodeId),
    /// The node does not respond. A quorum that needs it might never form, even to roll back.
    #[error("{0} does not answer and would block every write; start it, then set the voters again")]
    Unresponsive(NodeId),
    /// The node would delay every commit until it has caught up.
    #[error("{node} is {entries} entries behind; try again when it has caught up")]
    Behind {
        /// The lagging node.
        node: NodeId,
        /// Its lag in entries.
        entries: u64,
    },
    /// The node must be removed from the voters first.
    #[error("{0} is a voter of the group; set the voters without it first")]
    Voter(NodeId),
    /// Another membership change is in progress.
    #[error("another membership change is in progress; retry when it completes")]
    InProgress,
    /// The outcome is unknown: the change may still commit.
    #[error("no quorum has confirmed the change; check the voters before retrying")]
    NoQuorum,
    /// The group has stopped on this node.
    #[error("the group has stopped on this node")]
    Stopped,
}

impl<RT: AsyncRuntime, D: Disk> Raft<RT, D> {
    /// The voters according to this node's log: one set, or two during joint consensus. Empty while
    /// the group does not run.
    pub fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        let instance = self.inner.slot.current();
        instance.map(|instance| MemberConfig::of(&instance).sets).unwrap_or_default()
    }

    /// Adds a learner. Returns once the change is committed, even if the node has not responded.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), MembersError> {
        let (instance, _guard) = self.lock_membership()?;
        if !self.inner.allow_list.admits(node) {
            return Err(MembersError::Unadmitted(node));
        }
        let config = MemberConfig::of(&instance);
        if config.learners.contains(&node) || config.voters().contains(&node) {
            return Ok(());
        }
        let nodes = [(node.0, ())].into();
        self.change(&instance, ChangeMembers::AddNodes(nodes)).await
    }

    /// Removes a learner from the group.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), MembersError> {
        let (instance, _guard) = self.lock_membership()?;
        let config = MemberConfig::of(&instance);
        if config.voters().contains(&node) {
            return Err(MembersError::Voter(node));
        }
        if !config.learners.contains(&node) {
            return Ok(());
        }
        self.change(&instance, ChangeMembers::RemoveNodes([node.0].into())).await
    }

    /// Replaces the voters by joint consensus; removed voters stay as learners. Returns once the
    /// new configuration is committed.
    ///
    /// A leader outside `voters` transfers leadership and returns `NotLeader`. Retry on its
    /// successor.
    pub async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembersError> {
        let (instance, _guard) = self.lock_membership()?;
        let config = MemberConfig::of(&instance);
        if config.is_joint() {
            return Err(MembersError::InProgress);
        }
        let old = config.voters();
        let timeout = self.inner.profile.timing().election_max();
        let is_silent = |node| node != self.inner.node && !self.inner.outbox.answers(node, timeout);
        check_voter_change(&old, &voters, is_silent)?;
        if old == voters {
            return Ok(());
        }
        let added: Vec<NodeId> = voters.difference(&old).copied().collect();
        for node in &added {
            if !self.inner.allow_list.admits(*node) {
                return Err(MembersError::Unadmitted(*node));
            }
            if !config.learners.contains(node) {
                return Err(MembersError::Unknown(*node));
            }
        }
        self.await_ready(&instance, &added, &voters).await?;
        if !voters.contains(&self.inner.node)
            && let Some(next) = self.best_of(&instance, old.intersection(&voters))
        {
            self.transfer_to(next).await.map_err(|error| match error {
                TransferError::NotLeader => MembersError::NotLeader { leader: None },
                TransferError::Timeout(_)
                | TransferError::Behind(_)
                | TransferError::Disconnected(_)
                | TransferError::Unresponsive(_)
                | TransferError::NotVoter(_) => MembersError::NoQuorum,
                TransferError::Stopped => MembersError::Stopped,
            })?;
            return Err(MembersError::NotLeader { leader: Some(next) });
        }
        let stay = old.iter().filter(|_| self.inner.faults.injected().removed_voter_kept);
        let ids = voters.iter().chain(stay).map(|voter| voter.0).collect();
        self.enter_joint(&instance, ids).await?;

        // An edit of the voters keeps only the last set, so an empty edit ends joint consensus.
        self.change(&instance, ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    /// Commits the joint configuration of the current voters and `voters`. openraft's own change
    /// skips this step where the quorums overlap anyway, as when one voter leaves.
    async fn enter_joint(
        &self,
        instance: &Instance<RT, D>,
        voters: BTreeSet<u64>,
    ) -> Result<(), MembersError> {
        let current = instance.server_metrics().borrow_watched().membership_config.clone();
        let [old] = current.membership().get_joint_config().as_slice() else {
            return Err(MembersError::InProgress);
        };
        let nodes = current.membership().nodes().map(|(node, ())| *node);
        let joint = Membership::new_with_defaults(vec![old.clone(), voters], nodes);

        let last_membership_log_id = *current.log_id();
        self.commit_membership(|| {
            let unchanged = Precondition::LastMembershipLogId { last_membership_log_id };
            instance.append_membership(joint.clone(), EntryPayload::Blank, [unchanged])
        })
        .await
    }

    fn lock_membership(&self) -> Result<(Instance<RT, D>, BusyGuard), MembersError> {
        let Some(instance) = self.inner.slot.current() else {
            return Err(if self.inner.slot.has_ended() {
                MembersError::Stopped
            } else {
                MembersError::NotLeader { leader: None }
            });
        };
        let status = self.status();
        if !status.is_leader {
            return Err(MembersError::NotLeader { leader: status.leader });
        }
        let guard =
            BusyGuard::take(&self.inner.changing_members).ok_or(MembersError::InProgress)?;
        Ok((instance, guard))
    }

    async fn change(
        &self,
        instance: &Instance<RT, D>,
        change: ChangeMembers<u64, ()>,
    ) -> Result<(), MembersError> {
        self.commit_membership(|| instance.change_membership(change.clone(), true)).await
    }

    async fn commit_membership<F>(&self, propose: impl Fn() -> F + Sync) -> Result<(), MembersError>
    where
        F: Future<Output = Written<RT>> + Send,
    {
        let committed = async {
            loop {
                match propose().await {
                    // A new leader must first commit an entry of its own term, and soon will.
                    Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::UncommittedLeaderLog(_),
                    ))) => RT::sleep(self.inner.profile.timing().heartbeat()).await,
                    result => return result,
                }
            }
        };

        match RT::timeout(COMMIT, committed).await {
            Err(_elapsed) => Err(MembersError::NoQuorum),
            Ok(Ok(_committed)) => Ok(()),
            Ok(Err(RaftError::APIError(error))) => Err(refused(error)),
            Ok(Err(RaftError::Fatal(_ended))) => Err(MembersError::NoQuorum),
        }
    }

    /// Waits until every added voter responds and is caught up, and a quorum of `voters` responds.
    async fn await_ready(
        &self,
        instance: &Instance<RT, D>,
        added: &[NodeId],
        voters: &BTreeSet<NodeId>,
    ) -> Result<(), MembersError> {
        let mut metrics = instance.metrics();
        let waiting = async {
            while let Some(error) = self.readiness_error(instance, added, voters) {
                if matches!(error, MembersError::NotLeader { .. }) {
                    return Err(error);
                }
                match RT::select2(metrics.changed(), RT::sleep(CATCH_UP / 100)).await {
                    Select2::First(Err(_ended)) => return Err(error),
                    Select2::First(Ok(())) | Select2::Second(()) => {}
                }
            }
            Ok(())
        };
        match RT::timeout(CATCH_UP, waiting).await {
            Ok(ready) => ready,
            Err(_elapsed) => self.readiness_error(instance, added, voters).map_or(Ok(()), Err),
        }
    }

    /// The reason why `voters` cannot take effect yet: lost leadership, an unresponsive added voter
    /// or quorum, or the added voter that lags most.
    fn readiness_error(
        &self,
        instance: &Instance<RT, D>,
        added: &[NodeId],
        voters: &BTreeSet<NodeId>,
    ) -> Option<MembersError> {
        let metrics = instance.metrics();
        let metrics = metrics.borrow_watched();
        // A stopped instance retains its last metrics, except for `state`.
        let (ServerState::Leader, Some(replication)) = (metrics.state, &metrics.replication) else {
            let other = metrics.current_leader.filter(|leader| *leader != metrics.id);
            return Some(MembersError::NotLeader { leader: other.map(NodeId) });
        };
        let timeout = self.inner.profile.timing().election_max();
        let (own, outbox) = (self.inner.node, &self.inner.outbox);
        let is_silent = |node: &&NodeId| **node != own && !outbox.answers(**node, timeout);
        let missing = voters.iter().filter(is_silent).nth(fault_tolerance(voters.len()));
        if let Some(silent) = added.iter().find(is_silent).or(missing) {
            return Some(MembersError::Unresponsive(*silent));
        }
        let matching = |node: &NodeId| replication.get(&node.0)?.map(|id| id.index);
        let lags = |node: &NodeId| lag(metrics.last_log_index, matching(node));
        let nodes = added.iter().map(|node| (*node, lags(node)));
        let behind = nodes.filter(|(_node, lag)| *lag > LAG_ENTRIES_MAX);
        let furthest = behind.max_by_key(|(_node, lag)| *lag);
        furthest.map(|(node, entries)| MembersError::Behind { node, entries })
    }

    /// The node with the longest log among `nodes`, preferring connected ones.
    fn best_of<'n>(
        &self,
        instance: &Instance<RT, D>,
        nodes: impl Iterator<Item = &'n NodeId>,
    ) -> Option<NodeId> {
        let metrics = instance.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        nodes
            .filter_map(|node| Some((replication.get(&node.0)?.map(|id| id.index), *node)))
            .max_by_key(|(matching, node)| {
                (!self.inner.outbox.is_gone(*node), *matching, std::cmp::Reverse(*node))
            })
            .map(|(_matching, node)| node)
    }
}

fn lag(last: Option<u64>, matching: Option<u64>) -> u64 {
    let count = |last: Option<u64>| last.map_or(0, |last| last + 1);
    count(last).saturating_sub(count(matching))
}

fn refused<RT: AsyncRuntime>(error: ClientWriteError<Tc<RT>>) -> MembersError {
    match error {
        ClientWriteError::ForwardToLeader(to) => {
            MembersError::NotLeader { leader: to.leader_id.map(NodeId) }
        }
        ClientWriteError::ChangeMembershipError(error) => match error {
            ChangeMembershipError::InProgress(_) => MembersError::InProgress,
            ChangeMembershipError::EmptyMembership(_) => VotersError::Empty.into(),
            ChangeMembershipError::LearnerNotFound(e) => MembersError::Unknown(NodeId(e.node_id)),
            // The first is retried. The others need node metadata or custom quorums.
            ChangeMembershipError::UncommittedLeaderLog(_)
            | ChangeMembershipError::NodeMetadataChanged(_)
            | ChangeMembershipError::UnprovenReadWriteIntersection(_)
            | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
            | ChangeMembershipError::UserDefined(_)
            | ChangeMembershipError::UnsupportedMembershipTransition(_) => MembersError::InProgress,
        },
        // The leader changed meanwhile. Its successor completes a joint consensus that it finds.
        ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_) => {
            MembersError::NoQuorum
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn lag_counts_missing_entries() {
        let lags = [(None, None), (Some(0), None), (Some(9), Some(4)), (Some(9), Some(9))];
        assert_eq!(lags.map(|(last, matching)| lag(last, matching)), [0, 1, 5, 0]);
    }

    #[test]
    fn one_change_at_a_time() {
        let busy = Arc::default();
        let first = BusyGuard::take(&busy);
        assert!(first.is_some() && BusyGuard::take(&busy).is_none());
        drop(first);
        assert!(BusyGuard::take(&busy).is_some());
    }
}
