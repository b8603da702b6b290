//! Tests of a group under load, with slow disks and lagging followers.

use std::time::Duration;

use futures::future::join_all;
use openraft_rt::{AsyncRuntime, Instant};
use openraft_rt_tokio::TokioRuntime;
use quorate_sim_runtime::SimRuntime;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::{Index, Lane, NodeId};

use super::cluster::{Cluster, Settings};
use super::scenarios::{assert_within, is_simulated, on_both_runtimes};
use crate::raft::transfer::TransferError;
use crate::settings::{Compaction, LogSize, Profile};

on_both_runtimes!(
    slow_follower_does_not_slow_majority,
    lagging_follower_catches_up_under_load,
    leader_with_stalled_disk_transfers_leadership,
    many_reads_share_a_confirmation,
    failed_transfer_does_not_stop_group,
    snapshot_resumes_after_disconnect,
    large_log_is_compacted_by_size,
);

async fn time_of<RT: AsyncRuntime>(cluster: &mut Cluster<RT>, count: usize) -> Duration {
    let since = RT::Instant::now();
    cluster.submit(count).await;
    RT::Instant::now() - since
}

async fn slow_follower_does_not_slow_majority<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(20).await;
    let slow = cluster.follower().await;
    let before = time_of(&mut cluster, 100).await;
    cluster.disk(slow).slow_down(Duration::from_millis(100));
    let while_slow = time_of(&mut cluster, 100).await;
    cluster.disk(slow).set_stalled(true);
    let while_still = time_of(&mut cluster, 100).await;
    println!(
        "100 commits: {before:?}, {while_slow:?} beside a slow disk, {while_still:?} a still one"
    );
    // Waiting for the slow follower would cost 50 ms per commit, five seconds in total.
    assert_within::<RT>(while_slow.max(while_still), 2 * before + Duration::from_millis(200));
    cluster.disk(slow).set_stalled(false);
    cluster.disk(slow).slow_down(Duration::ZERO);
    cluster.settle().await;
}

async fn lagging_follower_catches_up_under_load<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(1).await;
    let offline = cluster.lose_follower().await;
    // 20 MiB of entries span several replication windows.
    cluster.submit_large(320).await;
    cluster.boot(offline).await;
    let since = RT::Instant::now();
    let goal = cluster.status(cluster.leader().await).last_log;
    while cluster.status(offline).last_log < goal {
        cluster.submit(1).await;
    }
    let elapsed = RT::Instant::now() - since;
    println!("20 MiB behind, caught up in {elapsed:?}");
    assert_eq!(cluster.observed(offline).restored, [] as [Index; 0], "caught up by appends");
    // Overflowing the lane would cost a 200 ms backoff for each window.
    assert_within::<RT>(elapsed, Duration::from_secs(20));
    cluster.settle().await;
}

async fn leader_with_stalled_disk_transfers_leadership<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(10).await;
    let stalled = cluster.leader().await;
    cluster.disk(stalled).set_stalled(true);
    let since = RT::Instant::now();
    let (command, raft) = (cluster.submission(), cluster.handle(stalled));
    let proposal = RT::spawn(async move { raft.propose(command).await });
    let another = |c: &Cluster<RT>| {
        let others = c.live().into_iter().filter(|id| *id != stalled);
        others.map(|id| c.status(id)).any(|status| status.is_leader)
    };
    cluster.until("another leader", another).await;
    let elapsed = RT::Instant::now() - since;
    println!("another leads {elapsed:?} after the disk stood still");
    let stall = Profile::Default.timing().stall();
    assert!(elapsed > stall, "{elapsed:?}");
    assert_within::<RT>(elapsed, stall * 4);
    cluster.submit(10).await;
    cluster.disk(stalled).set_stalled(false);
    drop(proposal.await);
    cluster.settle().await;
}

async fn many_reads_share_a_confirmation<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let raft = cluster.handle(leader);
    let (before, _) = cluster.carried(follower, Lane::Vote);
    let since = RT::Instant::now();
    let reads = join_all((0..1_000).map(|_| raft.read_barrier())).await;
    let elapsed = RT::Instant::now() - since;
    let (after, _) = cluster.carried(follower, Lane::Vote);
    let least = cluster.status(leader).applied;
    assert!(reads.iter().all(|read| read.as_ref().is_ok_and(|index| *index <= least)));
    let frames = after - before;
    println!("1,000 reads in {elapsed:?} by {frames} heartbeats");
    assert!(frames < 100 || !is_simulated::<RT>(), "{frames} heartbeats");
}

async fn failed_transfer_does_not_stop_group<RT: AsyncRuntime>() {
    let mut cluster = Cluster::<RT>::raft(3, 1).await;
    cluster.submit(5).await;
    let (leader, offline) = (cluster.leader().await, cluster.follower().await);
    cluster.isolate(offline);
    let late = cluster.handle(leader).transfer_to(offline).await;
    assert_eq!(late, Err(TransferError::Timeout(offline)));
    let since = RT::Instant::now();
    cluster.submit(5).await;
    let elapsed = RT::Instant::now() - since;
    assert_within::<RT>(elapsed, Duration::from_secs(5));
    cluster.heal();
    cluster.settle().await;
}

async fn snapshot_resumes_after_disconnect<RT: AsyncRuntime>() {
    const CHUNKS: usize = 8;
    let compaction = Compaction { entries_per_snapshot: 50, entries_kept: 10 };
    // At eight chunks per second, the disconnect happens mid-transfer.
    let snapshot_bytes_per_s = Some(8 << 20);
    let settings = Settings { compaction, snapshot_bytes_per_s, ..Settings::default() };
    let mut cluster = Cluster::<RT>::start(3, 1, settings).await;
    cluster.submit(5).await;
    let offline = cluster.lose_follower().await;
    cluster.submit_large(16 * CHUNKS).await;
    cluster.submit(100).await;
    let leader = cluster.leader().await;
    let cut = |c: &Cluster<RT>| c.status(leader).purged > Index(16 * 8);
    cluster.until("the log cut", cut).await;
    let since = RT::Instant::now();
    cluster.boot(offline).await;
    let come =
        |chunks: usize| move |c: &Cluster<RT>| c.carried(offline, Lane::Snapshot).1 > chunks << 20;
    cluster.until("half of it", come(CHUNKS / 2)).await;
    cluster.disconnect(leader, offline);
    RT::sleep(Duration::from_millis(500)).await;
    cluster.heal();
    cluster.settle().await;
    let elapsed = RT::Instant::now() - since;
    let (frames, bytes) = cluster.carried(offline, Lane::Snapshot);
    println!("{frames} frames, {bytes} bytes, {elapsed:?}");
    assert!(!cluster.observed(offline).restored.is_empty(), "caught up by snapshot");
    assert!(bytes < (CHUNKS + 2) << 20, "{bytes} bytes: the transfer restarted");
    assert!(elapsed > Duration::from_millis(900), "{elapsed:?}: above the rate limit");
}

async fn large_log_is_compacted_by_size<RT: AsyncRuntime>() {
    let log_size =
        LogSize { bytes_per_snapshot: 2 << 20, bytes_kept: 1 << 20, ..LogSize::default() };
    let settings = Settings { log_size, ..Settings::default() };
    let mut cluster = Cluster::<RT>::start(3, 1, settings).await;
    cluster.input_bytes = INLINE_BYTES_MAX;
    // 6.25 MiB in a hundred entries, far below the count-based limit.
    cluster.submit(100).await;
    let nodes = cluster.ids();
    let cut = |c: &Cluster<RT>| {
        nodes.iter().map(|id| c.status(*id)).all(|status| {
            // The newest 1 MiB has 16 entries, and less than 2 MiB may follow the snapshot.
            status.snapshot > Index(60) && status.purged.0 + 17 > status.snapshot.0.min(84)
        })
    };
    cluster.until("cut by size", cut).await;
    let offline = NodeId(1);
    cluster.kill(offline, None);
    cluster.boot(offline).await;
    cluster.input_bytes = 0;
    cluster.submit(3).await;
    cluster.settle().await;
}
