//! Tests of when snapshots are taken, and that one suffices for a lagging follower.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use openraft_rt_tokio::TokioRuntime;
use quorate_sim_runtime::SimRuntime;
use quorate_types::{DisconnectReason, Index, Lane, NodeId};

use super::cluster::{Cluster, Settings};
use super::scenarios::{is_simulated, on_both_runtimes};
use crate::settings::Compaction;

on_both_runtimes!(
    lagging_follower_receives_snapshot,
    follower_catches_up_by_snapshot_while_log_grows,
);

async fn lagging_follower_receives_snapshot<RT: AsyncRuntime>() {
    let compaction = Compaction { entries_per_snapshot: 50, entries_kept: 10 };
    let settings = Settings { compaction, ..Settings::default() };
    let mut cluster = Cluster::<RT>::start(3, 1, settings).await;
    cluster.submit(5).await;
    let offline = cluster.lose_follower().await;
    cluster.submit(60).await;
    // 3.75 MiB: the snapshot comes in four pieces.
    cluster.submit_large(60).await;
    cluster.submit(100).await;
    let leader = cluster.leader().await;
    cluster.until("the log cut", |c| c.status(leader).purged > Index(120)).await;
    cluster.boot(offline).await;
    cluster.settle().await;
    assert!(!cluster.observed(offline).restored.is_empty(), "caught up by snapshot");
    // A restarted node restores its own snapshot.
    cluster.kill(offline, Some(DisconnectReason::Timeout));
    cluster.boot(offline).await;
    assert!(cluster.observed(offline).restored[0] > Index(120));
    cluster.submit(1).await;
    cluster.settle().await;
}

/// Entries per snapshot in the tests with a slow transfer.
const ENTRIES: u64 = 50;

/// A cluster, its leader, and an offline follower whose snapshot will take a second to send.
async fn left_behind<RT: AsyncRuntime>() -> (Cluster<RT>, NodeId, NodeId) {
    let settings = Settings {
        compaction: Compaction { entries_per_snapshot: ENTRIES, entries_kept: 10 },
        snapshot_bytes_per_s: Some(4 << 20),
        ..Settings::default()
    };
    let mut cluster = Cluster::<RT>::start(3, 1, settings).await;
    cluster.submit(5).await;
    let offline = cluster.lose_follower().await;
    cluster.submit_large(60).await;
    cluster.submit(100).await;
    let leader = cluster.leader().await;
    cluster.until("the log cut", |c| c.status(leader).purged > Index(100)).await;
    (cluster, leader, offline)
}

#[test]
fn deferred_snapshot_is_taken_without_further_writes() {
    SimRuntime::with_seed(7).block_on(async {
        let (mut cluster, leader, offline) = left_behind::<SimRuntime>().await;
        cluster.boot(offline).await;
        SimRuntime::sleep(Duration::from_millis(400)).await;
        let sent = cluster.status(leader).snapshot;
        cluster.submit(60).await;
        assert!(cluster.observed(offline).restored.is_empty(), "a transfer is in flight");
        assert_eq!(cluster.status(leader).snapshot, sent, "the next is deferred");
        cluster.until("the next is taken", |c| c.status(leader).snapshot > sent).await;
    });
}

#[test]
fn earlier_snapshot_build_waits_for_transfer() {
    SimRuntime::with_seed(7).block_on(async {
        let (mut cluster, leader, offline) = left_behind::<SimRuntime>().await;
        // The latest snapshot may cover every entry, and the next must add more than the log keeps.
        cluster.submit(25).await;
        let sent = cluster.status(leader).snapshot;
        cluster.disk(leader).set_stalled(true);
        cluster.handle(leader).snapshot_upto(cluster.applied(leader));
        cluster.boot(offline).await;
        cluster.until("transfer started", |c| c.carried(offline, Lane::Snapshot).1 > 1 << 20).await;
        cluster.disk(leader).set_stalled(false);
        cluster.settle().await;
        assert_eq!(cluster.observed(offline).restored, [sent]);
        cluster.until("the log cut by the next", |c| c.status(leader).purged > sent).await;
    });
}

async fn follower_catches_up_by_snapshot_while_log_grows<RT: AsyncRuntime>() {
    let (mut cluster, leader, offline) = left_behind::<RT>().await;
    cluster.boot(offline).await;
    // Enough entries for several snapshots are written during the transfer.
    let mut rounds = 0;
    while cluster.status(offline).applied.0 + ENTRIES < cluster.status(leader).applied.0 {
        rounds += 1;
        assert!(rounds < 500, "never caught up: {:?}", cluster.status(offline));
        cluster.submit(10).await;
    }
    assert!(rounds > 5 || !is_simulated::<RT>(), "the follower caught up before the log grew");
    assert_eq!(cluster.observed(offline).restored.len(), 1, "one snapshot suffices");
    cluster.settle().await;
}

#[test]
fn snapshot_upto_triggers_only_when_needed() {
    SimRuntime::with_seed(1).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::raft(3, 1).await;
        let node = cluster.follower().await;
        // Cases: the requested index relative to the applied one, and whether a snapshot is taken.
        for (from_applied, is_taken) in [(1, false), (0, true), (-1, false), (-1, true)] {
            cluster.submit(1).await;
            cluster.settle().await;
            let applied = cluster.applied(node);
            let index = Index(applied.0.saturating_add_signed(from_applied));
            cluster.handle(node).snapshot_upto(index);
            SimRuntime::sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.status(node).snapshot == applied, is_taken, "{from_applied}");
        }
    });
}
