//! Scenarios of normal operation and of single faults.

use std::any::TypeId;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use openraft_rt_tokio::TokioRuntime;
use quorate_sim_runtime::{SimInstant, SimRuntime};
use quorate_types::limits::COMMAND_BYTES_MAX;
use quorate_types::{DisconnectReason, NodeId};

use super::cluster::{Cluster, Settings, task_of};
use super::mesh::Conditions;
use crate::raft::propose::{ProposeError, ReadError, WAITING_MAX};
use crate::raft::transfer::TransferError;
use crate::settings::Profile;

macro_rules! on_both_runtimes {
    ($($scenario:ident),+ $(,)?) => {
        mod on_tokio {
            use openraft_rt::AsyncRuntime;

            $(#[test]
            fn $scenario() {
                super::TokioRuntime::new(2).block_on(super::$scenario::<super::TokioRuntime>());
            })+
        }
        mod simulated {
            use openraft_rt::AsyncRuntime;

            $(#[test]
            fn $scenario() {
                super::SimRuntime::with_seed(7).block_on(super::$scenario::<super::SimRuntime>());
            })+
        }
    };
}

pub(super) use on_both_runtimes;

/// Timing bounds are asserted only in simulated time, because a real machine can stall.
pub(super) fn is_simulated<RT: AsyncRuntime>() -> bool {
    TypeId::of::<RT>() == TypeId::of::<SimRuntime>()
}

#[track_caller]
pub(super) fn assert_within<RT: AsyncRuntime>(elapsed: Duration, bound: Duration) {
    assert!(elapsed < bound || !is_simulated::<RT>(), "{elapsed:?}, and {bound:?} are allowed");
}

on_both_runtimes!(
    three_nodes_elect_commit_and_agree,
    single_voter_commits_alone,
    batched_proposals_keep_their_order,
    leader_death_triggers_fast_failover,
    leader_death_triggers_election_timeout,
    all_nodes_restart_from_their_disks,
    partitioned_leader_rejects_writes_and_steps_down,
    send_only_leader_does_not_block_elections,
    reads_are_confirmed_by_a_quorum_and_only_on_the_leader,
    leadership_moves_on_request,
    transfer_to_unresponsive_voter_does_not_block_writes,
    leader_transfers_leadership_on_shutdown,
    unknown_command_stops_group_and_is_never_skipped,
    disk_failure_stops_only_its_node,
    invalid_proposals_return_specific_errors,
);

async fn three_nodes_elect_commit_and_agree<RT: AsyncRuntime>() {
    let cluster = Cluster::<RT>::settled(3, 20).await;
    let leader = cluster.leader().await;
    for id in cluster.ids() {
        let status = cluster.status(id);
        assert_eq!(status.voters, cluster.ids());
        assert_eq!((status.leader, status.is_leader), (Some(leader), id == leader));
        let observed = cluster.observed(id);
        assert_eq!(observed.leadership.last(), Some(&(Some(leader), status.term)));
        assert_eq!((observed.applied, observed.events), (status.applied, 20), "one event a task");
        assert_eq!(observed.failed, [] as [String; 0]);
    }
    assert_within::<RT>(cluster.status(leader).quorum_ack_age.unwrap(), Duration::from_secs(1));
}

async fn single_voter_commits_alone<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(1, 1).await;
    cluster.submit(3).await;
    // Longer than the watchdog timeout for a leader of several voters.
    RT::sleep(Profile::Default.timing().watchdog() * 2).await;
    cluster.submit(1).await;
    cluster.settle().await;
    assert_eq!(cluster.observed(NodeId(1)).leadership.len(), 1, "it led all the time");
    cluster.handle(NodeId(1)).read_barrier().await.unwrap();
}

async fn batched_proposals_keep_their_order<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(1).await;
    let leader = cluster.leader().await;
    let commands: Vec<Bytes> = (0..100).map(|_| cluster.submission()).collect();
    let answers = cluster.handle(leader).propose_batch(&commands).await.unwrap();
    let answers: Vec<_> = answers.into_iter().map(|answer| answer.unwrap()).collect();
    assert!(answers.windows(2).all(|pair| pair[0].0.0 + 1 == pair[1].0.0), "{answers:?}");
    let tasks: Vec<_> = answers.iter().map(|(_, outcome)| task_of(outcome)).collect();
    assert!(tasks.is_sorted());
    cluster.acked.extend(tasks);
    cluster.settle().await;
}

async fn leader_death_triggers_fast_failover<RT: AsyncRuntime>() {
    let elapsed = time_without_leader::<RT>(DisconnectReason::Refused).await;
    // A timeout-driven election takes at least 450 ms: the lease plus the minimum timeout.
    assert_within::<RT>(elapsed, Duration::from_millis(300));
}

async fn leader_death_triggers_election_timeout<RT: AsyncRuntime>() {
    let elapsed = time_without_leader::<RT>(DisconnectReason::Timeout).await;
    assert_within::<RT>(elapsed, Duration::from_secs(10));
}

/// Measures from the leader's power loss to the next acknowledgement, then restarts the node.
async fn time_without_leader<RT: AsyncRuntime>(gone: DisconnectReason) -> Duration {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(10).await;
    let dead = cluster.leader().await;
    let since = RT::Instant::now();
    cluster.kill(dead, Some(gone));
    cluster.submit(1).await;
    let elapsed = RT::Instant::now() - since;
    println!("{gone:?}: {elapsed:?} to the next acknowledgement");
    assert_ne!(cluster.leader().await, dead);
    cluster.submit(9).await;
    cluster.boot(dead).await;
    cluster.settle().await;
    assert_eq!(cluster.acked.len(), 20);
    elapsed
}

async fn all_nodes_restart_from_their_disks<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::settled(3, 30).await;
    let leader = cluster.leader().await;
    let before = cluster.status(leader);
    for id in cluster.ids() {
        cluster.kill(id, None);
    }
    for id in cluster.ids() {
        cluster.boot(id).await;
    }
    cluster.submit(1).await;
    cluster.settle().await;
    let leader = cluster.leader().await;
    let after = cluster.status(leader);
    assert!(after.term > before.term, "nobody came back as leader of its old term");
    assert!(after.last_log > before.last_log, "the log survived the restart");
    assert_eq!(cluster.observed(leader).events, 31, "what was committed was applied once more");
}

async fn partitioned_leader_rejects_writes_and_steps_down<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let old = cluster.leader().await;
    let term = cluster.status(old).term;
    cluster.isolate(old);
    // The proposal is accepted during the lease, so its outcome is unknown, but it must not hang.
    let (command, raft) = (cluster.submission(), cluster.handle(old));
    let since = RT::Instant::now();
    let taken = RT::timeout(Duration::from_secs(60), raft.propose(command)).await.unwrap();
    assert_within::<RT>(since.elapsed(), Duration::from_secs(10));
    assert_eq!(taken, Err(ProposeError::Unknown));
    let restarted = |c: &Cluster<RT>| {
        let observed = c.observed(old).leadership;
        observed.contains(&(Some(old), term))
            && observed.last().is_some_and(|(leader, _)| leader.is_none())
    };
    cluster.until("its restart", restarted).await;
    let command = cluster.submission();
    let refused = cluster.handle(old).propose(command).await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
    cluster.submit(5).await;
    cluster.heal();
    cluster.settle().await;
    assert!(cluster.status(old).term > term);
}

async fn send_only_leader_does_not_block_elections<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let send_only = cluster.leader().await;
    let since = RT::Instant::now();
    // The leader's heartbeats continue and renew the followers' leases.
    cluster.drop_inbound(send_only);
    let replaced =
        |c: &Cluster<RT>| c.ids().into_iter().any(|id| id != send_only && c.status(id).is_leader);
    cluster.until("another leader", replaced).await;
    cluster.submit(5).await;
    let elapsed = RT::Instant::now() - since;
    assert_within::<RT>(elapsed, Duration::from_secs(10));
    cluster.heal();
    cluster.settle().await;
}

async fn reads_are_confirmed_by_a_quorum_and_only_on_the_leader<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let leader = cluster.leader().await;
    let raft = cluster.handle(leader);
    let index = raft.read_barrier().await.unwrap();
    assert!(raft.view().index() <= index && raft.view().task(cluster.acked[4]).is_some());
    let follower = cluster.follower().await;
    let refused = cluster.handle(follower).read_barrier().await;
    assert_eq!(refused, Err(ReadError::NotLeader { leader: Some(leader) }));
    cluster.isolate(leader);
    let alone = raft.read_barrier().await;
    assert!(
        matches!(alone, Err(ReadError::NoQuorum | ReadError::NotLeader { leader: None })),
        "{alone:?}"
    );
}

async fn leadership_moves_on_request<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let (old, new) = (cluster.leader().await, cluster.follower().await);
    let refused = cluster.handle(new).transfer_to(old).await;
    assert_eq!(refused, Err(TransferError::NotLeader));
    let nobody = NodeId(9);
    let refused = cluster.handle(old).transfer_to(nobody).await;
    assert_eq!(refused, Err(TransferError::NotVoter(nobody)));
    cluster.handle(old).transfer_to(new).await.unwrap();
    assert_eq!(cluster.leader().await, new);
    cluster.submit(5).await;
    cluster.settle().await;
}

async fn transfer_to_unresponsive_voter_does_not_block_writes<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::settled(5, 5).await;
    let leader = cluster.leader().await;
    let others: Vec<NodeId> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let (dead, silent, raft) = (others[0], others[1], cluster.handle(leader));
    cluster.kill(dead, Some(DisconnectReason::Closed));
    assert_eq!(raft.transfer_leadership(Some(dead)).await, Err(TransferError::Disconnected(dead)));
    // A leader that had started a transfer would reject this proposal.
    raft.propose(cluster.submission()).await.unwrap();
    cluster.isolate(silent);
    RT::sleep(Profile::Default.timing().election_max() * 2).await;
    assert_eq!(
        raft.transfer_leadership(Some(silent)).await,
        Err(TransferError::Unresponsive(silent))
    );
    raft.propose(cluster.submission()).await.unwrap();
    // A node that replies again is eligible again.
    cluster.heal();
    cluster.boot(dead).await;
    cluster.settle().await;
    let back = async {
        while raft.transfer_leadership(Some(dead)).await.is_err() {
            RT::sleep(Duration::from_millis(5)).await;
        }
    };
    let since = RT::Instant::now();
    RT::timeout(Duration::from_secs(60), back).await.unwrap();
    assert_within::<RT>(since.elapsed(), Duration::from_secs(10));
    assert_eq!(cluster.leader().await, dead);
    cluster.settle().await;
}

async fn leader_transfers_leadership_on_shutdown<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let old = cluster.leader().await;
    let raft = cluster.handle(old);
    let since = RT::Instant::now();
    cluster.stop(old).await;
    assert!(
        cluster.live().into_iter().any(|id| cluster.status(id).is_leader),
        "a successor already leads"
    );
    cluster.submit(1).await;
    let elapsed = RT::Instant::now() - since;
    // A timeout-driven election takes at least 450 ms: the lease plus the minimum timeout.
    assert_within::<RT>(elapsed, Duration::from_millis(300));
    assert_eq!(raft.propose(Bytes::new()).await, Err(ProposeError::Stopped));
    assert_eq!(raft.read_barrier().await, Err(ReadError::Stopped));
    raft.shutdown().await; // Shutdown is idempotent.
    cluster.submit(5).await;
    cluster.boot(old).await;
    cluster.settle().await;
}

async fn unknown_command_stops_group_and_is_never_skipped<RT: AsyncRuntime>() {
    let cluster = Cluster::<RT>::settled(3, 5).await;
    let leader = cluster.leader().await;
    let (raft, before) = (cluster.handle(leader), cluster.applied(leader));
    let unknown = Bytes::from_static(b"a command of kind 0x6120, unknown");
    assert_eq!(raft.propose(unknown).await, Err(ProposeError::Unknown));
    let stopped = |c: &Cluster<RT>| -> Vec<NodeId> {
        c.ids().into_iter().filter(|id| !c.observed(*id).failed.is_empty()).collect()
    };
    // The last node may never learn that the entry is committed.
    cluster.until("a quorum stopped", |c| stopped(c).len() >= 2).await;
    for id in stopped(&cluster) {
        let observed = cluster.observed(id);
        assert!(observed.failed[0].contains("cannot be applied"), "{}", observed.failed[0]);
        assert_eq!(cluster.handle(id).propose(Bytes::new()).await, Err(ProposeError::Stopped));
    }
    for id in cluster.ids() {
        assert_eq!((cluster.applied(id), cluster.observed(id).applied), (before, before), "{id}");
    }
    cluster.check();
}

async fn disk_failure_stops_only_its_node<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let broken = cluster.follower().await;
    cluster.disk(broken).memory().fail_syncs_after(0);
    cluster.submit(5).await;
    cluster.until("its failure", |c| !c.observed(broken).failed.is_empty()).await;
    cluster.kill(broken, Some(DisconnectReason::Closed));
    cluster.submit(5).await;
    cluster.settle().await;
    cluster.boot(broken).await;
    cluster.settle().await;
}

async fn invalid_proposals_return_specific_errors<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(1).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let command = cluster.submission();
    let refused = cluster.handle(follower).propose(command).await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(leader) }));
    let got = COMMAND_BYTES_MAX + 1;
    let refused = cluster.handle(leader).propose(Bytes::from(vec![0; got])).await;
    assert_eq!(refused, Err(ProposeError::TooLarge { got, limit: COMMAND_BYTES_MAX }));
    let many = vec![Bytes::new(); 5_000];
    let refused = cluster.handle(leader).propose_batch(&many).await;
    assert_eq!(refused, Err(ProposeError::Busy(0)));
    cluster.submit(1).await;
    cluster.settle().await;
}

#[test]
fn pending_proposals_hold_permits_until_dropped() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::raft(3, 1).await;
        cluster.submit(1).await;
        let leader = cluster.leader().await;
        let (raft, command) = (cluster.handle(leader), cluster.submission());
        let commands = vec![command.clone(); WAITING_MAX];
        cluster.isolate(leader);
        let mut in_flight = Box::pin(raft.propose_batch(&commands));
        SimRuntime::timeout(Duration::from_millis(10), &mut in_flight)
            .await
            .expect_err("no quorum");
        assert_eq!(raft.propose(command).await, Err(ProposeError::Busy(WAITING_MAX)));
        assert_eq!(raft.read_barrier().await, Err(ReadError::Busy(WAITING_MAX)));
        drop(in_flight);
        assert_eq!(raft.read_barrier().await, Err(ReadError::NoQuorum));
    });
}

/// Sites 100 ms apart elect a leader and keep it while frames take 75 to 125 ms.
#[test]
fn wan_profile_keeps_leader_under_high_latency() {
    for seed in 1..=3 {
        SimRuntime::with_seed(seed).block_on(async {
            let settings = Settings { profile: Profile::Wan, ..Settings::default() };
            let mut cluster = Cluster::<SimRuntime>::start(3, seed, settings).await;
            cluster.set_conditions(Conditions { loss_ppm: 0, delay_us: (75_000, 125_000) });
            cluster.submit(5).await;
            let leader = cluster.leader().await;
            let term = cluster.status(leader).term;
            SimRuntime::sleep(Duration::from_secs(300)).await;
            cluster.submit(5).await;
            cluster.settle().await;
            for id in cluster.ids() {
                let status = cluster.status(id);
                assert_eq!((status.leader, status.term), (Some(leader), term), "seed {seed}, {id}");
            }
            let since = SimInstant::now();
            cluster.kill(leader, None);
            cluster.submit(1).await;
            let elapsed = since.elapsed();
            println!("seed {seed}: {elapsed:?} from a power loss to the next acknowledgement");
            assert!(elapsed < Duration::from_secs(6), "seed {seed}: {elapsed:?}");
        });
    }
}

/// A leader that resumed its term could write a second entry at the index of one lost in the crash.
#[test]
fn restarted_leader_does_not_resume_its_term() {
    SimRuntime::with_seed(3).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::settled(3, 3).await;
        let leader = cluster.leader().await;
        let term = cluster.status(leader).term;

        cluster.kill(leader, None);
        cluster.boot(leader).await;
        cluster.submit(1).await;

        assert!(cluster.status(cluster.leader().await).term > term);
    });
}
