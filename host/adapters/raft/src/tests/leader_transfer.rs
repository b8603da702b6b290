//! Tests of planned leadership transfer and fast failover.

use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use quorate_sim_runtime::{SimInstant, SimRuntime};
use quorate_types::{DisconnectReason, NodeId};

use super::cluster::{Cluster, task_of};
use super::mesh::Conditions;
use crate::raft::transfer::TransferError;

async fn cluster(count: u64) -> Cluster<SimRuntime> {
    Cluster::settled(count, 5).await
}

fn third(cluster: &Cluster<SimRuntime>, two: [NodeId; 2]) -> NodeId {
    cluster.ids().into_iter().find(|id| !two.contains(id)).unwrap()
}

#[test]
fn default_transfer_target_has_longest_log() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let (leader, offline) = (cluster.leader().await, cluster.follower().await);
        let refused = cluster.handle(offline).transfer_leadership(None).await;
        assert_eq!(refused, Err(TransferError::NotLeader));
        cluster.handle(leader).transfer_leadership(Some(leader)).await.unwrap();
        assert_eq!(cluster.leader().await, leader, "transfer to self");

        cluster.isolate(offline);
        cluster.submit(5).await;
        cluster.handle(leader).transfer_leadership(None).await.unwrap();
        let next = third(&cluster, [leader, offline]);
        assert_eq!(cluster.leader().await, next);
        cluster.heal();
        cluster.settle().await;
        cluster.handle(next).transfer_leadership(Some(leader)).await.unwrap();
        assert_eq!(cluster.leader().await, leader, "named target");

        let alone = Cluster::<SimRuntime>::raft(1, 1).await;
        let only = alone.leader().await;
        alone.handle(only).transfer_leadership(None).await.unwrap();
        assert!(alone.status(only).is_leader, "nobody else votes");
    });
}

#[test]
fn transfer_to_lagging_voter_is_rejected() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let (leader, offline) = (cluster.leader().await, cluster.follower().await);
        let raft = cluster.handle(leader);
        cluster.isolate(offline);
        for _ in 0..11 {
            let commands: Vec<_> = (0..100).map(|_| cluster.submission()).collect();
            for answer in raft.propose_batch(&commands).await.unwrap() {
                cluster.acked.push(task_of(&answer.unwrap().1));
            }
        }
        let before = cluster.status(leader).term;
        assert_eq!(raft.transfer_if_ready(offline).await, Err(TransferError::Behind(offline)));
        assert_eq!(
            raft.transfer_if_ready(NodeId(9)).await,
            Err(TransferError::NotVoter(NodeId(9)))
        );
        cluster.submit(1).await;
        let after = cluster.status(leader);
        assert_eq!((after.is_leader, after.term), (true, before), "no transfer started");

        let next = third(&cluster, [leader, offline]);
        raft.transfer_if_ready(next).await.unwrap();
        assert_eq!(cluster.leader().await, next);
        cluster.heal();
        cluster.settle().await;
        assert_eq!(raft.transfer_if_ready(next).await, Err(TransferError::NotLeader));
        cluster.stop(leader).await;
        assert_eq!(raft.transfer_if_ready(next).await, Err(TransferError::Stopped));
    });
}

#[test]
fn transfer_to_voter_with_hung_disk_is_rejected() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let (leader, hung) = (cluster.leader().await, cluster.follower().await);
        cluster.disk(hung).set_stalled(true);
        cluster.submit(1).await;
        SimRuntime::sleep(Duration::from_secs(1)).await;

        let refused = cluster.handle(leader).transfer_if_ready(hung).await;
        assert_eq!(refused, Err(TransferError::Unresponsive(hung)));
    });
}

/// Only the successor learns of the death, so the other survivor still holds the leader's lease.
#[test]
fn failover_ballot_overrides_lease() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        let since = SimInstant::now();
        cluster.kill(ring[0], None);
        cluster.handle(ring[1]).peer_gone(ring[0], DisconnectReason::Refused);

        assert_eq!(cluster.leader().await, ring[1]);
        assert!(since.elapsed() < Duration::from_millis(50), "{:?}", since.elapsed());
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
    dead.iter().for_each(|id| cluster.kill(*id, Some(DisconnectReason::Refused)));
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
fn failover_prefers_voter_with_longer_log() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        cluster.drop_inbound(ring[1]);
        cluster.submit(1).await;
        assert_eq!(successor(&mut cluster, &ring[..1]).await, ring[2]);
    });
}

#[test]
fn failover_skips_dead_successor() {
    for order in [[0, 1], [1, 0]] {
        SimRuntime::with_seed(7).block_on(async {
            let mut cluster = cluster(5).await;
            let ring = ring(&cluster).await;
            assert_eq!(successor(&mut cluster, &order.map(|at| ring[at])).await, ring[2]);
        });
    }
}

#[test]
fn failover_succeeds_when_one_of_five_is_ahead() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(5).await;
        let ring = ring(&cluster).await;
        ring[1..4].iter().for_each(|id| cluster.drop_inbound(*id));
        let (leader, command) = (cluster.handle(ring[0]), cluster.submission());
        let before = cluster.status(ring[4]).last_log;
        drop(SimRuntime::spawn(async move { leader.propose(command).await }));
        cluster.until("one has more", |cluster| cluster.status(ring[4]).last_log > before).await;
        assert!([ring[1], ring[4]].contains(&successor(&mut cluster, &ring[..1]).await));
    });
}

#[test]
fn failover_waits_for_slow_survivor() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        cluster.set_conditions(Conditions { delay_us: (30_000, 30_000), ..Conditions::HEALTHY });
        let since = SimInstant::now();
        cluster.kill(ring[0], Some(DisconnectReason::Refused));
        assert_eq!(cluster.leader().await, ring[1]);
        assert!(since.elapsed() < Duration::from_millis(150), "two round trips, and no timer");
    });
}

/// Models a firewall that rejects connections.
#[test]
fn isolated_follower_does_not_depose_leader() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        let term = cluster.status(ring[0]).term;
        cluster.isolate(ring[1]);
        for other in [ring[0], ring[2]] {
            cluster.handle(ring[1]).peer_gone(other, DisconnectReason::Refused);
        }
        SimRuntime::sleep(Duration::from_secs(1)).await;
        cluster.heal();
        cluster.submit(1).await;
        cluster.settle().await;
        assert_eq!(cluster.status(ring[0]).term, term);
    });
}

#[test]
fn timeout_does_not_trigger_failover() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let ring = ring(&cluster).await;
        let term = cluster.status(ring[0]).term;
        cluster.handle(ring[1]).peer_gone(ring[0], DisconnectReason::Timeout);
        cluster.submit(5).await;
        assert_eq!(cluster.status(ring[1]).term, term);
    });
}

#[test]
fn reconnected_peer_is_replicated_to_without_backoff() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster(3).await;
        let (leader, offline) = (cluster.leader().await, cluster.follower().await);
        let mut waited = Duration::ZERO;
        for _ in 0..8 {
            cluster.disconnect(leader, offline);
            cluster.submit(1).await;
            SimRuntime::sleep(Duration::from_millis(30)).await;
            cluster.heal();
            cluster.handle(leader).peer_up(offline);
            let (since, goal) = (SimInstant::now(), cluster.status(leader).last_log);
            cluster.until("caught up", |c| c.status(offline).last_log >= goal).await;
            waited += SimInstant::now() - since;
        }
        assert!(waited < Duration::from_millis(8 * 50), "{waited:?}: a back-off has 200 ms");
        cluster.settle().await;
    });
}

#[test]
fn image_matches_last_applied_entry() {
    SimRuntime::with_seed(7).block_on(async {
        let cluster = cluster(3).await;
        let leader = cluster.leader().await;
        let (status, raft) = (cluster.status(leader), cluster.handle(leader));
        let (index, term, ledger) = raft.image();
        assert_eq!((index, term), (status.applied, status.term));
        assert_eq!(ledger.digest(), raft.view().digest());
    });
}
