//! Fills a cluster with tasks, measures it, restarts it, and drains it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use parking_lot::Mutex;
use quorate_cli::load::{POLL_WAIT, Plan, Report, Run};
use quorate_client::Client;
use quorate_types::TaskState;
use quorate_types::limits::SUBMIT_BATCH_MAX;
use quorate_types::queue::ScopedName;
use quorate_types::service::Consistency;
use tokio::task::JoinSet;

use crate::cluster::args::size;
use crate::cluster::percentile::median;
use crate::cluster::program;
use crate::cluster::table::digits;
use crate::cluster::usage::mebibytes;
use crate::quorate::{BODY_BYTES, NODES, Quorate, TaskWorker};
use crate::{CLIENTS, Results, peak_mib, settle_time, settled_rss, timed};

/// The backlog of the cluster that throughput is compared with.
const SMALL_BACKLOG: usize = 1_000;
/// Submitters and workers that fill and drain the cluster in the largest batches.
const BULK_CLIENTS: usize = 4;
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
/// The metrics whose changes reveal elections and snapshots.
const WATCHED: [&str; 2] = ["quorate_raft_term", "quorate_raft_snapshot_index"];

/// The values that each watched metric has had on one node.
type History = Arc<Mutex<BTreeMap<&'static str, BTreeSet<String>>>>;

pub(crate) async fn run(results: &Results) -> anyhow::Result<()> {
    let tasks = size("--tasks", 3_000, 1_000_000);
    let queued = format!("{} queued", digits(tasks as f64));
    let mut large = Quorate::start(&program(), &[], 0).await;
    let idle = settled_rss(&large).await;
    let (histories, mut watchers) = ([(); NODES].map(|()| History::default()), JoinSet::new());
    for (node, history) in histories.iter().enumerate() {
        watchers.spawn(watch(large.client(node), Arc::clone(history)));
    }

    let started = Instant::now();
    fill(&large, tasks).await?;
    results.row("tasks accepted", large.unfinished());
    results.row("tasks accepted per second", tasks as f64 / started.elapsed().as_secs_f64());
    let rss = settled_rss(&large).await;
    results.row(&format!("{queued}: RSS after filling, MiB"), mebibytes(rss));
    // A quiet shard takes a snapshot, which frees its log.
    tokio::time::sleep(4 * settle_time()).await;
    let rss = settled_rss(&large).await;
    results.row(&format!("{queued}: RSS at rest, MiB"), mebibytes(rss));
    let per_task = rss.saturating_sub(idle) as f64 / tasks as f64;
    results.row(&format!("{queued}: memory per task, B"), per_task);

    compare(&large, &queued, results).await?;
    fill(&large, tasks).await?;
    watchers.shutdown().await;
    let changes = |metric: &str| {
        let values = histories.iter().map(|history| history.lock()[metric].len());
        values.max().unwrap() - 1
    };
    results.row("snapshots by one node", changes(WATCHED[1]));
    results.row("elections", changes(WATCHED[0]));
    results.row("peak RSS, MiB", peak_mib(&large));

    for node in 0..NODES {
        large.cluster.local.kill_node(node)?;
    }
    let started = Instant::now();
    large.cluster.local.start()?;
    large.cluster.local.wait_all_ready(RESTART_TIMEOUT).await?;
    results.row("restart after killing all nodes, s", started.elapsed().as_secs_f64());
    results.row("RSS after the restart, MiB", mebibytes(settled_rss(&large).await));

    let (started, backlog) = (Instant::now(), large.unfinished());
    while let left @ 1.. = large.unfinished() {
        drain(&large, left).await?;
    }
    results.row("tasks drained", backlog);
    results.row("tasks drained per second", backlog as f64 / started.elapsed().as_secs_f64());
    check_empty(&large).await
}

/// Records the watched metrics of one node.
async fn watch(client: Client, history: History) {
    loop {
        let page = client.metrics().await.unwrap_or_default();
        for metric in WATCHED {
            let line = page.lines().find(|line| line.starts_with(metric));
            history.lock().entry(metric).or_default().extend(line.map(str::to_owned));
        }
        tokio::time::sleep(POLL_WAIT).await;
    }
}

pub(crate) fn counted(operations_max: usize) -> Plan {
    let (duration, batch) = (Duration::MAX, SUBMIT_BATCH_MAX);
    Plan { duration, operations_max, batch, body_bytes: BODY_BYTES }
}

/// Submits tasks until this many are unfinished. Refused tasks are submitted again.
pub(crate) async fn fill(quorate: &Quorate, tasks: usize) -> anyhow::Result<()> {
    while let missing @ 1.. = tasks.saturating_sub(quorate.unfinished()) {
        let submitters = quorate.submitters(BULK_CLIENTS).await?;
        let Report { succeeded, error, .. } =
            Run::start(counted(missing)).requests(submitters).await?;
        ensure!(succeeded > 0, "the last {missing} tasks are refused: {error:?}");
    }
    Ok(())
}

/// Completes at least this many tasks. Fails if they do not arrive.
pub(crate) async fn drain(quorate: &Quorate, tasks: usize) -> anyhow::Result<Report> {
    let load =
        async move |workers: Vec<TaskWorker>| Run::start(counted(tasks)).drain(workers).await;
    quorate.with_workers(BULK_CLIENTS, SUBMIT_BATCH_MAX, load).await
}

/// Measures tasks one at a time at a steady backlog, in turns with a cluster that has a small one.
async fn compare(large: &Quorate, queued: &str, results: &Results) -> anyhow::Result<()> {
    let small = Quorate::start(&program(), &[], 0).await;
    let plan = timed(size("--seconds", 1, 2), 1);
    let clusters = [(&small, SMALL_BACKLOG), (large, large.unfinished())];
    let mut rates: Vec<[f64; 2]> = Vec::new();
    // The first round warms up.
    for round in 0..=size("--rounds", 1, 5) {
        let mut pair = [0.0; 2];
        for index in [round % 2, 1 - round % 2] {
            let (quorate, backlog) = clusters[index];
            fill(quorate, backlog).await?;
            pair[index] = quorate.run_tasks(CLIENTS, plan).await?.rate();
        }
        rates.extend((round > 0).then_some(pair));
    }
    let of = |figure: fn(&[f64; 2]) -> f64| median(rates.iter().map(figure));
    results.row("tasks/s with 1,000 queued", of(|[small, _large]| *small));
    results.row(&format!("tasks/s with {queued}"), of(|[_small, large]| *large));
    results.row("× 1,000 queued", of(|[small, large]| large / small));
    Ok(())
}

/// Checks that the cluster also counts no task as waiting, running or dead.
async fn check_empty(quorate: &Quorate) -> anyhow::Result<()> {
    let id = ScopedName::new("default", "default");
    let queue = quorate.client(0).queue(&id, Consistency::Linearizable).await?;
    let is_completed = |state: &TaskState| *state == TaskState::Completed;
    ensure!(queue.counts.keys().all(is_completed), "tasks remain: {:?}", queue.counts);
    Ok(())
}
