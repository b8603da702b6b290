//! Memory and CPU usage of three node processes, idle and with a million queued tasks.
//!
//! `cargo bench -p quorate-cli --bench footprint`
//!
//! Options: `--tasks 1000000`, `--seconds 10`.
//!
//! A shard holds at most 100,000 unfinished tasks, so the loaded cluster has twelve shards.
//! Separate rows show the cost of those shards while idle.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cluster::BenchCluster;
use cluster::args::{number, runs_once};
use cluster::table::{Table, digits, note};
use cluster::usage::{Usage, mebibytes};
use quorate_types::limits::SUBMIT_BATCH_MAX;
use quorate_types::{Payload, TaskSpec};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::sleep;

const NODES: u8 = 3;
/// Tasks per shard, leaving headroom below the limit because tasks spread unevenly.
const TASKS_PER_SHARD: u64 = 90_000;
/// Size of a task's input.
const INPUT_BYTES: usize = 256;
/// Batches in flight.
const SUBMITTERS: usize = 8;
/// Time for background work to finish after the last request.
const SETTLE_TIME: Duration = Duration::from_secs(3);

fn main() {
    let once = runs_once();
    let tasks = number("--tasks", if once { 2_000 } else { 1_000_000 });
    let duration = Duration::from_secs(number("--seconds", if once { 1 } else { 10 }));
    let headers = ["state", "shards", "node", "RSS MiB", "peak MiB", "CPU %"];
    let table = Table::start("footprint", &headers);
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let cluster = BenchCluster::start(NODES, 1, "default").await;
        sample(&cluster, ("idle", 1), duration, &table).await;
        cluster.stop();
        let shards = u16::try_from(tasks.div_ceil(TASKS_PER_SHARD)).expect("at most 64 shards");
        let cluster = BenchCluster::start(NODES, shards, "default").await;
        sample(&cluster, ("idle", shards), duration, &table).await;
        let started = Instant::now();
        submit(&cluster, tasks).await;
        let rate = tasks as f64 / started.elapsed().as_secs_f64();
        let state = format!("{} tasks queued", digits(tasks as f64));
        sample(&cluster, (state.as_str(), shards), duration, &table).await;
        note(&format!("\nTasks of {INPUT_BYTES} B were submitted at {} per second.", digits(rate)));
        cluster.stop();
    });
}

/// Prints a row for each node.
async fn sample(
    cluster: &BenchCluster,
    (state, shards): (&str, u16),
    duration: Duration,
    table: &Table,
) {
    sleep(SETTLE_TIME).await;
    let pids = (0..cluster.nodes).map(|at| cluster.local.pid(at).unwrap());
    let all: Vec<(u32, Usage)> = pids.map(|pid| (pid, Usage::of(pid))).collect();
    sleep(duration).await;
    for (node, (pid, before)) in (1_u64..).zip(all) {
        let usage = Usage::of(pid);
        let cpu = (usage.cpu - before.cpu).as_secs_f64() / duration.as_secs_f64();
        table.row([
            state.into(),
            shards.into(),
            node.into(),
            mebibytes(usage.rss).into(),
            mebibytes(usage.peak_rss).into(),
            (100.0 * cpu).into(),
        ]);
    }
}

/// Submits tasks that no agent can run, so that they stay queued.
async fn submit(cluster: &BenchCluster, tasks: u64) {
    let link = cluster.client(cluster.leader_first().await).connect_stream().await.unwrap();
    let left = Arc::new(AtomicU64::new(tasks));
    let mut running = JoinSet::new();
    for _submitter in 0..SUBMITTERS {
        let (link, left) = (link.clone(), Arc::clone(&left));
        running.spawn(async move {
            let batch = u64::try_from(SUBMIT_BATCH_MAX).unwrap();
            let take = |left| Some(u64::saturating_sub(left, batch));
            loop {
                let before = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).unwrap();
                let specs: Vec<TaskSpec> = (0..before.min(batch)).map(|_| spec()).collect();
                if specs.is_empty() {
                    return;
                }
                for result in link.submit(specs).await.unwrap() {
                    result.expect("the shards have capacity");
                }
            }
        });
    }
    running.join_all().await;
}

fn spec() -> TaskSpec {
    let input = Payload::Inline(vec![b'x'; INPUT_BYTES].into());
    TaskSpec { capabilities: vec!["nobody".to_owned()], input, ..TaskSpec::default() }
}
