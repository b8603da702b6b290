//! Tests of planned leadership transfer and fast failover.

use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use openraft_rt_sim::{SimInstant, SimRuntime};
use quorate_types::{Gone, NodeId};

use super::cluster::{Cluster, task_of};
use super::mesh::Weather;
use crate::raft::transfer::TransferError;

async fn cluster(count: u64) -> Cluster<SimRuntime> {
    let mut cluster = Cluster::raft(count, 1).await;
    cluster.submit(5).await;
    cluster.settle().await;
    cluster
}

fn third(cluster: &Cluster<SimRuntime>, two: [NodeId; 2]) -> NodeId {
    cluster.ids().into_iter().find(|id| !two.contains(id)).unwrap()
}

#[test]
fn where_nobody_is_named_the_one_with_most_of_the_log_takes_over() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let (leader, away) = (cluster.leader().await, cluster.follower().await);
        let refused = cluster.handle(away).hand_over(None).await;
        assert_eq!(refused, Err(TransferError::NotLeader));
        cluster.handle(leader).hand_over(Some(leader)).await.unwrap();
        assert_eq!(cluster.leader().await, leader, "transfer to self");

        cluster.isolate(away);
        cluster.submit(5).await;
        cluster.handle(leader).hand_over(None).await.unwrap();
        let next = third(&cluster, [leader, away]);
        assert_eq!(cluster.leader().await, next);
        cluster.heal();
        cluster.settle().await;
        cluster.handle(next).hand_over(Some(leader)).await.unwrap();
        assert_eq!(cluster.leader().await, leader, "named target");

        let alone = Cluster::<SimRuntime>::raft(1, 1).await;
        let only = alone.leader().await;
        alone.handle(only).hand_over(None).await.unwrap();
        assert!(alone.status(only).leads, "nobody else votes");
    });
}

#[test]
fn a_voter_that_is_behind_is_not_handed_what_it_could_not_take() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let (leader, away) = (cluster.leader().await, cluster.follower().await);
        let raft = cluster.handle(leader);
        cluster.isolate(away);
        for _ in 0..11 {
            let commands: Vec<_> = (0..100).map(|_| cluster.submission()).collect();
            for answer in raft.propose_batch(&commands).await.unwrap() {
                cluster.acked.push(task_of(&answer.unwrap().1));
            }
        }
        let before = cluster.status(leader).term;
        assert_eq!(raft.hand_over_if_ready(away).await, Err(TransferError::Behind(away)));
        assert_eq!(
            raft.hand_over_if_ready(NodeId(9)).await,
            Err(TransferError::NotVoter(NodeId(9)))
        );
        cluster.submit(1).await;
        let after = cluster.status(leader);
        assert_eq!((after.leads, after.term), (true, before), "no transfer started");

        let next = third(&cluster, [leader, away]);
        raft.hand_over_if_ready(next).await.unwrap();
        assert_eq!(cluster.leader().await, next);
        cluster.heal();
        cluster.settle().await;
        assert_eq!(raft.hand_over_if_ready(next).await, Err(TransferError::NotLeader));
        cluster.stop(leader).await;
        assert_eq!(raft.hand_over_if_ready(next).await, Err(TransferError::Stopped));
    });
}

/// All nodes in ring order, starting with the leader.
async fn ring(cluster: &Cluster<SimRuntime>) -> Vec<NodeId> {
    let (leader, mut ids) = (cluster.leader().await, cluster.ids());
    ids.sort_by_key(|id| (*id < leader, *id));
    ids
}

/// Kills `dead` in order at one instant. Returns the new leader, elected before any timeout.
async fn successor(cluster: &mut Cluster<SimRuntime>, dead: &[NodeId]) -> NodeId {
    let (since, term) = (SimInstant::now(), cluster.status(dead[0]).term);
    dead.iter().for_each(|id| cluster.kill(*id, Some(Gone::Refused)));
    cluster.heal();
    cluster.submit(1).await;
    let waited = SimInstant::now() - since;
    assert!(waited < Duration::from_millis(50), "{waited:?}: the shortest timeout has 150 ms");
    cluster.settle().await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.status(leader).term.0, term.0 + 1, "one election");
    leader
}

#[test]
fn a_next_voter_that_lacks_entries_gives_way_to_one_that_has_them() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        cluster.deafen(ring[1]);
        cluster.submit(1).await;
        assert_eq!(successor(&mut cluster, &ring[..1]).await, ring[2]);
    });
}

#[test]
fn a_next_voter_that_is_dead_too_is_passed_over() {
    for order in [[0, 1], [1, 0]] {
        SimRuntime::with_seed(7).block_on(async {
            let mut cluster = cluster(5).await;
            let ring = ring(&cluster).await;
            assert_eq!(successor(&mut cluster, &order.map(|at| ring[at])).await, ring[2]);
        });
    }
}

#[test]
fn one_of_five_that_has_more_than_the_others_spoils_no_election() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(5).await;
        let ring = ring(&cluster).await;
        ring[1..4].iter().for_each(|id| cluster.deafen(*id));
        let (leader, command) = (cluster.handle(ring[0]), cluster.submission());
        let before = cluster.status(ring[4]).last_log;
        drop(SimRuntime::spawn(async move { leader.propose(command).await }));
        cluster.until("one has more", |cluster| cluster.status(ring[4]).last_log > before).await;
        assert!([ring[1], ring[4]].contains(&successor(&mut cluster, &ring[..1]).await));
    });
}

#[test]
fn a_survivor_that_answers_later_than_a_heartbeat_is_waited_for() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        cluster.weather(Weather { delay_us: (30_000, 30_000), ..Weather::FAIR });
        let since = SimInstant::now();
        cluster.kill(ring[0], Some(Gone::Refused));
        assert_eq!(cluster.leader().await, ring[1]);
        assert!(since.elapsed() < Duration::from_millis(150), "two round trips, and no timer");
    });
}

/// Models a firewall that rejects connections.
#[test]
fn a_follower_that_takes_all_others_for_dead_unseats_nobody() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        let term = cluster.status(ring[0]).term;
        cluster.isolate(ring[1]);
        for other in [ring[0], ring[2]] {
            cluster.handle(ring[1]).peer_gone(other, Gone::Refused);
        }
        SimRuntime::sleep(Duration::from_secs(1)).await;
        cluster.heal();
        cluster.submit(1).await;
        cluster.settle().await;
        assert_eq!(cluster.status(ring[0]).term, term);
    });
}

#[test]
fn a_leader_that_may_live_is_left_alone() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        let term = cluster.status(ring[0]).term;
        cluster.handle(ring[1]).peer_gone(ring[0], Gone::Timeout);
        cluster.submit(5).await;
        assert_eq!(cluster.status(ring[1]).term, term);
    });
}

#[test]
fn a_peer_that_is_back_is_sent_what_it_lacks_at_once() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let (leader, away) = (cluster.leader().await, cluster.follower().await);
        let mut waited = Duration::ZERO;
        for _ in 0..8 {
            cluster.part(leader, away);
            cluster.submit(1).await;
            SimRuntime::sleep(Duration::from_millis(30)).await;
            cluster.heal();
            cluster.handle(leader).peer_up(away);
            let (since, goal) = (SimInstant::now(), cluster.status(leader).last_log);
            cluster.until("caught up", |c| c.status(away).last_log >= goal).await;
            waited += SimInstant::now() - since;
        }
        assert!(waited < Duration::from_millis(8 * 50), "{waited:?}: a back-off has 200 ms");
        cluster.settle().await;
    });
}

#[test]
fn an_image_is_the_state_at_the_last_entry() {
    SimRuntime::with_seed(7).block_on(async {
        let cluster = cluster(3).await;
        let leader = cluster.leader().await;
        let (status, raft) = (cluster.status(leader), cluster.handle(leader));
        let (index, term, ledger) = raft.image();
        assert_eq!((index, term), (status.applied, status.term));
        assert_eq!(ledger.digest(), raft.view().digest());
    });
}
