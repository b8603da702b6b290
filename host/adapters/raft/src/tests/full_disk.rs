//! A full disk stops no group and loses no data, and the node recovers when space is freed.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_sim_runtime::SimRuntime;
use quorate_types::NodeId;

use super::cluster::Cluster;
use crate::raft::propose::ProposeError;

/// About 140 tasks of this size fill half a segment.
const INPUT_BYTES: usize = 60_000;

async fn cluster() -> Cluster<SimRuntime> {
    let mut cluster = Cluster::settled(3, 5).await;
    cluster.input_bytes = INPUT_BYTES;
    cluster
}

fn fill(cluster: &Cluster<SimRuntime>, id: NodeId) {
    cluster.disk(id).memory().fill_after(1_000);
}

#[test]
fn follower_with_full_disk_lags_then_catches_up() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster().await;
        let follower = cluster.follower().await;
        fill(&cluster, follower);
        cluster.submit(250).await;
        let (applied, others) = (cluster.applied(follower), cluster.leader().await);
        assert!(applied < cluster.applied(others), "the follower lags");
        assert!(cluster.observed(follower).failed.is_empty(), "and has not failed");
        cluster.disk(follower).memory().free_up();
        cluster.settle().await;
    });
}

#[test]
fn leader_with_full_disk_rejects_writes_then_recovers() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster().await;
        let leader = cluster.leader().await;
        fill(&cluster, leader);
        let refused = loop {
            let command = cluster.submission();
            if let Err(error) = cluster.handle(leader).propose(command).await {
                break error;
            }
        };
        assert_eq!(refused, ProposeError::DiskFull);
        SimRuntime::sleep(Duration::from_secs(10)).await;
        assert!(cluster.observed(leader).failed.is_empty(), "the leader has not failed");
        assert_eq!(cluster.leader().await, leader);
        cluster.handle(leader).read_barrier().await.unwrap();
        cluster.disk(leader).memory().free_up();
        SimRuntime::sleep(Duration::from_secs(3)).await;
        cluster.submit(5).await;
        cluster.settle().await;
    });
}

#[test]
fn elections_succeed_with_all_disks_full() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = cluster().await;
        for id in cluster.ids() {
            fill(&cluster, id);
        }
        let mut refused = false;
        while !refused {
            let (leader, command) = (cluster.leader().await, cluster.submission());
            refused = cluster.handle(leader).propose(command).await == Err(ProposeError::DiskFull);
        }
        let old = cluster.leader().await;
        cluster.kill(old, None);
        // Followers with full disks reject the new leader's first entry, so it cannot commit until
        // there is space.
        cluster.leader().await;
        for id in cluster.ids() {
            cluster.disk(id).memory().free_up();
        }
        cluster.boot(old).await;
        SimRuntime::sleep(Duration::from_secs(3)).await;
        cluster.submit(5).await;
        cluster.settle().await;
    });
}
