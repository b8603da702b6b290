//! Tests of membership changes: growing, shrinking, replacing nodes and rejected changes.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::EntryPayload;
use openraft_rt::{AsyncRuntime, Instant};
use openraft_rt_tokio::TokioRuntime;
use quorate_ledger::{ClusterMember, Command, Outcome, SystemCommand};
use quorate_sim_runtime::SimRuntime;
use quorate_types::quorum::VotersError;
use quorate_types::{DisconnectReason, GroupId, Index, Lane, NodeId, Time};

use super::cluster::{Cluster, GROUP, Settings, task_of};
use super::scenarios::on_both_runtimes;
use crate::raft::members::MembersError;
use crate::rpc::message::{Append, Message, encode};
use crate::types::{CommittedLeaderId, Entry, LogId, Membership, Vote};
use crate::{Compaction, Profile};

on_both_runtimes!(
    group_grows_to_seven_and_shrinks_to_three_under_load,
    voter_set_without_live_quorum_is_rejected,
    dead_member_is_replaced,
    departing_leader_transfers_leadership_first,
    next_leader_completes_joint_consensus,
    invalid_membership_changes_return_specific_errors,
    unlisted_voter_is_rejected_by_leader_and_follower,
    frame_for_another_group_is_dropped,
);

fn set(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

impl<RT: AsyncRuntime> Cluster<RT> {
    /// Retries `change` on the current leader until it succeeds.
    async fn change<F>(&self, change: impl Fn(crate::Raft<RT, super::slow_disk::SlowDisk<RT>>) -> F)
    where
        F: Future<Output = Result<(), MembersError>>,
    {
        let deadline = RT::Instant::now() + Duration::from_secs(60);
        loop {
            let leader = self.leader().await;
            match change(self.handle(leader)).await {
                Ok(()) => return,
                Err(
                    error @ (MembersError::NotLeader { .. }
                    | MembersError::InProgress
                    | MembersError::NoQuorum),
                ) => {
                    assert!(RT::Instant::now() < deadline, "{error}");
                    RT::sleep(Duration::from_millis(5)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn add(&mut self, id: u64) {
        self.join(NodeId(id)).await;
        self.change(|raft| async move { raft.add_learner(NodeId(id)).await }).await;
    }

    async fn vote_with(&self, ids: &[u64]) {
        self.change(|raft| {
            let voters = set(ids);
            async move { raft.change_voters(voters).await }
        })
        .await;
    }

    async fn vote_under_load(&mut self, ids: &[u64]) {
        let leader = self.leader().await;
        let (raft, voters) = (self.handle(leader), set(ids));
        let changing = RT::spawn(async move { raft.change_voters(voters).await });
        self.submit(20).await;
        // A departing leader only transfers leadership; the retry below completes the change.
        drop(changing.await);
        self.vote_with(ids).await;
    }

    async fn until_voters(&self, ids: &[u64]) {
        let voters: Vec<NodeId> = set(ids).into_iter().collect();
        self.until("the voters", |cluster| {
            let mut statuses = cluster.live().into_iter().map(|id| cluster.status(id));
            statuses.all(|status| status.voters == voters && !status.joint)
        })
        .await;
    }
}

async fn group_grows_to_seven_and_shrinks_to_three_under_load<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(20).await;
    for id in 4..=7 {
        cluster.add(id).await;
        cluster.submit(5).await;
    }
    cluster.vote_under_load(&[1, 2, 3, 4, 5]).await;
    cluster.until_voters(&[1, 2, 3, 4, 5]).await;
    cluster.vote_under_load(&[1, 2, 3, 4, 5, 6, 7]).await;
    // Seven voters tolerate three failures.
    for id in [2, 4, 6] {
        cluster.kill(NodeId(id), Some(DisconnectReason::Refused));
    }
    cluster.submit(20).await;
    for id in [2, 4, 6] {
        cluster.boot(NodeId(id)).await;
    }
    cluster.vote_under_load(&[3, 4, 5, 6, 7]).await;
    cluster.vote_under_load(&[5, 6, 7]).await;
    cluster.until_voters(&[5, 6, 7]).await;
    for id in 1..=4 {
        cluster.change(|raft| async move { raft.remove_learner(NodeId(id)).await }).await;
        cluster.kill(NodeId(id), Some(DisconnectReason::Closed));
    }
    cluster.submit(10).await;
    cluster.settle().await;
    assert_eq!(cluster.acked.len(), 20 + 20 + 20 + 20 + 20 + 20 + 20 + 10);
}

async fn dead_member_is_replaced<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(10).await;
    let dead = cluster.follower().await;
    cluster.kill(dead, Some(DisconnectReason::Refused));
    cluster.add(4).await;
    let mut voters = BTreeSet::from([NodeId(4)]);
    voters.extend(cluster.live());
    let ids: Vec<u64> = voters.iter().map(|id| id.0).collect();
    cluster.vote_under_load(&ids).await;
    cluster.change(|raft| async move { raft.remove_learner(dead).await }).await;
    // The group tolerates another failure now.
    let next = cluster.lose_follower().await;
    cluster.submit(10).await;
    cluster.boot(next).await;
    cluster.until_voters(&ids).await;
    cluster.settle().await;
}

async fn departing_leader_transfers_leadership_first<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(5, 1).await;
    cluster.submit(5).await;
    let leaving = cluster.leader().await;
    let rest: BTreeSet<NodeId> = cluster.ids().into_iter().filter(|id| *id != leaving).collect();
    let voters: BTreeSet<NodeId> = rest.into_iter().take(3).collect();
    let answer = cluster.handle(leaving).change_voters(voters.clone()).await;
    let Err(MembersError::NotLeader { leader: Some(next) }) = answer else { panic!("{answer:?}") };
    assert!(voters.contains(&next));
    let ids: Vec<u64> = voters.iter().map(|id| id.0).collect();
    cluster.vote_with(&ids).await;
    cluster.until_voters(&ids).await;
    assert!(cluster.status(leaving).learners.contains(&leaving), "still a learner");
    cluster.submit(5).await;
    cluster.settle().await;
}

async fn next_leader_completes_joint_consensus<RT: AsyncRuntime>() {
    for round in 0..6_u64 {
        let mut cluster = Cluster::<RT>::raft(3, round).await;
        cluster.submit(3).await;
        cluster.add(4).await;
        cluster.add(5).await;
        let leader = cluster.leader().await;
        let raft = cluster.handle(leader);
        let all = set(&[1, 2, 3, 4, 5]);
        let changing = RT::spawn({
            let all = all.clone();
            async move { raft.change_voters(all).await }
        });
        RT::sleep(Duration::from_micros(200 * round)).await;
        cluster.kill(leader, Some(DisconnectReason::Refused));
        drop(changing);
        cluster.submit(3).await;
        let whole =
            |cluster: &Cluster<RT>| cluster.live().into_iter().all(|id| !cluster.status(id).joint);
        cluster.until("no joint step", whole).await;
        cluster.boot(leader).await;
        cluster.vote_with(&[1, 2, 3, 4, 5]).await;
        cluster.until_voters(&[1, 2, 3, 4, 5]).await;
        cluster.settle().await;
    }
}

async fn voter_set_without_live_quorum_is_rejected<RT: AsyncRuntime>() {
    // The leader must last through the ten seconds that a change waits, on a busy machine too.
    let settings = Settings { profile: Profile::Wan, ..Settings::default() };
    let mut cluster = Cluster::<RT>::start(5, 1, settings).await;
    cluster.submit(1).await;
    let leader = cluster.leader().await;
    let dead: Vec<NodeId> = cluster.ids().into_iter().filter(|id| *id != leader).take(2).collect();
    dead.iter().for_each(|id| cluster.kill(*id, Some(DisconnectReason::Refused)));
    let rest: Vec<u64> = dead.iter().chain([&leader]).map(|id| id.0).collect();
    let refused = cluster.handle(leader).change_voters(set(&rest)).await;
    assert!(
        matches!(refused, Err(MembersError::Unresponsive(id)) if dead.contains(&id)),
        "{refused:?}"
    );
    cluster.submit(1).await;
}

#[test]
fn removal_of_one_voter_uses_joint_consensus() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::settled(3, 1).await;
        cluster.lose_follower().await;
        let leader = cluster.leader().await;
        let before = cluster.status(leader).last_log;

        cluster.handle(leader).change_voters(cluster.live().into_iter().collect()).await.unwrap();

        let after = cluster.status(leader);
        assert_eq!((after.voters, after.joint), (cluster.live(), false));
        assert_eq!(after.last_log.0, before.0 + 2, "the joint entry, then the new voters");
    });
}

#[test]
fn partitioned_leader_reports_not_leader_for_voter_change() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::raft(3, 1).await;
        cluster.add(4).await;
        cluster.add(5).await;
        let leader = cluster.leader().await;
        cluster.kill(NodeId(4), Some(DisconnectReason::Refused));
        cluster.isolate(leader);
        let refused = cluster.handle(leader).change_voters(set(&[1, 2, 3, 4, 5])).await;
        assert_eq!(refused, Err(MembersError::NotLeader { leader: None }));
    });
}

async fn invalid_membership_changes_return_specific_errors<RT: AsyncRuntime>() {
    // A late joiner needs a snapshot, which takes minutes at this rate.
    let compaction = Compaction { entries_per_snapshot: 50, entries_kept: 10 };
    let snapshot_bytes_per_s = Some(1_000);
    // A busy machine may be late with an answer.
    let profile = Profile::Wan;
    let settings = Settings { compaction, snapshot_bytes_per_s, profile, ..Settings::default() };
    let mut cluster = Cluster::<RT>::start(3, 1, settings).await;
    cluster.submit(1).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let raft = cluster.handle(leader);
    let voters = |ids: &[u64]| raft.change_voters(set(ids));
    assert_eq!(voters(&[]).await, Err(VotersError::Empty.into()));
    assert_eq!(voters(&[1, 2]).await, Err(VotersError::Even(2).into()));
    assert_eq!(voters(&[1, 2, 3, 4]).await, Err(VotersError::Even(4).into()));
    let many: Vec<u64> = (1..=9).collect();
    assert_eq!(voters(&many).await, Err(VotersError::TooMany(9).into()));
    assert_eq!(voters(&[1, 2, 4]).await, Err(MembersError::Unknown(NodeId(4))));
    assert_eq!(raft.remove_learner(leader).await, Err(MembersError::Voter(leader)));
    assert_eq!(raft.remove_learner(NodeId(9)).await, Ok(()), "already absent");
    let there = cluster.handle(follower).add_learner(NodeId(4)).await;
    assert_eq!(there, Err(MembersError::NotLeader { leader: Some(leader) }));
    // Promoting absent learners would block every commit, including a rollback.
    raft.add_learner(NodeId(4)).await.unwrap();
    raft.add_learner(NodeId(5)).await.unwrap();
    assert_eq!(voters(&[1, 2, 3, 4, 5]).await, Err(MembersError::Unresponsive(NodeId(4))));
    // The snapshot needs several chunks, because the rate limit applies between chunks.
    cluster.input_bytes = 2_000;
    for _ in 0..11 {
        let commands: Vec<_> = (0..100).map(|_| cluster.submission()).collect();
        for answer in raft.propose_batch(&commands).await.unwrap() {
            cluster.acked.push(task_of(&answer.unwrap().1));
        }
    }
    cluster.until("the log cut", |c| c.status(leader).purged > Index(1_000)).await;
    cluster.join(NodeId(4)).await;
    cluster.join(NodeId(5)).await;
    let behind = voters(&[1, 2, 3, 4, 5]).await;
    assert!(matches!(behind, Err(MembersError::Behind { entries: 1_100.., .. })), "{behind:?}");
    // A second change is rejected while the first waits.
    let mut waiting = Box::pin(voters(&[1, 2, 3, 4, 5]));
    RT::timeout(Duration::from_millis(20), &mut waiting).await.expect_err("the learners lag");
    assert_eq!(voters(&[1, 2, 3]).await, Err(MembersError::InProgress));
    let waited = waiting.await;
    assert!(matches!(waited, Err(MembersError::Behind { .. })));
    cluster.isolate(leader);
    let alone = voters(&[leader.0]).await;
    assert!(
        matches!(alone, Err(MembersError::NoQuorum | MembersError::NotLeader { .. })),
        "{alone:?}"
    );
}

async fn unlisted_voter_is_rejected_by_leader_and_follower<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(1).await;
    let leader = cluster.leader().await;
    let member = |id: u64| ClusterMember {
        id: NodeId(id),
        name: format!("node-{id}"),
        peer: format!("peer-{id}"),
        address: format!("127.0.0.1:{}", 7_000 + id),
    };
    let seed = SystemCommand::SeedMembers((1..=3).map(member).collect());
    let seed = Command::from(seed).encode(Time(1));
    let (_index, outcome) = cluster.handle(leader).propose(seed).await.unwrap();
    assert_eq!(outcome, Outcome::Done);
    cluster.settle().await;
    let leader = cluster.leader().await;
    let refused = cluster.handle(leader).add_learner(NodeId(4)).await;
    assert_eq!(refused, Err(MembersError::Unadmitted(NodeId(4))));
    // A follower rejects the entry even if a leader proposes it.
    let follower = cluster.follower().await;
    let status = cluster.status(follower);
    let prev = LogId::new(CommittedLeaderId::new(status.term.0), status.last_log.0 - 1);
    let next = LogId::new(CommittedLeaderId::new(status.term.0), status.last_log.0);
    let unknown = Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3, 4])], []);
    let append = Append {
        vote: Vote::new_committed(status.term.0, leader.0),
        prev: Some(prev),
        commit: None,
        entries: vec![Entry { log_id: next, payload: EntryPayload::Membership(unknown) }],
    };
    let frame = encode(GROUP, 1, &Message::Append(append));
    cluster.handle(follower).deliver(leader, Lane::Append, frame).await;
    // Once admitted, the node may become a voter.
    let admit = Command::from(SystemCommand::AdmitMember(member(4))).encode(Time(2));
    cluster.handle(leader).propose(admit).await.unwrap();
    cluster.settle().await;
    assert_eq!(cluster.status(follower).voters, [1, 2, 3].map(NodeId));
    cluster.add(4).await;
    cluster.vote_with(&[2, 3, 4]).await;
    cluster.until_voters(&[2, 3, 4]).await;
    cluster.submit(3).await;
    cluster.settle().await;
}

async fn frame_for_another_group_is_dropped<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::settled(3, 3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let before = cluster.status(follower);
    let vote = Vote::new_committed(before.term.0 + 7, leader.0);
    let append = Append { vote, prev: None, commit: None, entries: Vec::new() };
    for lane in [Lane::Append, Lane::Vote] {
        let frame = encode(GroupId(GROUP.0 + 1), 1, &Message::Append(append.clone()));
        cluster.handle(follower).deliver(leader, lane, frame).await;
    }
    cluster.submit(3).await;
    cluster.settle().await;
    assert_eq!(cluster.status(follower).term, before.term, "the other term was ignored");
}
